//! Device inventory and per-container allocations. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::quantity::Quantity;
use engenho_podspec::is_sidecar;
use foundation::ordered::Gather;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceHealth, ResourceStatus};
use serde::{Deserialize, Serialize};

use super::error::DeviceError;
use super::v1beta1::ContainerAllocateResponse;

/// Devices of one resource that are allocated to a container. Field names are part of the checkpoint format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Allocation {
    /// Resource name, such as `example.com/gpu`.
    pub resource: String,
    /// Device IDs, as reported by the plugin.
    pub ids: BTreeSet<String>,
    /// The plugin's Allocate response.
    pub needs: ContainerAllocateResponse,
}

/// A pod's allocations by container name.
pub(crate) type PodDevices = BTreeMap<String, Vec<Allocation>>;

/// Number of devices of one resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceCount {
    /// All devices.
    pub capacity: u64,
    /// Healthy devices, allocated or not.
    pub allocatable: u64,
}

/// A container's request for devices of one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DeviceRequest {
    pub container: String,
    pub resource: String,
    pub count: usize,
    /// True for a regular init container: it exits before the next container starts, which can then reuse its devices.
    pub is_reusable: bool,
}

/// All devices of the node.
#[derive(Debug, Default)]
pub(super) struct DevicePool {
    /// Health of each device, by resource name and device ID.
    devices: BTreeMap<String, BTreeMap<String, bool>>,
    /// Removed resources. The Node status reports them with a count of 0.
    former: BTreeSet<String>,
    /// Allocations by pod UID.
    held: BTreeMap<String, PodDevices>,
}

impl DevicePool {
    /// Returns the IDs of the healthy devices by resource.
    pub(crate) fn healthy(&self) -> BTreeMap<String, Vec<String>> {
        let ids = |devices: &BTreeMap<String, bool>| {
            let healthy = devices.iter().filter(|(_, is_healthy)| **is_healthy);
            healthy.map(|(id, _)| id.clone()).collect()
        };
        self.devices
            .iter()
            .map(|(resource, devices)| (resource.clone(), ids(devices)))
            .collect()
    }

    /// Replaces the devices of a resource.
    pub(crate) fn set(&mut self, resource: &str, devices: BTreeMap<String, bool>) {
        self.former.remove(resource);
        self.devices.insert(resource.to_owned(), devices);
    }

    /// Marks all devices of a resource unhealthy, because their plugin disconnected.
    pub(crate) fn mark_unhealthy(&mut self, resource: &str) {
        let devices = self.devices.get_mut(resource).into_iter().flatten();
        devices.for_each(|(_, is_healthy)| *is_healthy = false);
    }

    /// Removes a resource. Containers keep their allocations.
    pub(crate) fn remove(&mut self, resource: &str) {
        if self.devices.remove(resource).is_some() {
            self.former.insert(resource.to_owned());
        }
    }

    /// Returns the resources that have a plugin, or had one recently.
    pub(crate) fn resources(&self) -> BTreeSet<String> {
        self.devices.keys().cloned().collect()
    }

    /// Returns true if a resource has at least one healthy device.
    pub(crate) fn has_healthy(&self, resource: &str) -> bool {
        let devices = self.devices.get(resource);
        devices.is_some_and(|devices| devices.values().any(|is_healthy| *is_healthy))
    }

    /// Returns the device counts for the Node status.
    pub(crate) fn counts(&self) -> BTreeMap<String, DeviceCount> {
        let count = |(resource, devices): (&String, &BTreeMap<String, bool>)| {
            let count = DeviceCount {
                capacity: devices.len() as u64,
                allocatable: devices.values().filter(|is_healthy| **is_healthy).count() as u64,
            };
            (resource.clone(), count)
        };
        let former = self.former.iter().map(|name| (name.clone(), DeviceCount::default()));
        former.chain(self.devices.iter().map(count)).collect()
    }

    /// Returns the device requests of a pod's containers, in start order.
    pub(crate) fn requests(&self, pod: &Pod) -> Vec<DeviceRequest> {
        let Some(spec) = &pod.spec else { return Vec::new() };
        let inits = spec.init_containers.iter().flatten();
        let inits = inits.map(|container| (container, !is_sidecar(container)));
        let all = inits.chain(spec.containers.iter().map(|container| (container, false)));
        all.flat_map(|(container, is_reusable)| self.requests_of(container, is_reusable))
            .filter(|request| !is_served_by_dra(pod, request))
            .collect()
    }

