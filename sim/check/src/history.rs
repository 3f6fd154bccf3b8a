//! Index over a record that assigns log entries to the history of each epoch. Shared by the invariants.
//!
//! A recovery forks the history: the survivor continues from its own state, and any further entries that the old
//! majority committed are abandoned. Observations are therefore grouped into *branches*, one per epoch. The survivor
//! persists the new epoch only after electing itself, so everything it does after the recovery request belongs to the
//! new branch, regardless of the epoch it reports.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use revoada_core::MemberId;
use revoada_core::chain::Event;
use revoada_core::state::MeshState;

use crate::record::{Applied, Change, RECOVER, RESTORE, Record, Timestamp};

/// Longest gap between commits that still counts as committing continuously, in milliseconds.
const FLOW_MS: u64 = 5_000;

/// The point at which an epoch's branch diverges from the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fork {
    /// The survivor's machine.
    pub machine: u16,
    /// Time of the recovery request.
    pub start: Timestamp,
    /// Index of the last entry common to both branches.
    pub after: u64,
}

/// One committed change.
#[derive(Debug, Clone, Copy)]
pub struct Committed<'a> {
    /// Index of the log entry that made the change.
    pub index: u64,
    /// Time at which the first replica applied the entry.
    pub at: Timestamp,
    /// The change.
    pub change: &'a Change,
    /// True if the key existed before the change.
    pub existed: bool,
}

/// The committed history that leads to one epoch.
#[derive(Debug, Clone, Default)]
pub struct Lineage<'a> {
    /// First observation of each entry, by index.
    pub entries: BTreeMap<u64, &'a Applied>,
    /// All changes, in order.
    pub changes: Vec<Committed<'a>>,
    by_key: BTreeMap<&'a str, Vec<usize>>,
    by_value: BTreeMap<&'a str, Vec<usize>>,
}

impl<'a> Lineage<'a> {
    fn new(entries: BTreeMap<u64, &'a Applied>) -> Self {
        let mut lineage = Self {
            entries,
            ..Self::default()
        };
        for entry in lineage.entries.values() {
            for change in &entry.changes {
                let n = lineage.changes.len();
                let of_key = lineage.by_key.entry(change.key.as_str()).or_default();
                let existed = of_key
                    .last()
                    .is_some_and(|last| lineage.changes[*last].change.value.is_some());
                of_key.push(n);
                if let Some(value) = change.value.as_deref().filter(|value| !value.is_empty()) {
                    lineage.by_value.entry(value).or_default().push(n);
                }
                lineage.changes.push(Committed {
                    index: entry.index,
                    at: entry.at,
                    change,
                    existed,
                });
            }
        }
        lineage
    }

    /// Returns all changes to `key`, in order.
    pub fn of_key(&self, key: &str) -> impl DoubleEndedIterator<Item = &Committed<'a>> {
        let changes = self.by_key.get(key).map(Vec::as_slice).unwrap_or_default();
        changes.iter().map(|n| &self.changes[*n])
    }

    /// Returns all changes that wrote `value`.
    pub fn of_value(&self, value: &str) -> impl Iterator<Item = &Committed<'a>> {
        let changes = self.by_value.get(value).map(Vec::as_slice).unwrap_or_default();
        changes.iter().map(|n| &self.changes[*n])
    }

    /// Returns all keys that were ever changed.
    pub fn keys(&self) -> impl Iterator<Item = &'a str> {
        self.by_key.keys().copied()
    }

    /// Returns the keys under `prefix` as of `revision`, each with its value and revision.
    pub fn at_revision(&self, prefix: &str, revision: u64) -> BTreeMap<&'a str, (&'a str, u64)> {
        let below = self
            .by_key
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix));
        below
            .filter_map(|(key, of_key)| {
                let until = of_key.partition_point(|n| self.changes[*n].change.revision <= revision);
                let last = self.changes[*of_key.get(until.checked_sub(1)?)?].change;
                Some((*key, (last.value.as_deref()?, last.revision)))
            })
            .collect()
    }
}

/// A record indexed by branch and log index.
#[derive(Debug)]
pub struct History<'a> {
    /// The raw observations.
    pub record: &'a Record,
    /// Every observation of every applied entry, by branch and index, in the order of observation.
    pub entries: BTreeMap<u64, BTreeMap<u64, Vec<&'a Applied>>>,
    /// Start of each branch, by epoch.
    pub forks: BTreeMap<u64, Fork>,
    /// The highest epoch.
    pub surviving: u64,
    /// Committed history by epoch.
    pub lineages: BTreeMap<u64, Lineage<'a>>,
    /// Machine number of every known member.
    pub machines: BTreeMap<MemberId, u16>,
    branches: BTreeMap<u16, Vec<(Timestamp, u64)>>,
    abandoned_since: Option<Timestamp>,
}

