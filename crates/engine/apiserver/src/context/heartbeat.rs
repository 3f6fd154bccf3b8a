//! Node heartbeats, which come from cluster membership instead of Lease writes to the Raft log.

use futures_util::future::BoxFuture;

use crate::protocol::body::BoxError;

/// One node's heartbeat, served as its Lease in `kube-node-lease`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    /// Node name, also the Lease's name.
    pub node: String,
    /// `holderIdentity`; by convention the node name.
    pub holder: String,
    /// Time of the first heartbeat, in Unix milliseconds.
    pub acquire_unix_ms: u64,
    /// Time of the last heartbeat, in Unix milliseconds.
    pub renew_unix_ms: u64,
    /// `leaseDurationSeconds`.
    pub duration_s: u32,
    /// True if the member has a replica, and therefore an API server with an identity Lease in `kube-system`.
    pub serves: bool,
}

/// Failure to learn which controllers the leader runs.
#[derive(Debug, thiserror::Error)]
pub enum ControllersError {
    /// No leader is known.
    #[error("the cluster has no leader")]
    NoLeader,
    /// This member leads, but is shutting down.
    #[error("the member is stopping")]
    Stopping,
    /// The call to the leader failed.
    #[error("failed to reach the leader: {0}")]
    Unreachable(#[source] BoxError),
    /// The leader's response is malformed.
    #[error("failed to decode the leader's response: {0}")]
    Undecodable(#[from] serde_json::Error),
}

/// Source of the liveness of nodes and controllers.
pub trait Heartbeats: Send + Sync + 'static {
    /// Returns the heartbeats of all live members that are nodes.
    fn heartbeats(&self) -> Vec<Heartbeat>;

    /// Returns the names of the controllers that the leader runs.
    fn running_controllers(&self) -> BoxFuture<'_, Result<Vec<String>, ControllersError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

/// A source without heartbeats, so that every Lease comes from the store.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoHeartbeats;

impl Heartbeats for NoHeartbeats {
    fn heartbeats(&self) -> Vec<Heartbeat> {
        Vec::new()
    }
}
