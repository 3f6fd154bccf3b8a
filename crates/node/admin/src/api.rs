//! What a local command may ask of the running member: the shapes of the socket's requests and answers.

use std::path::PathBuf;

use async_trait::async_trait;
use engenho_backup::{LastSnapshot, Manifest, Passphrase};
pub use engenho_host::failure::{Failure, FailureKind};
use futures_util::stream::BoxStream;
use revoada_core::Hash32;
use revoada_core::chain::{Build, Bundle};
use revoada_core::formation::Formation;
use serde::{Deserialize, Serialize};

use super::access::{AccessLists, AccessReply, AccessRequest};
use super::keys::{KeysRequest, KeysStatus};

/// The status that CLI.md promises: the distribution layer's, and the store's.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FullStatus {
    /// Cluster, members, transitions, chain.
    #[serde(flatten)]
    pub cluster: revoada::Status,
    /// Store of this member; zeros on a member without a replica.
    pub store: StoreStatus,
    /// Whether this member has a replica and therefore answers for the store.
    pub replica: bool,
    /// Voters that are not heard of, while there is no quorum.
    pub missing: Vec<String>,
    /// The leader's controllers; empty if the leader can't be asked.
    #[serde(default)]
    pub controllers: Vec<ControllerStatus>,
    /// Set when this member may no longer take part.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub halted: Option<String>,
    /// This member's snapshots.
    #[serde(default)]
    pub snapshot: LastSnapshot,
    /// The latest upgrade.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub upgrade: Option<UpgradeStatus>,
    /// Problems of this member's configuration and host, and settings that differ between members.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Why this member's Node is not ready for pods.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub pods_not_ready: Option<String>,
    /// Which members encrypt pod traffic, if any does.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub pod_encryption: Option<PodEncryption>,
}

/// The names of the members that run pods, by their `--pod-encryption`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PodEncryption {
    /// Traffic between these is encrypted.
    pub on: Vec<String>,
    /// Traffic to and from these is not.
    pub off: Vec<String>,
}

/// The part of a support bundle that only the running member has.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Diagnostics {
    /// The end of its log.
    pub log: String,
    /// Its metrics, in the Prometheus text format.
    pub metrics: String,
}

/// A snapshot to be saved.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotRequest {
    /// Absolute path of the file.
    pub path: PathBuf,
    /// Its passphrase.
    pub passphrase: Passphrase,
}

/// A request about upgrades.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum UpgradeRequest {
    /// Roll out the binaries at these absolute paths.
    Start(Vec<PathBuf>),
    /// Stop the running rollout.
    Abort,
    /// Raise the format level.
    Finalize,
}

/// The latest upgrade, for `status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeStatus {
    /// Index of the block that began it.
    pub block: u64,
    /// Version of the new binaries.
    pub version: String,
    /// The new binaries.
    pub builds: Vec<Build>,
    /// `Running`, `Completed` or `Stopped`.
    pub phase: String,
    /// Why it ended.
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
    /// Revision.
    pub revision: u64,
    /// Live keys.
    pub keys: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// How one controller fares.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ControllerStatus {
    /// Its name, as upstream's.
    pub name: String,
    /// Keys whose turn it is, or that are worked on.
    pub waiting: usize,
    /// How often it did all it had to in this term.
    #[serde(default)]
    pub succeeded: u64,
    /// How often it failed since it last succeeded.
    pub failures_in_row: u32,
    /// Its newest failure, if it has not succeeded since.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub error: Option<String>,
    /// Objects that it cannot bring in line.
    #[serde(default)]
    pub stuck: Vec<StuckKey>,
}

/// An object that a controller cannot bring in line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StuckKey {
    /// `namespace/name`
    pub key: String,
    /// How often it failed in a row.
    pub failures: u32,
    /// The newest failure.
    pub error: String,
}

/// A ticket to be made.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TicketRequest {
    /// Lifetime, seconds.
    pub expires_s: u64,
    /// How many members it admits.
    pub uses: u32,
    /// Whether it admits witnesses only.
    pub witness: bool,
    /// Whether it admits nodes only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node: bool,
}

/// A ticket that was made.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TicketReply {
    /// The text that `join` takes.
    pub ticket: String,
    /// Milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// How many members it admits.
    pub uses: u32,
    /// Whether the format level was raised for it.
    #[serde(default)]
    pub raised_level: bool,
}

/// What is asked of one member's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleRequest {
    /// Prefer it as a voter.
    Promote,
    /// One role down: voter to standby, standby to worker.
    Demote,
    /// Out of every replica role.
    Drain,
    /// Lift whatever was asked before.
    Release,
}

/// A kubeconfig to be made.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KubeconfigRequest {
    /// API URL; `None`: the answering member's own.
    pub server: Option<String>,
    /// User name; `None`: the cluster administrator.
    pub user: Option<String>,
    /// Groups of that user.
    pub groups: Vec<String>,
}

/// What a recovery would do or did.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoverReply {
    /// Names of members that stay.
    pub keep: Vec<String>,
    /// Names of members that are fenced for good.
    pub lost: Vec<String>,
    /// The new epoch, once it was done.
    pub epoch: Option<u64>,
}

