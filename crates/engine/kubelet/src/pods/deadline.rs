//! The end of a grace period, which can move earlier while containers are being stopped.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The time at which containers are killed. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct Deadline(watch::Sender<Instant>);

impl Deadline {
    /// Returns the deadline of a grace period that starts now.
    pub(crate) fn after(grace_s: u64) -> Self {
        Self(watch::Sender::new(from_now(grace_s)))
    }

    /// Moves the deadline to `grace_s` from now, if that is earlier.
    pub(crate) fn shorten(&self, grace_s: u64) {
        self.0.send_modify(|at| *at = from_now(grace_s).min(*at));
    }

    pub(crate) fn at(&self) -> Instant {
        *self.0.borrow()
    }

    pub(crate) fn left(&self) -> Duration {
        self.at().saturating_duration_since(Instant::now())
    }

    /// Waits until the deadline is earlier than `time`.
    pub(crate) async fn moved_before(&self, time: Instant) {
        // The channel cannot close, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(|at| *at < time).await.map(drop);
    }

    /// Waits until the deadline has passed.
    pub(crate) async fn reached(&self) {
        loop {
            let at = self.at();
            tokio::select! {
                () = sleep_until(at) => return,
                () = self.moved_before(at) => {}
            }
        }
    }

    /// Awaits an operation. Returns `None` if the deadline passes first.
    pub(crate) async fn bound<T>(&self, operation: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = operation => Some(done),
            () = self.reached() => None,
        }
    }
}

/// The API accepts grace periods that would overflow an `Instant`, so they are capped at 136 years.
fn from_now(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds.min(u32::MAX.into()))
}
