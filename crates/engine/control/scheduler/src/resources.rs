//! Amounts of resources as integers, and what a pod needs of them.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Written;

/// What a container without a request counts for when nodes are scored.
const UNASKED_CPU: &str = "100m";
const UNASKED_MEMORY: &str = "200Mi";

/// Amounts of resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resources {
    /// Thousandths of a core.
    pub cpu: i64,
    /// Bytes.
    pub memory: i64,
    /// Bytes of ephemeral storage.
    pub storage: i64,
    /// Extended resources and huge pages by name.
    pub others: BTreeMap<String, i64>,
}

impl Resources {
    /// Amounts by name as integers. Names that the scheduler does not count are left out.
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

    /// Whether nothing is asked for.
    pub fn is_nothing(&self) -> bool {
        self.cpu == 0 && self.memory == 0 && self.storage == 0 && self.others.is_empty()
    }

    /// Adds another's amounts `by` times: once, or minus once.
    pub fn change(&mut self, other: &Self, by: i64) {
        self.cpu = self.cpu.saturating_add(other.cpu.saturating_mul(by));
        self.memory = self.memory.saturating_add(other.memory.saturating_mul(by));
        self.storage = self.storage.saturating_add(other.storage.saturating_mul(by));
        for (name, amount) in &other.others {
            let sum = self.others.entry(name.clone()).or_default();
            *sum = sum.saturating_add(amount.saturating_mul(by));
        }
    }

    /// The amount of one resource; nothing of what is not there.
    pub fn of(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.cpu,
            "memory" => self.memory,
            "ephemeral-storage" => self.storage,
            _ => self.others.get(name).copied().unwrap_or(0),
        }
    }
}

/// Whether a resource beyond the three common ones is counted.
pub fn counts(name: &str) -> bool {
    name.contains('/') || name.starts_with("hugepages-") || name.starts_with("attachable-volumes-")
}

/// Amounts as objects hold them; what cannot be read is left out.
pub fn read(written: Option<&BTreeMap<String, Written>>) -> Amounts {
    let all = written.into_iter().flatten();
    all.filter_map(|(name, amount)| Some((name.clone(), Quantity::parse(&amount.0).ok()?)))
        .collect()
}

/// What a pod needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Needs {
    /// The sum of requests, which nodes must have room for.
    pub requests: Resources,
    /// Thousandths of a core, where containers that ask for none count for some.
    pub cpu_scored: i64,
    /// Bytes, where containers that ask for none count for some.
    pub memory_scored: i64,
}

impl Needs {
    /// What a pod needs: containers at once, or the largest of what runs before them; a pod's own requests, what a
    /// resize is about to change, and the runtime's overhead count.
    pub fn new(pod: &Pod) -> Self {
        let asked = requests(pod, &Amounts::new());
        let mut unasked = Amounts::new();
        let pod_level = !pod_requests(pod).is_empty();
        for (name, amount) in [("cpu", UNASKED_CPU), ("memory", UNASKED_MEMORY)] {
            if !pod_level || !asked.contains_key(name) {
                unasked.insert(name.to_owned(), Quantity::parse(amount).unwrap_or(Quantity::ZERO));
            }
        }
        let scored = Resources::new(&requests(pod, &unasked));
        Self {
            requests: Resources::new(&asked),
            cpu_scored: scored.cpu,
            memory_scored: scored.memory,
        }
    }
}

/// The requests of the pod as a whole, which replace the sum of its containers'.
fn pod_requests(pod: &Pod) -> Amounts {
    let resources = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let mut own = read(resources.and_then(|resources| resources.requests.as_ref()));
    own.retain(|name, _| name == "cpu" || name == "memory" || name.starts_with("hugepages-"));
    own
}

/// The sum of requests, with `unasked` for containers that lack one.
fn requests(pod: &Pod, unasked: &Amounts) -> Amounts {
    let Some(spec) = &pod.spec else {
        return Amounts::new();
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
    let of = |container: &Container, statuses: &[ContainerStatus]| {
        let mut own = in_force(container, statuses, infeasible);
        for (name, amount) in unasked {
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
    total
}

/// Whether a condition says that the node has no room for a resize.
fn is_infeasible(condition: &PodCondition) -> bool {
    condition.type_ == "PodResizePending" && condition.reason.as_deref() == Some("Infeasible")
}

/// What a container holds or is about to: the largest of what is asked for, what the node granted, and what is set. A
/// resize that cannot be is not counted.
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

    fn needs(spec: Value, status: Value) -> Needs {
        Needs::new(&serde_json::from_value(json!({"spec": spec, "status": status})).unwrap())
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
    fn a_pod_without_requests_is_scored_as_if_it_had_some() {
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
