//! Retry delays for the failed steps of a pod sync. The back-off of crashing containers is in `restarts`.

use std::collections::BTreeMap;
use std::time::Duration;

use foundation::Backoff;

use crate::clock;

/// Initial delay before a failed pod-level step is retried, in milliseconds.
const RETRY_MS: u64 = 500;
/// Maximum of that delay.
pub(crate) const RETRY_MS_MAX: u64 = 30_000;
const STEP_BACKOFF: Backoff = Backoff::new(Duration::from_millis(RETRY_MS), Duration::from_millis(RETRY_MS_MAX));
/// Default delay before a container that failed to start is retried, in milliseconds.
const CONTAINER_RETRY_MS: u64 = 10_000;

/// The retry times of one pod's steps and containers.
#[derive(Default)]
pub(crate) struct Retries {
    /// Earliest retry times in Unix milliseconds, by container name or by a step key such as `plan::MOUNT`.
    retry_at_ms: BTreeMap<String, u64>,
    /// Consecutive failures of each pod-level step.
    failures: BTreeMap<&'static str, u32>,
}

impl Retries {
    /// Returns the earliest retry times, for the plan.
    pub(crate) fn retry_at_ms(&self) -> &BTreeMap<String, u64> {
        &self.retry_at_ms
    }

    /// Counts a failure of a step and returns its next retry time, for a caller that waits by itself.
    pub(crate) fn next_retry_ms(&mut self, step: &'static str) -> u64 {
        let failures = self.failures.entry(step).or_default();
        *failures += 1;
        clock::now_ms() + clock::millis(STEP_BACKOFF.delay(*failures))
    }

    /// Delays a failed step, with exponential back-off.
    pub(crate) fn failed(&mut self, step: &'static str) {
        let retry_at_ms = self.next_retry_ms(step);
        self.retry_at_ms.insert(step.to_owned(), retry_at_ms);
    }

    /// Resets the back-off of a step or the delay of a container.
    pub(crate) fn reset(&mut self, key: &str) {
        self.failures.remove(key);
        self.retry_at_ms.remove(key);
    }

    /// Resets the back-off of a step, which must not run again before `not_before_ms`.
    pub(crate) fn succeeded(&mut self, step: &'static str, not_before_ms: u64) {
        self.failures.remove(step);
        self.retry_at_ms.insert(step.to_owned(), not_before_ms);
    }

    /// Delays a container that failed to start, until `until_ms` or by the default delay.
    pub(crate) fn container_failed(&mut self, name: &str, until_ms: Option<u64>) {
        let until_ms = until_ms.unwrap_or_else(|| clock::now_ms() + CONTAINER_RETRY_MS);
        self.retry_at_ms.insert(name.to_owned(), until_ms);
    }

    /// Makes everything due now. The failure counts are kept.
    pub(crate) fn retry_now(&mut self) {
        self.retry_at_ms.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_delay_grows_until_it_is_reset() {
        let mut retries = Retries::default();
        let began_ms = clock::now_ms();
        retries.failed("/step");
        retries.retry_now();
        assert!(retries.retry_at_ms().is_empty());
        retries.failed("/step");
        assert!(retries.retry_at_ms()["/step"] >= began_ms + 2 * RETRY_MS);
        retries.reset("/step");
        assert!(retries.retry_at_ms().is_empty() && retries.failures.is_empty());
    }
}
