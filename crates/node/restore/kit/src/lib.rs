//! Restore of a whole cluster on a new machine.
