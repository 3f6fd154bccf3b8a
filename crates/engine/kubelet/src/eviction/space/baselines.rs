//! The use of each writer when its disk last had room, from which its growth counts.

use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Baselines {
    /// `None` before the first measurement, and for a writer whose use was not known at the last one.
    by_writer: Option<BTreeMap<String, Option<u64>>>,
}

impl Baselines {
    /// A writer that appeared after the first measurement began empty.
    fn of(&self, writer: &str) -> Option<u64> {
        self.by_writer.as_ref()?.get(writer).copied().unwrap_or(Some(0))
    }

    pub(crate) fn growth(&self, writer: &str, used: u64) -> u64 {
        self.of(writer).map_or(0, |baseline| used.saturating_sub(baseline))
    }

    /// Records the use of all writers. Growth counts from it if `is_settled`, and otherwise from the lowest use.
    pub(crate) fn record(&mut self, mut used: BTreeMap<String, Option<u64>>, is_settled: bool) {
        for (writer, used) in &mut used {
            if let Some(baseline) = self.of(writer).filter(|_| !is_settled) {
                *used = used.map(|used| used.min(baseline));
            }
        }
        self.by_writer = Some(used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_counts_from_the_last_time_that_the_disk_had_room() {
        let mut baselines = Baselines::default();
        let used = |used| BTreeMap::from([("old".to_owned(), used)]);
        assert_eq!(baselines.growth("old", 50), 0, "it was there before the kubelet");
        baselines.record(used(Some(50)), false);
        baselines.record(used(Some(60)), false);
        assert_eq!([baselines.growth("old", 70), baselines.growth("new", 7)], [20, 7]);
        baselines.record(used(Some(70)), true);
        assert_eq!(baselines.growth("old", 70), 0);
        baselines.record(used(Some(10)), false);
        assert_eq!(baselines.growth("old", 70), 60);
        baselines.record(used(None), false);
        assert_eq!(baselines.growth("old", 70), 0);
    }
}
