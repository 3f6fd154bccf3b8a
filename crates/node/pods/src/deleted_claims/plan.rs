//! The kept data that gives way when a disk fills.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engenho_volume_api::DeletedClaim;
use foundation::disposal::{self, Consent, Copies, Custody, Verdict};

const GIB: u64 = 1 << 30;
/// Maximum number of deleted claims that one file system keeps, beside protected ones.
const KEPT_MAX: usize = 500;
/// Kept data gives way at most this many times its size before the space is needed.
const LEAD_FACTOR: u64 = 4;

/// One reading of a file system.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Disk {
    pub total_bytes: u64,
    pub available_bytes: u64,
    /// The kubelet's eviction threshold for a disk of this size.
    pub threshold_bytes: u64,
    /// Zero if the file system has no limit.
    pub total_inodes: u64,
    pub available_inodes: u64,
}

impl Disk {
    /// Returns the space that must stay free while `kept_bytes` are kept. It is above the levels at which the kubelet
    /// evicts pods and snapshots are given up, and leaves a fast writer some seconds. Little data gives way later,
    /// because its space would help that writer little.
    fn margin_bytes(self, kept_bytes: u64) -> u64 {
        let percent = self.total_bytes / 100;
        let threshold_bytes = self.threshold_bytes.max(5 * percent);
        let early_bytes = threshold_bytes.saturating_add((10 * percent).min(8 * GIB));
        early_bytes.max(GIB.min(self.total_bytes / 2)).min(
            self.floor_bytes()
                .saturating_add(kept_bytes.saturating_mul(LEAD_FACTOR)),
        )
    }

    /// Returns the free space below which pods are evicted or snapshots are given up. The kubelet stops the writers
    /// that exceed their request before it is reached.
    fn floor_bytes(self) -> u64 {
        let percent = self.total_bytes / 100;
        self.threshold_bytes.max(5 * percent).max((10 * percent).min(4 * GIB))
    }
}

/// The data on a disk that is not deleted.
#[derive(Debug, Clone, Default)]
pub(super) struct LiveData {
    pub by_namespace: BTreeMap<String, u64>,
    /// The free space when that was measured, if it was earlier than the reading of the disk.
    pub free_bytes: u64,
}

/// The result of [`give_way`], as indexes of entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Choice {
    pub yielding: BTreeSet<usize>,
    /// Those that stay although the disk is nearly full.
    pub spared: Vec<usize>,
}

/// Decides which of one disk's entries go, at the Unix time `now`.
///
/// By deleting a claim, a namespace gives up the data for its own needs and those of the host. It has not agreed to
/// lose it to another namespace.
pub(super) fn give_way(disk: Disk, live: &LiveData, entries: &[(&DeletedClaim, u64)], now: Duration) -> Choice {
    let needed = choose(disk, entries);
    let mut choice = Choice::default();
    if needed.is_empty() {
        return choice;
    }
    let namespaces = BTreeSet::from_iter(entries.iter().map(|(entry, _)| entry.spec.claim.namespace.as_str()));
    let mut own_needs = BTreeSet::new();
    for namespace in namespaces {
        own_needs.extend(own_need(disk, live, entries, namespace));
    }
    for index in needed.into_iter().chain(own_needs.iter().copied()) {
        let age = now.saturating_sub(Duration::from_millis(entries[index].0.spec.deleted_ms));
        let consent = match own_needs.contains(&index) {
            true => Consent::Named,
            false => Consent::Implied,
        };
        if disposal::decide(Copies::Last, Custody::Kept(age), consent) == Verdict::Destroy {
            choice.yielding.insert(index);
        } else if disk.available_bytes < disk.floor_bytes().saturating_mul(2) {
            choice.spared.push(index);
        }
    }
    choice
}

