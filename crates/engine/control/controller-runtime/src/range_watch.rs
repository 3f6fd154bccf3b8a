//! Store watch over several key ranges, which triggers a singleton controller.

use std::sync::Arc;
use std::time::Duration;

use engenho_store::{KeyRange, Store, WatchError, Watcher};
use futures_util::future::{pending, select_all};

/// Polling interval when a watch cannot start or was compacted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A combined watch of several key ranges.
pub(crate) struct RangeWatch {
    watchers: Vec<Watcher>,
    /// Set if a watch failed to start, so changes may be missed.
    must_poll: bool,
}

impl RangeWatch {
    /// Watches `ranges` for changes after `revision`.
    pub(crate) fn new(store: &Arc<Store>, ranges: Vec<KeyRange>, revision: u64) -> Self {
        let (mut watchers, mut must_poll) = (Vec::with_capacity(ranges.len()), false);
        for range in ranges {
            match store.watch(range, revision) {
                Ok(watcher) => watchers.push(watcher),
                Err(_) => must_poll = true,
            }
        }
        Self { watchers, must_poll }
    }

    /// Waits until something may have changed. Never returns if there are no ranges.
    pub(crate) async fn changed(&mut self) {
        if self.must_poll {
            return tokio::time::sleep(POLL_INTERVAL).await;
        }
        if self.watchers.is_empty() {
            return pending().await;
        }
        let waits = self.watchers.iter_mut().map(|watcher| Box::pin(watcher.next()));
        let (first, _, _) = select_all(waits).await;
        match first {
            Ok(_) => {}
            Err(WatchError::Compacted { .. }) => tokio::time::sleep(POLL_INTERVAL).await,
            // The store is shutting down, and this task will be cancelled.
            Err(WatchError::Closed) => pending().await,
        }
    }
}