    fn requests_of(&self, container: &Container, is_reusable: bool) -> Vec<DeviceRequest> {
        let limits = container.resources.as_ref().and_then(|own| own.limits.as_ref());
        let own = limits.into_iter().flatten().filter_map(|(resource, amount)| {
            let count = usize::try_from(Quantity::parse(&amount.0).ok()?.value()).ok()?;
            (count > 0 && self.devices.contains_key(resource)).then(|| DeviceRequest {
                container: container.name.clone(),
                resource: resource.clone(),
                count,
                is_reusable,
            })
        });
        own.collect()
    }

    /// Returns the healthy, unallocated devices of a resource. Devices in `also` count as allocated.
    ///
    /// # Errors
    /// The resource is unregistered or has no healthy device. The messages are upstream's.
    pub(crate) fn free(&self, resource: &str, also: &PodDevices) -> Result<BTreeSet<String>, DeviceError> {
        let devices = self.devices.get(resource);
        let devices = devices.ok_or_else(|| DeviceError::Unregistered {
            resource: resource.to_owned(),
        })?;
        let mut free: BTreeSet<String> = devices
            .iter()
            .filter(|(_, is_healthy)| **is_healthy)
            .map(|(id, _)| id.clone())
            .into_set();
        if free.is_empty() {
            return Err(DeviceError::Unhealthy {
                resource: resource.to_owned(),
            });
        }
        let held = self.held.values().chain([also]).flat_map(BTreeMap::values).flatten();
        for allocation in held.filter(|allocation| allocation.resource == resource) {
            free.retain(|id| !allocation.ids.contains(id));
        }
        Ok(free)
    }

    /// Records a pod's allocations.
    pub(crate) fn hold(&mut self, uid: &str, held: PodDevices) {
        if !held.is_empty() {
            self.held.insert(uid.to_owned(), held);
        }
    }

    /// Returns a pod's allocations.
    pub(crate) fn held(&self, uid: &str) -> Option<&PodDevices> {
        self.held.get(uid)
    }

    /// Returns the health of a container's devices. As upstream, one that its plugin does not list counts as healthy.
    pub(crate) fn health(&self, uid: &str, container: &str) -> Vec<ResourceStatus> {
        let status = |allocation: &Allocation| {
            let devices = self.devices.get(&allocation.resource);
            let resources = allocation.ids.iter().map(|id| {
                let health = match devices.and_then(|devices| devices.get(id)) {
                    Some(false) => "Unhealthy",
                    _ => "Healthy",
                };
                ResourceHealth {
                    health: Some(health.to_owned()),
                    message: None,
                    resource_id: id.clone(),
                }
            });
            ResourceStatus {
                name: allocation.resource.clone(),
                resources: Some(resources.collect()),
            }
        };
        let own = self.held(uid).and_then(|held| held.get(container));
        own.into_iter().flatten().map(status).collect()
    }

    /// Releases a pod's allocations.
    pub(crate) fn release(&mut self, uid: &str) {
        self.held.remove(uid);
    }
}

/// Returns true if the scheduler allocated DRA devices for a request (DRAExtendedResource).
fn is_served_by_dra(pod: &Pod, request: &DeviceRequest) -> bool {
    let claim = pod
        .status
        .as_ref()
        .and_then(|status| status.extended_resource_claim_status.as_ref());
    let mut mappings = claim.into_iter().flat_map(|claim| &claim.request_mappings);
    mappings.any(|mapping| mapping.container_name == request.container && mapping.resource_name == request.resource)
}