/// Returns the entries of a namespace that would have to go if it had the disk to itself. On a disk that is down to
/// its floor, the namespace with the most live data counts as the cause.
fn own_need(mut disk: Disk, live: &LiveData, entries: &[(&DeletedClaim, u64)], namespace: &str) -> Vec<usize> {
    let is_own = |entry: &DeletedClaim| entry.spec.claim.namespace == namespace;
    let own_bytes = live.by_namespace.get(namespace).copied().unwrap_or(0);
    let others = || live.by_namespace.iter().filter(|(name, _)| *name != namespace);
    let is_largest = others().all(|(_, bytes)| *bytes <= own_bytes);
    if !is_largest {
        disk.available_inodes = disk.total_inodes;
    }
    disk.available_bytes = disk.available_bytes.max(live.free_bytes);
    if !is_largest || own_bytes == 0 || disk.available_bytes >= disk.floor_bytes() {
        let kept = entries.iter().filter(|(entry, _)| !is_own(entry));
        let foreign = others().map(|(_, bytes)| *bytes).chain(kept.map(|(_, bytes)| *bytes));
        disk.available_bytes = foreign.fold(disk.available_bytes, u64::saturating_add);
    }
    let sizes = entries.iter();
    let sizes = Vec::from_iter(sizes.map(|&(entry, bytes)| (entry, if is_own(entry) { bytes } else { 0 })));
    let mut chosen = choose(disk, &sizes);
    chosen.retain(|index| is_own(entries[*index].0));
    chosen
}

/// The data of one deleted claim.
#[derive(Debug, Clone, Copy)]
struct Kept {
    used_bytes: u64,
    is_directory: bool,
    is_erasing: bool,
}

/// Returns the indexes of the entries that must go. They are all of one disk's, each with its size.
pub(super) fn choose(disk: Disk, entries: &[(&DeletedClaim, u64)]) -> Vec<usize> {
    // An entry that is on its way out counts for no namespace.
    let is_counted = |entry: &DeletedClaim| !entry.is_erasing() && !entry.spec.protected;
    let counts = Vec::from_iter(entries.iter().map(|&(entry, _)| (entry, u64::from(is_counted(entry)))));
    let mut chosen = DeletedClaim::yield_order(&counts);
    chosen.retain(|index| is_counted(entries[*index].0));
    chosen.truncate(chosen.len().saturating_sub(KEPT_MAX));

    let is_leaving = |index: usize| entries[index].0.is_erasing() || chosen.contains(&index);
    let sizes = entries.iter().enumerate();
    let sizes = sizes.map(|(index, &(entry, bytes))| (entry, if is_leaving(index) { 0 } else { bytes }));
    let order = DeletedClaim::yield_order(&Vec::from_iter(sizes));
    let kept = Vec::from_iter(order.iter().map(|&index| Kept {
        used_bytes: entries[index].1,
        is_directory: entries[index].0.spec.path.is_some(),
        is_erasing: is_leaving(index),
    }));
    let decisions = order.into_iter().zip(must_yield(disk, &kept));
    chosen.extend(decisions.filter_map(|(index, must_go)| must_go.then_some(index)));
    chosen
}

