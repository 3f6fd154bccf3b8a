//! Lazy clearing of the write-intent bitmaps. A region is unmarked only once the whole write set has flushed it.

use std::ops::Range;

use super::{Primary, Purpose};
use crate::Regions;
use crate::wire::Command;

#[derive(Default)]
pub(super) struct Checkpoints {
    /// The regions written since the last checkpoint's flush was sent.
    hot: Regions,
    hot_count: u64,
    /// During the flush, the regions that stay marked because they will probably be written again.
    flushing: Option<Regions>,
    /// Whether all bitmaps are known to be empty.
    clean: bool,
    at_ms: Option<u64>,
}

impl Checkpoints {
    pub fn note_written(&mut self, regions: Range<u64>) {
        self.clean = false;
        for region in regions {
            if !self.hot.contains(region) {
                self.hot.insert(region);
                self.hot_count += 1;
            }
        }
    }

    pub fn interrupt(&mut self) {
        self.flushing = None;
        self.request();
    }

    pub fn request(&mut self) {
        self.clean = false;
    }
}

impl Primary {
    pub(super) fn checkpoint(&mut self) {
        let state = &mut self.checkpoints;
        if state.clean || state.flushing.is_some() {
            return;
        }
        let crowded = state.hot_count > self.tuning.hot_regions_max;
        let at_ms = *state.at_ms.get_or_insert(self.now_ms + self.tuning.checkpoint_ms);
        if crowded || self.is_due(at_ms) {
            let hot = std::mem::take(&mut self.checkpoints).hot;
            self.checkpoints.flushing = Some(if crowded { Regions::default() } else { hot });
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
