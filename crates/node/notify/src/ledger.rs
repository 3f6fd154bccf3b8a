//! The record of the findings that a receiver has got. Copies merge in any order, also after a partition.

use std::collections::BTreeMap;

use foundation::finding::Finding;
use serde::{Deserialize, Serialize};

/// A finding that returns within this time of its resolution has flapped.
const FLAP_WINDOW_MS: u64 = 10 * 60 * 1000;
/// Number of resolved entries that are kept. They outvote the copy of a member that was down.
const RESOLVED_MAX: usize = 200;

/// The code and the subject of a finding.
pub(crate) type Key = String;

pub(crate) fn key(finding: &Finding) -> Key {
    format!("{} {}", finding.code, finding.subject)
}

/// The last notification about one finding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Entry {
    pub finding: Finding,
    /// The member that alone knew the finding, if the sender could not compute it.
    pub reporter: Option<String>,
    pub is_firing: bool,
    /// Rises with each notification, at least to its time, so that it also rises if a ledger has started afresh. The
    /// higher one wins a merge.
    pub version: u64,
    /// Unix time at which the finding last fired.
    pub since_ms: u64,
    /// Unix time of the notification.
    pub changed_ms: u64,
    /// Number of times in a row that the finding has returned soon after its resolution.
    pub flaps: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ledger {
    /// The digest of the receiver. A new receiver starts with an empty ledger.
    pub receiver: String,
    pub entries: BTreeMap<Key, Entry>,
}

impl Ledger {
    pub(crate) fn firing(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.iter().filter(|(_, entry)| entry.is_firing)
    }

    /// Returns the entry for the notification that `finding` fires.
    pub(crate) fn fire(&self, finding: Finding, now_ms: u64) -> Entry {
        let before = self.entries.get(&key(&finding));
        let flapped = before.filter(|entry| now_ms.abs_diff(entry.changed_ms) < FLAP_WINDOW_MS);
        Entry {
            finding,
            reporter: None,
            is_firing: true,
            version: before.map_or(1, |entry| entry.version.saturating_add(1)).max(now_ms),
            since_ms: now_ms,
            changed_ms: now_ms,
            flaps: flapped.map_or(0, |entry| entry.flaps.saturating_add(1)),
        }
    }

    /// Adds the entries that are newer than this ledger's, and returns true if there were any.
    pub(crate) fn add(&mut self, entries: impl IntoIterator<Item = Entry>) -> bool {
        let age = |entry: &Entry| (entry.version, entry.changed_ms);
        let before = self.entries.clone();
        for entry in entries {
            let key = key(&entry.finding);
            if self.entries.get(&key).is_none_or(|own| age(own) < age(&entry)) {
                self.entries.insert(key, entry);
            }
        }
        let resolved = self.entries.iter().filter(|(_, entry)| !entry.is_firing);
        let mut resolved = Vec::from_iter(resolved.map(|(key, entry)| (entry.changed_ms, key.clone())));
        resolved.sort();
        for (_, key) in resolved.iter().rev().skip(RESOLVED_MAX) {
            self.entries.remove(key);
        }
        self.entries != before
    }

    /// Like [`Self::add`], for another member's ledger. That of another receiver is ignored.
    pub(crate) fn merge(&mut self, other: Self) -> bool {
        other.receiver == self.receiver && self.add(other.entries.into_values())
    }
}

impl Entry {
    /// Returns the entry for the notification that this finding has cleared.
    pub(crate) fn resolve(&self, now_ms: u64) -> Self {
        Self {
            is_firing: false,
            version: self.version.saturating_add(1).max(now_ms),
            changed_ms: now_ms.max(self.since_ms),
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dead(name: &str) -> Finding {
        Finding::alarm("MemberDead", "", "").about_member(name)
    }

    #[test]
    fn both_sides_of_a_partition_merge_to_the_same_ledger() {
        let mut left = Ledger::default();
        let old = left.fire(dead("n4"), 1);
        left.add([old.clone()]);
        let mut right = left.clone();
        left.add([left.fire(dead("n2"), 2), old.resolve(0)]);
        right.add([right.fire(dead("n1"), 3)]);

        let stale = right.clone();
        assert!(right.merge(left.clone()) && left.merge(stale.clone()));
        assert_eq!(left, right);
        let firing = Vec::from_iter(left.firing().map(|(key, _)| key.as_str()));
        assert_eq!(firing, ["MemberDead member/n1", "MemberDead member/n2"]);
        assert!(!left.merge(stale));

        let mut other = Ledger {
            receiver: "other".to_owned(),
            ..Ledger::default()
        };
        assert!(!other.merge(left));
    }

    #[test]
    fn new_ledger_keeps_its_alarm_against_an_earlier_resolution() {
        let mut old = Ledger::default();
        old.add([old.fire(dead("n3"), 1000).resolve(2000)]);
        let mut restored = Ledger::default();
        restored.add([restored.fire(dead("n3"), 3000)]);
        assert!(!restored.merge(old.clone()) && old.merge(restored));
        assert_eq!(old.firing().count(), 1);
    }

    #[test]
    fn only_the_oldest_resolved_entries_are_dropped() {
        let mut ledger = Ledger::default();
        ledger.add([ledger.fire(dead("firing"), 0)]);
        let resolved = (1..=300).map(|n| Ledger::default().fire(dead(&n.to_string()), n).resolve(n));
        ledger.add(resolved);
        assert_eq!((ledger.entries.len(), ledger.firing().count()), (RESOLVED_MAX + 1, 1));
        assert!(ledger.entries.contains_key("MemberDead member/101"));
    }
}
