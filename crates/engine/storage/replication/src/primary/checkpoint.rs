//! Lazy clearing of the write-intent bitmaps. A region is unmarked only once the whole write set has flushed it.

use std::collections::VecDeque;
use std::ops::Range;

use super::{Primary, Purpose, Stage};
use crate::Regions;
use crate::wire::Command;

/// The number of checkpoints that a region's mark outlasts on a busy volume. Linux writes dirty pages back every 30 to
/// 35 s, and marking a region again costs a sync.
const WARM_CHECKPOINTS: usize = 8;
/// The most regions that stay marked for that reason. A failover compares them all.
const WARM_REGIONS_MAX: u64 = 256;

#[derive(Clone, Default, Hash)]
pub(super) struct Checkpoints {
    /// The regions written since the last checkpoint's flush was sent.
    hot: Regions,
    hot_count: u64,
    /// The earlier values of `hot`, the latest first.
    warm: VecDeque<Regions>,
    /// During the flush, the regions that stay marked because they will probably be written again.
    flushing: Option<Regions>,
    /// Whether all bitmaps are known to be empty.
    clean: bool,
    /// Whether the next checkpoint is due at once, and keeps no marks.
    is_urgent: bool,
    at_ms: Option<u64>,
}

impl Checkpoints {
    pub(crate) fn note_written(&mut self, regions: Range<u64>) {
        self.clean = false;
        for region in regions {
            if !self.hot.contains(region) {
                self.hot.insert(region);
                self.hot_count += 1;
            }
        }
    }

    /// Returns true if no region is marked.
    pub(crate) fn is_clean(&self) -> bool {
        self.clean
    }

    pub(crate) fn interrupt(&mut self) {
        self.flushing = None;
        self.request();
    }

    pub(crate) fn request(&mut self) {
        self.clean = false;
    }

    /// Starts a checkpoint, and chooses the marks to keep. An idle or crowded volume keeps none.
    fn begin(&mut self, crowded: bool) {
        let Self { hot, mut warm, .. } = std::mem::take(self);
        let mut keep = Regions::default();
        if !crowded && !hot.is_empty() {
            keep.merge(&hot);
            for earlier in &warm {
                let room = WARM_REGIONS_MAX.saturating_sub(keep.len());
                keep.extend(earlier.without(&keep).iter().take(room as usize));
            }
            warm.push_front(hot);
            warm.truncate(WARM_CHECKPOINTS - 1);
            self.warm = warm;
        }
        self.flushing = Some(keep);
    }
}

impl Primary {
    /// Asks for a checkpoint that keeps no marks. The session after a detach compares every marked region.
    pub fn unmark(&mut self) {
        self.checkpoints.is_urgent = !self.checkpoints.clean;
    }

    /// Returns true while the session serves, and a region may be marked.
    pub fn has_marks(&self) -> bool {
        self.stage == Stage::Serving && !self.checkpoints.clean
    }

    pub(super) fn checkpoint(&mut self) {
        let state = &mut self.checkpoints;
        if state.clean || state.flushing.is_some() {
            return;
        }
        let crowded = state.is_urgent || state.hot_count > self.tuning.hot_regions_max;
        let at_ms = *state.at_ms.get_or_insert(self.now_ms + self.tuning.checkpoint_ms);
        if crowded || self.is_due(at_ms) {
            self.checkpoints.begin(crowded);
            let round = self.next_round();
            self.call_all(Command::Stamp { round }, Purpose::CheckpointFlush);
        }
    }

    pub(super) fn finish_checkpoint(&mut self) {
        self.history.confirm();
        let mut keep = self.checkpoints.flushing.take().unwrap_or_default();
        if !mutated!("unmark-unflushed") {
            keep.merge(&self.checkpoints.hot);
        }
        self.checkpoints.clean = keep.is_empty();
        let degraded = self.select(|member| member.complete).len() < self.record.replicas.len();
        self.call_all(Command::Checkpoint { keep, degraded }, Purpose::Notice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept_after(state: &mut Checkpoints, written: Range<u64>) -> u64 {
        state.note_written(written);
        state.begin(false);
        state.flushing.take().unwrap().len()
    }

    #[test]
    fn marks_of_a_table_outlast_the_writeback_interval_while_the_log_is_written() {
        let mut state = Checkpoints::default();
        kept_after(&mut state, 1..151);
        for _ in 0..35_000 / crate::Tuning::default().checkpoint_ms {
            assert_eq!(kept_after(&mut state, 0..1), 151);
        }
        assert_eq!(kept_after(&mut state, 0..1), 1);
    }

    #[test]
    fn earlier_marks_are_limited_and_end_when_the_volume_is_idle() {
        let mut state = Checkpoints::default();
        assert_eq!(kept_after(&mut state, 0..1000), 1000);
        assert_eq!(kept_after(&mut state, 2000..2001), WARM_REGIONS_MAX);
        assert_eq!(kept_after(&mut state, 0..0), 0);
    }
}
