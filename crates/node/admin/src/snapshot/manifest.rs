//! The manifest at the start of a snapshot.

use revoada_core::ClusterId;
use serde::{Deserialize, Serialize};

/// Metadata of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// Version of the file format.
    pub format: u32,
    /// Format level of the cluster.
    pub format_level: u32,
    /// ID of the cluster.
    pub cluster_id: ClusterId,
    /// The cluster's recovery epoch.
    pub epoch: u64,
    /// Name of the member that saved the snapshot. A restore continues as this member.
    pub member: String,
    /// Names of all members.
    pub members: Vec<String>,
    /// Version of engenho that saved the snapshot.
    pub version: String,
    /// Creation time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Index of the last included log entry.
    pub log_index: u64,
    /// Revision of the store when the save began.
    pub revision: u64,
    /// Number of keys when the save began.
    pub keys: u64,
    /// True if a quorum confirmed that the snapshot contains every acknowledged write.
    pub confirmed: bool,
    /// The missing writes, if the snapshot was salvaged from a damaged replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<LostWrites>,
}

/// The writes that could not be salvaged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LostWrites {
    /// Number of log entries. There may have been more if the damage reaches the end of the log.
    pub entries: u64,
    /// The first keys written by those lost entries that are still readable.
    pub keys: Vec<String>,
    /// Total number of such keys.
    pub key_count: usize,
}
