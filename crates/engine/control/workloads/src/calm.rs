//! Changes of Pods, led to the workload that owns them with a little patience.
//!
//! When a thousand Pods become ready one after the other, nobody needs a thousand statuses: the larger a workload is, the
//! longer changes of its Pods are gathered.

use std::time::Duration;

use engenho_controller_runtime::{Key, Kind, Watching, controller_of};
use k8s_openapi::api::core::v1::Pod;

/// For how long changes of the Pods of a workload of that size are gathered.
pub(crate) fn patience(size: i32) -> Duration {
    let size = u64::try_from(size).unwrap_or(0);
    Duration::from_millis((5 + size / 5).min(500))
}

/// Leads changes of Pods to the `O` that controls them, before and after; `size` says how many Pods it wants.
pub(crate) fn pods_of<O: Kind>(on: &Watching, size: impl Fn(&O) -> i32 + Send + Sync + 'static) {
    let queue = on.queue().clone();
    on.cache().subscribe::<Pod>(move |change, cache| {
        let owners = change.states().filter_map(|pod| controller_of(&pod.metadata));
        for owner in owners.filter(|owner| owner.kind == O::KIND && owner.api_version == O::API_VERSION) {
            let key = Key::new(&change.key.namespace, &owner.name);
            if let Some(owner) = cache.get::<O>(&key) {
                queue.add_after(key, patience(size(&owner)));
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_workloads_hardly_wait() {
        let waits = [1, 100, 1000, 100_000].map(|size| patience(size).as_millis());
        assert_eq!(waits, [5, 25, 205, 500]);
    }
}
