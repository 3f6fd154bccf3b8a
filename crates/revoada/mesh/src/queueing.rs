//! Detection of a queue on a path, from its round trips.

use std::time::Duration;

/// Queueing delay beyond which bulk traffic slows down.
const DELAY_MAX: Duration = Duration::from_millis(40);
const PERIOD: Duration = Duration::from_secs(30);

/// The round trip of the empty path: the minimum over this period and the one before, so that it follows a new route.
#[derive(Clone)]
pub(crate) struct BaseRtt {
    shortest: [Duration; 2],
    period_until: Duration,
}

impl Default for BaseRtt {
    fn default() -> Self {
        Self {
            shortest: [Duration::from_secs(1); 2],
            period_until: Duration::ZERO,
        }
    }
}

impl BaseRtt {
    pub(crate) fn record(&mut self, rtt: Duration, now: Duration) {
        if now >= self.period_until {
            (self.shortest, self.period_until) = ([rtt, self.shortest[0]], now + PERIOD);
        }
        self.shortest[0] = self.shortest[0].min(rtt);
    }

    pub(crate) fn get(&self) -> Duration {
        self.shortest[0].min(self.shortest[1])
    }

    /// Returns the round trip beyond which the path has a queue.
    pub(crate) fn late_after(&self) -> Duration {
        self.get() + DELAY_MAX
    }
}