/// An image on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageRow {
    /// Digest of its configuration.
    pub id: String,
    /// Names with a tag.
    pub tags: Vec<String>,
    /// Names with a digest.
    pub digests: Vec<String>,
    /// Its size as the runtime counts it, bytes.
    pub bytes: u64,
    /// It is never collected.
    pub pinned: bool,
}

/// Who has an image, and how images have come to this member since its start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImagePeers {
    /// Its manifests, its configuration and its layers.
    pub blobs: Vec<BlobPeers>,
    /// Bytes of layers that came from other members.
    pub bytes_from_peers: u64,
    /// Those that came from registries.
    pub bytes_from_registries: u64,
    /// Those that were here already.
    pub bytes_local: u64,
    /// Bytes that were sent to other members.
    pub bytes_sent: u64,
    /// How often content was not what it was named.
    pub verification_failures: u64,
    /// Names of the members that sent it.
    pub distrusted: Vec<String>,
}

/// Who has one part of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobPeers {
    /// Its name.
    pub digest: String,
    /// Its size.
    pub bytes: u64,
    /// How many of these bytes members have, by name.
    pub members: std::collections::BTreeMap<String, u64>,
}

/// What is to be done with images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum ImageRequest {
    /// Take in all images of an archive or OCI layout on this machine.
    Import(PathBuf),
    /// Get an image from its registry.
    Pull(String),
    /// Remove an image, by name or id.
    Remove(String),
    /// Get the binary with this BLAKE3 hash from a member that runs it; the answer is its path.
    Binary(Hash32),
}

/// The binary that a member runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinaryRow {
    /// Name of the member.
    pub member: String,
    /// As `0.1.0`.
    pub version: String,
    /// As `linux/amd64`.
    pub platform: String,
    /// Length of the file.
    pub bytes: u64,
    /// Its BLAKE3 hash.
    pub hash: Hash32,
}

/// How far a request about images is. The last one is `Done` or `Failed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ImageEvent {
    /// Not done yet.
    Progress {
        /// Bytes to be transferred; 0 while that is not known.
        bytes: u64,
        /// How many of them are here.
        bytes_done: u64,
    },
    /// Names, or ids where there is no name, of the images that it was about.
    Done(Vec<String>),
    /// It was not done.
    Failed(Failure),
}

/// The running member, as local commands see it.
#[async_trait]
pub trait AdminApi: Send + Sync + 'static {
    /// The present status.
    async fn status(&self) -> FullStatus;

    /// Returns the recent log and the metrics.
    fn diagnostics(&self) -> Diagnostics;

    /// What the scheduler makes of each node for a Pod, `namespace/name`: a list, the best node first.
    async fn explain(&self, pod: &str) -> Result<serde_json::Value, Failure>;

    /// Makes a ticket.
    async fn ticket(&self, request: TicketRequest) -> Result<TicketReply, Failure>;

    /// Lists tickets and kubeconfigs.
    fn access(&self) -> AccessLists;
    /// Changes a class, or revokes a ticket or a kubeconfig.
    async fn change_access(&self, request: AccessRequest) -> Result<AccessReply, Failure>;

    /// Returns the state of the cluster's keys.
    async fn keys(&self) -> Result<KeysStatus, Failure>;

    /// Starts or finishes a key rotation.
    async fn change_keys(&self, request: KeysRequest) -> Result<AccessReply, Failure>;

    /// Returns the passphrase that derives from the encryption key.
    fn snapshot_passphrase(&self) -> Result<String, Failure>;

    /// The formation as it was set (not resolved).
    fn formation(&self) -> Formation;

    /// Sets the formation.
    async fn set_formation(&self, formation: Formation) -> Result<(), Failure>;

    /// Asks something of a member's role; `member` is a name, an id or the beginning of one.
    async fn role(&self, member: &str, request: RoleRequest) -> Result<(), Failure>;

    /// Images on this machine.
    async fn images(&self) -> Result<Vec<ImageRow>, Failure>;

    /// What this member and the others that answer run.
    async fn binaries(&self) -> Result<Vec<BinaryRow>, Failure>;

    /// Which members have an image.
    async fn image_peers(&self, name: &str) -> Result<ImagePeers, Failure>;

    /// Does something with images, for as long as somebody listens.
    fn image_work(&self, request: ImageRequest) -> BoxStream<'static, ImageEvent>;

    /// Leaves the cluster; the process ends afterwards.
    async fn leave(&self) -> Result<(), Failure>;

    /// Removes a member's key for good.
    async fn expel(&self, member: &str, reason: &str) -> Result<(), Failure>;

    /// The chain with its seals and a signed checkpoint.
    fn chain(&self) -> Result<Bundle, Failure>;

    /// A kubeconfig as YAML.
    async fn kubeconfig(&self, request: KubeconfigRequest) -> Result<String, Failure>;

    /// What a recovery from here would do.
    fn recovery_plan(&self, force: bool) -> Result<RecoverReply, Failure>;

    /// Carries it out.
    async fn recover(&self, force: bool) -> Result<RecoverReply, Failure>;

    /// Saves a snapshot.
    async fn snapshot(&self, request: SnapshotRequest) -> Result<Manifest, Failure>;

    /// Starts or stops an upgrade, or raises the format level.
    async fn upgrade(&self, request: UpgradeRequest) -> Result<(), Failure>;
}
