//! The member's saved state of volume backups, and the order of its schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use engenho_volume_api::backups::{LastBackup, VolumeBackup, latest_by_claim};
use foundation::versioned::{Error, Format};
use serde::{Deserialize, Serialize};

use crate::hooks::Hook;
use crate::identity::Identity;
use crate::notice::{Check, DAMAGED_MAX, VERIFIED_MAX};
use crate::protocol::Findings;
use crate::{RepositoryConfig, Verification};

pub(super) const FILE_NAME: &str = "volume-backups.json";
pub(super) const FORMAT: Format = Format { version: 1 };

/// Delay of a volume's first backup, unless the interval is shorter.
const FIRST_DELAY: Duration = Duration::from_secs(5 * 60);
/// Delay after a failed or skipped backup, unless the interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(15 * 60);
const NOT_RESTORABLE: &str =
    "the last backup is damaged: run `engenho volume check --read-data --repair`, and then back the claim up again";
/// Half of the size that all annotations of a Node may have.
const ANNOTATION_BYTES_MAX: usize = 128 << 10;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct State {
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
    /// The repository of the schedule. Older releases ignore this and the following fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// Damage to that repository, until a check of all its data finds none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// The latest verification of each claim, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub verified: Vec<Verification>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// True if the damage is not yet located, so that the next scheduled check reads all data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_suspect: bool,
    /// IDs of the backups that do not restore.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<Leftovers>,
}

/// The files that the task of a Restore may leave behind.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Leftovers {
    pub work: PathBuf,
    /// The name of the imported image.
    pub import: Option<String>,
    /// The directory of a local-path volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<PathBuf>,
    /// Time at which the task was first seen to be over, or 0.
    pub ended_ms: u64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Entry {
    pub record: VolumeBackup,
    /// The schedule's latest turn. Manual backups do not count, because they may go to another repository.
    pub turn_ms: Option<u64>,
    /// True if that turn made no backup.
    pub needs_retry: bool,
    /// Whether the claim had opted out when this node could last read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub opts_out: Option<bool>,
    /// The last backup, once it was found damaged. It counts again if it is verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damaged: Option<LastBackup>,
}

/// The order of the namespaces. After a backup, its namespace yields to the others for as long as that took, so a
/// tenant's slow hooks or huge sparse files cannot use up their time.
#[derive(Default)]
pub(super) struct FairQueue(BTreeMap<String, Instant>);

impl FairQueue {
    /// Accounts for a backup, and forgets the namespaces without volumes.
    pub(crate) fn charge(&mut self, state: &State, record: &VolumeBackup, started: Instant, ended: Instant) {
        let known = BTreeSet::from_iter(state.volumes.values().map(|entry| namespace(&entry.record)));
        self.0.retain(|name, _| known.contains(name.as_str()));
        self.0.insert(namespace(record).to_owned(), ended + (ended - started));
    }
}

fn namespace(record: &VolumeBackup) -> &str {
    record.claim.split('/').next().unwrap_or_default()
}

impl State {
    /// Reads the file. A damaged one must not stop the backups, so every volume then counts as new.
    pub(crate) fn load(data_dir: &Path) -> Result<Self, Error> {
        match FORMAT.read(&data_dir.join(FILE_NAME)) {
            Ok(state) => Ok(state.unwrap_or_default()),
            Err(newer @ Error::Version { .. }) => Err(newer),
            Err(error) => {
                tracing::warn!(%error, "failed to load the state of volume backups");
                Ok(Self::default())
            }
        }
    }

