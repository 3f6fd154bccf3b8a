//! Retries. A request gets a few attempts until the server has accepted one, so that wrong settings fail quickly.
//! From then on a failure is an outage, which is waited out.

use std::io::Write;
use std::time::Duration;

use engenho_http::retry;
use foundation::Backoff;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::subscriber::NoSubscriber;

/// Number of attempts after a network or server error, when throttled, and at most with `AWS_MAX_ATTEMPTS`.
const ATTEMPTS: u32 = 3;
const THROTTLED_ATTEMPTS: u32 = 6;
const ATTEMPTS_MAX: u32 = 10;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));

/// Maximum sum of the pauses between those attempts. A longer `Retry-After` ends them at once.
const PAUSES_MAX: Duration = Duration::from_secs(60);

/// The longest outage that is waited out, as in restic.
const OUTAGE_MAX: Duration = Duration::from_secs(15 * 60);

/// The reason that an attempt failed.
#[derive(Clone, Copy)]
pub(super) enum Fault {
    Permanent,
    /// It may pass at once, but waiting does not help: a full bucket, or a wrong checksum.
    Brief,
    /// With the server's `Retry-After`.
    Unavailable(Duration),
    Throttled(Duration),
}

impl Fault {
    pub(crate) const NETWORK: Self = Self::Unavailable(Duration::ZERO);
}

/// The state of the server, which all requests share.
#[derive(Debug, Default)]
pub(super) struct Availability(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    has_accepted: bool,
    /// The first failure since the last success. Once that is too long ago, cleanup requests do not wait again.
    down_since: Option<Instant>,
    /// Number of requests that have used up their usual attempts, and still wait.
    waiting: usize,
    /// The warning of the first of them.
    outage: String,
}

impl Availability {
    pub(crate) fn record_success(&self) {
        let mut state = self.0.lock();
        state.has_accepted = true;
        state.down_since = None;
    }

    pub(crate) fn outage(&self) -> Option<String> {
        let state = self.0.lock();
        (state.waiting > 0).then(|| state.outage.clone())
    }

    pub(crate) fn reset(&self) {
        self.0.lock().has_accepted = false;
    }
}

/// The attempts of one request.
pub(super) struct Attempts<'a> {
    server: &'a Availability,
    /// `AWS_MAX_ATTEMPTS`.
    configured: Option<u32>,
    failures: u32,
    paused: Duration,
    first_failure: Option<Instant>,
    is_waiting: bool,
}

impl<'a> Attempts<'a> {
    pub(crate) fn new(server: &'a Availability, configured: Option<u32>) -> Self {
        Self {
            server,
            configured,
            failures: 0,
            paused: Duration::ZERO,
            first_failure: None,
            is_waiting: false,
        }
    }

    /// Waits for the next attempt, or returns `error` if there is none.
    pub(crate) async fn pause(&mut self, fault: Fault, error: anyhow::Error) -> anyhow::Result<()> {
        if self.wait(fault, &error).await {
            return Ok(());
        }
        Err(error)
    }

    /// Waits for the next attempt, or returns false if there is none.
    pub(crate) async fn wait(&mut self, fault: Fault, error: &anyhow::Error) -> bool {
        let Some(pause) = self.next_pause(fault, error) else {
            return false;
        };
        self.paused += pause;
        tokio::time::sleep(pause).await;
        true
    }

    fn next_pause(&mut self, fault: Fault, error: &anyhow::Error) -> Option<Duration> {
        let (usual, asked) = match fault {
            Fault::Permanent => return None,
            Fault::Brief => (ATTEMPTS, None),
            Fault::Unavailable(asked) => (ATTEMPTS, Some(asked)),
            Fault::Throttled(asked) => (THROTTLED_ATTEMPTS, Some(asked)),
        };
        self.failures += 1;
        let now = Instant::now();
        let mut since = *self.first_failure.get_or_insert(now);
        let mut state = self.server.0.lock();
        if asked.is_some() {
            since = since.min(*state.down_since.get_or_insert(now));
        }
        let attempts = self.configured.unwrap_or(usual).clamp(ATTEMPTS, ATTEMPTS_MAX);
        let pause = retry::pause(&BACKOFF, self.failures, attempts, asked);
        if let Some(pause) = pause.filter(|pause| self.paused + *pause <= PAUSES_MAX) {
            return Some(pause);
        }
        let pause = BACKOFF.delay(self.failures).max(asked?);
        if !state.has_accepted || now + pause > since + OUTAGE_MAX {
            return None;
        }
        if !std::mem::replace(&mut self.is_waiting, true) {
            state.waiting += 1;
            if state.waiting == 1 {
                let minutes = OUTAGE_MAX.as_secs() / 60;
                let outage = format!("S3 is unavailable; retrying for up to {minutes} minutes ({error:#})");
                state.outage.clone_from(&outage);
                drop(state);
                warn(&outage);
            }
        }
        Some(pause)
    }
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        if self.is_waiting {
            self.server.0.lock().waiting -= 1;
        }
    }
}

/// Logs a warning. A command has no log, so there it goes to standard error.
pub(super) fn warn(text: &str) {
    if tracing::dispatcher::get_default(|log| log.is::<NoSubscriber>()) {
        let _ = writeln!(std::io::stderr(), "warning: {}", foundation::escape::clean(text));
    } else {
        tracing::warn!("{text}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds until a request that always fails gives up.
    async fn seconds_to_fail(server: &Availability, fault: Fault, others_succeed: bool) -> u64 {
        let started = Instant::now();
        let mut attempts = Attempts::new(server, None);
        while attempts.wait(fault, &anyhow::anyhow!("test")).await {
            if others_succeed {
                server.record_success();
            }
        }
        started.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn outage_is_reported_from_the_end_of_the_usual_attempts() {
        let server = Availability::default();
        server.record_success();
        let mut attempts = Attempts::new(&server, None);
        for _ in 0..ATTEMPTS {
            assert_eq!(server.outage(), None);
            assert!(attempts.wait(Fault::NETWORK, &anyhow::anyhow!("refused")).await);
        }
        assert!(server.outage().unwrap().contains("refused"));
        drop(attempts);
        assert_eq!(server.outage(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_outage_after_a_success_is_waited_out_and_only_once() {
        let server = Availability::default();
        assert_eq!(seconds_to_fail(&server, Fault::NETWORK, false).await, 1);
        server.record_success();
        assert_eq!(seconds_to_fail(&server, Fault::Permanent, false).await, 0);
        assert_eq!(seconds_to_fail(&server, Fault::Brief, false).await, 1);
        assert_eq!(seconds_to_fail(&server, Fault::NETWORK, true).await, 895);
        assert_eq!(seconds_to_fail(&server, Fault::NETWORK, false).await, 895);
        // The next request gets only the rest of the 15 minutes.
        assert_eq!(seconds_to_fail(&server, Fault::NETWORK, false).await, 3);
        server.record_success();
        let hour = Fault::Throttled(Duration::from_secs(3600));
        assert_eq!(seconds_to_fail(&server, hour, false).await, 0);
        server.record_success();
        server.reset();
        assert_eq!(seconds_to_fail(&server, Fault::NETWORK, false).await, 1);
    }
}
