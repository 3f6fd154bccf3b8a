//! The member's saved state of volume backups, and the order of its schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use engenho_admin::volumes::{VolumeBackup, latest_by_claim};
use serde::{Deserialize, Serialize};

use crate::hooks::Hook;

pub(super) const FILE_NAME: &str = "volume-backups.json";

/// Delay of a volume's first backup, unless the interval is shorter.
const FIRST_DELAY: Duration = Duration::from_secs(5 * 60);
/// Delay after a failed or skipped backup, unless the interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(15 * 60);
/// Half of the size that all annotations of a Node may have.
const ANNOTATION_BYTES_MAX: usize = 128 << 10;

/// The file's format. A file of another format does not parse.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
enum Version {
    #[default]
    #[serde(rename = "1")]
    One,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct State {
    version: Version,
    /// By the name of the PersistentVolume.
    pub volumes: BTreeMap<String, Entry>,
    /// Post hooks that have yet to run, by namespace. They are saved before a pre hook starts.
    pub post_hooks: BTreeMap<String, Vec<Hook>>,
    /// The Volumes that may have a temporary snapshot.
    pub snapshots: BTreeSet<String>,
    /// Location of the last scheduled backup. If the repository is missing there, its disk is probably not mounted.
    pub repository: String,
    pub needs_prune: bool,
    pub next_prune_ms: u64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Entry {
    pub record: VolumeBackup,
    /// The schedule's latest turn. Manual backups do not count, because they may go to another repository.
    pub turn_ms: Option<u64>,
    /// True if that turn made no backup.
    pub needs_retry: bool,
}

impl State {
    /// Reads the file. Without a valid one, every volume counts as new.
    pub fn load(data_dir: &Path) -> Self {
        let content = std::fs::read(data_dir.join(FILE_NAME)).unwrap_or_default();
        serde_json::from_slice(&content).unwrap_or_default()
    }

    /// Returns a volume's entry. It is a new one if the volume had another claim.
    pub fn entry(&mut self, node: &str, volume: &str, claim: &str, now_ms: u64) -> &mut Entry {
        let entry = self.volumes.entry(volume.to_owned()).or_default();
        if entry.record.claim != claim {
            *entry = Entry::default();
            entry.record.claim = claim.to_owned();
            entry.record.volume = volume.to_owned();
            entry.record.since_ms = now_ms;
        }
        entry.record.node = node.to_owned();
        entry
    }

    pub fn records(&self) -> Vec<VolumeBackup> {
        latest_by_claim(self.volumes.values().map(|entry| entry.record.clone()).collect())
    }

    /// Returns the longest-waiting due volume of each namespace, so that no namespace can starve another.
    pub fn due(&self, interval: Duration, now_ms: u64) -> Vec<VolumeBackup> {
        let mut due: Vec<&Entry> = self
            .volumes
            .values()
            .filter(|entry| entry.is_due(interval, now_ms))
            .collect();
        due.sort_by_key(|entry| entry.turn_ms);
        let mut first = BTreeMap::new();
        for entry in due {
            first
                .entry(entry.record.claim.split('/').next())
                .or_insert(&entry.record);
        }
        first.into_values().cloned().collect()
    }

    /// Returns the value of the Node's annotation. If not all records fit, the oldest are kept.
    pub fn annotation(&self) -> Option<String> {
        let mut records = self.records();
        records.sort_by_key(|record| record.since_ms);
        let mut bytes = 1;
        let encoded = records.iter().filter_map(|record| serde_json::to_string(record).ok());
        let fitting: Vec<String> = encoded
            .take_while(|text| {
                bytes += text.len() + 1;
                bytes <= ANNOTATION_BYTES_MAX
            })
            .collect();
        (!fitting.is_empty()).then(|| format!("[{}]", fitting.join(",")))
    }
}

impl Entry {
    fn is_due(&self, interval: Duration, now_ms: u64) -> bool {
        let (from_ms, delay) = match self.turn_ms {
            None => (self.record.since_ms, FIRST_DELAY),
            Some(turn_ms) if self.needs_retry => (turn_ms, RETRY_DELAY),
            Some(turn_ms) => (turn_ms, interval),
        };
        // A time far in the future means that the clock was set back.
        Duration::from_millis(now_ms.abs_diff(from_ms)) >= delay.min(interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn file_of_version_1_is_read_in_full() {
        let stored = serde_json::json!({
            "version": "1", "snapshots": ["v"], "repository": "/mnt/backups", "needsPrune": true, "nextPruneMs": 9,
            "volumes": {"v": {"turnMs": 8, "needsRetry": true, "record": {
                "claim": "shop/data", "volume": "v", "node": "n1", "intervalSeconds": 1, "sinceMs": 2, "attemptMs": 3,
                "last": {"id": "ab", "timeMs": 4, "bytes": 5, "durationMs": 6}, "error": "full", "excluded": true,
            }}},
            "postHooks": {"shop": [{
                "pod": "db", "podUid": "u", "container": "c", "containerId": "i", "command": ["thaw"],
                "timeout": {"secs": 30, "nanos": 0}, "isRequired": true,
            }]},
        });
        let home = tempfile::tempdir().unwrap();
        std::fs::write(home.path().join("volume-backups.json"), stored.to_string()).unwrap();
        assert_eq!(serde_json::json!(State::load(home.path())), stored);
    }

    #[test]
    fn volume_is_due_after_its_delay_or_a_clock_step() {
        for (turn_ms, needs_retry, due_ms) in [
            (None, false, 300_000),
            (Some(0), true, 900_000),
            (Some(0), false, 3_600_000),
        ] {
            let entry = Entry {
                turn_ms,
                needs_retry,
                ..Entry::default()
            };
            assert!(!entry.is_due(HOUR, due_ms - 1) && entry.is_due(HOUR, due_ms));
        }
        assert!(
            Entry {
                turn_ms: Some(u64::MAX),
                ..Entry::default()
            }
            .is_due(HOUR, 0)
        );
    }

    #[test]
    fn namespace_with_many_claims_displaces_no_other() {
        let mut state = State::default();
        state.entry("n1", "v", "z/data", 0);
        for index in 0..2000 {
            state.entry("n1", &index.to_string(), &format!("a/{index}"), 1);
        }
        let due: Vec<String> = state
            .due(HOUR, 1 << 30)
            .into_iter()
            .map(|record| record.claim)
            .collect();
        assert_eq!(due, ["a/0", "z/data"]);
        let annotation = state.annotation().unwrap();
        assert!(annotation.len() <= ANNOTATION_BYTES_MAX);
        assert_eq!(
            serde_json::from_str::<Vec<VolumeBackup>>(&annotation).unwrap()[0].claim,
            "z/data"
        );
    }
}