    /// Returns a volume's entry. It is a new one if the volume had another claim.
    pub(crate) fn entry(&mut self, node: &str, volume: &str, claim: &str, now_ms: u64) -> &mut Entry {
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

    /// Returns this member's knowledge of the repository of its schedule.
    pub(crate) fn identity_of(&self, config: &RepositoryConfig) -> Identity {
        let location = config.address();
        let known = self.identity.clone().filter(|known| known.location == location);
        known.unwrap_or_else(|| Identity {
            location,
            // An older release has recorded only that it used the location.
            since_ms: u64::from(self.repository == config.location),
            ..Identity::default()
        })
    }

    pub(crate) fn set_identity(&mut self, identity: Identity) {
        if self.identity.as_ref().is_some_and(|known| known.id != identity.id) {
            (self.damage, self.check, self.is_suspect) = (None, None, false);
        }
        self.identity = Some(identity);
    }

    /// Records the result of a check or a rehearsal. `is_own` is true for the repository of the schedule.
    pub(crate) fn add_findings(&mut self, cluster: &str, is_own: bool, findings: Findings) {
        if let Some(is_intact) = findings.is_intact.filter(|_| is_own) {
            self.damage = (!is_intact).then(|| "the repository had damaged data when it was last read".to_owned());
            self.is_suspect = !is_intact;
            self.damaged.retain(|_| !is_intact);
        }
        let is_verified = |id: &String| findings.verified.iter().any(|(_, proof)| proof.backup == *id);
        self.damaged
            .retain(|id| !findings.damaged.contains(id) && !is_verified(id));
        self.damaged.extend(findings.damaged.iter().cloned());
        self.damaged.drain(..self.damaged.len().saturating_sub(DAMAGED_MAX));
        self.discount(&findings.damaged, findings.remaining);
        for Entry { record, damaged, .. } in self.volumes.values_mut() {
            let is_intact = |last: &mut LastBackup| findings.verified.iter().any(|(_, proof)| proof.backup == last.id);
            // A later backup has ended the error.
            if let Some(last) = damaged.take_if(is_intact)
                && record.error.take_if(|error| error == NOT_RESTORABLE).is_some()
            {
                record.last = Some(last);
            }
        }
        self.verified.retain(|known| !findings.damaged.contains(&known.backup));
        for (_, verification) in findings.verified.into_iter().filter(|(of, _)| of == cluster) {
            self.verified.retain(|known| known.claim != verification.claim);
            self.verified.push(verification);
        }
        self.verified.drain(..self.verified.len().saturating_sub(VERIFIED_MAX));
    }

    /// Replaces each last backup that is damaged with its volume's entry in `remaining`. The schedule then retries.
    pub(crate) fn discount(&mut self, damaged: &[String], mut remaining: BTreeMap<String, LastBackup>) {
        for (volume, entry) in &mut self.volumes {
            if let Some(last) = entry.record.last.take_if(|last| damaged.contains(&last.id)) {
                entry.damaged = Some(last);
                entry.record.last = remaining.remove(volume);
                entry.record.error = Some(NOT_RESTORABLE.to_owned());
                entry.needs_retry = true;
            }
        }
    }

    /// Drops all mention of deleted backups. A volume's entry in `remaining` replaces its last, and the schedule retries.
    pub(crate) fn forget(&mut self, ids: &[String], mut remaining: BTreeMap<String, LastBackup>) {
        self.verified.retain(|known| !ids.contains(&known.backup));
        self.damaged.retain(|id| !ids.contains(id));
        for (volume, entry) in &mut self.volumes {
            if entry.record.last.as_ref().is_some_and(|last| ids.contains(&last.id)) {
                entry.record.last = remaining.remove(volume);
                entry.needs_retry = true;
            }
        }
    }

    pub(crate) fn records(&self) -> Vec<VolumeBackup> {
        latest_by_claim(self.volumes.values().map(|entry| entry.record.clone()).collect())
    }

    /// Returns the longest-waiting due volume of the namespace that is first in the queue.
    pub(crate) fn next_due(&self, queue: &FairQueue, interval: Duration, now_ms: u64) -> Option<VolumeBackup> {
        let due = self.volumes.values().filter(|entry| entry.is_due(interval, now_ms));
        let next = due.min_by_key(|entry| (queue.0.get(namespace(&entry.record)), entry.turn_ms))?;
        Some(next.record.clone())
    }

    /// Returns the value of the Node's annotation. If not all records fit, the oldest are kept.
    pub(crate) fn annotation(&self) -> Option<String> {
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
    /// Returns whether this member's schedule has been backing the volume up.
    pub(crate) fn had_backups(&self) -> bool {
        self.turn_ms.is_some() && (self.record.last.is_some() || self.damaged.is_some()) && !self.record.excluded
    }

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
        FORMAT.assert_fixture::<State>(include_str!("../../fixtures/volume-backups-1.json"));
        FORMAT.assert_fixture::<State>(include_str!("../../fixtures/volume-backups-1-identity.json"));
        FORMAT.assert_fixture::<State>(include_str!("../../fixtures/volume-backups-1-checks.json"));
    }

    #[test]
    fn damaged_last_backup_is_a_failure_until_it_is_verified() {
        let mut state = State::default();
        state.entry("n1", "v", "shop/data", 0).record.last = Some(Default::default());
        let earlier = LastBackup {
            id: "earlier".into(),
            ..LastBackup::default()
        };
        let damaged = Findings {
            damaged: vec![String::new()],
            remaining: [("v".to_owned(), earlier.clone())].into(),
            ..Findings::default()
        };
        state.add_findings("c", false, damaged);
        state.add_findings("c", false, Findings::default());
        assert_eq!(state.records()[0].error.as_deref(), Some(NOT_RESTORABLE));
        assert_eq!(state.records()[0].last, Some(earlier));
        let proof = Verification {
            claim: "shop/data".into(),
            backup: String::new(),
            time_ms: 1,
        };
        let verified = Findings {
            verified: vec![("c".into(), proof)],
            ..Findings::default()
        };
        state.add_findings("c", false, verified);
        assert_eq!(state.records()[0].error, None);
        assert_eq!(state.records()[0].last, Some(LastBackup::default()));
    }

    #[test]
    fn namespace_with_slow_backups_yields_to_the_others() {
        let (mut state, mut queue, mut now) = (State::default(), FairQueue::default(), Instant::now());
        for claim in ["a/1", "a/2", "a/3", "z/1"] {
            state.entry("n1", claim, claim, 0);
        }
        let mut order = String::new();
        for _ in 0..10 {
            let record = state.next_due(&queue, HOUR, 1 << 30).unwrap();
            let ended = now + if namespace(&record) == "a" { 5 * HOUR } else { HOUR };
            queue.charge(&state, &record, now, ended);
            order.push_str(namespace(&record));
            now = ended;
        }
        assert_eq!(order, "azzzzazzzz");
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
        let annotation = state.annotation().unwrap();
        assert!(annotation.len() <= ANNOTATION_BYTES_MAX);
        assert_eq!(
            serde_json::from_str::<Vec<VolumeBackup>>(&annotation).unwrap()[0].claim,
            "z/data"
        );
    }
}
