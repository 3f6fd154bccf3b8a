//! Backup and restore. A snapshot is one encrypted file with the store, the chain and the cluster's keys. See
//! docs/BACKUP.md.

mod envelope;
mod file;
mod objects;
pub mod offline;
mod passphrase;
pub mod pending;
mod restore;
mod retention;
pub mod s3;
mod schedule;
mod target;

pub use engenho_admin::snapshot::{LastSnapshot, LostWrites, Manifest, Passphrase, SnapshotFile};
pub use envelope::{WrongPassphrase, work_factor};
pub use file::{inspect, inspect_plaintext};
pub use objects::read_objects;
pub use passphrase::Passphrases;
pub use retention::list;
pub use schedule::{SnapshotConfig, Snapshots};
pub use target::kept_path;
