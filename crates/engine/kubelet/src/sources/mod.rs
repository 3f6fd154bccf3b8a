//! Where pods come from: the API, and manifests on the disk.

mod api;
mod files;
mod manifest;

use tokio::sync::watch;

pub(crate) use self::api::follow as follow_api;
pub(crate) use self::files::follow as follow_files;
pub(crate) use self::manifest::HASH;

/// Which sources have told all of their pods. Before that nobody knows that a pod is not wanted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Synced {
    pub api: bool,
    pub files: bool,
}

impl Synced {
    /// Whether all have.
    pub fn is_complete(self) -> bool {
        self.api && self.files
    }
}

/// Tells that one more source is complete.
pub(crate) type Progress = watch::Sender<Synced>;
