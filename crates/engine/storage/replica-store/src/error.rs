//! Errors of the replica store.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use engenho_replication::DiskError;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation of the replica store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the host's disk is full; free some space on it")]
    Full,
    #[error("the block at byte {offset} of {path} does not match its checksum; check the host's disk")]
    Corrupt { path: PathBuf, offset: u64 },
    #[error(
        "the block at byte {offset} of snapshot {snapshot} is damaged, and no node has a good copy; use another \
         snapshot, or restore a backup"
    )]
    NoGoodCopy { snapshot: String, offset: u64 },
    #[error("the block at byte {offset} of snapshot {snapshot} is damaged, and its repair is waiting: {reason}")]
    Unrepaired {
        snapshot: String,
        offset: u64,
        reason: String,
    },
    #[error("{path} is damaged: {reason}")]
    Damaged { path: PathBuf, reason: &'static str },
    #[error("{path} has the format version {version}, which this release cannot read; upgrade engenho")]
    Version { path: PathBuf, version: u32 },
    #[error("failed to sync {path}: {cause}; check the disk and its free space")]
    Sync { path: PathBuf, cause: io::Error },
    #[error("an fsync in {0} failed, so unflushed writes may be lost; check the disk and its free space")]
    Failed(PathBuf),
    #[error("{0} is in use by the volume data path")]
    InUse(PathBuf),
    #[error("{0} was replaced or hidden by a mount while it was open; undo that, or reboot the host")]
    Replaced(PathBuf),
    #[error("{0} does not exist")]
    NotFound(PathBuf),
    #[error("{0} already exists")]
    Exists(PathBuf),
    #[error("invalid name {0:?}; use up to 253 letters, digits, '-', '_' and '.', without a leading '.'")]
    Name(String),
    #[error("invalid size of {0} bytes; use a multiple of 4096, from the size of the source up to 16 TiB")]
    Size(u64),
    #[error("{length} bytes at offset {offset} are outside {bounds}")]
    Range {
        offset: u64,
        length: u64,
        bounds: &'static str,
    },
    #[error("failed to copy the volume: {0}")]
    Abandoned(String),
    #[error("failed to {action} {path}: {cause}")]
    Io {
        action: &'static str,
        path: PathBuf,
        cause: io::Error,
    },
}

impl Error {
    /// Returns true if a file is missing or invalid, so that another attempt cannot succeed.
    pub(crate) fn is_loss(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::NotFound(_))
    }

    /// Returns true if the disk failed to read or write a sector.
    pub(crate) fn is_medium_error(&self) -> bool {
        matches!(self, Self::Io { cause, .. } if cause.raw_os_error() == Some(libc::EIO))
    }
}

impl From<Error> for DiskError {
    fn from(error: Error) -> Self {
        match error {
            Error::Full => Self::Full,
            Error::Corrupt { .. } => Self::Corrupt,
            Error::Damaged { .. } | Error::NoGoodCopy { .. } => Self::Damaged(error.to_string()),
            other => Self::Io(other.to_string()),
        }
    }
}

/// Adds the action and the path to the error of a system call.
pub(crate) trait Context<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, action: &'static str, path: &Path) -> Result<T> {
        self.map_err(Into::into).map_err(|cause| match cause.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Error::Full,
            ErrorKind::NotFound => Error::NotFound(path.into()),
            _ => Error::Io {
                action,
                path: path.into(),
                cause,
            },
        })
    }
}

/// Turns [`Error::NotFound`] into `None`.
pub(crate) fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::NotFound(_)) => Ok(None),
        other => other.map(Some),
    }
}
