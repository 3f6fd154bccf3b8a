//! Resync ticker: wakes a sync loop for a batch of changes, or for a periodic resync.

use std::time::Duration;

use tokio::sync::mpsc::Receiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum number of changes in one batch.
const CHANGES_MAX: usize = 1024;

/// Capacity of the change queue. Watches block while it is full.
pub(crate) const QUEUE_CAPACITY: usize = 256;

/// The reason for a wakeup.
#[derive(Debug)]
pub(crate) enum Wakeup<T> {
    Changes(Vec<T>),
    /// A periodic resync, because another program may have changed the table.
    Resync,
}

/// The deadline of the next resync.
#[derive(Debug)]
pub(crate) struct ResyncTicker {
    check_at: Instant,
}

impl ResyncTicker {
    /// Schedules the first resync after `wait`.
    pub(crate) fn new(wait: Duration) -> Self {
        Self {
            check_at: Instant::now() + wait,
        }
    }

    /// Waits for changes or the resync deadline. Returns `None` at shutdown.
    pub(crate) async fn next<T>(&self, changes: &mut Receiver<T>, stop: &CancellationToken) -> Option<Wakeup<T>> {
        let mut taken = Vec::new();
        tokio::select! {
            biased;
            () = stop.cancelled() => None,
            // Polled first, so that a steady stream of changes cannot starve the resync.
            () = tokio::time::sleep_until(self.check_at) => Some(Wakeup::Resync),
            count = changes.recv_many(&mut taken, CHANGES_MAX) => (count > 0).then_some(Wakeup::Changes(taken)),
        }
    }

    /// Schedules the next resync after a wakeup. Unless a resync just ran (`checked`), the deadline can only move
    /// earlier.
    pub(crate) fn check_in(&mut self, wait: Duration, checked: bool) {
        let at = Instant::now() + wait;
        self.check_at = if checked { at } else { self.check_at.min(at) };
    }
}
