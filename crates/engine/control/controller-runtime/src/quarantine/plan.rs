//! The record of the reconciles that crashed a leader, and the time for which each is held back.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::kinds::Key;

/// Evidence in a crash report: the process aborted inside this reconcile.
pub(crate) const CERTAIN: &str = "aborted";
/// Evidence in a crash report: this reconcile was running when the process ended.
pub(crate) const POSSIBLE: &str = "running";

/// Number of strikes at which a key is quarantined.
const STRIKES_MIN: u32 = 2;
/// Initial and maximum time in quarantine. It is multiplied by four with each further crash.
const HOLD_MIN_MS: u64 = 10 * 60_000;
const HOLD_MAX_MS: u64 = 24 * 3_600_000;
/// The time in quarantine is divided by this once the object has changed.
const CHANGED_DIVISOR: u64 = 20;
/// Time after the end of a quarantine for which the strikes count.
const MEMORY_MS: u64 = 3_600_000;
/// Number of a controller's quarantined keys in one namespace at which all its keys there are held back.
const NAMESPACE_KEYS_MAX: usize = 3;
const ENTRIES_MAX: usize = 256;

/// A reconcile that a crash report names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Suspect {
    pub controller: String,
    pub key: Key,
    pub is_certain: bool,
}

/// The crash report of one process.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    pub id: String,
    pub at_unix_ms: u64,
    pub suspects: BTreeSet<Suspect>,
}

/// Parses entries of four NUL-terminated fields. An entry that is certain clears all others.
pub(crate) fn parse(bytes: &[u8]) -> BTreeSet<Suspect> {
    let text = String::from_utf8_lossy(bytes);
    let mut fields: Vec<&str> = text.split('\0').collect();
    // The text after the last terminator is empty or incomplete.
    fields.pop();
    let entries = fields.chunks_exact(4);
    let mut suspects: BTreeSet<Suspect> = entries
        .filter(|entry| [CERTAIN, POSSIBLE].contains(&entry[0]))
        .map(|entry| Suspect {
            controller: entry[1].to_owned(),
            key: Key::new(entry[2], entry[3]),
            is_certain: entry[0] == CERTAIN,
        })
        .collect();
    if suspects.iter().any(|suspect| suspect.is_certain) {
        suspects.retain(|suspect| suspect.is_certain);
    }
    suspects
}

/// The crashes in which one key of one controller was involved.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Entry {
    pub controller: String,
    pub namespace: String,
    pub name: String,
    pub strikes: u32,
    /// ID and time of the last crash.
    pub report: String,
    pub at_unix_ms: u64,
    /// True if a reconcile has succeeded since.
    pub released: bool,
}

impl Entry {
    fn is(&self, controller: &str, key: &Key) -> bool {
        self.controller == controller && self.namespace == *key.namespace && self.name == *key.name
    }

    fn hold_ms(&self) -> u64 {
        let Some(further) = self.strikes.checked_sub(STRIKES_MIN) else {
            return 0;
        };
        (HOLD_MIN_MS << (2 * further.min(8))).min(HOLD_MAX_MS)
    }

    /// The time is that of another member's clock, and may be in the future.
    fn age_ms(&self, now_unix_ms: u64) -> u64 {
        now_unix_ms.abs_diff(self.at_unix_ms)
    }

    fn is_forgotten(&self, now_unix_ms: u64) -> bool {
        self.age_ms(now_unix_ms) > self.hold_ms() + MEMORY_MS
    }

    /// Returns the end of the quarantine, if it has not come yet.
    fn held_until(&self, has_changed: bool, now_unix_ms: u64) -> Option<u64> {
        let hold_ms = self.hold_ms() / if has_changed { CHANGED_DIVISOR } else { 1 };
        (!self.released && self.age_ms(now_unix_ms) < hold_ms).then(|| self.at_unix_ms.saturating_add(hold_ms))
    }
}

/// The treatment of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Free,
    /// Reconcile it while no other suspect runs, so that another crash tells them apart.
    Probation,
    Held {
        until_unix_ms: u64,
        is_namespace: bool,
    },
}

/// All entries, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record(pub Vec<Entry>);

impl Record {
    /// Adds the strikes of a crash. Adding a report again changes nothing.
    pub(crate) fn add(&mut self, report: &Report) {
        if self.0.iter().any(|entry| entry.report == report.id) {
            return;
        }
        self.0.retain(|entry| !entry.is_forgotten(report.at_unix_ms));
        for suspect in &report.suspects {
            let known = self
                .0
                .iter()
                .position(|entry| entry.is(&suspect.controller, &suspect.key));
            let strikes = known.map_or(0, |at| self.0.remove(at).strikes).saturating_add(1);
            self.0.push(Entry {
                controller: suspect.controller.clone(),
                namespace: suspect.key.namespace.to_string(),
                name: suspect.key.name.to_string(),
                strikes: if suspect.is_certain {
                    strikes.max(STRIKES_MIN)
                } else {
                    strikes
                },
                report: report.id.clone(),
                at_unix_ms: report.at_unix_ms,
                released: false,
            });
        }
        self.0.drain(..self.0.len().saturating_sub(ENTRIES_MAX));
    }

