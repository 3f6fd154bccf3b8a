//! Errors that carry the exit code of a command.

use serde::{Deserialize, Serialize};

/// The failure of a command or an admin API request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
#[error("{message}")]
pub struct Failure {
    /// Determines the exit code.
    pub kind: FailureKind,
    /// One line: what failed, on what, and the next step.
    pub message: String,
}

/// Kinds of failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FailureKind {
    /// General failure: exit code 1.
    Failed,
    /// Invalid request: exit code 2.
    Usage,
    /// The cluster has no quorum: exit code 3.
    NoQuorum,
    /// Not permitted, or not possible in the current state: exit code 4.
    Refused,
}

/// Returns a [`FailureKind::Refused`] error, for a situation that the user has to resolve.
pub fn refused(message: impl Into<String>) -> anyhow::Error {
    Failure {
        kind: FailureKind::Refused,
        message: message.into(),
    }
    .into()
}
