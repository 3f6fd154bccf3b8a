//! Reconcile errors.

use engenho_authz::AggregateError;
use engenho_backend::Status;
use engenho_store::{StoreError, WriteError};
use revoada_core::consensus::ReadError;

/// The error of a failed reconcile, which is then retried.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The API server returned an error status.
    #[error("{method} {path} failed with {code} {reason}: {message}")]
    Api {
        /// HTTP method.
        method: &'static str,
        /// Path of the request.
        path: String,
        /// HTTP status code.
        code: u16,
        /// `reason` of the Status.
        reason: String,
        /// `message` of the Status.
        message: String,
        /// `reason` of each cause in the Status.
        causes: Vec<String>,
    },
    /// The request timed out.
    #[error("{method} {path} timed out after {waited_ms} ms")]
    Timeout {
        /// HTTP method.
        method: &'static str,
        /// Path of the request.
        path: String,
        /// The timeout that expired.
        waited_ms: u64,
    },
    /// The request could not be built, or the response could not be read.
    #[error("{method} {path} failed: {reason}")]
    Protocol {
        /// HTTP method.
        method: &'static str,
        /// Path of the request.
        path: String,
        /// The underlying error.
        reason: String,
    },
    /// A direct storage operation failed.
    #[error("failed to {what}: {source}")]
    Storage {
        /// The operation, as a verb phrase.
        what: &'static str,
        /// The storage error.
        #[source]
        source: Status,
    },
    /// A stored object or a response could not be decoded.
    #[error("failed to decode object {key}: {source}")]
    Unreadable {
        /// Storage key or request path.
        key: String,
        /// The decoding error.
        #[source]
        source: serde_json::Error,
    },
    /// The linearizable read that catches this replica up failed.
    #[error(transparent)]
    Behind(#[from] ReadError),
    /// The informer cache did not reach the store's revision in time.
    #[error("timed out waiting for the informer cache to sync: cache is at revision {at}, store at {wanted}")]
    CacheNotSynced {
        /// Revision of the cache.
        at: u64,
        /// Revision of the store.
        wanted: u64,
    },
    /// Any other failure, such as an object that the controller cannot process.
    #[error("{what}")]
    Other {
        /// The error message.
        what: String,
    },
    /// The reconcile panicked.
    #[error("the reconcile panicked; the log has the details")]
    Panicked,
    /// The store rejected a write.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// A store read failed.
    #[error(transparent)]
    Read(#[from] StoreError),
    /// ClusterRole aggregation failed.
    #[error(transparent)]
    Aggregate(#[from] AggregateError),
    /// The reconcile failed for some of its objects.
    #[error("failed to reconcile {failed} of {of} {what}; first error: {first}")]
    Partial {
        /// Plural name of the objects.
        what: &'static str,
        /// Number of failures.
        failed: usize,
        /// Total number of objects.
        of: usize,
        /// The first failure.
        #[source]
        first: Box<ControlError>,
    },
}

impl ControlError {
    /// Returns whether this is a 409 Conflict, which an immediate retry usually resolves.
    pub fn is_conflict(&self) -> bool {
        match self {
            Self::Api { code, .. } => *code == 409,
            Self::Partial { first, .. } => first.is_conflict(),
            _ => false,
        }
    }

    /// Returns whether this is a 403 Forbidden.
    pub fn is_forbidden(&self) -> bool {
        match self {
            Self::Api { code, .. } => *code == 403,
            Self::Partial { first, .. } => first.is_forbidden(),
            _ => false,
        }
    }

    /// Returns whether this is a 404 Not Found.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Api { code: 404, .. })
    }

    /// Returns whether a create failed because the Namespace is terminating or does not exist.
    pub fn is_namespace_terminating(&self) -> bool {
        match self {
            Self::Api { code, causes, .. } => *code == 404 || causes.iter().any(|c| c == "NamespaceTerminating"),
            _ => false,
        }
    }

    /// Combines per-object errors into one. Returns `None` if `errors` is empty.
    pub fn partial(what: &'static str, of: usize, errors: Vec<ControlError>) -> Option<Self> {
        let failed = errors.len();
        let first = Box::new(errors.into_iter().next()?);
        Some(Self::Partial {
            what,
            failed,
            of,
            first,
        })
    }
}