/// Picks `count` devices: first those in `must`, then free ones in `preferred`, then any free ones.
///
/// # Errors
/// There are too few devices. The message is upstream's.
pub(super) fn choose(
    resource: &str,
    count: usize,
    must: &BTreeSet<String>,
    preferred: &[String],
    free: &BTreeSet<String>,
) -> Result<BTreeSet<String>, DeviceError> {
    let mut chosen: BTreeSet<String> = must.iter().take(count).cloned().into_set();
    let left: BTreeSet<&String> = free.iter().filter(|id| !chosen.contains(*id)).collect();
    let missing = count - chosen.len();
    if left.len() < missing {
        return Err(DeviceError::Unavailable {
            resource: resource.to_owned(),
            missing,
            available: left.len(),
        });
    }
    let liked = preferred.iter().filter(|id| left.contains(id));
    for id in liked.chain(left.iter().copied()) {
        if chosen.len() == count {
            break;
        }
        chosen.insert(id.clone());
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const GPU: &str = "example.com/gpu";

    fn ids(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn pool() -> DevicePool {
        let mut pool = DevicePool::default();
        let devices = [("a", true), ("b", true), ("c", false)];
        let devices = devices.map(|(id, is_healthy)| (id.to_owned(), is_healthy));
        pool.set(GPU, devices.into());
        pool
    }

    fn held(container: &str, names: &[&str]) -> PodDevices {
        let allocation = Allocation {
            resource: GPU.to_owned(),
            ids: ids(names),
            needs: ContainerAllocateResponse::default(),
        };
        [(container.to_owned(), vec![allocation])].into()
    }

    #[test]
    fn only_healthy_unallocated_devices_are_free() {
        let mut pool = pool();
        assert_eq!(pool.free(GPU, &PodDevices::new()), Ok(ids(&["a", "b"])));
        pool.hold("u", held("c", &["a"]));
        assert_eq!(pool.free(GPU, &PodDevices::new()), Ok(ids(&["b"])));
        assert_eq!(pool.free(GPU, &held("d", &["b"])), Ok(ids(&[])));
        let count = |capacity, allocatable| DeviceCount { capacity, allocatable };
        assert_eq!(pool.counts()[GPU], count(3, 2));
        pool.mark_unhealthy(GPU);
        assert_eq!(pool.counts()[GPU], count(3, 0));
        let problem = pool.free(GPU, &PodDevices::new()).unwrap_err().to_string();
        assert!(problem.starts_with("no healthy devices present"), "{problem}");
        pool.remove(GPU);
        assert_eq!(pool.counts()[GPU], count(0, 0));
        assert!(pool.resources().is_empty() && pool.held("u").is_some());
        pool.release("u");
        assert_eq!(pool.held("u"), None);
    }

    #[test]
    fn requests_cover_only_device_plugin_resources() {
        let with = |name: &str, count: u32| json!({"name": name, "resources": {"limits": {"cpu": "1", "example.com/other": "1", GPU: count}}});
        let mut sidecar = with("s", 1);
        sidecar["restartPolicy"] = "Always".into();
        let spec = json!({"initContainers": [with("i", 2), sidecar], "containers": [with("a", 1), with("b", 0)]});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let requests = pool().requests(&pod);
        let reported: Vec<_> = requests
            .iter()
            .map(|request| (request.container.as_str(), request.count, request.is_reusable))
            .collect();
        assert_eq!(reported, [("i", 2, true), ("s", 1, false), ("a", 1, false)]);
        assert!(requests.iter().all(|request| request.resource == GPU));
    }

    proptest! {
        #[test]
        fn choose_returns_the_requested_count_in_preference_order(
            count in 1..6_usize,
            must in proptest::collection::btree_set("[a-f]", 0..4),
            preferred in proptest::collection::vec("[a-i]", 0..6),
            free in proptest::collection::btree_set("[a-h]", 0..8),
        ) {
            match choose(GPU, count, &must, &preferred, &free) {
                Ok(chosen) => {
                    prop_assert_eq!(chosen.len(), count);
                    prop_assert!(chosen.iter().all(|id| must.contains(id) || free.contains(id)));
                    prop_assert!(must.len() > count || must.is_subset(&chosen));
                    let liked = preferred.iter().filter(|id| free.contains(*id)).collect::<BTreeSet<_>>();
                    let is_other = |id: &&String| !must.contains(*id) && !liked.contains(id);
                    prop_assert!(!chosen.iter().any(|id| is_other(&id)) || liked.iter().all(|id| chosen.contains(*id)));
                }
                Err(_) => prop_assert!(must.union(&free).count() < count),
            }
        }
    }

    #[test]
    fn allocated_devices_report_their_health() {
        let mut pool = DevicePool::default();
        pool.set("a.io/gpu", [("0".to_owned(), true), ("1".to_owned(), false)].into());
        let allocation = Allocation {
            resource: "a.io/gpu".to_owned(),
            ids: ["0", "1"].map(str::to_owned).into(),
            needs: ContainerAllocateResponse::default(),
        };
        pool.hold("p1", [("main".to_owned(), vec![allocation])].into());
        let devices = pool.health("p1", "main").remove(0).resources.unwrap();
        let health: Vec<String> = devices.into_iter().filter_map(|device| device.health).collect();
        assert_eq!(health, ["Healthy", "Unhealthy"]);
        assert!(pool.health("p1", "other").is_empty());
    }
}
