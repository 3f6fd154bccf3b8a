//! Backup and restore. A snapshot is one encrypted file with the store, the chain and the cluster's keys. See
//! docs/BACKUP.md.

mod file;
pub mod offline;
mod passphrase;
pub mod s3;
mod schedule;

pub use file::{LostWrites, Manifest, inspect};
pub use passphrase::Passphrase;
pub use schedule::{LastSnapshot, SnapshotConfig, SnapshotFile, Snapshots, list};
