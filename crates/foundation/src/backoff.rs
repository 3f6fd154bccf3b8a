//! Exponential backoff.

use std::time::Duration;

/// A delay that doubles with each consecutive failure, up to a maximum.
///
/// The arithmetic is exact, because some delays appear in statuses and Events, where they must equal upstream's. It
/// uses no clock and no randomness, so a `plan.rs` may use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Returns a backoff that waits `initial` after the first failure, and never longer than `max`.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self {
            initial,
            max,
            failures: 0,
        }
    }

    /// Returns the delay after the `failures`-th consecutive failure, for callers that count failures themselves.
    /// 0 counts as 1.
    pub fn delay(&self, failures: u32) -> Duration {
        // 2^94 ns is more than `Duration::MAX`.
        let doublings = failures.saturating_sub(1).min(94);
        (0..doublings)
            .fold(self.initial, |delay, _| delay.saturating_mul(2))
            .min(self.max)
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.delay(self.failures)
    }

    /// Returns the number of failures since the last reset.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Forgets all failures.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn delay_doubles_up_to_the_maximum_and_resets() {
        let mut backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(300));
        let delays: Vec<u64> = (0..7).map(|_| backoff.next_delay().as_secs()).collect();
        assert_eq!(delays, [10, 20, 40, 80, 160, 300, 300]);
        backoff.reset();
        assert_eq!(backoff.next_delay(), Duration::from_secs(10));
    }

    proptest! {
        #[test]
        fn delay_grows_to_the_maximum(initial_ns in 1u64.., max_s: u64, failures in 0u32..200) {
            let max = Duration::from_secs(max_s);
            let backoff = Backoff::new(Duration::from_nanos(initial_ns), max);
            prop_assert!(backoff.delay(failures) <= backoff.delay(failures + 1));
            prop_assert_eq!(backoff.delay(u32::MAX), max);
        }
    }
}
