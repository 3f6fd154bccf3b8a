//! The API of `engenho restore` for data: the spec of a Restore, and the two queries below `restores`.

use serde::{Deserialize, Serialize};

/// The label of a command's Restores. The leader deletes those that an interrupted command has left behind.
pub const TEMPORARY: &str = "backup.engenho.io/temporary";
/// The annotation of a command's Restore with its [`Source`], as JSON.
pub const SOURCE: &str = "backup.engenho.io/source";
/// The annotation with the Unix time in milliseconds at which the user began a restore. The leader copies it from the
/// Restore to the PersistentVolume that it replaces.
pub const BEGAN: &str = "backup.engenho.io/restore-began";
/// The annotation of a Restore with the stopped pods that the leader does not create again, separated by commas.
pub const LEFT_PODS: &str = "backup.engenho.io/left-pods";
/// The query for [`Sources`]. It is a POST to this name, so RBAC treats it as the creation of a Restore.
pub const SOURCES: &str = "sources";
/// The query with a [`FileQuery`], whose response is a stream of [`Record`](super::records::Record)s.
pub const FILES: &str = "files";

/// Returns the API path of a namespace's Restores.
pub fn path(namespace: &str) -> String {
    format!(
        "/apis/{}/v1alpha1/namespaces/{namespace}/restores",
        crate::cluster::GROUP
    )
}

/// The spec of a Restore. `kinds.yaml` describes its fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[allow(missing_docs)]
pub struct RestoreSpec {
    pub claim_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_claim_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_volume: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_before: Option<Pause>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preferred_node: Option<String>,
}

/// The step before which a Restore that replaces data waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pause {
    /// The claim's pods keep running.
    Stop,
    /// They stay stopped.
    Start,
}

/// The state of a Backup or a Restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It waits for a claim, a repository or a node.
    #[default]
    Pending,
    /// A node transfers the data.
    Running,
    /// The leader creates the restored volume.
    Binding,
    /// The new volume is complete, and the claim still has its own.
    Staged,
    /// The claim and its pods are being deleted.
    Stopping,
    /// No pod uses the claim, and none can start.
    Stopped,
    /// The claim is being created again, with the new volume.
    Starting,
    /// The work is done.
    Completed,
    /// The claim is left as it is.
    Skipped,
    /// The latest attempt failed.
    Failed,
    /// Some data of the backup is gone.
    Damaged,
    /// The backup is gone.
    Lost,
}

impl Phase {
    /// Returns whether a Restore keeps pods stopped. From then on, it can only be completed.
    pub fn stops_pods(self) -> bool {
        matches!(self, Self::Stopping | Self::Stopped | Self::Starting)
    }
}

/// The data that a user can restore in one namespace.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Sources {
    /// True if the user may set `sourceNamespace`.
    pub is_administrator: bool,
    /// The backups of one repository are in the order of their versions.
    pub sources: Vec<Source>,
    /// A sentence on each repository that could not be read in full.
    pub unreadable: Vec<String>,
}

/// One version of a claim's data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Source {
    /// Name of the claim.
    pub claim: String,
    /// The place of the data.
    pub origin: Origin,
    /// The time of the backup or of the claim's deletion, in Unix milliseconds.
    pub time_ms: u64,
    /// The time of the first recovery point that names the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub point_ms: Option<u64>,
    /// The start of the restore, revert or undeletion that has replaced the kept data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced_ms: Option<u64>,
    /// The size of the data, if it is known.
    pub bytes: Option<u64>,
    /// The UIDs of the claims that are known to have had the data.
    pub claim_uids: Vec<String>,
    /// The node that had it.
    pub node: String,
    /// The StorageClass of its volume.
    pub storage_class: String,
    /// True for a raw block volume.
    pub is_block: bool,
    /// The reason why it cannot be restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The end of a sentence that says why it may be inconsistent, or not the data that was meant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caveat: Option<String>,
    /// True if it is of an earlier namespace of that name, so that the user cannot have it. Only its claim is set.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_withheld: bool,
}

/// The place of a version of a claim's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Origin {
    /// The DeletedClaim or the retained PersistentVolume with this name.
    Kept(String),
    /// A restic snapshot.
    Backup {
        /// Name of the BackupRepository; `None` for the cluster's destination.
        repository: Option<String>,
        /// ID of the snapshot.
        id: String,
    },
}

impl Default for Origin {
    fn default() -> Self {
        Self::Kept(String::new())
    }
}

/// A file or folder of a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FileQuery {
    /// Name of the BackupRepository; `None` for the cluster's destination.
    pub repository: Option<String>,
    /// Full ID of the backup.
    pub id: String,
    /// The path from the root of the volume.
    pub path: String,
    /// False to get only its size.
    pub wants_content: bool,
}
