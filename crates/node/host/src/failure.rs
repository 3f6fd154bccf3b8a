//! Errors that carry the exit code of a command.

use serde::{Deserialize, Serialize};

/// Why a request was not carried out. The kind decides the exit code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
#[error("{message}")]
pub struct Failure {
    /// Kind.
    pub kind: FailureKind,
    /// One line: what happened, to what, and what to do.
    pub message: String,
}

/// Kinds of failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FailureKind {
    /// Exit code 1.
    Failed,
    /// The request makes no sense: exit code 2.
    Usage,
    /// The cluster has no quorum: exit code 3.
    NoQuorum,
    /// Not allowed: exit code 4.
    Refused,
}

/// A failure that is the user's to mend.
pub fn refused(message: impl Into<String>) -> anyhow::Error {
    Failure {
        kind: FailureKind::Refused,
        message: message.into(),
    }
    .into()
}
