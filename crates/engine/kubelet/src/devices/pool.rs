//! Which devices there are, and which container has which. Without I/O.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::quantity::Quantity;
use engenho_podspec::is_sidecar;
use k8s_openapi::api::core::v1::{Container, Pod};
use serde::{Deserialize, Serialize};

use super::v1beta1::ContainerAllocateResponse;

/// Devices of one resource that a container has.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// Such as `example.com/gpu`.
    pub resource: String,
    /// As the plugin names them.
    pub ids: BTreeSet<String>,
    /// What the container needs to use them.
    pub needs: ContainerAllocateResponse,
}

/// The devices of a pod, by the names of its containers.
pub(crate) type Held = BTreeMap<String, Vec<Grant>>;

/// How many devices a resource has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceCount {
    /// All of them.
    pub capacity: u64,
    /// Those that work, whoever has them.
    pub allocatable: u64,
}

/// Devices that a container asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wish {
    pub container: String,
    pub resource: String,
    pub count: usize,
    /// Whether the container has ended before the next one starts, which can have the same devices then.
    pub is_passing: bool,
}

/// All devices of the machine.
#[derive(Debug, Default)]
pub(super) struct Pool {
    /// Whether each works, by resource and id.
    devices: BTreeMap<String, BTreeMap<String, bool>>,
    /// Resources whose plugin is gone for good: the Node tells that there are none.
    former: BTreeSet<String>,
    /// By uid of pods.
    held: BTreeMap<String, Held>,
}

