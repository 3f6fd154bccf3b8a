//! The calls about the status, members, tickets, kubeconfigs, snapshots, upgrades and recovery.

use std::path::PathBuf;

use engenho_survival::{Report, Workloads};
use engenho_volume_api::backups::{BackupVerification, VolumeBackup};
pub use foundation::failure::{Failure, FailureKind};
use foundation::finding::Finding;
use revoada::member::{HealthStatus, LinkStatus};
use revoada_core::chain::Build;
use revoada_core::formation::Formation;
use revoada_core::join_secret::Registration;
use serde::{Deserialize, Serialize};

pub use crate::images::{BinaryRow, BlobPeers, ImageEvent, ImagePeers, ImageRequest, ImageRow, ImageUpdate};
use crate::kubernetes::KubernetesStatus;
use crate::release::ReleaseStatus;
use crate::replicas::VolumeRow;
use crate::snapshot::{LastSnapshot, Manifest, Passphrase};
use crate::{Reach, Route, Timeout, call};

/// Returns the status.
#[derive(Serialize, Deserialize)]
pub struct GetStatus;

call!(GetStatus => FullStatus, Route::get("/v1/status", Reach::Cluster));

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
    /// The problems that this member knows, the most severe first. The JSON also has them as `alarms` and `warnings`.
    #[serde(flatten, with = "crate::findings")]
    pub findings: Vec<Finding>,
    /// The reason why this member's Node is not ready, if it is not.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub pods_not_ready: Option<String>,
    /// State of pod traffic encryption; `None` if no member has it on.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub pod_encryption: Option<PodEncryption>,
    /// The cluster's Kubernetes version and settings.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub kubernetes: Option<KubernetesStatus>,
    /// The last recovery point; `None` also on a member without a replica of the store.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub recovery_point: Option<PointSummary>,
    /// The backup state of claims.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub volume_backups: Vec<VolumeBackup>,
    /// The latest verification of each claim's backups; empty on a member without a replica of the store.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub backup_verifications: Vec<BackupVerification>,
    /// The sized and replicated volumes; empty on a member without a replica of the store.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub volumes: Vec<VolumeRow>,
    /// Release keys and verified signatures; `None` if the cluster has neither.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub release: Option<ReleaseStatus>,
    /// This member's links to its connected peers.
    #[serde(default)]
    pub links: Vec<LinkStatus>,
    /// The causes for which members are unhealthy.
    #[serde(default)]
    pub unhealthy: Vec<HealthStatus>,
    /// The effects of each machine's loss; `None` from a member of 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub survives: Option<Report>,
    /// What runs, and its problems; `None` if this member does not know the cluster's objects.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub workloads: Option<Workloads>,
}

/// A recovery point, without the list of its parts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PointSummary {
    /// ID of its restic snapshot.
    pub id: String,
    /// Time of the cluster's state, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Its place among the points: its time, or one more than the highest before it.
    pub version: u64,
    /// True if the schedule made it.
    pub scheduled: bool,
    /// Number of stored claims.
    pub claims: u64,
    /// Number of stored images.
    pub images: u64,
    /// Number of parts that it lacks.
    pub lacking: u64,
    /// Size of the state and of all stored parts, before deduplication.
    pub bytes: u64,
    /// True if its snapshot file is damaged or missing.
    pub is_damaged: bool,
}

/// Names of the members that run pods, grouped by their `--pod-encryption`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PodEncryption {
    /// Members that encrypt the pod traffic between them.
    pub on: Vec<String>,
    /// Members whose pod traffic is not encrypted.
    pub off: Vec<String>,
}

/// Returns the recent log and the metrics.
#[derive(Serialize, Deserialize)]
pub struct GetDiagnostics;

call!(GetDiagnostics => Diagnostics, Route::get("/v1/diagnostics", Reach::Member));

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

call!(SnapshotRequest => Manifest, Route::post("/v1/snapshots", Reach::Member).timeout(Timeout::File));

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

call!(
    UpgradeRequest => (),
    Route::post("/v1/upgrade", Reach::Cluster).timeout(Timeout::File),
    local_only: Self::Start(_)
);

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
    /// True if the key is skipped because it crashed the leader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quarantined: bool,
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

call!(TicketRequest => TicketReply, Route::post("/v1/tickets", Reach::Cluster));

/// Issues a join ticket, and dials the new machine until it has joined.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Invite {
    /// The ticket to issue.
    pub ticket: TicketRequest,
    /// `HOST` or `HOST:PORT` of the new machine.
    pub address: String,
}

call!(Invite => TicketReply, Route::post("/v1/invitations", Reach::Cluster));

call!(Registration => (), Route::post("/v1/join-secrets", Reach::Cluster));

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
}

/// Returns the configured formation, with automatic values unresolved.
#[derive(Serialize, Deserialize)]
pub struct GetFormation;

call!(GetFormation => Formation, Route::get("/v1/formation", Reach::Cluster));

/// Sets the formation.
#[derive(Serialize, Deserialize)]
pub struct SetFormation(pub Formation);

call!(SetFormation => (), Route::put("/v1/formation", Reach::Cluster));

/// Changes a member's role.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeRole {
    /// The member's name, ID or ID prefix.
    pub member: String,
    /// The requested change.
    pub request: RoleRequest,
    /// Skips the check for last copies of volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

call!(ChangeRole => (), Route::post("/v1/role", Reach::Cluster));

/// A change of a member's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleRequest {
    /// Pin the member as a voter.
    Promote,
    /// Move the member one role down: voter to standby, or standby to worker.
    Demote,
    /// Remove the member from all replica roles. This does not evict pods.
    Drain,
    /// Pin the member as a worker, and wait until it is one.
    Worker,
    /// Cancel an earlier promote, demote or drain.
    Release,
}

/// Leaves the cluster. The member's process exits afterwards. No body means the default options.
#[derive(Serialize, Deserialize)]
pub struct Leave(pub Option<LeaveOptions>);

call!(Leave => (), Route::post("/v1/leave", Reach::Member));

/// Fails if a [`Leave`] would be refused now. A drain that precedes it should not begin then. The reply
/// describes the failover that the cluster would lose.
#[derive(Serialize, Deserialize)]
pub struct CheckLeave;

call!(CheckLeave => Option<String>, Route::post("/v1/leave/check", Reach::Member));

/// Options of [`Leave`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaveOptions {
    /// Skips the check for last copies of volumes and images.
    pub force: bool,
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

call!(KubeconfigRequest => KubeconfigReply, Route::post("/v1/kubeconfig", Reach::Cluster));

/// A newly issued kubeconfig.
#[derive(Serialize, Deserialize)]
pub struct KubeconfigReply {
    /// The kubeconfig as YAML.
    pub kubeconfig: String,
}

/// Returns the effect that [`Recover`] would have, without changing anything.
#[derive(Serialize, Deserialize)]
pub struct PlanRecovery(pub Recover);

call!(PlanRecovery => RecoverReply, Route::post("/v1/recovery/plan", Reach::Member));

/// Recovers from quorum loss on this member.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recover {
    /// Recover even if this loses writes that only other members have.
    pub force: bool,
}

call!(Recover => RecoverReply, Route::post("/v1/recovery", Reach::Member));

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
