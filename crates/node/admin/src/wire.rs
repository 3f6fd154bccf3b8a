//! Paths and bodies of the local socket.

use revoada_core::chain::BUNDLE_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::api::RoleRequest;

/// The largest request body, bytes.
pub const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// The largest answer that a client reads, bytes: that of a whole chain.
pub const ANSWER_BYTES_MAX: usize = BUNDLE_BYTES_MAX;

/// `GET`: [`super::api::FullStatus`].
pub const STATUS: &str = "/v1/status";
/// `POST` [`ExplainBody`]: a list of nodes with verdicts.
pub const EXPLAIN: &str = "/v1/explain";
/// `POST` [`super::api::TicketRequest`]: [`super::api::TicketReply`].
pub const TICKETS: &str = "/v1/tickets";
/// `GET`: [`super::access::AccessLists`]. `POST` [`super::access::AccessRequest`]: [`super::access::AccessReply`].
pub const ACCESS: &str = "/v1/access";
/// `GET`: [`super::keys::KeysStatus`]. `POST` [`super::keys::KeysRequest`]: [`super::access::AccessReply`].
pub const KEYS: &str = "/v1/keys";
/// `GET`: the derived passphrase of automatic snapshots.
pub const PASSPHRASE: &str = "/v1/keys/passphrase";
/// `GET` and `PUT`: a formation.
pub const FORMATION: &str = "/v1/formation";
/// `POST` [`RoleBody`].
pub const ROLE: &str = "/v1/role";
/// `GET`: a list of [`super::api::ImageRow`]. `POST` [`super::api::ImageRequest`]: one [`super::api::ImageEvent`] a line.
pub const IMAGES: &str = "/v1/images";
/// `POST` the name of an image: [`super::api::ImagePeers`].
pub const IMAGE_PEERS: &str = "/v1/images/peers";
/// `GET`: [`super::api::Diagnostics`].
pub const DIAGNOSTICS: &str = "/v1/diagnostics";
/// `GET`: a list of [`super::api::BinaryRow`].
pub const BINARIES: &str = "/v1/binaries";
/// `POST`.
pub const LEAVE: &str = "/v1/leave";
/// `POST` [`ExpelBody`].
pub const EXPEL: &str = "/v1/expel";
/// `GET`: the chain bundle as it is exported.
pub const CHAIN: &str = "/v1/chain";
/// `POST` [`super::api::KubeconfigRequest`]: [`KubeconfigBody`].
pub const KUBECONFIG: &str = "/v1/kubeconfig";
/// `POST` [`RecoverBody`]: [`super::api::RecoverReply`], and nothing is done.
pub const RECOVERY_PLAN: &str = "/v1/recovery/plan";
/// `POST` [`RecoverBody`]: [`super::api::RecoverReply`].
pub const RECOVERY: &str = "/v1/recovery";
/// `POST` [`super::api::SnapshotRequest`]: the snapshot's manifest.
pub const SNAPSHOTS: &str = "/v1/snapshots";
/// `POST` [`super::api::UpgradeRequest`].
pub const UPGRADE: &str = "/v1/upgrade";

/// Deadline of a request that writes a large file.
pub const FILE_DEADLINE: std::time::Duration = std::time::Duration::from_secs(3600);

/// Which Pod's place is explained.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExplainBody {
    /// `namespace/name`
    pub pod: String,
}

/// What is asked of a member's role.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoleBody {
    /// Name, id or the beginning of an id.
    pub member: String,
    /// What.
    pub request: RoleRequest,
}

/// Who is expelled.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExpelBody {
    /// Name, id or the beginning of an id.
    pub member: String,
    /// Why.
    pub reason: String,
}

/// Whether a recovery gives up what only others hold.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoverBody {
    /// It does.
    pub force: bool,
}

/// A kubeconfig.
#[derive(Debug, Serialize, Deserialize)]
pub struct KubeconfigBody {
    /// As YAML.
    pub kubeconfig: String,
}
