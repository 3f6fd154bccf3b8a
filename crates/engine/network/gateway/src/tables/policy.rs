//! A route's traffic policy, with the state of its rate limiter and circuit breaker.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use engenho_gateway_config::{Retry, Timeouts, TrafficPolicy};
use parking_lot::Mutex;

const RETRY_BACKOFF_MS: u64 = 25;

pub(crate) struct Policy {
    pub retry: Option<Retry>,
    config: TrafficPolicy,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The time at which the token bucket is full again.
    full_at: Option<Instant>,
    failures: VecDeque<Instant>,
    /// Set while the breaker is open: the time of the next trial request.
    trial_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admitted {
    Normal,
    /// The one request that passes an open breaker. Its success closes it.
    Trial,
}

/// A refusal, with the time after which a request can pass.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rejected {
    RateLimit(Duration),
    OpenBreaker(Duration),
}

impl Policy {
    pub(crate) fn new(config: &TrafficPolicy) -> Self {
        let retry = Retry {
            attempts: config.retries,
            codes: vec![500, 502, 503, 504],
            backoff_ms: RETRY_BACKOFF_MS,
        };
        Self {
            retry: (config.retries > 0).then_some(retry),
            config: config.clone(),
            state: Mutex::default(),
        }
    }

    pub(crate) fn timeouts(&self, of_rule: Timeouts) -> Timeouts {
        self.config.timeout_ms.map_or(of_rule, |request_ms| Timeouts {
            request_ms,
            idle_ms: Some(0),
            ..of_rule
        })
    }

    pub(crate) fn admit(&self, now: Instant) -> Result<Admitted, Rejected> {
        let mut state = self.state.lock();
        if let Some(trial_at) = state.trial_at.filter(|trial_at| now < *trial_at) {
            return Err(Rejected::OpenBreaker(trial_at - now));
        }
        if let Some((count, period_ms)) = self.config.rate_limit {
            let period = Duration::from_millis(period_ms);
            let full_at = state.full_at.unwrap_or(now).max(now) + period / count.max(1);
            if full_at > now + period {
                return Err(Rejected::RateLimit(full_at - (now + period)));
            }
            state.full_at = Some(full_at);
        }
        let (Some(trial_at), Some((_, window_ms))) = (&mut state.trial_at, self.config.circuit_breaker) else {
            return Ok(Admitted::Normal);
        };
        // The breaker stays open, so a trial that is cancelled needs no cleanup.
        *trial_at = now + Duration::from_millis(window_ms);
        Ok(Admitted::Trial)
    }

    /// Records the result of a request, after its retries.
    pub(crate) fn record(&self, admitted: Admitted, has_failed: bool, now: Instant) {
        let Some((failures_max, window_ms)) = self.config.circuit_breaker else {
            return;
        };
        let (mut state, window) = (self.state.lock(), Duration::from_millis(window_ms));
        if admitted == Admitted::Trial && !has_failed {
            state.trial_at = None;
        } else if has_failed && state.trial_at.is_none() {
            state.failures.retain(|then| now - *then <= window);
            state.failures.push_back(now);
            if state.failures.len() >= failures_max as usize {
                (state.trial_at, state.failures) = (Some(now + window), VecDeque::new());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn rate_limit_allows_a_burst_and_then_its_rate() {
        let (policy, start) = (
            Policy::new(&TrafficPolicy {
                rate_limit: Some((4, 100)),
                ..Default::default()
            }),
            Instant::now(),
        );
        let passed = [0, 24, 25, 80, 5_000].map(|ms| (0..9).filter(|_| policy.admit(start + MS * ms).is_ok()).count());
        assert_eq!(passed, [4, 0, 1, 2, 4]);
    }

    #[test]
    fn breaker_opens_within_its_window_and_closes_after_a_good_trial() {
        let (policy, start) = (
            Policy::new(&TrafficPolicy {
                circuit_breaker: Some((2, 100)),
                ..Default::default()
            }),
            Instant::now(),
        );
        let call = |ms: u32, has_failed| {
            policy
                .admit(start + MS * ms)
                .inspect(|admitted| policy.record(*admitted, has_failed, start + MS * ms))
        };
        for (ms, has_failed) in [(0, true), (150, true), (160, false), (200, true)] {
            assert_eq!(call(ms, has_failed), Ok(Admitted::Normal));
        }
        policy.record(Admitted::Normal, false, start + MS * 210);
        assert_eq!(call(299, false), Err(Rejected::OpenBreaker(MS)));
        assert_eq!(call(300, true), Ok(Admitted::Trial));
        assert_eq!(call(399, false), Err(Rejected::OpenBreaker(MS)));
        assert_eq!(
            [call(400, false), call(401, true), call(402, false)],
            [Admitted::Trial, Admitted::Normal, Admitted::Normal].map(Ok)
        );
    }
}