    /// Notes a successful reconcile. The strikes remain, because the next reconcile may crash.
    pub(crate) fn release(&mut self, controller: &str, key: &Key) {
        for entry in self.0.iter_mut().filter(|entry| entry.is(controller, key)) {
            entry.released = true;
        }
    }

    /// `has_changed` tells whether the key's object has changed since it was first held back.
    pub(crate) fn verdict(&self, controller: &str, key: &Key, has_changed: bool, now_unix_ms: u64) -> Verdict {
        let held = |until_unix_ms, is_namespace| Verdict::Held {
            until_unix_ms,
            is_namespace,
        };
        let own = self.0.iter().find(|entry| entry.is(controller, key));
        if let Some(own) = own.filter(|own| !own.released && !own.is_forgotten(now_unix_ms)) {
            let until = own.held_until(has_changed, now_unix_ms);
            if until.is_some() || own.strikes >= STRIKES_MIN {
                return until.map_or(Verdict::Probation, |until| held(until, false));
            }
        }
        let neighbours = self.0.iter().filter(|entry| {
            entry.controller == controller && entry.namespace == *key.namespace && !entry.namespace.is_empty()
        });
        let ends: Vec<u64> = neighbours
            .filter_map(|entry| entry.held_until(false, now_unix_ms))
            .collect();
        match (ends.iter().min(), own) {
            (Some(until), _) if ends.len() >= NAMESPACE_KEYS_MAX => held(*until, true),
            (_, Some(own)) if !own.released && !own.is_forgotten(now_unix_ms) => Verdict::Probation,
            _ => Verdict::Free,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(at_unix_ms: u64, entries: &[(&str, &str)]) -> Report {
        let entry = |(evidence, name): &(&str, &str)| format!("{evidence}\0jobs\0ns\0{name}\0");
        Report {
            id: at_unix_ms.to_string(),
            at_unix_ms,
            suspects: parse(entries.iter().map(entry).collect::<String>().as_bytes()),
        }
    }

    fn verdict(record: &Record, name: &str, now_unix_ms: u64) -> Verdict {
        record.verdict("jobs", &Key::new("ns", name), false, now_unix_ms)
    }

    fn held(until_unix_ms: u64, is_namespace: bool) -> Verdict {
        Verdict::Held {
            until_unix_ms,
            is_namespace,
        }
    }

    #[test]
    fn one_uncertain_crash_holds_nothing_back_and_is_forgotten() {
        let mut record = Record::default();
        for _ in 0..2 {
            record.add(&report(1, &[(POSSIBLE, "a"), (POSSIBLE, "a"), (POSSIBLE, "b")]));
        }
        assert_eq!(verdict(&record, "a", 2), Verdict::Probation);
        assert_eq!(verdict(&record, "c", 2), Verdict::Free);
        record.add(&report(2 * MEMORY_MS, &[(POSSIBLE, "a")]));
        assert_eq!(verdict(&record, "a", 2 * MEMORY_MS), Verdict::Probation);
        assert_eq!(verdict(&record, "b", 2 * MEMORY_MS), Verdict::Free);
    }

    #[test]
    fn quarantine_grows_with_each_crash_and_shrinks_on_a_change() {
        let (mut record, key) = (Record::default(), Key::new("ns", "a"));
        record.add(&report(1, &[(POSSIBLE, "a")]));
        record.release("jobs", &key);
        record.add(&report(2, &[(POSSIBLE, "a")]));
        assert_eq!(verdict(&record, "a", 3), held(2 + HOLD_MIN_MS, false));
        assert_eq!(record.verdict("jobs", &key, true, 30_002), Verdict::Probation);
        assert_eq!(record.verdict("other", &key, false, 3), Verdict::Free);
        assert_eq!(verdict(&record, "a", 2 + HOLD_MIN_MS), Verdict::Probation);
        record.add(&report(HOLD_MIN_MS, &[(CERTAIN, "a")]));
        assert_eq!(verdict(&record, "a", HOLD_MIN_MS), held(5 * HOLD_MIN_MS, false));
        record.release("jobs", &key);
        assert_eq!(verdict(&record, "a", HOLD_MIN_MS), Verdict::Free);
    }

    #[test]
    fn three_quarantined_keys_hold_back_their_namespace() {
        let mut record = Record::default();
        for (at, name) in (1..).zip(["a", "b", "c"]) {
            assert_eq!(verdict(&record, "d", at), Verdict::Free);
            record.add(&report(at, &[(POSSIBLE, "d"), (CERTAIN, name)]));
        }
        assert_eq!(verdict(&record, "d", 4), held(1 + HOLD_MIN_MS, true));
        assert_eq!(record.verdict("jobs", &Key::new("other", "d"), false, 4), Verdict::Free);
    }

    #[test]
    fn truncated_entry_is_ignored() {
        let whole = b"running\0jobs\0ns\0name\0";
        for length in 0..=whole.len() {
            assert_eq!(parse(&whole[..length]).len(), usize::from(length == whole.len()));
        }
    }
}
