//! The [`AdminApi`] trait, and its request and response types.

use std::path::PathBuf;

use async_trait::async_trait;
pub use engenho_host::failure::{Failure, FailureKind};
pub use engenho_images_api::{BinaryRow, BlobPeers, ImageEvent, ImagePeers, ImageRequest, ImageRow, ImageUpdate};
use engenho_snapshot::{LastSnapshot, Manifest, Passphrase};
use futures_util::stream::{BoxStream, StreamExt as _};
use revoada::member::{HealthStatus, LinkStatus};
use revoada_core::chain::{Build, Bundle};
use revoada_core::formation::Formation;
use serde::{Deserialize, Serialize};

use super::access::{AccessLists, AccessReply, AccessRequest};
use super::keys::{KeysRequest, KeysStatus};
use super::kubernetes::{KubernetesRequest, KubernetesStatus, KubernetesUpgrade};
use super::release::{ReleaseRequest, ReleaseStatus};
use super::replicas::{Removal, VolumeRequest, VolumeRow};
use super::volumes::VolumeBackup;

/// The output of `engenho status -o json`: the state of the cluster and of this member. Scripts rely on its fields.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FullStatus {
    /// Cluster, members, transitions, chain.
    #[serde(flatten)]
    pub cluster: revoada::Status,
    /// Size of this member's store; all zero on a member without a replica.
    pub store: StoreStatus,
    /// True if this member has a replica, so that `store` is meaningful.
    pub replica: bool,
    /// Unreachable voters, while there is no quorum.
    pub missing: Vec<String>,
    /// Status of the leader's controllers; empty if the leader is unreachable.
    #[serde(default)]
    pub controllers: Vec<ControllerStatus>,
    /// The reason why this member is halted, if it is.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub halted: Option<String>,
    /// Results of this member's snapshots.
    #[serde(default)]
    pub snapshot: LastSnapshot,
    /// The latest upgrade.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub upgrade: Option<UpgradeStatus>,
    /// Problems with this member's configuration and host, and settings that differ between members.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The reason why this member's Node is not ready, if it is not.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub pods_not_ready: Option<String>,
    /// State of pod traffic encryption; `None` if no member has it on.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub pod_encryption: Option<PodEncryption>,
}

/// The response to a status request: the fields of [`FullStatus`], `kubernetes`, `volumeBackups`, `volumes`, `links`
/// and `unhealthy`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StatusReply {
    /// The state of the cluster and of this member.
    #[serde(flatten)]
    pub status: FullStatus,
    /// `None` from older releases.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub kubernetes: Option<KubernetesStatus>,
    /// The backup state of claims.
    #[serde(rename = "volumeBackups", skip_serializing_if = "Vec::is_empty", default)]
    pub volume_backups: Vec<VolumeBackup>,
    /// The latest verification of each claim's backups; empty on a member without a replica of the store.
    #[serde(rename = "backupVerifications", skip_serializing_if = "Vec::is_empty", default)]
    pub backup_verifications: Vec<crate::volumes::BackupVerification>,
    /// The sized and replicated volumes; empty on a member without a replica of the store.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub volumes: Vec<VolumeRow>,
    /// This member's links to its connected peers; empty from older releases.
    #[serde(default)]
    pub links: Vec<LinkStatus>,
    /// The findings about members that are unhealthy; empty from older releases.
    #[serde(default)]
    pub unhealthy: Vec<HealthStatus>,
    /// Release keys and verified signatures; `None` if the cluster has neither.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub release: Option<ReleaseStatus>,
}

/// Names of the members that run pods, grouped by their `--pod-encryption`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PodEncryption {
    /// Members that encrypt the pod traffic between them.
    pub on: Vec<String>,
    /// Members whose pod traffic is not encrypted.
    pub off: Vec<String>,
}

/// The part of a support bundle that only the running member has.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Diagnostics {
    /// The most recent log lines.
    pub log: String,
    /// Metrics in the Prometheus text format.
    pub metrics: String,
}

/// A request to save a snapshot.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotRequest {
    /// Absolute path of the file.
    pub path: PathBuf,
    /// Passphrase that encrypts the file.
    pub passphrase: Passphrase,
}

/// A request to start, abort or finalize an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum UpgradeRequest {
    /// Roll out the binaries at these absolute paths.
    Start(Vec<PathBuf>),
    /// Stop the running rollout.
    Abort,
    /// Raise the format level.
    Finalize,
    /// Raise the format level, and drain the members that are down and not known to support it.
    ForceFinalize,
}

/// The latest upgrade, for `status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeStatus {
    /// Index of the block that started the upgrade.
    pub block: u64,
    /// Version of the new binaries.
    pub version: String,
    /// The new binaries.
    pub builds: Vec<Build>,
    /// `Running`, `Completed` or `Stopped`.
    pub phase: String,
    /// The reason why the upgrade ended.
    pub reason: Option<String>,
    /// Members that run the new binary.
    pub done: Vec<String>,
    /// The member that is restarting.
    pub restarting: Option<String>,
    /// Members that opted out.
    pub skipped: Vec<String>,
}

