//! The periods of kept data, measured on the monotonic clock too, so that a wall clock that jumps ahead ends none.

use std::collections::BTreeMap;
use std::time::Duration;

use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A period on the wall clock, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Period {
    pub start_ms: u64,
    pub end_ms: u64,
}

/// The periods that the leader has seen in this term, by object name, with their ends on the monotonic clock.
#[derive(Default)]
pub(super) struct Countdowns(Mutex<BTreeMap<String, (Period, Instant)>>);

impl Countdowns {
    /// Returns the time until the period has ended on both clocks.
    pub(crate) fn left(&self, name: &str, period: Period, now_ms: u64) -> Duration {
        let on_wall = Duration::from_millis(period.end_ms.saturating_sub(now_ms));
        let whole = Duration::from_millis(period.end_ms.saturating_sub(period.start_ms));
        let now = Instant::now();
        let mut all = self.0.lock();
        let left = match all.get(name) {
            Some((known, end)) if *known == period => return on_wall.max(end.saturating_duration_since(now)),
            // An administrator has just chosen another end.
            Some((known, _)) if known.start_ms == period.start_ms => on_wall,
            // The cluster was off, or its clock is wrong. The data counts as kept from now.
            _ if on_wall.is_zero() => {
                match disposal::decide(Copies::Last, Custody::Kept(Duration::ZERO), Consent::Implied) {
                    Verdict::Keep(wait) => wait,
                    Verdict::Refuse => whole,
                    Verdict::Destroy => Duration::ZERO,
                }
            }
            _ => on_wall,
        };
        let left = left.min(whole);
        all.insert(name.to_owned(), (period, now.checked_add(left).unwrap_or(now)));
        on_wall.max(left)
    }

    pub(crate) fn forget(&self, name: &str) {
        self.0.lock().remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[tokio::test(start_paused = true)]
    async fn period_ends_only_when_both_clocks_say_so() {
        let countdowns = Countdowns::default();
        let left = |name, end: u64, now: u64| {
            let period = Period {
                start_ms: 0,
                end_ms: end * HOUR_MS,
            };
            countdowns.left(name, period, now * HOUR_MS).as_secs() / 3600
        };
        assert_eq!([left("a", 48, 1), left("a", 48, 9000)], [47, 47]);
        // A new leader finds these ended.
        assert_eq!([left("long", 48, 9000), left("short", 2, 9000)], [24, 2]);
        assert_eq!(left("long", 3, 9000), 0, "an administrator has shortened it");
        tokio::time::advance(Duration::from_millis(47 * HOUR_MS)).await;
        assert_eq!(
            [left("a", 48, 40), left("a", 48, 48), left("short", 2, 9000)],
            [8, 0, 0]
        );
    }
}
