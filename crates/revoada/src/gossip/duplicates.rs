//! Detection of another process that uses this member's key, as on a cloned machine. Each process gossips under its own
//! generation, and peers use the highest one.

use std::collections::BTreeMap;

/// An earlier process counts as running once its heartbeat has advanced this many times. Delayed gossip about a dead
/// process advances it once or twice.
const ADVANCES_ALIVE: u32 = 6;

/// A later process counts as stopped once its heartbeat has not advanced for this long.
const STOPPED_AFTER_MS: u64 = 3_000;

/// Another process with this member's key that requires action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DuplicateProcess {
    /// A process that started earlier is running, so this one must stop.
    EarlierRuns,
    /// A process with this later generation has stopped, so peers now consider this member dead.
    LaterStopped(u64),
}

struct HeartbeatTracker {
    heartbeat: u64,
    advances: u32,
    moved_ms: u64,
}

/// Tracks the heartbeats of the other generations of this member.
#[derive(Default)]
pub(super) struct DuplicateDetector(BTreeMap<u64, HeartbeatTracker>);

impl DuplicateDetector {
    /// Records the current heartbeat of each generation other than `own`, and returns the required action.
    pub(crate) fn observe(&mut self, own: u64, heartbeats: Vec<(u64, u64)>, now_ms: u64) -> Option<DuplicateProcess> {
        for (generation, heartbeat) in heartbeats {
            let track = self.0.entry(generation).or_insert(HeartbeatTracker {
                heartbeat,
                advances: 0,
                moved_ms: now_ms,
            });
            if heartbeat > track.heartbeat {
                (track.heartbeat, track.moved_ms) = (heartbeat, now_ms);
                track.advances += u32::from(generation < own);
            }
        }
        if self.0.range(..own).any(|(_, track)| track.advances >= ADVANCES_ALIVE) {
            return Some(DuplicateProcess::EarlierRuns);
        }
        let (generation, latest) = self.0.range(own + 1..).next_back()?;
        (now_ms - latest.moved_ms >= STOPPED_AFTER_MS).then_some(DuplicateProcess::LaterStopped(*generation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_process_stops_and_the_earlier_one_takes_over() {
        let (mut earlier, mut later, mut restarted) = (
            DuplicateDetector::default(),
            DuplicateDetector::default(),
            DuplicateDetector::default(),
        );
        for beat in 0..=6 {
            let now_ms = beat * 1_000;
            assert_eq!(earlier.observe(1, vec![(2, beat)], now_ms), None);
            assert_eq!(
                later.observe(2, vec![(1, beat)], now_ms),
                (beat == 6).then_some(DuplicateProcess::EarlierRuns)
            );
            assert_eq!(restarted.observe(2, vec![(1, beat.min(2))], now_ms), None);
        }
        assert_eq!(
            earlier.observe(1, vec![(2, 6)], 9_000),
            Some(DuplicateProcess::LaterStopped(2))
        );
        assert_eq!(earlier.observe(3, vec![(1, 40), (2, 6)], 10_000), None);
    }
}
