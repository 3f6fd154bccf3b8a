//! Errors of repositories, backups and restores.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustic_core::RusticError;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// The first error of an operation, which rustic_core may only log, or replace by a later one.
pub(crate) type Failure = Arc<OnceLock<Error>>;

/// The failure of an operation on a repository. The message includes the cause.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("there is no backup repository at {location}: check the location")]
    NoRepository { location: String },
    #[error("{location} is not empty: use an empty directory")]
    NotEmpty { location: String },
    #[error("wrong passphrase for the backup repository {location}: use the one that it was created with")]
    WrongPassphrase { location: String },
    #[error(
        "the backup repository is locked by {holder}: try again later; the lock of a lost machine expires within 30 minutes"
    )]
    Locked { holder: String },
    #[error("the lock on the backup repository expired or was removed: check the clocks, and try again")]
    LockLost,
    #[error("{name} in the backup repository is damaged: remove that file while no backup or prune is running")]
    DamagedLock { name: String },
    #[error("{name} in the backup repository is missing or truncated: check the repository's storage, and try again")]
    LostPack { name: String },
    /// The bucket protects its objects, and nothing was lost. After a backup, report this as a warning: the backup is
    /// good, and only retention or the prune did not happen.
    #[error("{0}")]
    DeletionRefused(String),
    #[error("the backup repository {location} has an unknown format version: use a newer engenho")]
    UnknownVersion { location: String },
    #[error("the backup was cancelled")]
    Cancelled,
    #[error(transparent)]
    Unsteady(#[from] crate::live::Unsteady),
    /// It would add more than [`BackupRequest::added_bytes_max`](crate::BackupRequest::added_bytes_max).
    #[error("the backup needs more space in the repository than it may take")]
    OverLimit,
    #[error("no single backup has the ID {id:?}: check the list of backups")]
    NoSnapshot { id: String },
    #[error("the backup has no file or folder {path:?}: give the path from the root of the volume")]
    NoFile { path: PathBuf },
    #[error("{0}")]
    InvalidInput(&'static str),
    /// The repository's directory or bucket cannot be read or written.
    #[error("{0}")]
    Storage(String),
    /// A relay has refused a request, or failed at it.
    #[error("{0}")]
    Relay(String),
    /// A file of the volume cannot be read or written.
    #[error("failed to {verb} {path:?}: {cause}")]
    File {
        verb: &'static str,
        path: PathBuf,
        cause: String,
    },
    #[error("failed to use the backup repository: {0}; run `engenho volume check`")]
    Format(String),
    #[error("failed to {verb}: {cause}")]
    System { verb: &'static str, cause: String },
}

impl Error {
    /// Returns whether the repository has lost or damaged data, as opposed to being unreachable.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Format(_) | Self::LostPack { .. })
    }

    pub(crate) fn file(verb: &'static str, path: &Path, cause: impl Display) -> Self {
        Self::File {
            verb,
            path: path.to_owned(),
            cause: cause.to_string(),
        }
    }

    pub(crate) fn system(verb: &'static str, cause: impl Display) -> Self {
        Self::System {
            verb,
            cause: cause.to_string(),
        }
    }
}

impl From<Box<RusticError>> for Error {
    fn from(error: Box<RusticError>) -> Self {
        let text = error.display_log();
        Self::Format(
            text.trim_start_matches("Error: ")
                .lines()
                .next()
                .unwrap_or_default()
                .to_owned(),
        )
    }
}
