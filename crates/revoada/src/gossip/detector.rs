//! The failure detector of one member.
//!
//! chitchat's own decides only on a timer, which also builds messages and wakes an idle member four times a second. This
//! one runs in the rounds that happen anyway. Like chitchat's, it compares a silence with the mean interval of heartbeats.

/// A member is dead after this many mean intervals of silence.
const INTERVALS: u64 = 5;

/// The shortest time for which a member is suspect before it is dead.
const SUSPECT_MS_MIN: u64 = 400;

/// A longer interval is an outage, and no sample.
const INTERVAL_MS_MAX: u64 = 3_000;

/// The mean is that of about this many intervals.
const WINDOW: u64 = 16;

/// Tracks the heartbeats of a member's newest process.
#[derive(Debug, Default)]
pub(super) struct Detector {
    generation: u64,
    counter: u64,
    /// Time of the last advance. The first value is none, because it may be an old one of a dead process.
    advanced_ms: Option<u64>,
    /// [`WINDOW`] times the mean interval, while the process is alive.
    sum_ms: Option<u64>,
}

impl Detector {
    /// Records the counter that was current at `at_ms`, and returns whether it shows a new heartbeat. It drops to 0 when
    /// a dead member is forgotten.
    pub(super) fn observe(&mut self, generation: u64, counter: u64, at_ms: u64) -> bool {
        if generation != self.generation || counter < self.counter {
            *self = Self {
                generation,
                ..Self::default()
            };
        }
        let before = std::mem::replace(&mut self.counter, counter);
        if before != 0
            && before != counter
            && let Some(last_ms) = self.advanced_ms.replace(at_ms)
            && let interval_ms @ ..=INTERVAL_MS_MAX = at_ms.saturating_sub(last_ms)
        {
            let sum_ms = self.sum_ms.unwrap_or(interval_ms * WINDOW);
            self.sum_ms = Some(sum_ms - sum_ms / WINDOW + interval_ms);
        }
        before != counter
    }

    /// Returns whether the process is alive or suspect, which it is after `suspect_after_ms` without a heartbeat.
    pub(super) fn is_live(&mut self, now_ms: u64, suspect_after_ms: u64) -> bool {
        let silence_ms = now_ms.saturating_sub(self.advanced_ms.unwrap_or(0));
        let limit_ms = |sum_ms: u64| (INTERVALS * sum_ms / WINDOW).max(suspect_after_ms + SUSPECT_MS_MIN);
        self.sum_ms.take_if(|sum_ms| silence_ms > limit_ms(*sum_ms));
        self.sum_ms.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_compared_with_the_mean_interval() {
        for (interval_ms, dead_after_ms) in [(100, 1_600), (400, 2_000), (2_000, 10_000)] {
            let mut detector = Detector::default();
            for beat in 1..=50 {
                assert!(detector.observe(1, beat, beat * interval_ms));
                assert_eq!(detector.is_live(beat * interval_ms, 1_200), beat >= 3);
            }
            let dead_ms = 50 * interval_ms + dead_after_ms;
            assert!(!detector.observe(1, 50, dead_ms));
            assert!(detector.is_live(dead_ms, 1_200) && !detector.is_live(dead_ms + 1, 1_200));
        }
    }

    #[test]
    fn return_and_restart_need_fresh_heartbeats_and_forgetting_is_none() {
        let mut detector = Detector::default();
        for (at_ms, generation, counter, expected) in [
            (0, 1, 7, (true, false)),
            (400, 1, 8, (true, false)),
            (800, 1, 9, (true, true)),
            (5_000, 1, 9, (false, false)),
            (5_400, 1, 10, (true, false)),
            (5_800, 1, 11, (true, true)),
            (6_200, 2, 11, (true, false)),
            (9_000, 0, 0, (false, false)),
        ] {
            let is_heartbeat = detector.observe(generation, counter, at_ms);
            assert_eq!(
                (is_heartbeat, detector.is_live(at_ms, 1_200)),
                expected,
                "at {at_ms} ms"
            );
        }
    }
}
