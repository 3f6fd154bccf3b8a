//! Changes that are dealt with together with those that follow soon.

use std::time::Duration;

use engenho_controller_runtime::{Cache, Change, Key, Kind, Watching};

/// After a change of what a controller itself writes, so long passes before it looks whether somebody else wrote it.
/// Looking at once would write each Pod of a rollout by itself.
pub(crate) const OWN_WRITES: Duration = Duration::from_secs(1);

/// Changes of objects of kind `T` lead to the keys that `keys` gives, after `wait`.
pub(crate) fn later<T: Kind>(
    on: &Watching,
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

/// How long a change of a Pod waits for others: longer for each Pod that is written again with it.
pub(crate) fn batch(pods: usize, per_pod: Duration, longest: Duration) -> Duration {
    /// For a Service with few Pods.
    const SHORTEST: Duration = Duration::from_millis(20);
    let more = per_pod.saturating_mul(u32::try_from(pods).unwrap_or(u32::MAX));
    (SHORTEST + more).min(longest)
}
