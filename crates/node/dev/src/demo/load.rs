//! The demo's requests and their counts.

use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

const PERIOD: Duration = Duration::from_millis(200);
/// A slower request has failed. This also bounds the number of open requests.
pub(crate) const DEADLINE: Duration = Duration::from_secs(5);

/// The results of one kind of request.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub sent: u64,
    ok: u64,
    failed: u64,
    slowest: Duration,
    /// The latest failure, until it has been shown.
    pub error: Option<String>,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            sent,
            ok,
            failed,
            slowest,
            ..
        } = self;
        write!(
            f,
            "{ok} ok, {failed} failed, {} waiting, slowest {} ms",
            sent - ok - failed,
            slowest.as_millis()
        )
    }
}

/// Sends numbered requests forever, each once. The rate does not depend on the responses, so an outage counts in full.
pub(crate) async fn run(tally: &RefCell<Tally>, request: impl AsyncFn(u64) -> Result<()>) {
    let attempt = async |number| {
        let started = Instant::now();
        let result = timeout(DEADLINE, request(number)).await;
        let mut tally = tally.borrow_mut();
        tally.slowest = tally.slowest.max(started.elapsed());
        match result.unwrap_or_else(|_| Err(anyhow!("timed out"))) {
            Ok(()) => tally.ok += 1,
            Err(error) => {
                tally.failed += 1;
                tally.error = Some(error.root_cause().to_string());
            }
        }
    };
    let mut ticks = interval(PERIOD);
    let mut open = FuturesUnordered::new();
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            Some(()) = open.next() => {}
            _ = ticks.tick() => {
                let mut tally = tally.borrow_mut();
                tally.sent += 1;
                open.push(attempt(tally.sent));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn errors_and_hanging_requests_count_as_failures() {
        let tally = RefCell::default();
        let request = async |number| match number {
            1 => Err(anyhow!("refused")),
            2 | 30 => std::future::pending().await,
            _ => Ok(()),
        };
        assert!(timeout(PERIOD * 30 - PERIOD / 2, run(&tally, request)).await.is_err());
        assert_eq!(
            tally.borrow().to_string(),
            "27 ok, 2 failed, 1 waiting, slowest 5000 ms"
        );
    }
}
