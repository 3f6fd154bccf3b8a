//! Resource quantities as integers, and the effective requests of a pod.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Written;

/// Requests assumed for scoring when a container has none.
const DEFAULT_CPU_REQUEST: &str = "100m";
const DEFAULT_MEMORY_REQUEST: &str = "200Mi";

/// Amounts of resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resources {
    /// CPU in millicores.
    pub cpu: i64,
    /// Memory in bytes.
    pub memory: i64,
    /// Bytes of ephemeral storage.
    pub storage: i64,
    /// Extended resources and huge pages by name.
    pub others: BTreeMap<String, i64>,
}

impl Resources {
    /// Converts a resource list, skipping resources that the scheduler does not track.
    pub fn new(amounts: &Amounts) -> Self {
        let mut resources = Self::default();
        for (name, amount) in amounts {
            match name.as_str() {
                "cpu" => resources.cpu = amount.milli_value(),
                "memory" => resources.memory = amount.value(),
                "ephemeral-storage" => resources.storage = amount.value(),
                _ if counts(name) => {
                    resources.others.insert(name.clone(), amount.value());
                }
                _ => {}
            }
        }
        resources
    }

    /// Returns whether all amounts are zero or absent.
    pub fn is_nothing(&self) -> bool {
        self.cpu == 0 && self.memory == 0 && self.storage == 0 && self.others.is_empty()
    }

    /// Adds `other` if `by` is 1, or subtracts it if `by` is -1.
    pub fn change(&mut self, other: &Self, by: i64) {
        self.cpu = self.cpu.saturating_add(other.cpu.saturating_mul(by));
        self.memory = self.memory.saturating_add(other.memory.saturating_mul(by));
        self.storage = self.storage.saturating_add(other.storage.saturating_mul(by));
        for (name, amount) in &other.others {
            let sum = self.others.entry(name.clone()).or_default();
            *sum = sum.saturating_add(amount.saturating_mul(by));
        }
    }

    /// Returns the amount of a resource, or 0 if it is absent.
    pub fn of(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.cpu,
            "memory" => self.memory,
            "ephemeral-storage" => self.storage,
            _ => self.others.get(name).copied().unwrap_or(0),
        }
    }
}

/// Returns whether a resource other than CPU, memory and ephemeral storage is tracked.
pub(crate) fn counts(name: &str) -> bool {
    name.contains('/') || name.starts_with("hugepages-") || name.starts_with("attachable-volumes-")
}

/// Parses a resource list, skipping invalid quantities.
pub(crate) fn read(written: Option<&BTreeMap<String, Written>>) -> Amounts {
    let all = written.into_iter().flatten();
    all.filter_map(|(name, amount)| Some((name.clone(), Quantity::parse(&amount.0).ok()?)))
        .collect()
}

/// Effective resource requests of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodRequests {
    /// The requests that must fit on the node.
    pub requests: Resources,
    /// Millicores for scoring, with a default for containers without a request.
    pub cpu_scored: i64,
    /// Memory bytes for scoring, with a default for containers without a request.
    pub memory_scored: i64,
}

impl PodRequests {
    /// Computes a pod's requests: the larger of its containers' sum and its init containers' peak, taking into account
    /// pod-level requests, in-place resizes and the runtime overhead.
    pub fn new(pod: &Pod) -> Self {
        let (asked, needs_defaults) = requests(pod, &Amounts::new());
        if !needs_defaults {
            let requests = Resources::new(&asked);
            return Self {
                cpu_scored: requests.cpu,
                memory_scored: requests.memory,
                requests,
            };
        }
        let mut defaults = Amounts::new();
        let pod_level = !pod_requests(pod).is_empty();
        for (name, amount) in [("cpu", DEFAULT_CPU_REQUEST), ("memory", DEFAULT_MEMORY_REQUEST)] {
            if !pod_level || !asked.contains_key(name) {
                defaults.insert(name.to_owned(), Quantity::parse(amount).unwrap_or(Quantity::ZERO));
            }
        }
        let scored = Resources::new(&requests(pod, &defaults).0);
        Self {
            requests: Resources::new(&asked),
            cpu_scored: scored.cpu,
            memory_scored: scored.memory,
        }
    }
}

/// Returns the pod-level requests, which override the sum of the containers'. A resize counts as in [`in_force`].
fn pod_requests(pod: &Pod) -> Amounts {
    let resources = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let mut own = read(resources.and_then(|resources| resources.requests.as_ref()));
    own.retain(|name, _| name == "cpu" || name == "memory" || name.starts_with("hugepages-"));
    // The status has pod-level resources only with InPlacePodLevelResourcesVerticalScaling.
    if !own.is_empty()
        && let Some(status) = &pod.status
        && let Some(actual) = &status.resources
    {
        let mut most = read(actual.requests.as_ref());
        amounts::largest(&mut most, &read(status.allocated_resources.as_ref()));
        if !status.conditions.iter().flatten().any(is_infeasible) {
            amounts::largest(&mut most, &own);
        }
        for (name, amount) in &mut own {
            *amount = most.get(name).copied().unwrap_or(Quantity::ZERO);
        }
    }
    own
}

