//! Pure decisions: what the quota evicts, and which revision a time stands for.

use std::collections::{BTreeMap, BTreeSet};

use crate::segment::{Owner, Row};

/// The shares of the quota for changes and for Events. The rest is for the frames that no owner has.
const CHANGES_PERCENT: u64 = 75;
const EVENTS_PERCENT: u64 = 20;
/// An eviction goes down to this part of a share, so that evictions are rare.
const EVICT_TO_PERCENT: u64 = 90;

/// The disorder of times that clock skew and the latency of proposals explain.
const SKEW_MS: u64 = 5_000;
/// The start of 2024. A clock that shows an earlier time was never set.
const UNSET_BEFORE_MS: u64 = 1_704_067_200_000;

/// Returns the owners to evict from each segment, given their sizes in each, oldest first.
///
/// Changes and Events have separate shares. Within a share, only the largest owners lose anything, and they lose their
/// oldest blocks (max-min fairness).
pub(crate) fn evictions(segments: &[&BTreeMap<Owner, u64>], quota_bytes: u64) -> Vec<BTreeSet<Owner>> {
    let mut sizes: BTreeMap<&Owner, u64> = BTreeMap::new();
    for (owner, bytes) in segments.iter().flat_map(|owners| owners.iter()) {
        *sizes.entry(owner).or_default() += bytes;
    }
    let limits = [(false, CHANGES_PERCENT), (true, EVENTS_PERCENT)].map(|(is_event, percent)| {
        let class = sizes.iter().filter(|(owner, _)| owner.is_event == is_event);
        fair_limit(class.map(|(_, bytes)| *bytes).collect(), quota_bytes / 100 * percent)
    });
    let evict = |owners: &&BTreeMap<Owner, u64>| {
        let mut evicted = BTreeSet::new();
        for (owner, bytes) in *owners {
            let limit = limits[usize::from(owner.is_event)];
            if let Some(size) = sizes.get_mut(owner).filter(|size| **size > limit) {
                *size -= bytes;
                evicted.insert(owner.clone());
            }
        }
        evicted
    };
    segments.iter().map(evict).collect()
}

/// Returns the size to which owners are cut so that all fit into `share_bytes`.
fn fair_limit(mut sizes: Vec<u64>, share_bytes: u64) -> u64 {
    if sizes.iter().sum::<u64>() <= share_bytes {
        return u64::MAX;
    }
    sizes.sort_unstable();
    let mut left = share_bytes / 100 * EVICT_TO_PERCENT;
    for (index, size) in sizes.iter().enumerate() {
        let even = left / (sizes.len() - index) as u64;
        if *size > even {
            return even;
        }
        left -= size;
    }
    u64::MAX
}

/// Returns whether a working clock can have shown a time.
pub(crate) fn is_plausible(unix_ms: u64, now_ms: u64) -> bool {
    (UNSET_BEFORE_MS..=now_ms.saturating_add(SKEW_MS)).contains(&unix_ms)
}

/// The search for the place of a time among changes. Their order is that of their revisions, whatever their times.
#[derive(Debug)]
pub(crate) struct Cut {
    at_ms: u64,
    now_ms: u64,
    /// The revision of the last change before the time, and the lowest time among those after `first_undone`.
    last_kept: u64,
    stray_ms: u64,
    /// The revision and time of the first change at or after the time.
    first_undone: Option<(u64, u64)>,
    /// True if a change of unknown time lies between the two.
    has_untimed: bool,
}

impl Cut {
    pub(crate) fn new(at_ms: u64, now_ms: u64) -> Self {
        Self {
            at_ms,
            now_ms,
            last_kept: 0,
            stray_ms: u64::MAX,
            first_undone: None,
            has_untimed: false,
        }
    }

    /// Takes the next change.
    pub(crate) fn add(&mut self, row: &Row) {
        let is_timed = row.user.is_some() && is_plausible(row.unix_ms, self.now_ms);
        match (self.first_undone, is_timed, row.unix_ms < self.at_ms) {
            (None, false, _) => self.has_untimed = true,
            (None, true, true) => (self.last_kept, self.has_untimed) = (row.revision, false),
            (None, true, false) => self.first_undone = Some((row.revision, row.unix_ms)),
            (Some(_), true, true) => self.stray_ms = self.stray_ms.min(row.unix_ms),
            (Some(_), _, _) => {}
        }
    }

