//! The backup state of claims, as shown by `engenho status` and published on Nodes.

use serde::{Deserialize, Serialize};

/// The Node annotation that holds a JSON array of [`VolumeBackup`].
pub const NODE_ANNOTATION: &str = "engenho.io/volume-backups";

/// The backup state of one volume. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeBackup {
    /// The claim, as `NAMESPACE/NAME`.
    pub claim: String,
    /// Name of the PersistentVolume.
    pub volume: String,
    /// The node that holds the volume.
    pub node: String,
    /// Interval of scheduled backups, or 0 if the volume has none.
    pub interval_seconds: u64,
    /// Time at which this record was created.
    pub since_ms: u64,
    /// End of the latest attempt, or 0.
    pub attempt_ms: u64,
    /// The latest successful backup.
    pub last: Option<LastBackup>,
    /// The reason why the latest attempt failed, if it did.
    pub error: Option<String>,
    /// True if the schedule skips the volume, because it has opted out, is not bound or is backed up by another node.
    pub excluded: bool,
}

/// A successful backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LastBackup {
    /// ID of the restic snapshot.
    pub id: String,
    /// Start of the backup, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Total size of the files.
    pub bytes: u64,
    /// Duration of the transfer.
    pub duration_ms: u64,
}

/// The Node annotation whose JSON field `verified` is an array of [`BackupVerification`].
pub const STATE_ANNOTATION: &str = "engenho.io/volume-backup-state";

/// The last time that all data of a claim's backup was read back and found intact.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupVerification {
    /// The claim, as `NAMESPACE/NAME`.
    pub claim: String,
    /// ID of the backup.
    pub backup: String,
    /// End of the verification, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// Returns the most recent record of each claim, sorted by claim. Of equally recent ones, the first wins.
pub fn latest_by_claim(mut records: Vec<VolumeBackup>) -> Vec<VolumeBackup> {
    let changed_ms = |record: &VolumeBackup| record.attempt_ms.max(record.since_ms);
    records.sort_by(|a, b| a.claim.cmp(&b.claim).then(changed_ms(b).cmp(&changed_ms(a))));
    records.dedup_by(|a, b| a.claim == b.claim);
    records
}
