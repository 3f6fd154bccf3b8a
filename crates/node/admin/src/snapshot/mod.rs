//! The parts of a snapshot that need no running member: its manifest, file metadata and passphrase. `engenho-backup`
//! saves and restores.

mod manifest;
mod saved;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use futures_util::future::BoxFuture;

pub use foundation::input::Input;
pub use foundation::passphrase::{Passphrase, read_passphrase_file};
pub use manifest::{LostWrites, Manifest};
pub use saved::{LastSnapshot, SnapshotFile};

/// File name extension of snapshots.
pub const EXTENSION: &str = "snapshot";

/// Saves automatic snapshots of a member's replica, for example before an upgrade.
pub trait SnapshotSaver: Send + Sync + 'static {
    /// Returns whether this member has a replica and the cluster's keys.
    fn is_possible(&self) -> bool;

    /// Saves a snapshot into the configured directory, and removes this member's oldest ones.
    fn save_automatic(&self) -> BoxFuture<'_, anyhow::Result<()>>;

    /// Saves the snapshot that undoes a Kubernetes upgrade, which retention must never delete. Returns its path, if
    /// that is known.
    fn save_before_upgrade(&self) -> BoxFuture<'_, anyhow::Result<Option<PathBuf>>> {
        Box::pin(async move { self.save_automatic().await.map(|()| None) })
    }
}
