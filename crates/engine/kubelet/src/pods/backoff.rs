//! Delays that double with each failure and are forgotten after a long time without one.
//!
//! The rules are those of client-go's `flowcontrol.Backoff`, which the kubelet's figures belong to.

use std::collections::BTreeMap;

/// First and longest delay between restarts of a container, and between pulls of an image.
pub const INITIAL_MS: u64 = 10_000;
/// See [`INITIAL_MS`].
pub const LONGEST_MS: u64 = 300_000;
/// Most names that are remembered.
const REMEMBERED_MAX: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    delay_ms: u64,
    since_ms: u64,
}

/// Delays by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backoff {
    entries: BTreeMap<String, Entry>,
}

impl Backoff {
    /// The delay that holds for a name; nothing if it never failed.
    pub fn delay_ms(&self, name: &str) -> u64 {
        self.entries.get(name).map_or(0, |entry| entry.delay_ms)
    }

    /// Until when a name has to wait after a failure at `event_ms`.
    pub fn until_ms(&self, name: &str, event_ms: u64) -> u64 {
        let forgotten = self
            .entries
            .get(name)
            .is_none_or(|entry| Self::is_over(*entry, event_ms));
        if forgotten {
            return event_ms;
        }
        event_ms.saturating_add(self.delay_ms(name))
    }

    /// The next delay counts from here: after a failure at `event_ms`, something is tried again at `now_ms`.
    pub fn next(&mut self, name: &str, event_ms: u64, now_ms: u64) {
        if self.entries.len() >= REMEMBERED_MAX {
            self.entries.retain(|_, entry| !Self::is_over(*entry, now_ms));
        }
        let delay_ms = match self.entries.get(name) {
            Some(entry) if !Self::is_over(*entry, event_ms) => (entry.delay_ms * 2).min(LONGEST_MS),
            _ => INITIAL_MS,
        };
        let entry = Entry {
            delay_ms,
            since_ms: now_ms,
        };
        self.entries.insert(name.to_owned(), entry);
    }

    /// Forgets a name.
    pub fn forget(&mut self, name: &str) {
        self.entries.remove(name);
    }

    /// A delay counts no more when nothing failed for twice the longest one.
    fn is_over(entry: Entry, event_ms: u64) -> bool {
        event_ms.saturating_sub(entry.since_ms) > 2 * LONGEST_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_and_are_forgotten() {
        let mut backoff = Backoff::default();
        assert_eq!(backoff.until_ms("a", 1_000), 1_000);
        let mut now = 1_000;
        for expected in [10_000, 20_000, 40_000, 80_000, 160_000, 300_000, 300_000] {
            backoff.next("a", now, now);
            assert_eq!(backoff.until_ms("a", now + 5), now + 5 + expected);
            now += expected;
        }
        // It ran for ten minutes and a bit.
        now += 2 * LONGEST_MS;
        assert_eq!(backoff.until_ms("a", now), now);
        backoff.next("a", now, now);
        assert_eq!(backoff.delay_ms("a"), INITIAL_MS);
    }
}
