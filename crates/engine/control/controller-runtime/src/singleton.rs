//! Singleton reconcilers, whose one key stands for all their objects: the sources of that key, and its pace.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_store::{KeyRange, Store};
use foundation::Backoff;
use futures_util::FutureExt as _;
use futures_util::future::{Either, pending, select, select_all};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::range_watch::RangeWatch;
use crate::reconciler::{STUCK_FAILURES, record_warning};
use crate::{ControlError, ControllerContext, Key, Kind, Requeue, Watches, WorkQueue};

/// Resync period: the longest interval between two reconciles.
const RESYNC: Duration = Duration::from_secs(600);
/// Minimum interval between two reconciles, which batches bursts of changes.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Longest time that a change is delayed by backoff after a reconcile failed for only some objects.
const PARTIAL_BACKOFF_MAX: Duration = Duration::from_millis(400);

/// Returns the key of every singleton. It is stored in the quarantine's record.
pub(crate) fn all_objects() -> Key {
    Key::new("", "all objects")
}

/// Builder of the sources that trigger a singleton. See [`Watches::singleton`].
pub struct Singleton<'a> {
    pub(crate) watches: &'a Watches,
    pub(crate) sources: &'a Mutex<Sources>,
}

impl Singleton<'_> {
    /// Triggers a reconcile when a storage key with this prefix changes. Nothing is decoded or cached.
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        self.range(KeyRange::prefix(Bytes::copy_from_slice(prefix.as_ref())))
    }

    /// Triggers a reconcile when this storage key changes.
    pub fn key(self, key: impl AsRef<[u8]>) -> Self {
        self.range(KeyRange::key(Bytes::copy_from_slice(key.as_ref())))
    }

    fn range(self, range: KeyRange) -> Self {
        self.sources.lock().ranges.push(range);
        self
    }

    /// Triggers a reconcile when a key changes in the ranges that the previous reconcile has set.
    pub fn follows(self, ranges: &Followed) -> Self {
        self.sources.lock().followed.push(ranges.clone());
        self
    }

    /// Triggers a reconcile when a counter changes.
    pub fn signal(self, signal: watch::Receiver<u64>) -> Self {
        self.sources.lock().signals.push(signal);
        self
    }

    /// Registers an informer for `T`, and triggers a reconcile when one of its objects changes.
    pub fn kind<T: Kind>(self) -> Self {
        let key = all_objects();
        self.watches.watches::<T>(move |_, _| vec![key.clone()]);
        self
    }
}

/// Storage key ranges that a singleton chooses while it reconciles. Clones share them.
#[derive(Clone, Default)]
pub struct Followed(Arc<Mutex<Vec<KeyRange>>>);

impl Followed {
    /// Replaces the ranges. Changes in them count from the start of the current reconcile, so none is missed.
    pub fn set(&self, ranges: Vec<KeyRange>) {
        *self.0.lock() = ranges;
    }
}

/// The sources of a singleton's key, other than informers.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    ranges: Vec<KeyRange>,
    followed: Vec<Followed>,
    signals: Vec<watch::Receiver<u64>>,
    /// The store's revision at the start of the previous reconcile.
    since: Option<u64>,
}

impl Sources {
    /// Waits for the key like [`WorkQueue::take`], and adds it when a source changes. The first call does not wait.
    pub(crate) async fn take(&mut self, queue: &WorkQueue, store: &Arc<Store>) -> Key {
        let key = match self.since {
            None => {
                queue.add(all_objects());
                queue.take().await
            }
            Some(since) => {
                let key = match select(pin!(queue.take()), pin!(self.changed(store, since))).await {
                    Either::Left((key, _)) => key,
                    Either::Right(((), take)) => {
                        queue.add(all_objects());
                        take.await
                    }
                };
                sleep(DEBOUNCE).await;
                key
            }
        };
        // The coming reconcile covers everything up to here, and sets its own deadline.
        queue.cancel(&key);
        self.since = Some(store.revision());
        self.signals.iter_mut().for_each(watch::Receiver::mark_unchanged);
        key
    }

