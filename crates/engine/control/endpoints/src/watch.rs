//! Delayed enqueueing, which batches bursts of changes into one reconcile.

use std::time::Duration;

use engenho_controller_runtime::{Cache, Change, Key, Kind, Watches};

/// Delay before reconciling after a change to an object that the controller itself writes, in case another client
/// changed it. Without the delay, every Pod of a rollout would get its own write.
pub(crate) const OWN_WRITE_DELAY: Duration = Duration::from_secs(1);

/// Enqueues the keys that `keys` returns, after `wait`, when an object of kind `T` changes.
pub(crate) fn later<T: Kind>(
    on: &Watches,
    wait: Duration,
    keys: impl Fn(&Change<T>, &Cache) -> Vec<Key> + Send + Sync + 'static,
) {
    let queue = on.queue().clone();
    on.cache().subscribe::<T>(move |change, cache| {
        for key in keys(change, cache) {
            queue.add_after(key, wait);
        }
    });
}

/// Returns the batch period for Pod changes. It grows with the number of Pods, because each write includes more of
/// them.
pub(crate) fn batch(pods: usize, per_pod: Duration, longest: Duration) -> Duration {
    /// The batch period of a Service with few Pods.
    const SHORTEST: Duration = Duration::from_millis(20);
    let more = per_pod.saturating_mul(u32::try_from(pods).unwrap_or(u32::MAX));
    (SHORTEST + more).min(longest)
}