impl Pool {
    /// Returns the IDs of the healthy devices by resource.
    pub fn healthy(&self) -> BTreeMap<String, Vec<String>> {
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
    pub fn set(&mut self, resource: &str, devices: BTreeMap<String, bool>) {
        self.former.remove(resource);
        self.devices.insert(resource.to_owned(), devices);
    }

    /// Nobody knows any more how the devices of a resource are.
    pub fn lose(&mut self, resource: &str) {
        let devices = self.devices.get_mut(resource).into_iter().flatten();
        devices.for_each(|(_, is_healthy)| *is_healthy = false);
    }

    /// A resource is gone. Containers keep what they have.
    pub fn remove(&mut self, resource: &str) {
        if self.devices.remove(resource).is_some() {
            self.former.insert(resource.to_owned());
        }
    }

    /// The resources that have a plugin, or had one lately.
    pub fn resources(&self) -> BTreeSet<String> {
        self.devices.keys().cloned().collect()
    }

    /// Whether it was told which devices a resource has.
    pub fn is_told(&self, resource: &str) -> bool {
        let devices = self.devices.get(resource);
        devices.is_some_and(|devices| devices.values().any(|is_healthy| *is_healthy))
    }

    /// For the status of the Node.
    pub fn counts(&self) -> BTreeMap<String, DeviceCount> {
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

    /// Devices that the containers of a pod ask for, in the order in which they start.
    pub fn wishes(&self, pod: &Pod) -> Vec<Wish> {
        let Some(spec) = &pod.spec else { return Vec::new() };
        let inits = spec.init_containers.iter().flatten();
        let inits = inits.map(|container| (container, !is_sidecar(container)));
        let all = inits.chain(spec.containers.iter().map(|container| (container, false)));
        all.flat_map(|(container, is_passing)| self.wishes_of(container, is_passing))
            .collect()
    }

    fn wishes_of(&self, container: &Container, is_passing: bool) -> Vec<Wish> {
        let limits = container.resources.as_ref().and_then(|own| own.limits.as_ref());
        let own = limits.into_iter().flatten().filter_map(|(resource, amount)| {
            let count = usize::try_from(Quantity::parse(&amount.0).ok()?.value()).ok()?;
            (count > 0 && self.devices.contains_key(resource)).then(|| Wish {
                container: container.name.clone(),
                resource: resource.clone(),
                count,
                is_passing,
            })
        });
        own.collect()
    }

    /// Devices of a resource that work and that nobody has, those of `also` taken as well.
    ///
    /// # Errors
    /// There is none that works, in upstream's words.
    pub fn free(&self, resource: &str, also: &Held) -> Result<BTreeSet<String>, String> {
        let devices = self.devices.get(resource);
        let devices = devices.ok_or_else(|| format!("cannot allocate unregistered device {resource}"))?;
        let mut free: BTreeSet<String> = devices
            .iter()
            .filter(|(_, is_healthy)| **is_healthy)
            .map(|(id, _)| id.clone())
            .collect();
        if free.is_empty() {
            return Err(format!(
                "no healthy devices present; cannot allocate unhealthy devices {resource}"
            ));
        }
        let held = self.held.values().chain([also]).flat_map(BTreeMap::values).flatten();
        for grant in held.filter(|grant| grant.resource == resource) {
            free.retain(|id| !grant.ids.contains(id));
        }
        Ok(free)
    }

    /// Notes what a pod has.
    pub fn hold(&mut self, uid: &str, held: Held) {
        if !held.is_empty() {
            self.held.insert(uid.to_owned(), held);
        }
    }

    /// What a pod has.
    pub fn held(&self, uid: &str) -> Option<&Held> {
        self.held.get(uid)
    }

    /// Takes everything back from a pod.
    pub fn release(&mut self, uid: &str) {
        self.held.remove(uid);
    }
}

/// Takes `count` devices: those that `must` be among them, then the `preferred` of the free ones, then any.
///
/// # Errors
/// There are too few, in upstream's words.
pub(super) fn choose(
    resource: &str,
    count: usize,
    must: &BTreeSet<String>,
    preferred: &[String],
    free: &BTreeSet<String>,
) -> Result<BTreeSet<String>, String> {
    let mut chosen: BTreeSet<String> = must.iter().take(count).cloned().collect();
    let left: BTreeSet<&String> = free.iter().filter(|id| !chosen.contains(*id)).collect();
    let missing = count - chosen.len();
    if left.len() < missing {
        return Err(format!(
            "requested number of devices unavailable for {resource}. Requested: {missing}, Available: {}",
            left.len()
        ));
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

    fn pool() -> Pool {
        let mut pool = Pool::default();
        let devices = [("a", true), ("b", true), ("c", false)];
        let devices = devices.map(|(id, is_healthy)| (id.to_owned(), is_healthy));
        pool.set(GPU, devices.into());
        pool
    }

    fn held(container: &str, names: &[&str]) -> Held {
        let grant = Grant {
            resource: GPU.to_owned(),
            ids: ids(names),
            needs: ContainerAllocateResponse::default(),
        };
        [(container.to_owned(), vec![grant])].into()
    }

    #[test]
    fn what_works_and_nobody_has_is_free() {
        let mut pool = pool();
        assert_eq!(pool.free(GPU, &Held::new()), Ok(ids(&["a", "b"])));
        pool.hold("u", held("c", &["a"]));
        assert_eq!(pool.free(GPU, &Held::new()), Ok(ids(&["b"])));
        assert_eq!(pool.free(GPU, &held("d", &["b"])), Ok(ids(&[])));
        let count = |capacity, allocatable| DeviceCount { capacity, allocatable };
        assert_eq!(pool.counts()[GPU], count(3, 2));
        pool.lose(GPU);
        assert_eq!(pool.counts()[GPU], count(3, 0));
        let problem = pool.free(GPU, &Held::new()).unwrap_err();
        assert!(problem.starts_with("no healthy devices present"), "{problem}");
        pool.remove(GPU);
        assert_eq!(pool.counts()[GPU], count(0, 0));
        assert!(pool.resources().is_empty() && pool.held("u").is_some());
        pool.release("u");
        assert_eq!(pool.held("u"), None);
    }

    #[test]
    fn only_resources_of_plugins_are_wished_for() {
        let with = |name: &str, count: u32| json!({"name": name, "resources": {"limits": {"cpu": "1", "example.com/other": "1", GPU: count}}});
        let mut sidecar = with("s", 1);
        sidecar["restartPolicy"] = "Always".into();
        let spec = json!({"initContainers": [with("i", 2), sidecar], "containers": [with("a", 1), with("b", 0)]});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let wishes = pool().wishes(&pod);
        let told: Vec<_> = wishes
            .iter()
            .map(|wish| (wish.container.as_str(), wish.count, wish.is_passing))
            .collect();
        assert_eq!(told, [("i", 2, true), ("s", 1, false), ("a", 1, false)]);
        assert!(wishes.iter().all(|wish| wish.resource == GPU));
    }

    proptest! {
        #[test]
        fn as_many_are_chosen_as_were_asked_for(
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
}
