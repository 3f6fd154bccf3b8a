//! Initial sync state of the pod sources.

use tokio::sync::watch;

/// The sources that have completed their initial sync. Until all have, an unknown pod cannot be treated as an orphan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Synced {
    pub api: bool,
    pub files: bool,
}

impl Synced {
    /// Returns true if all sources have synced.
    pub(crate) fn is_complete(self) -> bool {
        self.api && self.files
    }
}

/// Publishes the sync state of the sources.
pub(crate) type Progress = watch::Sender<Synced>;