/// Size of the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreStatus {
    /// Current revision.
    pub revision: u64,
    /// Number of live keys.
    pub keys: u64,
    /// Total size of keys and values.
    pub bytes: u64,
}

/// Health of one controller.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ControllerStatus {
    /// The controller's upstream name.
    pub name: String,
    /// Number of keys that are ready in the work queue or being reconciled.
    pub waiting: usize,
    /// Number of successful reconciles in this term.
    #[serde(default)]
    pub succeeded: u64,
    /// Number of consecutive failures.
    pub failures_in_row: u32,
    /// The latest error, unless a reconcile has succeeded since.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub error: Option<String>,
    /// Objects whose reconcile keeps failing.
    #[serde(default)]
    pub stuck: Vec<StuckKey>,
}

/// An object whose reconcile keeps failing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StuckKey {
    /// `namespace/name`
    pub key: String,
    /// Number of consecutive failures.
    pub failures: u32,
    /// The latest error.
    pub error: String,
}

/// A request to issue a join ticket.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TicketRequest {
    /// Lifetime, in seconds.
    pub expires_s: u64,
    /// Number of members that the ticket admits.
    pub uses: u32,
    /// True if the ticket admits only witnesses.
    pub witness: bool,
    /// True if the ticket admits only members of class `node`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node: bool,
}

/// A newly issued ticket.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TicketReply {
    /// The argument for `engenho join`.
    pub ticket: String,
    /// Expiry, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// Number of members that the ticket admits.
    pub uses: u32,
    /// True if the request raised the cluster's format level.
    #[serde(default)]
    pub raised_level: bool,
}

/// A request to change a member's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleRequest {
    /// Pin the member as a voter.
    Promote,
    /// Move the member one role down: voter to standby, or standby to worker.
    Demote,
    /// Remove the member from all replica roles. This does not evict pods.
    Drain,
    /// Cancel an earlier promote, demote or drain.
    Release,
}

/// A request to issue a kubeconfig.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KubeconfigRequest {
    /// API URL; `None` for that of the responding member.
    pub server: Option<String>,
    /// User name; `None` for the cluster administrator.
    pub user: Option<String>,
    /// The user's groups.
    pub groups: Vec<String>,
}

/// The plan or the result of a recovery from quorum loss.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoverReply {
    /// Names of the members that remain.
    pub keep: Vec<String>,
    /// Names of the members that are permanently fenced.
    pub lost: Vec<String>,
    /// The new epoch; `None` in a plan.
    pub epoch: Option<u64>,
}

