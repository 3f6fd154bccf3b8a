//! Spare marks: regions that are marked in the bitmap on disk although the protocol has not asked for that, or no longer.
//!
//! Scattered writes hit a new region each time, and would each wait for a sync of the bitmap. While they last, cleared
//! marks therefore stay on disk, and a new mark brings those of the holes around it. More marks are always safe. They
//! only lengthen the comparison after a crash, so their number and their age are limited.

use std::ops::Range;

use engenho_replication::{REGION_BYTES, Regions};

/// The number of regions that one checkpoint must clear for their writes to count as scattered.
const SCATTERED_REGIONS_MIN: u64 = 1024;
/// The mean of the data written to each of them, above which the syncs of the bitmap no longer matter.
const SCATTERED_BYTES_MAX: u64 = REGION_BYTES / 4;
const REGIONS_MAX: u64 = 32 << 10;
/// The number of neighbouring regions whose holes are marked together.
const ZONE_REGIONS: u64 = 64;
/// The ticks of one generation. A mark lasts for at most two.
const GENERATION_TICKS: u32 = 20;
/// The ticks without a write after which all spare marks go.
const IDLE_TICKS: u32 = 5;

fn scattered_regions_min() -> u64 {
    #[cfg(test)]
    if let Some(regions) = crate::tests::faults::SCATTERED_REGIONS_MIN.get() {
        return regions;
    }
    SCATTERED_REGIONS_MIN
}

/// The spare marks of a replica. The data of these regions is synced, and their checksums may not be.
#[derive(Debug, Default)]
pub(crate) struct SpareMarks {
    young: Regions,
    old: Regions,
    /// The zones whose holes were looked for in this generation.
    surveyed: Regions,
    /// Whether the last checkpoint found the writes scattered.
    is_scattered: bool,
    /// The number and the size of the writes since the last checkpoint.
    writes: u64,
    written_bytes: u64,
    age_ticks: u32,
    idle_ticks: u32,
}

impl SpareMarks {
    pub(crate) fn contains(&self, region: u64) -> bool {
        self.young.contains(region) || self.old.contains(region)
    }

    /// Returns true while [`Self::tick`] should be called.
    pub(crate) fn is_active(&self) -> bool {
        self.is_scattered || !self.young.is_empty() || !self.old.is_empty()
    }

    /// Returns the marks that are not spare.
    pub(crate) fn hide_in(&self, marked: &Regions) -> Regions {
        marked.without(&self.young).without(&self.old)
    }

    fn room(&self) -> usize {
        REGIONS_MAX.saturating_sub(self.young.len() + self.old.len()) as usize
    }

    pub(crate) fn note_write(&mut self, bytes: u64) {
        self.writes += 1;
        self.written_bytes = self.written_bytes.saturating_add(bytes);
        self.idle_ticks = 0;
    }

    /// Notes that the protocol wants these marks, and that the holes around them were marked too.
    pub(crate) fn note_marked(&mut self, wanted: &Regions, holes: &Regions) {
        self.young.merge(holes);
        for region in wanted.iter() {
            self.young.remove(region);
            self.old.remove(region);
        }
    }

    /// Returns the regions around a new mark whose holes should be marked with it. Each zone is returned once.
    pub(crate) fn zone_to_survey(&mut self, region: u64) -> Range<u64> {
        let zone = region / ZONE_REGIONS;
        if !self.is_scattered || self.surveyed.contains(zone) || self.room() < ZONE_REGIONS as usize {
            return 0..0;
        }
        self.surveyed.insert(zone);
        zone * ZONE_REGIONS..(zone + 1) * ZONE_REGIONS
    }

    /// Takes over the marks that a checkpoint clears, if their writes were scattered. Returns the others.
    pub(crate) fn keep(&mut self, cleared: Regions) -> Regions {
        let count = cleared.len();
        let writes = std::mem::take(&mut self.writes);
        let written_bytes = std::mem::take(&mut self.written_bytes);
        // Some of the regions were written before the last checkpoint.
        self.is_scattered =
            count >= scattered_regions_min() && writes >= count / 2 && written_bytes <= count * SCATTERED_BYTES_MAX;
        if !self.is_scattered {
            return cleared;
        }
        let kept: Regions = cleared.iter().take(self.room()).collect();
        self.young.merge(&kept);
        cleared.without(&kept)
    }

    /// Advances the time by about a second. Returns the marks to clear.
    pub(crate) fn tick(&mut self) -> Regions {
        self.idle_ticks += 1;
        self.age_ticks += 1;
        if self.idle_ticks > IDLE_TICKS {
            return self.take_all();
        }
        if self.age_ticks < GENERATION_TICKS {
            return Regions::default();
        }
        self.age_ticks = 0;
        self.surveyed = Regions::default();
        std::mem::replace(&mut self.old, std::mem::take(&mut self.young))
    }

    pub(crate) fn take_all(&mut self) -> Regions {
        let Self { mut young, old, .. } = std::mem::take(self);
        young.merge(&old);
        young
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cleared_after(spare: &mut SpareMarks, regions: Range<u64>, bytes: u64) -> u64 {
        regions.clone().for_each(|_| spare.note_write(bytes));
        spare.keep(regions.collect()).len()
    }

    #[test]
    fn only_many_small_writes_leave_spare_marks() {
        let mut spare = SpareMarks::default();
        assert_eq!(cleared_after(&mut spare, 0..1000, 4096), 1000);
        assert_eq!(cleared_after(&mut spare, 0..2048, REGION_BYTES), 2048);
        assert_eq!(spare.keep((0..2048).collect()).len(), 2048, "nothing was written");
        assert!(!spare.is_active() && spare.zone_to_survey(70).is_empty());
        assert_eq!(cleared_after(&mut spare, 0..2048, 4096), 0);
        assert_eq!([spare.zone_to_survey(70), spare.zone_to_survey(71)], [64..128, 0..0]);
    }

    #[test]
    fn spare_marks_are_limited_in_number_and_age() {
        let mut spare = SpareMarks::default();
        assert_eq!(cleared_after(&mut spare, 0..REGIONS_MAX + 7, 4096), 7);
        assert!(spare.zone_to_survey(1 << 20).is_empty());
        let mut busy_tick = || {
            spare.note_write(4096);
            spare.tick().len()
        };
        assert_eq!((1..2 * GENERATION_TICKS).map(|_| busy_tick()).sum::<u64>(), 0);
        assert_eq!(busy_tick(), REGIONS_MAX);
    }
}
