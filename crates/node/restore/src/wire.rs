//! The two URLs that a restore reads besides the history's. Every user may read both, and gets what her rights allow.

use serde::{Deserialize, Serialize};

use crate::kinds::Kind;

/// Responds with a [`Survey`]. The parameters are `namespace`, and `kind` and `name` for the restore of one object.
pub(crate) const KINDS_PATH: &str = "/apis/status.engenho.io/restore-kinds";
/// Responds with a [`PointReply`]. The parameters are `namespace`, `resource`, `name` and `atMs`, as for the history.
pub(crate) const POINT_PATH: &str = "/apis/status.engenho.io/point-objects";

/// Maximum size of the earlier objects of one restore.
pub(crate) const OBJECT_BYTES_MAX: usize = 128 << 20;

/// The facts about the cluster and the user that a plan needs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Survey {
    pub user: String,
    /// The resource that `kind` names. It may be that of a deleted CRD.
    pub resource: String,
    /// The member's clock, which also stamps the history.
    pub now_ms: u64,
    pub kubernetes_version: String,
    /// Every version of every stored resource, with the preferred version first.
    pub kinds: Vec<Kind>,
}

/// The objects in a recovery point.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum PointReply<T> {
    /// For a namespace, the items include its Namespace, and the CRDs that the cluster no longer has.
    Found { time_ms: u64, items: Vec<Item<T>> },
    /// There is no such point, for this reason.
    Missing(String),
    /// The point cannot be read.
    Failed(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Item<T> {
    /// The resource, such as `deployments.apps`.
    pub resource: String,
    pub object: T,
}