/// Returns for each of a disk's entries, which are given in the order in which they give way, whether it must go.
fn must_yield(disk: Disk, entries: &[Kept]) -> Vec<bool> {
    let erasing = || entries.iter().filter(|entry| entry.is_erasing);
    let mut free_bytes = erasing().fold(disk.available_bytes, |sum, entry| sum.saturating_add(entry.used_bytes));
    let staying = entries.iter().filter(|entry| !entry.is_erasing);
    let mut kept_bytes = staying.map(|entry| entry.used_bytes).fold(0, u64::saturating_add);
    // Inodes are not counted, so one directory goes at a time.
    let mut lacks_inodes = disk.available_inodes < disk.total_inodes / 10 && erasing().next().is_none();
    let decide = |entry: &Kept| {
        let is_needed = free_bytes < disk.margin_bytes(kept_bytes) || lacks_inodes && entry.is_directory;
        if entry.is_erasing || !is_needed {
            return false;
        }
        free_bytes = free_bytes.saturating_add(entry.used_bytes);
        kept_bytes = kept_bytes.saturating_sub(entry.used_bytes);
        lacks_inodes &= !entry.is_directory;
        true
    };
    Vec::from_iter(entries.iter().map(decide))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_entries_cover_the_shortfall_and_no_more() {
        let kept = |is_erasing| Kept {
            used_bytes: 2 * GIB,
            is_directory: true,
            is_erasing,
        };
        let disk = |available_gib: u64, available_inodes| Disk {
            total_bytes: 100 * GIB,
            available_bytes: available_gib * GIB,
            threshold_bytes: 5 * GIB,
            total_inodes: 100,
            available_inodes,
        };
        let idle = [kept(false); 3];
        assert_eq!(must_yield(disk(13, 50), &idle), [false; 3]);
        assert_eq!(must_yield(disk(10, 50), &idle), [true, true, false]);
        assert_eq!(must_yield(disk(50, 9), &idle), [true, false, false]);
        let strict = Disk {
            threshold_bytes: 20 * GIB,
            ..disk(27, 50)
        };
        assert_eq!(must_yield(strict, &idle), [true, false, false]);
        let small = [Kept {
            used_bytes: 1 << 20,
            ..kept(false)
        }];
        assert_eq!(must_yield(disk(6, 50), &small), [false]);
        assert_eq!(must_yield(disk(5, 50), &small), [true]);
        let busy = [kept(false), kept(false), kept(true)];
        assert_eq!(must_yield(disk(10, 9), &busy), [true, false, false]);
    }

    #[test]
    fn data_gives_way_to_another_namespace_only_after_a_day() {
        let spec = serde_json::json!({"claim": {"namespace": "shop"}});
        let deleted: DeletedClaim = serde_json::from_value(serde_json::json!({"metadata": {}, "spec": spec})).unwrap();
        // The free space, the live data of `shop` and of another namespace, and the age.
        let outcome = |available_gib: u64, own_gib: u64, other_gib: u64, hours: u64| {
            let disk = Disk {
                total_bytes: 100 * GIB,
                available_bytes: available_gib * GIB,
                ..Disk::default()
            };
            let live = LiveData {
                by_namespace: [("shop".to_owned(), own_gib * GIB), ("hog".to_owned(), other_gib * GIB)].into(),
                free_bytes: 0,
            };
            let choice = give_way(disk, &live, &[(&deleted, 10 * GIB)], Duration::from_secs(hours * 3600));
            (choice.yielding.len(), choice.spared.len())
        };
        assert_eq!(outcome(50, 0, 40, 30), (0, 0));
        assert_eq!(outcome(12, 0, 78, 1), (0, 0));
        assert_eq!(outcome(7, 50, 33, 1), (0, 1));
        assert_eq!(outcome(2, 10, 78, 23), (0, 1));
        assert_eq!(outcome(12, 0, 78, 24), (1, 0));
        assert_eq!(outcome(7, 83, 0, 1), (1, 0), "its own writes");
        assert_eq!(outcome(7, 0, 0, 1), (1, 0), "the host's files");
        assert_eq!(outcome(2, 50, 38, 1), (1, 0), "its own promised writes");
    }

    #[test]
    fn deletions_of_a_namespace_push_out_its_own_data_first() {
        let deleted = |namespace: &str, deleted_ms: usize| -> DeletedClaim {
            let spec = serde_json::json!({"claim": {"namespace": namespace}, "deletedMs": deleted_ms});
            serde_json::from_value(serde_json::json!({"metadata": {}, "spec": spec})).unwrap()
        };
        let mut all = vec![deleted("shop", 0)];
        all.extend((1..=KEPT_MAX).map(|at| deleted("hog", at)));
        let disk = |available_gib: u64| Disk {
            total_bytes: 100 * GIB,
            available_bytes: available_gib * GIB,
            ..Disk::default()
        };
        let large = Vec::from_iter(all[..4].iter().map(|entry| (entry, 2 * GIB)));
        assert_eq!(choose(disk(10), &large), [1, 2]);
        let mut many = Vec::from_iter(all.iter().map(|entry| (entry, 0)));
        many[0].1 = GIB;
        assert_eq!(choose(disk(50), &many), [1]);
        assert!(choose(disk(50), &many[..KEPT_MAX]).is_empty());
    }
}