/// Sums the pod's requests, using `defaults` for containers that lack one. Also returns whether a container lacks a
/// request for CPU or memory.
fn requests(pod: &Pod, defaults: &Amounts) -> (Amounts, bool) {
    let Some(spec) = &pod.spec else {
        return (Amounts::new(), false);
    };
    let status = pod.status.as_ref();
    let statuses = |init: bool| {
        let list = status.and_then(|status| match init {
            true => status.init_container_statuses.as_ref(),
            false => status.container_statuses.as_ref(),
        });
        list.map(Vec::as_slice).unwrap_or_default()
    };
    let infeasible = status.is_some_and(|status| status.conditions.iter().flatten().any(is_infeasible));
    let mut needs_defaults = false;
    let mut of = |container: &Container, statuses: &[ContainerStatus]| {
        let mut own = in_force(container, statuses, infeasible);
        needs_defaults |= !own.contains_key("cpu") || !own.contains_key("memory");
        for (name, amount) in defaults {
            own.entry(name.clone()).or_insert(*amount);
        }
        own
    };
    let mut total = Amounts::new();
    for container in &spec.containers {
        amounts::add(&mut total, &of(container, statuses(false)));
    }
    let (mut sidecars, mut starting) = (Amounts::new(), Amounts::new());
    for container in spec.init_containers.iter().flatten() {
        if container.restart_policy.as_deref() == Some("Always") {
            let own = of(container, statuses(true));
            amounts::add(&mut total, &own);
            amounts::add(&mut sidecars, &own);
            amounts::largest(&mut starting, &sidecars);
        } else {
            let mut now = of(container, &[]);
            amounts::add(&mut now, &sidecars);
            amounts::largest(&mut starting, &now);
        }
    }
    amounts::largest(&mut total, &starting);
    total.extend(pod_requests(pod));
    amounts::add(&mut total, &read(spec.overhead.as_ref()));
    (total, needs_defaults)
}

/// Returns whether a condition marks an in-place resize as infeasible.
fn is_infeasible(condition: &PodCondition) -> bool {
    condition.type_ == "PodResizePending" && condition.reason.as_deref() == Some("Infeasible")
}

/// Returns the maximum of a container's desired, allocated and actual requests. The desired ones are ignored if the
/// resize is infeasible.
fn in_force(container: &Container, statuses: &[ContainerStatus], infeasible: bool) -> Amounts {
    let asked = || {
        read(
            container
                .resources
                .as_ref()
                .and_then(|resources| resources.requests.as_ref()),
        )
    };
    let status = statuses.iter().find(|status| status.name == container.name);
    let Some((status, set)) = status.and_then(|status| Some((status, status.resources.as_ref()?))) else {
        return asked();
    };
    let mut most = read(set.requests.as_ref());
    amounts::largest(&mut most, &read(status.allocated_resources.as_ref()));
    if !infeasible {
        amounts::largest(&mut most, &asked());
    }
    most
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn needs(spec: Value, status: Value) -> PodRequests {
        PodRequests::new(&serde_json::from_value(json!({"spec": spec, "status": status})).unwrap())
    }

    fn container(name: &str, cpu: &str, memory: &str) -> Value {
        json!({"name": name, "resources": {"requests": {"cpu": cpu, "memory": memory}}})
    }

    #[test]
    fn init_containers_sidecars_and_overhead_count() {
        let mut sidecar = container("s", "100m", "1Mi");
        sidecar["restartPolicy"] = "Always".into();
        let needs = needs(
            json!({
                "containers": [container("a", "500m", "1Mi"), container("b", "500m", "1Mi")],
                "initContainers": [sidecar, container("i", "2", "1Mi")],
                "overhead": {"cpu": "10m"},
            }),
            json!({}),
        );
        assert_eq!((needs.requests.cpu, needs.requests.memory), (2110, 3 << 20));
    }

    #[test]
    fn pod_without_requests_is_scored_with_defaults() {
        let needs = needs(json!({"containers": [{"name": "a"}, {"name": "b"}]}), json!({}));
        assert!(needs.requests.is_nothing());
        assert_eq!((needs.cpu_scored, needs.memory_scored), (200, 400 << 20));
    }

    #[test]
    fn requests_of_the_pod_replace_those_of_its_containers() {
        let needs = needs(
            json!({"containers": [container("a", "3", "1Mi")], "resources": {"requests": {"cpu": "1"}}}),
            json!({}),
        );
        assert_eq!((needs.requests.cpu, needs.requests.memory), (1000, 1 << 20));
    }

    #[test]
    fn a_resize_counts_until_it_is_done_or_refused() {
        let spec = json!({"containers": [container("a", "3", "1Mi")]});
        let running = json!([{"name": "a", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "allocatedResources": {"cpu": "1"}, "resources": {"requests": {"cpu": "2"}}}]);
        assert_eq!(
            needs(spec.clone(), json!({"containerStatuses": running})).requests.cpu,
            3000
        );
        let refused = json!([{"type": "PodResizePending", "status": "True", "reason": "Infeasible"}]);
        let status = json!({"containerStatuses": running, "conditions": refused});
        assert_eq!(needs(spec, status).requests.cpu, 2000);
    }

    #[test]
    fn pod_level_resize_counts_until_it_is_done_or_refused() {
        let spec = |cpu: &str| json!({"containers": [{"name": "a"}], "resources": {"requests": {"cpu": cpu}}});
        let mut status = json!({"allocatedResources": {"cpu": "1"}, "resources": {"requests": {"cpu": "2"}}});
        assert_eq!(needs(spec("1"), status.clone()).requests.cpu, 2000);
        assert_eq!(needs(spec("3"), status.clone()).requests.cpu, 3000);
        status["conditions"] = json!([{"type": "PodResizePending", "status": "True", "reason": "Infeasible"}]);
        assert_eq!(needs(spec("3"), status).requests.cpu, 2000);
    }

    #[test]
    fn extended_resources_are_counted_by_name() {
        let spec = json!({"containers": [{"name": "a", "resources": {"requests":
            {"example.com/gpu": "2", "hugepages-2Mi": "4Mi", "unknown": "1"}}}]});
        let others = needs(spec, json!({})).requests.others;
        assert_eq!(
            others,
            [("example.com/gpu".to_owned(), 2), ("hugepages-2Mi".to_owned(), 4 << 20)].into()
        );
    }
}
