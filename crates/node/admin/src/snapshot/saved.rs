//! Saved snapshot files and the results of saving them.

use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

/// A snapshot that is dated further ahead than this was saved before the clock was set back.
const FUTURE_MS: u64 = 60 * 60 * 1000;

/// A snapshot file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotFile {
    /// Path, or S3 URL.
    pub path: PathBuf,
    /// Modification time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Size of the file.
    pub bytes: u64,
}

impl SnapshotFile {
    /// Returns the regular file at `path`, if there is one.
    pub fn at(path: PathBuf) -> Option<Self> {
        let metadata = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
        let created_ms = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64;
        let bytes = metadata.len();
        Some(Self {
            path,
            created_ms,
            bytes,
        })
    }

    /// Returns the file name, or an empty string if it is not UTF-8.
    pub fn name(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Returns a key that sorts the oldest snapshot first.
    pub fn order(&self, now_ms: u64) -> (bool, u64) {
        (self.created_ms <= now_ms.saturating_add(FUTURE_MS), self.created_ms)
    }
}

/// The results of this member's snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastSnapshot {
    /// The latest successful snapshot.
    pub last: Option<SnapshotFile>,
    /// The error of the latest automatic snapshot, if it failed or cannot be opened.
    pub error: Option<String>,
}
