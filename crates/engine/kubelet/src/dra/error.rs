//! Errors of dynamic resource allocation.

/// A failure to prepare or unprepare a pod's ResourceClaims. The messages appear in pod events.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DraError {
    #[error("prepare dynamic resources: {error}")]
    Prepare { error: Box<DraError> },
    #[error("unprepare dynamic resources: {error}")]
    Unprepare { error: Box<DraError> },
    #[error("fetch ResourceClaim {name}: {error}")]
    Fetch { name: String, error: String },
    #[error("checkpoint ResourceClaim state: {error}")]
    Checkpoint { error: std::io::Error },
    #[error("pod \"{namespace}/{name}\": ResourceClaim not created yet")]
    NotCreated { namespace: String, name: String },
    #[error("ResourceClaim {namespace}/{name} was not created for pod {namespace}/{pod_name} (pod is not owner)")]
    NotOwner {
        namespace: String,
        name: String,
        pod_name: String,
    },
    #[error("pod {pod_name} ({pod_uid}) is not allowed to use ResourceClaim {name} ({uid})")]
    NotReserved {
        pod_name: String,
        pod_uid: String,
        name: String,
        uid: String,
    },
    #[error("ResourceClaim {name}: not allocated")]
    NotAllocated { name: String },
    #[error(
        "old ResourceClaim with same name {name} and different UID {uid} still exists (previous pod force-deleted?!)"
    )]
    StaleClaim { name: String, uid: String },
    #[error("DRA driver {driver} is not registered")]
    Unregistered { driver: String },
    #[error("{method}: rpc error: code = {code} desc = {message}")]
    Rpc {
        method: String,
        code: String,
        message: String,
    },
    #[error("{method} returned result for unknown claim UID {uid}")]
    UnknownClaim { method: String, uid: String },
    #[error("{method} failed for ResourceClaim {name}: {error}")]
    ClaimFailed {
        method: String,
        name: String,
        error: String,
    },
    #[error("{method} skipped {skipped} ResourceClaims")]
    Skipped { method: String, skipped: usize },
    #[error("{0}")]
    Interrupted(String),
    #[error("the kubelet is stopping")]
    Stopping,
}
