//! When the keeper of a table has something to do: when something has changed, and now and then.

use std::time::Duration;

use tokio::sync::mpsc::Receiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Changes that are looked at together, at most.
const CHANGES_MAX: usize = 1024;

/// Changes that wait to be looked at, at most. Whoever follows the API waits then.
pub const WAITING_MAX: usize = 256;

/// What there is to do.
#[derive(Debug)]
pub enum Turn<T> {
    Changes(Vec<T>),
    /// Nothing has changed that we know of. Others may have changed the table.
    Check,
}

/// The time of the next check.
#[derive(Debug)]
pub struct Turns {
    check_at: Instant,
}

impl Turns {
    /// The first check is due after this time.
    pub fn new(wait: Duration) -> Self {
        Self {
            check_at: Instant::now() + wait,
        }
    }

    /// Waits for something to do. Nothing when everything is to end.
    pub async fn next<T>(&self, changes: &mut Receiver<T>, stop: &CancellationToken) -> Option<Turn<T>> {
        let mut taken = Vec::new();
        tokio::select! {
            biased;
            () = stop.cancelled() => None,
            // Also when there is no end of changes.
            () = tokio::time::sleep_until(self.check_at) => Some(Turn::Check),
            count = changes.recv_many(&mut taken, CHANGES_MAX) => (count > 0).then_some(Turn::Changes(taken)),
        }
    }

    /// Says when to check, after a turn.
    pub fn check_in(&mut self, wait: Duration, checked: bool) {
        let at = Instant::now() + wait;
        self.check_at = if checked { at } else { self.check_at.min(at) };
    }
}
