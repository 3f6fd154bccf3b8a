//! The member's saved state of volume backups.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use engenho_volume_api::backups::{LastBackup, VolumeBackup, latest_by_claim};
use foundation::versioned::{Error, Format};
use serde::{Deserialize, Serialize};

use crate::hooks::Hook;
use crate::identity::Identity;
use crate::notice::{Check, DAMAGED_MAX, VERIFIED_MAX};
use crate::orders::{Latest, Receipt};
use crate::protocol::Findings;
use crate::{RepositoryConfig, Schedule, Verification};

pub(super) const FILE_NAME: &str = "volume-backups.json";
pub(super) const FORMAT: Format = Format { version: 1 };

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
    /// The result of the leader's latest order, which a restart must not repeat.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt: Option<Receipt>,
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
    /// True if the leader knows of that turn.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_ordered: bool,
    /// Whether the claim had opted out when this node could last read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub opts_out: Option<bool>,
    /// The last backup, once it was found damaged. It counts again if it is verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damaged: Option<LastBackup>,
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

    /// Returns the start of a backup that the member has scheduled itself, if the volume is not due again yet.
    pub(crate) fn own_turn_ms(&self, volume: &str, schedule: &Schedule, now_ms: u64) -> Option<u64> {
        let entry = self.volumes.get(volume)?;
        let is_current = !entry.needs_retry && !entry.is_due(schedule, now_ms) && entry.record.last.is_some();
        let is_own = !entry.is_ordered && !schedule.has_rounds && self.repository == schedule.repository.location;
        entry.turn_ms.filter(|_| is_current && is_own && !entry.record.excluded)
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
    pub(crate) fn set_excluded(&mut self, is_excluded: bool) {
        if is_excluded && !self.record.excluded {
            self.record.error = None;
        }
        // A volume that another node backs up must not look like one that has opted out.
        if is_excluded {
            self.opts_out.get_or_insert(self.record.excluded);
        }
        self.record.excluded = is_excluded;
    }

    pub(crate) fn is_due(&self, schedule: &Schedule, now_ms: u64) -> bool {
        let latest = match self.turn_ms {
            None => Latest::None(self.record.since_ms),
            Some(turn_ms) if self.needs_retry => Latest::Failed(turn_ms),
            Some(turn_ms) => Latest::Saved(turn_ms),
        };
        let interval = schedule.interval;
        interval.is_some_and(|interval| latest.is_due(interval.as_millis() as u64, now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn only_a_recent_backup_of_the_members_own_scheduling_covers_an_order() {
        let schedule = Schedule {
            repository: RepositoryConfig::default(),
            interval: Some(std::time::Duration::from_secs(1)),
            keep: crate::Keep::default(),
            has_rounds: false,
        };
        let covered = |change: fn(&mut Entry), now_ms| {
            let mut state = State::default();
            let entry = state.entry("n1", "v", "shop/data", 0);
            (entry.turn_ms, entry.record.last) = (Some(5), Some(LastBackup::default()));
            change(entry);
            state.own_turn_ms("v", &schedule, now_ms)
        };
        assert_eq!(covered(|_| (), 1_004), Some(5));
        assert_eq!(covered(|_| (), 1_005), None);
        assert_eq!(covered(|entry| entry.is_ordered = true, 6), None);
        assert_eq!(covered(|entry| entry.needs_retry = true, 6), None);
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
