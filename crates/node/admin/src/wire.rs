//! Routes, size limits and private body types of the admin API.

use revoada_core::chain::BUNDLE_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::api::RoleRequest;

/// Maximum size of a request body.
pub const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a response that the client reads: the size of a whole chain.
pub(crate) const RESPONSE_BYTES_MAX: usize = BUNDLE_BYTES_MAX;

/// `GET`: [`super::api::StatusReply`].
pub(crate) const STATUS: &str = "/v1/status";
/// `POST` [`ExplainBody`]: a list of nodes with verdicts.
pub(crate) const EXPLAIN: &str = "/v1/explain";
/// `POST` [`super::api::TicketRequest`]: [`super::api::TicketReply`].
pub(crate) const TICKETS: &str = "/v1/tickets";
/// `POST` [`InvitationBody`]: [`super::api::TicketReply`].
pub(crate) const INVITATIONS: &str = "/v1/invitations";
/// `POST` [`revoada_core::join_secret::Registration`].
pub(crate) const JOIN_SECRETS: &str = "/v1/join-secrets";
/// `GET`: [`super::access::AccessLists`]. `POST` [`super::access::AccessRequest`]: [`super::access::AccessReply`].
pub(crate) const ACCESS: &str = "/v1/access";
/// `GET`: [`super::keys::KeysStatus`]. `POST` [`super::keys::KeysRequest`]: [`super::access::AccessReply`].
pub(crate) const KEYS: &str = "/v1/keys";
/// `GET`: the derived passphrase of automatic snapshots.
pub(crate) const PASSPHRASE: &str = "/v1/keys/passphrase";
/// `GET`: that passphrase, followed by the earlier ones.
pub(crate) const PASSPHRASES: &str = "/v1/keys/passphrases";
/// `GET` and `PUT`: a formation.
pub(crate) const FORMATION: &str = "/v1/formation";
/// `POST` [`RoleBody`].
pub(crate) const ROLE: &str = "/v1/role";
/// `GET`: a list of [`super::api::ImageRow`]. `POST` [`super::api::ImageRequest`]: one [`super::api::ImageUpdate`] per
/// line.
pub(crate) const IMAGES: &str = "/v1/images";
/// `POST` the name of an image: [`super::api::ImagePeers`].
pub(crate) const IMAGE_PEERS: &str = "/v1/images/peers";
/// `POST` the name of an image that is about to be removed. Releases up to 0.3.0 lack this route.
pub(crate) const IMAGE_REMOVAL: &str = "/v1/images/removal";
/// `GET`: [`super::api::Diagnostics`].
pub(crate) const DIAGNOSTICS: &str = "/v1/diagnostics";
/// `GET`: a list of [`super::api::BinaryRow`].
pub(crate) const BINARIES: &str = "/v1/binaries";
/// `GET`: a list of [`super::replicas::VolumeRow`]. `POST` [`super::replicas::VolumeRequest`]: the changed ones.
pub(crate) const VOLUMES: &str = "/v1/volumes";
/// `POST`, optionally with a [`LeaveBody`].
pub(crate) const LEAVE: &str = "/v1/leave";
/// `POST` [`crate::access::ExpelRequest`].
pub(crate) const EXPEL: &str = "/v1/expel";
/// `GET`: the chain bundle as it is exported.
pub(crate) const CHAIN: &str = "/v1/chain";
/// `GET`: the attachments of an exported chain, without receipts.
pub(crate) const ATTACHMENTS: &str = "/v1/chain/attachments";
/// `POST` a selector of receipts: the attachments with those receipts. It may append a block.
pub(crate) const RECEIPTS: &str = "/v1/receipts";
/// `GET`: the report of a compliance scan.
pub(crate) const COMPLIANCE: &str = "/v1/compliance";
/// `POST` [`super::api::KubeconfigRequest`]: [`KubeconfigBody`].
pub(crate) const KUBECONFIG: &str = "/v1/kubeconfig";
/// `POST` [`RecoverBody`]: [`super::api::RecoverReply`]. A dry run.
pub(crate) const RECOVERY_PLAN: &str = "/v1/recovery/plan";
/// `POST` [`RecoverBody`]: [`super::api::RecoverReply`].
pub(crate) const RECOVERY: &str = "/v1/recovery";
/// `POST` [`super::api::SnapshotRequest`]: the snapshot's manifest.
pub(crate) const SNAPSHOTS: &str = "/v1/snapshots";
/// `POST` [`super::api::UpgradeRequest`].
pub(crate) const UPGRADE: &str = "/v1/upgrade";
/// `POST` [`super::kubernetes::KubernetesRequest`]: [`super::kubernetes::KubernetesUpgrade`].
pub(crate) const UPGRADE_KUBERNETES: &str = "/v1/upgrade/kubernetes";
/// `POST` [`super::release::ReleaseRequest`].
pub(crate) const RELEASE: &str = "/v1/upgrade/release";

/// Timeout of a request that writes a large file.
pub(crate) const FILE_DEADLINE: std::time::Duration = std::time::Duration::from_secs(3600);

/// Request to explain the scheduling of a Pod.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExplainBody {
    /// `namespace/name`
    pub pod: String,
}

/// Request for a ticket whose issuer dials the new machine.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct InvitationBody {
    /// The ticket to issue.
    pub ticket: super::api::TicketRequest,
    /// `HOST` or `HOST:PORT` of the new machine.
    pub address: String,
}

/// Request to change a member's role.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RoleBody {
    /// The member's name, ID or ID prefix.
    pub member: String,
    /// The requested change.
    pub request: RoleRequest,
    /// Skips the check for last copies of volumes. Older members reject the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Request to leave the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaveBody {
    /// Skips the check for last copies of volumes.
    pub force: bool,
}

/// Request to plan or run a recovery.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecoverBody {
    /// Recover even if this loses writes that only other members have.
    pub force: bool,
}

/// Response with a kubeconfig.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KubeconfigBody {
    /// The kubeconfig as YAML.
    pub kubeconfig: String,
}
