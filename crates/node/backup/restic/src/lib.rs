//! Backups of directories in restic's repository format. See docs/adr/0016.
//!
//! Every function blocks, so call none from async code.

mod backend;
mod backup;
mod cipher;
mod create;
mod directory;
mod error;
mod lock;
mod metadata;
mod prune;
mod repository;
mod restore;
mod retention;
mod s3;
mod storage;
mod walk;

pub use backup::{Backup, BackupRequest};
pub use engenho_s3::{Bucket, Server};
pub use error::Error;
pub use repository::{Location, Repository, Snapshot};
pub use restore::Restored;
pub use retention::Retention;

#[cfg(test)]
mod tests;
