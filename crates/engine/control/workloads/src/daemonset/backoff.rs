//! Exponential backoff for replacing failed daemon Pods, which a kubelet may reject every time.

use std::collections::BTreeMap;
use std::time::Duration;

const FIRST_MS: u64 = 1_000;
const LONGEST_MS: u64 = 15 * 60 * 1_000;
const DELAYS: foundation::Backoff =
    foundation::Backoff::new(Duration::from_millis(FIRST_MS), Duration::from_millis(LONGEST_MS));

#[derive(Debug, Clone, Copy)]
struct Wait {
    failures: u32,
    since_unix_ms: u64,
}

/// Backoff state by key.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    waits: BTreeMap<String, Wait>,
}

impl Backoff {
    /// Permits a replacement and doubles the next delay, or returns the remaining milliseconds as the error.
    pub(crate) fn try_acquire(&mut self, what: &str, now_unix_ms: u64) -> Result<(), u64> {
        // An entry expires after twice the maximum delay without a failure.
        self.waits
            .retain(|_, wait| now_unix_ms.saturating_sub(wait.since_unix_ms) < 2 * LONGEST_MS);
        let Some(wait) = self.waits.get_mut(what) else {
            let wait = Wait {
                failures: 1,
                since_unix_ms: now_unix_ms,
            };
            self.waits.insert(what.to_owned(), wait);
            return Ok(());
        };
        let delay_ms = DELAYS.delay(wait.failures).as_millis() as u64;
        let left_ms = (wait.since_unix_ms + delay_ms).saturating_sub(now_unix_ms);
        if left_ms > 0 {
            return Err(left_ms);
        }
        *wait = Wait {
            failures: wait.failures.saturating_add(1),
            since_unix_ms: now_unix_ms,
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_a_limit_and_expires() {
        let mut backoff = Backoff::default();
        assert_eq!(backoff.try_acquire("a", 0), Ok(()));
        assert_eq!(backoff.try_acquire("a", 400), Err(600));
        assert_eq!(backoff.try_acquire("b", 400), Ok(()));
        assert_eq!(backoff.try_acquire("a", 1_000), Ok(()));
        assert_eq!(backoff.try_acquire("a", 1_000), Err(2_000));
        let mut now = 3_000;
        for _ in 0..20 {
            assert_eq!(backoff.try_acquire("a", now), Ok(()));
            now += backoff.try_acquire("a", now).unwrap_err();
        }
        assert_eq!(backoff.try_acquire("a", now), Ok(()));
        assert_eq!(backoff.try_acquire("a", now), Err(LONGEST_MS));
        assert_eq!(backoff.try_acquire("a", now + 2 * LONGEST_MS), Ok(()));
        assert_eq!(backoff.try_acquire("a", now + 2 * LONGEST_MS), Err(FIRST_MS));
    }
}
