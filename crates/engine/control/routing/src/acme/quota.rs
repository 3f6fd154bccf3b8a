//! The rate at which each namespace may place orders.
//!
//! All share one account, for which Let's Encrypt allows 300 orders in three hours.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

/// A token bucket: this many orders at once, and then one in each interval.
const BURST: u32 = 50;
const INTERVAL: Duration = Duration::from_secs(360);
/// The part of the burst that retries cannot use, so that a new name does not wait for failing ones.
const FIRST_TRIES: u32 = 10;

/// The time at which each namespace's bucket is full again.
#[derive(Default)]
pub(crate) struct Quotas(BTreeMap<Arc<str>, Instant>);

impl Quotas {
    /// Returns the time that a namespace's recent orders take to expire.
    pub(crate) fn debt(&self, namespace: &str, now: Instant) -> Duration {
        self.0
            .get(namespace)
            .map_or(Duration::ZERO, |full_at| full_at.saturating_duration_since(now))
    }

    /// Counts an order.
    ///
    /// # Errors
    /// Returns the time until the namespace may place it.
    pub(crate) fn take(&mut self, namespace: &Arc<str>, is_retry: bool, now: Instant) -> Result<(), Duration> {
        let debt = self.debt(namespace, now) + INTERVAL;
        let allowed = INTERVAL * if is_retry { BURST - FIRST_TRIES } else { BURST };
        if debt > allowed {
            return Err(debt - allowed);
        }
        self.0.retain(|_, full_at| *full_at > now);
        self.0.insert(Arc::clone(namespace), now + debt);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_leave_room_for_new_names_and_other_namespaces() {
        let (mut quotas, start) = (Quotas::default(), Instant::now());
        let mut placed = |namespace: &str, is_retry, after: Duration| {
            (0..99)
                .filter(|_| quotas.take(&namespace.into(), is_retry, start + after).is_ok())
                .count()
        };
        assert_eq!(placed("a", true, Duration::ZERO), 40);
        assert_eq!(placed("a", false, Duration::ZERO), 10);
        assert_eq!(placed("b", false, Duration::ZERO), 50);
        assert_eq!(placed("a", false, 2 * INTERVAL), 2);
    }
}
