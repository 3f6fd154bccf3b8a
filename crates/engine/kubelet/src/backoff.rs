//! Exponential back-off for container restarts (CrashLoopBackOff) and image pulls (ImagePullBackOff).
//!
//! The rules are those of client-go's `flowcontrol.Backoff`, with the delays of upstream's kubelet.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock;

/// Initial delay between restarts of a container, and between pulls of an image.
pub(crate) const INITIAL_MS: u64 = 10_000;
/// Maximum delay.
pub(crate) const LONGEST_MS: u64 = 300_000;
const DELAYS: foundation::Backoff =
    foundation::Backoff::new(Duration::from_millis(INITIAL_MS), Duration::from_millis(LONGEST_MS));
/// Number of entries at which expired ones are dropped.
const ENTRIES_MAX: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    failures: u32,
    since_ms: u64,
}

/// Back-off state by key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Backoff {
    entries: BTreeMap<String, Entry>,
    delay_max: Option<Duration>,
}

impl Backoff {
    /// Creates a back-off whose delays, the first one too, are at most `delay_max`.
    pub(crate) fn with_max(delay_max: Option<Duration>) -> Self {
        Self {
            entries: BTreeMap::new(),
            delay_max,
        }
    }

    /// Returns the current delay of a key, or 0 if it never failed.
    pub(crate) fn delay_ms(&self, name: &str) -> u64 {
        let delay_max = self.delay_max.unwrap_or(Duration::MAX);
        self.entries
            .get(name)
            .map_or(0, |entry| clock::millis(DELAYS.delay(entry.failures).min(delay_max)))
    }

    /// Returns the time at which the back-off ends, for a failure at `event_ms`.
    pub(crate) fn until_ms(&self, name: &str, event_ms: u64) -> u64 {
        let forgotten = self
            .entries
            .get(name)
            .is_none_or(|entry| Self::is_expired(*entry, event_ms));
        if forgotten {
            return event_ms;
        }
        event_ms.saturating_add(self.delay_ms(name))
    }

    /// Advances the back-off: the failure at `event_ms` is being retried at `now_ms`.
    pub(crate) fn next(&mut self, name: &str, event_ms: u64, now_ms: u64) {
        if self.entries.len() >= ENTRIES_MAX {
            self.entries.retain(|_, entry| !Self::is_expired(*entry, now_ms));
        }
        let failures = match self.entries.get(name) {
            Some(entry) if !Self::is_expired(*entry, event_ms) => entry.failures.saturating_add(1),
            _ => 1,
        };
        let entry = Entry {
            failures,
            since_ms: now_ms,
        };
        self.entries.insert(name.to_owned(), entry);
    }

    /// Resets the back-off of a key.
    pub(crate) fn forget(&mut self, name: &str) {
        self.entries.remove(name);
    }

    /// An entry expires after twice the maximum delay without a failure.
    fn is_expired(entry: Entry, event_ms: u64) -> bool {
        event_ms.saturating_sub(entry.since_ms) > 2 * LONGEST_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_and_resets_after_a_long_run() {
        let mut backoff = Backoff::default();
        assert_eq!(backoff.until_ms("a", 1_000), 1_000);
        let mut now = 1_000;
        for expected in [10_000, 20_000, 40_000, 80_000, 160_000, 300_000, 300_000] {
            backoff.next("a", now, now);
            assert_eq!(backoff.until_ms("a", now + 5), now + 5 + expected);
            now += expected;
        }
        // The container ran for more than ten minutes.
        now += 2 * LONGEST_MS;
        assert_eq!(backoff.until_ms("a", now), now);
        backoff.next("a", now, now);
        assert_eq!(backoff.delay_ms("a"), INITIAL_MS);
    }

    #[test]
    fn configured_maximum_caps_every_delay() {
        for (max_s, delays_ms) in [(2, [2_000, 2_000]), (15, [10_000, 15_000])] {
            let mut backoff = Backoff::with_max(Some(Duration::from_secs(max_s)));
            for expected in delays_ms {
                backoff.next("a", 0, 0);
                assert_eq!(backoff.delay_ms("a"), expected);
            }
        }
    }
}