/// The operations that a running member offers to the CLI.
#[async_trait]
pub trait AdminApi: Send + Sync + 'static {
    /// Returns the current status.
    async fn status(&self) -> FullStatus;

    /// Returns the recent log and the metrics.
    fn diagnostics(&self) -> Diagnostics;

    /// Returns the scheduler's verdict on each node for the Pod `namespace/name`, best node first.
    async fn explain(&self, pod: &str) -> Result<serde_json::Value, Failure>;

    /// Issues a join ticket.
    async fn ticket(&self, request: TicketRequest) -> Result<TicketReply, Failure>;

    /// Issues a join ticket, and dials the new machine at `HOST` or `HOST:PORT` until it has joined.
    async fn invite(&self, _request: TicketRequest, _address: &str) -> Result<TicketReply, Failure> {
        Err(Failure {
            kind: FailureKind::Refused,
            message: "this member cannot dial a new machine: omit --dial".to_owned(),
        })
    }

    /// Records a join secret.
    async fn add_join_secret(&self, _registration: revoada_core::join_secret::Registration) -> Result<(), Failure> {
        Err(Failure {
            kind: FailureKind::Refused,
            message: "this member has no join secrets: use `engenho ticket`".to_owned(),
        })
    }

    /// Returns this member's links to its connected peers.
    fn links(&self) -> Vec<LinkStatus> {
        Vec::new()
    }

    /// Returns the findings about members that are unhealthy.
    fn unhealthy(&self) -> Vec<HealthStatus> {
        Vec::new()
    }

    /// Lists tickets and kubeconfigs.
    fn access(&self) -> AccessLists;
    /// Changes a class, or revokes a ticket or a kubeconfig.
    async fn change_access(&self, request: AccessRequest) -> Result<AccessReply, Failure>;

    /// Returns the state of the cluster's keys.
    async fn keys(&self) -> Result<KeysStatus, Failure>;

    /// Starts or finishes a key rotation.
    async fn change_keys(&self, request: KeysRequest) -> Result<AccessReply, Failure>;

    /// Returns the passphrase of automatic snapshots that is derived from the encryption key.
    fn snapshot_passphrase(&self) -> Result<String, Failure>;

    /// Returns the passphrase of automatic snapshots, followed by the earlier ones.
    fn snapshot_passphrases(&self) -> Result<Vec<String>, Failure> {
        Ok(vec![self.snapshot_passphrase()?])
    }

    /// Returns the configured formation, with automatic values unresolved.
    fn formation(&self) -> Formation;

    /// Sets the formation.
    async fn set_formation(&self, formation: Formation) -> Result<(), Failure>;

    /// Changes a member's role. `member` is a name, an ID or an ID prefix.
    async fn role(&self, member: &str, request: RoleRequest) -> Result<(), Failure>;

    /// Lists the images on this host.
    async fn images(&self) -> Result<Vec<ImageRow>, Failure>;

    /// Lists the binaries that this member and the reachable members run.
    async fn binaries(&self) -> Result<Vec<BinaryRow>, Failure>;

    /// Returns the members that have an image.
    async fn image_peers(&self, name: &str) -> Result<ImagePeers, Failure>;

    /// Runs an image operation. Dropping the stream cancels it.
    fn image_work(&self, request: ImageRequest) -> BoxStream<'static, ImageEvent>;

    /// Like [`AdminApi::image_work`], with warnings before the last event.
    fn image_work_with_warnings(&self, request: ImageRequest) -> BoxStream<'static, ImageUpdate> {
        self.image_work(request).map(ImageUpdate::Event).boxed()
    }

    /// Leaves the cluster. The process exits afterwards.
    async fn leave(&self) -> Result<(), Failure>;

    /// Permanently removes a member, and revokes its key and the credentials on its disk.
    async fn expel(&self, request: crate::access::ExpelRequest) -> Result<crate::access::ExpelReply, Failure>;

    /// Returns the chain with its seals and a signed checkpoint.
    fn chain(&self) -> Result<Bundle, Failure>;

    /// Returns the evidence to attach to the chain, with the selected receipts.
    async fn attachments(&self, receipts: Option<String>) -> Result<engenho_tameshi::Attachments, Failure>;

    /// Runs a compliance scan.
    async fn compliance(&self) -> Result<engenho_kensa::Report, Failure>;

    /// Issues a kubeconfig and returns it as YAML.
    async fn kubeconfig(&self, request: KubeconfigRequest) -> Result<String, Failure>;

    /// Waits for a bounded time until every member is known to be alive or dead, as a recovery needs to know.
    async fn wait_for_failure_detector(&self) {}

    /// Returns the effect that a recovery on this member would have, without changing anything.
    fn recovery_plan(&self, force: bool) -> Result<RecoverReply, Failure>;

    /// Recovers from quorum loss on this member.
    async fn recover(&self, force: bool) -> Result<RecoverReply, Failure>;

    /// Saves a snapshot.
    async fn snapshot(&self, request: SnapshotRequest) -> Result<Manifest, Failure>;

    /// Starts or stops an upgrade, or raises the format level.
    async fn upgrade(&self, request: UpgradeRequest) -> Result<(), Failure>;

    /// Returns the release keys and the verified signatures, if the cluster has any.
    fn release_status(&self) -> Option<ReleaseStatus> {
        None
    }

    /// Changes the release keys, or starts an upgrade under them.
    async fn release(&self, _request: ReleaseRequest) -> Result<(), Failure> {
        Err(Failure {
            kind: FailureKind::Refused,
            message: "this member has no release keys".to_owned(),
        })
    }

    /// Returns the volumes in the local replica of the store. They may be stale.
    fn stored_volumes(&self) -> Vec<VolumeRow> {
        Vec::new()
    }

    /// Returns the volumes, by a linearizable read.
    async fn volumes(&self) -> Result<Vec<VolumeRow>, Failure> {
        Ok(Vec::new())
    }

    /// Records an operator's request, and returns the volumes that it changed.
    async fn change_volumes(&self, _request: VolumeRequest) -> Result<Vec<VolumeRow>, Failure> {
        Err(Failure {
            kind: FailureKind::Refused,
            message: "this member cannot change volumes".to_owned(),
        })
    }

    /// Fails if the operation would remove the last good copy of a volume or an image. It precedes each that is not
    /// forced.
    async fn check_removal(&self, _removal: Removal<'_>) -> Result<(), Failure> {
        Ok(())
    }

    /// Fails if this member has the last copy of an image that a workload names.
    async fn check_image_removal(&self, _name: &str) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the backup state of claims.
    fn volume_backups(&self) -> Vec<VolumeBackup> {
        Vec::new()
    }

    /// Returns the latest verification of each claim's backups.
    fn backup_verifications(&self) -> Vec<crate::volumes::BackupVerification> {
        Vec::new()
    }

    /// Returns the cluster's Kubernetes version and settings.
    fn kubernetes(&self) -> Option<KubernetesStatus> {
        None
    }

    /// Raises the cluster's Kubernetes version, or lists the changes that this would make.
    async fn upgrade_kubernetes(&self, _request: KubernetesRequest) -> Result<KubernetesUpgrade, Failure> {
        Err(Failure {
            kind: FailureKind::Refused,
            message: "this member cannot upgrade Kubernetes".to_owned(),
        })
    }
}
