//! A volume's replica and snapshots on a local disk.
