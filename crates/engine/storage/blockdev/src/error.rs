//! Errors of a front end.

use std::io;

/// The failure of a call to a [`Frontend`](crate::Frontend).
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the block device of {name} is in use; unmount it first")]
    Busy { name: String },
    #[error("{name} has a block device already; detach it first")]
    Exists { name: String },
    #[error("{name} has no block device")]
    NotFound { name: String },
    #[error("the block device of {name} has failed; detach it, and attach it again")]
    Failed { name: String },
    #[error("invalid block device {name:?}: {reason}")]
    Invalid { name: String, reason: &'static str },
    #[error("failed to {action} the block device of {name}: {source}; run `engenho doctor` on this host")]
    Os {
        action: &'static str,
        name: String,
        source: io::Error,
    },
}

impl Error {
    pub(crate) fn os(action: &'static str, name: &str) -> impl FnOnce(io::Error) -> Self {
        let name = name.to_owned();
        move |source| Self::Os { action, name, source }
    }
}

/// Returns a function that names the subject of an I/O error, and keeps its kind.
pub(crate) fn about(subject: impl std::fmt::Display) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{subject}: {error}"))
}
