//! Index of device pools: the NoExecute taints of their devices, and the claims that are allocated from them.

use std::collections::{BTreeMap, BTreeSet};

use engenho_controller_runtime::{Change, Key};
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, DeviceTaint, ResourceClaim, ResourceSlice};

use super::plan::{NO_EXECUTE, allocated};

/// The names of a driver and of one of its pools.
type PoolId = (String, String);
/// NoExecute taints by device name. Devices without any are absent.
type Taints = BTreeMap<String, Vec<DeviceTaint>>;

#[derive(Default)]
struct Pool {
    /// The pool generation and the taints of each ResourceSlice.
    slices: BTreeMap<Key, (i64, Taints)>,
    /// The taints in the slices of the newest generation.
    taints: Taints,
    claims: BTreeSet<Key>,
}

impl Pool {
    fn newest_taints(&self) -> Taints {
        let newest = self.slices.values().map(|(generation, _)| *generation).max();
        let current = self
            .slices
            .values()
            .filter(|(generation, _)| Some(*generation) == newest);
        current.flat_map(|(_, taints)| taints.clone()).collect()
    }
}

/// The pools that have a ResourceSlice or an allocated claim.
#[derive(Default)]
pub(super) struct Pools(BTreeMap<PoolId, Pool>);

impl Pools {
    /// Returns the NoExecute taints of an allocated device.
    pub(crate) fn taints(&self, device: &DeviceRequestAllocationResult) -> &[DeviceTaint] {
        let pool = self.0.get(&pool_of_device(device));
        let taints = pool.and_then(|pool| pool.taints.get(&device.device));
        taints.map(Vec::as_slice).unwrap_or_default()
    }

    /// Applies a change of a ResourceSlice. Returns the claims of the pools whose taints changed.
    pub(crate) fn slice_changed(&mut self, change: &Change<ResourceSlice>) -> Vec<Key> {
        if let Some(slice) = &change.before {
            self.pool(pool_of_slice(slice)).slices.remove(&change.key);
        }
        if let Some(slice) = &change.after {
            let state = (slice.spec.pool.generation, taints_of(slice));
            self.pool(pool_of_slice(slice)).slices.insert(change.key.clone(), state);
        }
        let mut claims = Vec::new();
        for slice in change.states() {
            let pool = self.pool(pool_of_slice(slice));
            let taints = pool.newest_taints();
            if taints != pool.taints {
                pool.taints = taints;
                claims.extend(pool.claims.iter().cloned());
            }
            self.remove_if_unused(&pool_of_slice(slice));
        }
        claims
    }

    /// Applies a change of a claim. Returns whether it had or has a tainted device.
    pub(crate) fn claim_changed(&mut self, change: &Change<ResourceClaim>) -> bool {
        for device in change.before.as_deref().into_iter().flat_map(allocated) {
            self.pool(pool_of_device(device)).claims.remove(&change.key);
            self.remove_if_unused(&pool_of_device(device));
        }
        for device in change.after.as_deref().into_iter().flat_map(allocated) {
            self.pool(pool_of_device(device)).claims.insert(change.key.clone());
        }
        let mut devices = change.states().flat_map(|claim| allocated(claim));
        devices.any(|device| !self.taints(device).is_empty())
    }

    fn pool(&mut self, id: PoolId) -> &mut Pool {
        self.0.entry(id).or_default()
    }

    fn remove_if_unused(&mut self, id: &PoolId) {
        if self
            .0
            .get(id)
            .is_some_and(|pool| pool.slices.is_empty() && pool.claims.is_empty())
        {
            self.0.remove(id);
        }
    }
}

fn pool_of_slice(slice: &ResourceSlice) -> PoolId {
    (slice.spec.driver.clone(), slice.spec.pool.name.clone())
}

fn pool_of_device(device: &DeviceRequestAllocationResult) -> PoolId {
    (device.driver.clone(), device.pool.clone())
}

fn taints_of(slice: &ResourceSlice) -> Taints {
    let mut taints = Taints::new();
    for device in slice.spec.devices.iter().flatten() {
        for taint in device
            .taints
            .iter()
            .flatten()
            .filter(|taint| taint.effect == NO_EXECUTE)
        {
            taints.entry(device.name.clone()).or_default().push(taint.clone());
        }
    }
    taints
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{from_value, json};

    use super::*;

    fn change<T: Clone>(name: &str, before: Option<&T>, after: Option<&T>) -> Change<T> {
        Change {
            key: Key::new("", name),
            before: before.cloned().map(Arc::new),
            after: after.cloned().map(Arc::new),
        }
    }

    fn slice(generation: i64, effect: &str) -> ResourceSlice {
        let pool = json!({"name": "p", "generation": generation, "resourceSliceCount": 1});
        let devices = json!([{"name": "d", "taints": [{"key": "k", "effect": effect}]}]);
        from_value(json!({"spec": {"driver": "gpu", "pool": pool, "devices": devices}})).unwrap()
    }

    #[test]
    fn only_no_execute_taints_of_the_newest_generation_count() {
        let results = json!([{"request": "r", "driver": "gpu", "pool": "p", "device": "d"}]);
        let claim = json!({"spec": {}, "status": {"allocation": {"devices": {"results": results}}}});
        let claim: ResourceClaim = from_value(claim).unwrap();
        let (device, affected) = (&allocated(&claim)[0], [Key::new("", "c")]);
        let (old, new) = (slice(1, NO_EXECUTE), slice(2, "NoSchedule"));
        let mut pools = Pools::default();
        assert!(!pools.claim_changed(&change("c", None, Some(&claim))));
        assert_eq!(pools.slice_changed(&change("old", None, Some(&old))), affected);
        assert!(pools.slice_changed(&change("old", Some(&old), Some(&old))).is_empty());
        assert_eq!(pools.taints(device).len(), 1);
        assert_eq!(pools.slice_changed(&change("new", None, Some(&new))), affected);
        assert!(pools.taints(device).is_empty());
        assert_eq!(pools.slice_changed(&change("new", Some(&new), None)), affected);
        assert!(pools.claim_changed(&change("c", Some(&claim), None)));
        assert!(pools.slice_changed(&change("old", Some(&old), None)).is_empty());
        assert!(pools.0.is_empty());
    }
}