impl<'a> History<'a> {
    /// Indexes `record`.
    pub fn new(record: &'a Record) -> Self {
        let mut history = Self {
            record,
            entries: BTreeMap::new(),
            forks: BTreeMap::new(),
            surviving: 1,
            lineages: BTreeMap::new(),
            machines: BTreeMap::new(),
            branches: BTreeMap::new(),
            abandoned_since: None,
        };
        let known = record.members.iter().map(|(id, machine)| (*id, *machine));
        let of_finals = record
            .finals
            .iter()
            .filter_map(|last| Some((last.member?, last.machine)));
        let of_leaders = record.leading.iter().map(|leading| (leading.member, leading.machine));
        history.machines = known.chain(of_leaders).chain(of_finals).collect();
        history.find_forks();
        history.sort_entries();
        history.find_branches();
        history.follow_lineages();
        history
    }

    /// Returns the committed history of the surviving epoch.
    pub fn lineage(&self) -> &Lineage<'a> {
        // The surviving epoch always has a lineage, possibly empty.
        &self.lineages[&self.surviving]
    }

    /// Returns the branch that an observation belongs to.
    pub fn branch(&self, machine: u16, epoch: u64, at: Timestamp) -> u64 {
        match self.forks.get(&(epoch + 1)) {
            Some(fork) if fork.machine == machine && at >= fork.start => epoch + 1,
            _ => epoch,
        }
    }

    /// Returns the branch in which `machine` was last observed as of `at`.
    pub fn branch_at(&self, machine: u16, at: Timestamp) -> u64 {
        let Some(seen) = self.branches.get(&machine) else {
            return self.surviving;
        };
        let after = seen.partition_point(|(since, _)| *since <= at);
        seen.get(after.saturating_sub(1)).map_or(1, |(_, branch)| *branch)
    }

    /// Returns when the first entry abandoned by a recovery was applied, if there is one.
    pub fn abandoned_since(&self) -> Option<Timestamp> {
        self.abandoned_since
    }

    /// Returns the earliest time from which histories may diverge, or `None` if there was no recovery.
    pub fn forked_since(&self) -> Option<Timestamp> {
        let forks = self.forks.values().map(|fork| fork.start);
        forks.chain(self.abandoned_since).min()
    }

    /// Returns true if a response from `machine` at `at` may come from an abandoned history.
    pub fn is_from_abandoned(&self, machine: u16, at: Timestamp) -> bool {
        self.forked_since().is_some_and(|since| at >= since) && self.branch_at(machine, at) < self.surviving
    }

    /// Returns the machines whose last key is no longer admitted, according to the highest chain at the end of the run.
    pub fn outsiders(&self) -> Vec<u16> {
        let finals = &self.record.finals;
        let chains = finals.iter().filter_map(|last| {
            Some((
                (last.epoch, last.state.as_ref()?.chain()?.height()),
                last.state.as_ref()?,
            ))
        });
        let Some((_, newest)) = chains.max_by_key(|(age, _)| *age) else {
            return Vec::new();
        };
        finals
            .iter()
            .filter(|last| {
                last.member
                    .is_some_and(|member| !newest.standing(&member).is_admitted())
            })
            .map(|last| last.machine)
            .collect()
    }

    /// Returns true if `branch` committed entries continuously between `from_ms` and `to_ms`.
    pub fn commits_flow(&self, branch: u64, from_ms: u64, to_ms: u64) -> bool {
        let Some(lineage) = self.lineages.get(&branch) else {
            return false;
        };
        let mut times: Vec<u64> = lineage.entries.values().map(|entry| entry.at.at_ms).collect();
        times.retain(|at| (from_ms..=to_ms).contains(at));
        times.extend([from_ms, to_ms]);
        times.sort_unstable();
        times.windows(2).all(|pair| pair[1] - pair[0] <= FLOW_MS)
    }

    /// Returns the intervals during which the process of `machine` was down.
    pub fn downs(&self, machine: u16) -> Vec<(Timestamp, Timestamp)> {
        let of_machine = self.record.power.iter().filter(|power| power.machine == machine);
        let mut power: Vec<_> = of_machine.collect();
        power.sort_by_key(|power| power.at);
        let mut downs: Vec<(Timestamp, Timestamp)> = Vec::new();
        let mut since = None;
        for power in power {
            match (power.up, since) {
                (false, None) => since = Some(power.at),
                (true, Some(down)) => {
                    downs.push((down, power.at));
                    since = None;
                }
                _ => {}
            }
        }
        downs.extend(since.map(|down| (down, self.record.ended)));
        downs
    }

    /// Returns the time at which each block of `branch` was first observed, by block index.
    pub fn blocks_shown(&self, branch: u64) -> BTreeMap<u64, Timestamp> {
        let mut shown = BTreeMap::new();
        let mut height = 0;
        for view in &self.record.views {
            let Some(chain) = view.state.chain() else { continue };
            if chain.height() > height && self.branch(view.machine, chain.epoch(), view.at) == branch {
                shown.extend((height + 1..=chain.height()).map(|index| (index, view.at)));
                height = chain.height();
            }
        }
        shown
    }

    fn states(record: &'a Record) -> impl Iterator<Item = &'a MeshState> {
        let views = record.views.iter().map(|view| view.state.as_ref());
        views.chain(record.finals.iter().filter_map(|last| last.state.as_deref()))
    }

    fn find_forks(&mut self) {
        let record = self.record;
        let key = |state: &&MeshState| state.chain().map(|chain| (chain.epoch(), chain.height()));
        let Some(newest) = Self::states(record).max_by_key(key) else {
            return;
        };
        for block in newest.blocks() {
            let Event::Recover { epoch, survivor, .. } = &block.event else {
                continue;
            };
            let Some(machine) = self.machines.get(survivor).copied() else {
                continue;
            };
            let of_epoch = record
                .applied
                .iter()
                .filter(|a| a.machine == machine && a.epoch == *epoch);
            let restored = record
                .restored
                .iter()
                .filter(|r| r.machine == machine && r.epoch == *epoch);
            let first = of_epoch.map(|a| a.at).chain(restored.map(|r| r.at)).min();
            let asked = record
                .faults
                .iter()
                .filter(|note| [RECOVER, RESTORE].contains(&note.kind) && note.machines.contains(&machine))
                .rfind(|note| first.is_none_or(|first| note.at < first));
            let Some(start) = asked.map(|note| note.at).or(first) else {
                continue;
            };
            if asked.is_some_and(|note| note.kind == RESTORE) {
                let snapshot = record.restored.iter().find(|r| r.machine == machine && r.at > start);
                let after = snapshot.map_or(0, |snapshot| snapshot.index);
                self.forks.insert(*epoch, Fork { machine, start, after });
                continue;
            }
            let applied = record
                .applied
                .iter()
                .filter(|a| a.machine == machine && a.epoch + 1 == *epoch && a.at < start)
                .map(|a| a.index);
            let restored = record
                .restored
                .iter()
                .filter(|r| r.machine == machine && r.epoch + 1 == *epoch && r.at < start)
                .map(|r| r.index);
            let after = applied.chain(restored).max().unwrap_or(0);
            self.forks.insert(*epoch, Fork { machine, start, after });
        }
    }

    fn sort_entries(&mut self) {
        let mut entries: BTreeMap<u64, BTreeMap<u64, Vec<&'a Applied>>> = BTreeMap::new();
        for applied in &self.record.applied {
            let branch = self.branch(applied.machine, applied.epoch, applied.at);
            let of_index = entries.entry(branch).or_default().entry(applied.index).or_default();
            of_index.push(applied);
        }
        for of_index in entries.values_mut().flat_map(BTreeMap::values_mut) {
            of_index.sort_by_key(|applied| applied.at);
        }
        self.entries = entries;
        let epochs = self.record.finals.iter().map(|last| last.epoch);
        let branches = self.entries.keys().chain(self.forks.keys()).copied();
        self.surviving = epochs.chain(branches).max().unwrap_or(1).max(1);
    }

    fn find_branches(&mut self) {
        let record = self.record;
        let mut seen: Vec<(u16, Timestamp, u64)> = Vec::new();
        seen.extend(record.raft.iter().map(|note| (note.machine, note.at, note.epoch)));
        seen.extend(record.applied.iter().map(|a| (a.machine, a.at, a.epoch)));
        seen.extend(record.restored.iter().map(|r| (r.machine, r.at, r.epoch)));
        for view in &record.views {
            if let Some(chain) = view.state.chain() {
                seen.push((view.machine, view.at, chain.epoch()));
            }
        }
        seen.sort();
        for (machine, at, epoch) in seen {
            let branch = self.branch(machine, epoch, at);
            let of_machine = self.branches.entry(machine).or_default();
            if of_machine.last().is_none_or(|(_, last)| *last != branch) {
                of_machine.push((at, branch));
            }
        }
    }

    fn follow_lineages(&mut self) {
        let mut before: BTreeMap<u64, &'a Applied> = BTreeMap::new();
        for epoch in 1..=self.surviving {
            let mut entries: BTreeMap<u64, &'a Applied> = self
                .entries
                .get(&epoch)
                .into_iter()
                .flatten()
                .filter_map(|(index, all)| Some((*index, *all.first()?)))
                .collect();
            let first = entries.keys().next().map_or(u64::MAX, |first| first - 1);
            let after = self.forks.get(&epoch).map_or(first, |fork| fork.after);
            for (index, entry) in &before {
                if *index > after {
                    self.abandoned_since = Some(self.abandoned_since.map_or(entry.at, |since| since.min(entry.at)));
                } else {
                    match entries.entry(*index) {
                        Entry::Vacant(vacant) => {
                            vacant.insert(entry);
                        }
                        // The earliest observation determines the commit time.
                        Entry::Occupied(mut occupied) if entry.at < occupied.get().at => {
                            occupied.insert(entry);
                        }
                        Entry::Occupied(_) => {}
                    }
                }
            }
            self.lineages.insert(epoch, Lineage::new(entries.clone()));
            before = entries;
        }
    }
}