    /// Returns the last change to keep and the first to undo, or `None` if the times do not decide that.
    pub(crate) fn finish(&self) -> Option<(u64, Option<u64>)> {
        let is_disordered = self
            .first_undone
            .is_some_and(|(_, ms)| ms.saturating_sub(self.stray_ms) > SKEW_MS);
        (!is_disordered && !self.has_untimed).then_some((self.last_kept, self.first_undone.map(|(first, _)| first)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::segment::Op;

    fn owner(name: &str) -> Owner {
        Owner {
            is_event: name.starts_with("events"),
            namespace: name.to_owned(),
        }
    }

    #[test]
    fn noisy_owners_lose_only_their_own_oldest_blocks() {
        let sizes = [("quiet", 10), ("noisy", 1000), ("events", 5000), ("events-quiet", 10)];
        let segment = BTreeMap::from(sizes.map(|(name, bytes)| (owner(name), bytes)));
        let evicted = evictions(&[&segment; 10], 10_000);
        let count = |name| {
            evicted
                .iter()
                .take_while(|owners| owners.contains(&owner(name)))
                .count()
        };
        assert_eq!(sizes.map(|(name, _)| count(name)), [0, 4, 10, 0]);
        assert_eq!(evicted.iter().map(BTreeSet::len).sum::<usize>(), 14);
    }

    proptest! {
        #[test]
        fn what_remains_fits_the_quota(
            segments in prop::collection::vec(prop::collection::btree_map("(events)?[a-e]", 1..9000u64, 0..6), 0..20),
        ) {
            let named = |sizes: &BTreeMap<String, u64>| sizes.iter().map(|(name, bytes)| (owner(name), *bytes)).collect();
            let mut segments: Vec<BTreeMap<Owner, u64>> = segments.iter().map(named).collect();
            let evicted = evictions(&Vec::from_iter(&segments), 50_000);
            for (segment, evicted) in segments.iter_mut().zip(evicted) {
                segment.retain(|owner, _| !evicted.contains(owner));
            }
            prop_assert!(segments.iter().flat_map(BTreeMap::values).sum::<u64>() <= 47_500);
        }
    }

    /// Places `at_s` among changes with these times, whose revisions count from 1. The time now is 1000.
    fn cut(times_s: &[i64], at_s: i64) -> Option<(u64, Option<u64>)> {
        let ms = |seconds: i64| UNSET_BEFORE_MS.saturating_add_signed(seconds * 1000);
        let mut cut = Cut::new(ms(at_s), ms(1000));
        for (revision, time_s) in (1..).zip(times_s) {
            cut.add(&Row {
                revision,
                unix_ms: ms(*time_s),
                user: Some("a".into()),
                key: String::new(),
                op: Op::Create,
                before_revision: 0,
                is_encrypted: false,
            });
        }
        cut.finish()
    }

    #[test]
    fn changes_at_the_time_are_undone() {
        assert_eq!(cut(&[10, 20, 30], 20), Some((1, Some(2))));
        assert_eq!(cut(&[10, 20, 30], 31), Some((3, None)));
        assert_eq!(cut(&[10, 21, 19, 30], 20), Some((1, Some(2))), "skew");
    }

    #[test]
    fn clock_jumps_give_the_right_cut_or_none() {
        for jumped in [-5, 1_000_000] {
            assert_eq!(cut(&[10, jumped, 20, 30], 25), Some((3, Some(4))));
            assert_eq!(cut(&[10, 20, jumped, 30], 15), Some((1, Some(2))));
            assert_eq!(cut(&[10, jumped, 20, 30], 15), None);
        }
        assert_eq!(cut(&[10, 500, 20, 600], 100), None);
        assert_eq!(cut(&[10, 500, 20, 600], 550), Some((3, Some(4))));
    }
}