    async fn changed(&mut self, store: &Arc<Store>, since: u64) {
        let followed = self.followed.iter().flat_map(|followed| followed.0.lock().clone());
        let mut ranges = RangeWatch::new(store, self.ranges.iter().cloned().chain(followed).collect(), since);
        let mut waits = vec![ranges.changed().boxed()];
        for signal in &mut self.signals {
            waits.push(signalled(signal).boxed());
        }
        select_all(waits).await;
    }
}

async fn signalled(signal: &mut watch::Receiver<u64>) {
    if signal.changed().await.is_err() {
        // The sender was dropped.
        pending().await
    }
}

/// Reports the result of a singleton's reconcile, and requeues its key. After a failure it waits out the backoff.
pub(crate) async fn finish(
    context: &ControllerContext,
    controller: &'static str,
    queue: &WorkQueue,
    key: &Key,
    result: Result<Requeue, ControlError>,
) {
    let error = match result {
        Ok(requeue) => {
            let failures = queue.failures(key);
            if failures > 0 {
                tracing::info!(controller, failures, "reconcile succeeded after failures");
            }
            queue.forget(key);
            context.health.succeeded(controller);
            let wait = match requeue {
                Requeue::After(wait) => wait.min(RESYNC),
                Requeue::OnChange | Requeue::Done => RESYNC,
            };
            return queue.add_after(key.clone(), wait);
        }
        Err(error) => error,
    };
    let failures = queue.count_failure(key);
    if should_warn(&error, failures) {
        tracing::warn!(controller, %error, failures, "failed to reconcile; retrying");
    } else {
        tracing::debug!(controller, %error, failures, "failed to reconcile; retrying");
    }
    context.health.failed(controller, error.to_string());
    if failures >= STUCK_FAILURES && failures.is_power_of_two() {
        let message = format!("{controller} keeps failing to reconcile: {error}");
        record_warning(context, controller, None, "Stuck", message);
    }
    let pause = backoff(failures - 1);
    queue.add_after(key.clone(), pause);
    // Objects that keep failing must not delay changes to other objects.
    let least = match error {
        ControlError::Partial { .. } => pause.min(PARTIAL_BACKOFF_MAX),
        _ => pause,
    };
    sleep(least).await;
}

/// Returns the delay after a failure that follows `failures` earlier ones.
fn backoff(failures: u32) -> Duration {
    Backoff::new(BACKOFF_MIN, BACKOFF_MAX).delay(failures.saturating_add(1))
}

/// Returns true at exponentially growing intervals. Conflicts resolve on retry, as does a 403 while a new cluster's
/// RBAC roles are being created, so those count only once the controller is stuck.
fn should_warn(error: &ControlError, failures: u32) -> bool {
    let is_transient = error.is_conflict() || error.is_forbidden();
    failures.is_power_of_two() && (!is_transient || failures >= STUCK_FAILURES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum() {
        assert_eq!(backoff(0), BACKOFF_MIN);
        assert_eq!(backoff(1), BACKOFF_MIN * 2);
        assert_eq!(backoff(u32::MAX), BACKOFF_MAX);
    }

    #[test]
    fn transient_errors_are_warned_of_only_once_the_controller_is_stuck() {
        let warned = |code| {
            let error = ControlError::Api {
                method: "PUT",
                path: String::new(),
                code,
                reason: String::new(),
                message: String::new(),
                causes: Vec::new(),
            };
            Vec::from_iter((1..=20).filter(|failures| should_warn(&error, *failures)))
        };
        assert_eq!(warned(409), [8, 16]);
        assert_eq!(warned(403), [8, 16]);
        assert_eq!(warned(500), [1, 2, 4, 8, 16]);
    }
}
