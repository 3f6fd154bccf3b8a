//! Routing of authenticated requests: to the local replica, or over the mesh to another member.

use std::sync::Arc;

use async_trait::async_trait;
use http::{Request, Response};

use crate::protocol::body::Body;
use crate::server::ApiServer;

/// Current destination of requests.
#[derive(Clone)]
pub enum Target {
    /// This member's replica serves the request.
    Local(ApiServer),
    /// The request is forwarded to another member.
    Remote(Arc<dyn RemoteApi>),
    /// No member can serve the request.
    Unavailable {
        /// Human-readable cause.
        reason: String,
        /// Names of the unreachable voters.
        missing: Vec<String>,
    },
}

/// Chooses the target of a request.
pub trait Router: Send + Sync + 'static {
    /// Returns the current target without blocking.
    fn target(&self) -> Target;

    /// Returns the other replicas, if any. They serve reads for which the local replica may be too stale; see
    /// [`crate::stale_read`].
    fn others(&self) -> Option<Arc<dyn RemoteApi>>;
}

/// Failure to forward a request to another member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    /// The member is unreachable. The request was not sent.
    #[error("member {member} is unreachable: {reason}")]
    Unreachable {
        /// Name of the member.
        member: String,
        /// Human-readable cause.
        reason: String,
    },
    /// The connection failed after the request was sent, so the request may have been executed.
    #[error("lost the connection to member {member}: {reason}")]
    Broken {
        /// Name of the member.
        member: String,
        /// Human-readable cause.
        reason: String,
    },
    /// No member with a replica is known.
    #[error("no API server is available: {reason}")]
    NoReplica {
        /// Human-readable cause.
        reason: String,
        /// Names of the unreachable voters.
        missing: Vec<String>,
    },
}

/// Client of another member's API server. The user is passed in headers; see [`crate::identity`].
#[async_trait]
pub trait RemoteApi: Send + Sync + 'static {
    /// Sends the request and returns the response, whose body may be a long-lived stream.
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, RemoteError>;
}
