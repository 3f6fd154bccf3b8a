//! Backups of directories in restic's repository format. See docs/adr/0016.
//!
//! Every function blocks, so call none from async code.

mod archiver;
mod backend;
mod backup;
mod check;
mod cipher;
mod create;
mod deadline;
mod directory;
mod dump;
mod entry;
mod error;
mod holders;
mod index;
mod inspect;
mod key_file;
mod label;
mod live;
mod lock;
mod metadata;
mod pack;
mod parallel;
mod prune;
mod read_only;
mod reader;
pub mod relay;
mod repair;
mod repository;
mod restore;
mod retention;
mod s3;
mod sparse;
mod status;
mod storage;
mod uploads;
mod usage;
mod walk;
mod windows;

pub use backup::{Backup, BackupRequest};
pub use check::{CheckOptions, CheckReport, ReadData};
pub use dump::{Dumped, Entry, EntryKind};
pub use engenho_s3::{Bucket, Server};
pub use error::Error;
pub use inspect::SnapshotSize;
pub use key_file::generated_passphrase;
pub use label::Unreadable;
pub use live::{Pause, Unsteady, Writers};
pub use repair::RepairReport;
pub use repository::{Location, Repository, Snapshot};
pub use restore::Restored;
pub use retention::Retention;
pub use usage::Usage;

#[cfg(test)]
mod tests;
