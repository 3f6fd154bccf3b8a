//! The shared timer of periodic work.
//!
//! A wake-up costs an idle member more than the work that follows it. Loops that wait here wake at whole multiples of
//! their period on the monotonic clock, so all whose periods are whole seconds share one wake-up.

use std::sync::OnceLock;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, Sleep};

/// The zero of the monotonic clock.
static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Aligns all later ticks of this process. Without it, as in paused and simulated time, a tick is a plain sleep.
pub fn align() {
    let uptime = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    let now = std::time::Instant::now();
    ORIGIN.get_or_init(|| now.checked_sub(uptime).unwrap_or(now).into());
}

/// Returns the instant from which ticks count, once they are aligned.
pub fn origin() -> Option<Instant> {
    ORIGIN.get().copied()
}

/// Returns the time of the next tick, which is at most `period` away.
pub fn next_at(period: Duration) -> Instant {
    let now = Instant::now();
    first_after(origin().unwrap_or(now), now, period)
}

/// Sleeps until the next tick. That may be at once, so it is no minimum pause.
pub fn next(period: Duration) -> Sleep {
    tokio::time::sleep_until(next_at(period))
}

/// Returns the first multiple of `period` from `origin` that is after `now`.
pub fn first_after(origin: Instant, now: Instant, period: Duration) -> Instant {
    let passed_ns = (now - origin).as_nanos().checked_rem(period.as_nanos());
    now + period - Duration::from_nanos(passed_ns.unwrap_or(0) as u64)
}

/// A periodic timer for `select!`. Its first tick is at once, and it skips the ticks that it has missed.
#[derive(Debug)]
pub struct Ticks {
    period: Duration,
    due: Instant,
}

impl Ticks {
    /// Creates a timer with this period.
    pub fn every(period: Duration) -> Self {
        let due = Instant::now();
        Self { period, due }
    }

    /// Waits for the next tick. A cancelled call loses none.
    pub async fn tick(&mut self) {
        tokio::time::sleep_until(self.due).await;
        self.due = next_at(self.period);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_of_different_periods_coincide() {
        let origin = Instant::now();
        let ms = Duration::from_millis;
        let next = |now, period| first_after(origin, origin + ms(now), ms(period)) - origin;
        assert_eq!([next(901, 100), next(850, 200), next(3, 1_000)], [ms(1_000); 3]);
        assert_eq!([next(1_000, 200), next(7, 0)], [ms(1_200), ms(7)]);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_wait_keeps_its_tick_and_missed_ticks_are_skipped() {
        let seconds = Duration::from_secs;
        let started = Instant::now();
        let mut ticks = Ticks::every(seconds(10));
        ticks.tick().await;
        assert!(tokio::time::timeout(seconds(4), ticks.tick()).await.is_err());
        ticks.tick().await;
        assert_eq!(started.elapsed(), seconds(10));
        tokio::time::sleep(seconds(35)).await;
        ticks.tick().await;
        ticks.tick().await;
        assert_eq!(started.elapsed(), seconds(55));
    }
}
