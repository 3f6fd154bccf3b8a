//! Detection of another process with this member's key, as on a cloned machine. Each process gossips under its own
//! generation, and the others believe the highest one.

use std::collections::BTreeMap;

/// An earlier process counts as running once its heartbeat was seen to advance this often. Late gossip about a dead process
/// advances it once or twice.
const ADVANCES_ALIVE: u32 = 6;

/// A later process counts as stopped once its heartbeat has stood still for this long.
const STOPPED_AFTER_MS: u64 = 3_000;

/// Another process with this key that calls for action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Twin {
    /// One that started earlier is running, so this one has to stop.
    EarlierRuns,
    /// One with this later generation has stopped, and the others now take this member for dead.
    LaterStopped(u64),
}

struct Track {
    heartbeat: u64,
    advances: u32,
    moved_ms: u64,
}

/// The heartbeats of the other generations.
#[derive(Default)]
pub(super) struct Twins(BTreeMap<u64, Track>);

impl Twins {
    /// Takes the current heartbeat of each generation other than `own`.
    pub fn observe(&mut self, own: u64, heartbeats: Vec<(u64, u64)>, now_ms: u64) -> Option<Twin> {
        for (generation, heartbeat) in heartbeats {
            let track = self.0.entry(generation).or_insert(Track {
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
            return Some(Twin::EarlierRuns);
        }
        let (generation, latest) = self.0.range(own + 1..).next_back()?;
        (now_ms - latest.moved_ms >= STOPPED_AFTER_MS).then_some(Twin::LaterStopped(*generation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_process_stops_and_the_earlier_one_takes_over() {
        let (mut earlier, mut later, mut restarted) = (Twins::default(), Twins::default(), Twins::default());
        for beat in 0..=6 {
            let now_ms = beat * 1_000;
            assert_eq!(earlier.observe(1, vec![(2, beat)], now_ms), None);
            assert_eq!(
                later.observe(2, vec![(1, beat)], now_ms),
                (beat == 6).then_some(Twin::EarlierRuns)
            );
            assert_eq!(restarted.observe(2, vec![(1, beat.min(2))], now_ms), None);
        }
        assert_eq!(earlier.observe(1, vec![(2, 6)], 9_000), Some(Twin::LaterStopped(2)));
        assert_eq!(earlier.observe(3, vec![(1, 40), (2, 6)], 10_000), None);
    }
}
