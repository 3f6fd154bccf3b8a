//! Resync ticker: wakes a sync loop for a batch of changes, for another program's change to the ruleset, or for work
//! that was put off. Without any of these, the loop sleeps.

use std::time::Duration;

use engenho_nft::Monitor;
use futures_util::future::OptionFuture;
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// Maximum number of changes in one batch.
const CHANGES_MAX: usize = 1024;

/// Capacity of the change queue. Watches block while it is full.
pub(crate) const QUEUE_CAPACITY: usize = 256;

/// The reason for a wakeup.
#[derive(Debug)]
pub(crate) enum Wakeup<T> {
    Changes(Vec<T>),
    /// Another program has changed the ruleset, and maybe the table.
    Drift,
    /// The deadline from [`ResyncTicker::check_in`] has passed.
    Resync,
}

/// The sources of a sync loop's wakeups.
pub(crate) struct ResyncTicker {
    monitor: Monitor,
    check_at: Option<Instant>,
}

impl ResyncTicker {
    /// Subscribes to changes of the ruleset in the current network namespace.
    pub(crate) fn open() -> Result<Self, engenho_nft::Error> {
        Ok(Self {
            monitor: Monitor::open()?,
            check_at: None,
        })
    }

    /// Waits for the next wakeup. Returns `None` at shutdown.
    pub(crate) async fn next<T>(&mut self, changes: &mut Receiver<T>, stop: &CancellationToken) -> Option<Wakeup<T>> {
        let mut taken = Vec::new();
        tokio::select! {
            biased;
            () = stop.cancelled() => None,
            // Polled first, so that a steady stream of changes cannot starve them.
            Some(()) = OptionFuture::from(self.check_at.map(sleep_until)) => {
                self.check_at = None;
                Some(Wakeup::Resync)
            }
            () = self.monitor.changed() => Some(Wakeup::Drift),
            count = changes.recv_many(&mut taken, CHANGES_MAX) => (count > 0).then_some(Wakeup::Changes(taken)),
        }
    }

    /// Schedules a resync after `wait`, unless one is due earlier.
    pub(crate) fn check_in(&mut self, wait: Option<Duration>) {
        let at = wait.map(|wait| Instant::now() + wait);
        self.check_at = self.check_at.into_iter().chain(at).min();
    }
}
