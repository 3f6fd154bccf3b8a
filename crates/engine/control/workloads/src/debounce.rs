//! Debouncing of Pod events for the owning workload.
//!
//! A thousand Pods that become ready one after another should not cause a thousand status updates, so the batch period
//! grows with the workload's size.

use std::time::Duration;

use engenho_controller_runtime::{Key, Kind, Watches, controller_of};
use k8s_openapi::api::core::v1::Pod;

/// Returns the batch period for a workload of this size.
pub(crate) fn batch_period(size: i32) -> Duration {
    let size = u64::try_from(size).unwrap_or(0);
    Duration::from_millis((5 + size / 5).min(500))
}

/// Enqueues the old and the new controlling `O` of a changed Pod after the batch period. `size` returns its desired
/// replicas.
pub(crate) fn pods_of<O: Kind>(on: &Watches, size: impl Fn(&O) -> i32 + Send + Sync + 'static) {
    let queue = on.queue().clone();
    on.cache().subscribe::<Pod>(move |change, cache| {
        let owners = change.states().filter_map(|pod| controller_of(&pod.metadata));
        for owner in owners.filter(|owner| owner.kind == O::KIND && owner.api_version == O::API_VERSION) {
            let key = Key::new(&change.key.namespace, &owner.name);
            if let Some(owner) = cache.get::<O>(&key) {
                queue.add_after(key, batch_period(size(&owner)));
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_period_grows_with_size() {
        let waits = [1, 100, 1000, 100_000].map(|size| batch_period(size).as_millis());
        assert_eq!(waits, [5, 25, 205, 500]);
    }
}
