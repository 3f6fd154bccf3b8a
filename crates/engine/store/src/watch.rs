//! Watch on a key range. Events come from the in-memory rings, or from the on-disk history for a watcher that lags.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::model::{Event, KeyRange};
use crate::ring::Selection;
use crate::store::Store;

/// Approximate maximum number of events in a batch.
const BATCH_EVENTS: usize = 1024;
/// Approximate maximum number of history rows scanned in one read.
const HISTORY_ROWS: usize = 4096;

/// The events since the previous batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchBatch {
    /// Events in order; a revision is never split across batches. Empty for a progress notification.
    pub events: Vec<Arc<Event>>,
    /// All events up to and including this revision have been delivered.
    pub revision: u64,
}

/// Error that rejects or ends a watch. The client must list again and watch from the new revision.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// Events that the watcher has not received are no longer available.
    #[error("the requested events have been compacted; the oldest readable revision is {oldest}")]
    Compacted {
        /// The oldest revision that a watch can start from.
        oldest: u64,
    },
    /// The store is shutting down.
    #[error("the store was closed")]
    Closed,
}

/// A cursor over the events of a range. Holds no buffer and is cheap to drop.
pub struct Watcher {
    store: Arc<Store>,
    range: KeyRange,
    selection: Selection,
    wake: watch::Receiver<u64>,
    position: u64,
    restores: u64,
}

enum Step {
    Batch(WatchBatch),
    Idle,
    /// The rings have evicted the next events, so the history must be read up to this revision.
    Behind(u64),
}

impl Watcher {
    pub(crate) fn new(store: Arc<Store>, range: KeyRange, from: u64) -> Result<Self, WatchError> {
        let selection = store.rings().select(&range);
        let wake = match &selection {
            Selection::One(ring) => ring.subscribe(),
            Selection::All => store.subscribe(),
        };
        let restores = store.restores().0;
        let readable =
            from >= store.published() || store.rings().cover(&selection, from) || from >= store.history().floor();
        if !readable {
            return Err(WatchError::Compacted {
                oldest: store.compacted(),
            });
        }
        Ok(Self {
            store,
            range,
            selection,
            wake,
            position: from,
            restores,
        })
    }

    /// Returns the revision up to which all events have been delivered.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Waits for the next batch of events. Cancel safe: undelivered events are returned by the next call.
    pub async fn next(&mut self) -> Result<WatchBatch, WatchError> {
        loop {
            self.wake.borrow_and_update();
            match self.step(u64::MAX)? {
                Step::Batch(batch) => return Ok(batch),
                Step::Idle => self.wake.changed().await.map_err(|_| WatchError::Closed)?,
                Step::Behind(upto) => {
                    if let Some(batch) = self.catch_up(upto).await? {
                        return Ok(batch);
                    }
                }
            }
        }
    }

    /// Waits up to `wait` for events. On timeout, returns the watch's progress, usually as an empty batch, for
    /// bookmarks.
    pub async fn next_within(&mut self, wait: Duration) -> Result<WatchBatch, WatchError> {
        match tokio::time::timeout(wait, self.next()).await {
            Ok(batch) => batch,
            Err(_) => self.progress(),
        }
    }

    /// Advances by one batch, up to `revision`, without waiting for new events. Use this to keep several watchers at
    /// the same revision; [`Watcher::position`] shows whether more events remain.
    pub async fn advance(&mut self, revision: u64) -> Result<Option<WatchBatch>, WatchError> {
        match self.step(revision)? {
            Step::Batch(batch) => Ok(Some(batch)),
            Step::Idle => Ok(None),
            Step::Behind(upto) => self.catch_up(upto).await,
        }
    }

    /// Returns the events that are available now, or an empty batch with the watcher's position.
    pub fn progress(&mut self) -> Result<WatchBatch, WatchError> {
        match self.step(u64::MAX)? {
            Step::Batch(batch) => Ok(batch),
            Step::Idle | Step::Behind(_) => Ok(WatchBatch {
                events: Vec::new(),
                revision: self.position,
            }),
        }
    }

    /// Returns true if the range has certainly not changed up to [`Store::revision`], which is ahead of the published
    /// events while a batch of log entries is applied. Consumes the events that it finds.
    pub fn is_unchanged(&mut self) -> bool {
        let newest = self.store.revision();
        matches!(self.step(u64::MAX), Ok(Step::Idle))
            && (self.position >= newest || self.collect(newest).is_some_and(|(events, _)| events.is_empty()))
    }

    fn collect(&self, upto: u64) -> Option<(Vec<Arc<Event>>, u64)> {
        match &self.selection {
            Selection::One(ring) => ring.collect(&self.range, self.position, upto, BATCH_EVENTS),
            Selection::All => self
                .store
                .rings()
                .collect_all(&self.range, self.position, upto, BATCH_EVENTS),
        }
    }

    fn step(&mut self, revision_max: u64) -> Result<Step, WatchError> {
        let (restores, restored) = self.store.restores();
        if restores != self.restores {
            if self.position > restored {
                return Err(WatchError::Compacted { oldest: restored });
            }
            self.restores = restores;
        }
        loop {
            let upto = self.store.published().min(revision_max);
            if upto <= self.position {
                return Ok(Step::Idle);
            }
            let Some((events, reached)) = self.collect(upto) else {
                return Ok(Step::Behind(upto));
            };
            self.position = reached;
            if !events.is_empty() {
                return Ok(Step::Batch(WatchBatch {
                    events,
                    revision: reached,
                }));
            }
        }
    }

    async fn catch_up(&mut self, upto: u64) -> Result<Option<WatchBatch>, WatchError> {
        let (store, range, after) = (self.store.clone(), self.range.clone(), self.position);
        let read = tokio::task::spawn_blocking(move || store.history().events(&range, after, upto, HISTORY_ROWS));
        match read.await {
            Ok(Ok((events, reached))) => {
                self.position = reached;
                Ok((!events.is_empty()).then_some(WatchBatch {
                    events,
                    revision: reached,
                }))
            }
            Ok(Err(error)) => {
                tracing::debug!(%error, position = after, "failed to read events from the history; ending the watch");
                Err(WatchError::Compacted {
                    oldest: self.store.compacted(),
                })
            }
            Err(error) => {
                // Otherwise the runtime is shutting down.
                if error.is_panic() {
                    tracing::error!(%error, "failed to read events from the history; closing the watch");
                }
                Err(WatchError::Closed)
            }
        }
    }
}
