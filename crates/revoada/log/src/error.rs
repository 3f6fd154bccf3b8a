//! Errors of opening and running a WAL or a snapshot store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Error opening a log or a snapshot store.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// An I/O operation failed.
    #[error("failed to {action} {path}: {source}", path = .path.display())]
    Io {
        /// The failed operation, as a verb: "read", "sync".
        action: &'static str,
        /// The affected file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// Fsynced data is corrupt or missing. Continuing could lose acknowledged writes or a vote.
    #[error("{path} is damaged at byte {offset}: {what}", path = .path.display())]
    Damaged {
        /// The damaged or missing file.
        path: PathBuf,
        /// Byte offset in the file.
        offset: u64,
        /// Description of the corruption.
        what: String,
    },
    /// The file was written by another version of engenho.
    #[error("{path} has format version {version}, this program reads version {supported}", path = .path.display())]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// The version found.
        version: u32,
        /// The version that this build reads and writes.
        supported: u32,
    },
}

impl OpenError {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }

    pub(crate) fn damaged(path: &Path, offset: u64, what: impl Into<String>) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            offset,
            what: what.into(),
        }
    }

    /// Returns the remedy to show to the operator.
    pub fn help(&self) -> &'static str {
        match self {
            Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => {
                "free some space in the file system of DATA_DIR and start again; nothing acknowledged was lost"
            }
            Self::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                "let the user that runs engenho read and write DATA_DIR, then start again"
            }
            Self::Io { .. } => "check the disk and the mount of DATA_DIR (dmesg, smartctl), then start again",
            Self::Damaged { .. } => {
                "start the member, which rebuilds its replica if the other voters have a quorum; otherwise keep DATA_DIR \
                 and run `engenho snapshot restore` into a new one (`engenho snapshot save --salvage` saves what is readable)"
            }
            Self::UnknownVersion { .. } => {
                "run the version of engenho that wrote this DATA_DIR, or a newer one; nothing was changed"
            }
        }
    }
}

/// The first I/O error of a log. Every later call fails with it: after a failed fsync it is unknown which pages the
/// kernel dropped, so the only safe way to continue is to reopen the log.
///
/// Callbacks and reads receive it as the inner error of an [`io::Error`] with the kind of the first error.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the Raft log stopped after it failed to {action} {path}: {source}", path = .path.display())]
pub struct Poisoned {
    /// The failed operation, as a verb.
    pub action: &'static str,
    /// The affected file or directory.
    pub path: PathBuf,
    /// The underlying I/O error.
    #[source]
    pub source: Arc<io::Error>,
}

impl Poisoned {
    pub(crate) fn new(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self {
            action,
            path,
            source: Arc::new(source),
        }
    }

    pub(crate) fn to_io(&self) -> io::Error {
        io::Error::new(self.source.kind(), self.clone())
    }
}

/// A log entry read from disk failed its checksum. Inner error of an [`io::Error`] of kind `InvalidData`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("log entry {index} in {path} at byte {offset} is damaged: its checksum does not match", path = .path.display())]
pub struct DamagedEntry {
    /// The segment file.
    pub path: PathBuf,
    /// Byte offset of the record in the segment.
    pub offset: u64,
    /// Index of the entry.
    pub index: u64,
}

/// A snapshot chunk does not match its hash. Inner error of an [`io::Error`] of kind `InvalidData`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("snapshot {path} is damaged: the chunk at byte {offset} does not match its hash", path = .path.display())]
pub struct DamagedSnapshot {
    /// The snapshot file.
    pub path: PathBuf,
    /// Offset of the chunk in the snapshot's data.
    pub offset: u64,
}

/// Returns whether the error means a full file system or an exhausted disk quota.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
