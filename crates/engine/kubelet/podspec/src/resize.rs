//! In-place pod resize (KEP-1287).
//!
//! There are three sets of resources: desired (the pod spec), allocated (admitted by the node) and actuated (last
//! applied to the containers). The kubelet persists the last two per pod, across its own restarts, as [`ResourceAllocation`]. Pod
//! cgroup limits are raised before the containers are updated, and lowered afterwards.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_features::{Feature, Features};
use k8s_openapi::api::core::v1::{Container, Node, Pod, ResourceRequirements};
use serde_json::json;

use crate::admit::{admit, describe_capacity};
use crate::pods;
use crate::qos::{QosClass, qos_class};
use crate::requests::{List, amount, requests};
use crate::settings::NodeSettings;

/// Allocated or actuated resources, by container name. Keys with a slash hold pod-level resources: see [`complete`].
pub type ResourceAllocation = BTreeMap<String, ResourceRequirements>;

/// Key of the pod-level resources in a [`ResourceAllocation`].
pub const POD_LEVEL: &str = "/pod";

/// Returns the key of the pod-level resources from which a container has inherited its missing limits.
fn inherited_key(container: &Container) -> String {
    format!("{POD_LEVEL}/{}", container.name)
}

fn pod_level(pod: &Pod) -> ResourceRequirements {
    pods::spec(pod).resources.clone().unwrap_or_default()
}

/// Returns the containers that are resizable without a feature gate: regular containers and sidecars.
fn resizable(pod: &Pod) -> impl Iterator<Item = &Container> {
    pods::spec(pod).containers.iter().chain(pods::sidecars(pod))
}

/// Returns the allocation that results from admitting the pod's current spec.
pub fn granted(pod: &Pod) -> ResourceAllocation {
    let own = |container: &Container| (container.name.clone(), container.resources.clone().unwrap_or_default());
    resizable(pod).map(own).collect()
}

/// Adds the missing entries for the resources that `features` make resizable: those of all init containers, and the
/// pod-level ones. Until then they were immutable, so the values in `pod` are both allocated and actuated.
pub fn complete(mut allocation: ResourceAllocation, pod: &Pod, features: Features) -> ResourceAllocation {
    if features.enabled(Feature::InPlacePodVerticalScalingInitContainers) {
        for container in pods::spec(pod).init_containers.iter().flatten() {
            let own = container.resources.clone().unwrap_or_default();
            allocation.entry(container.name.clone()).or_insert(own);
        }
    }
    if features.enabled(Feature::InPlacePodLevelResourcesVerticalScaling) {
        for key in pods::containers(pod).map(inherited_key).chain([POD_LEVEL.to_owned()]) {
            allocation.entry(key).or_insert_with(|| pod_level(pod));
        }
    }
    allocation
}

/// Records in `given` that the runtime has applied a container's resources.
pub fn set_actuated(given: &mut ResourceAllocation, pod: &Pod, container: &Container) {
    given.insert(container.name.clone(), container.resources.clone().unwrap_or_default());
    if let Some(inherited) = given.get_mut(&inherited_key(container)) {
        *inherited = pod_level(pod);
    }
}

/// Returns the pod with its desired resources replaced by the allocated ones, or `None` if they are equal. The rest of
/// the kubelet works with this pod.
pub fn allocated(pod: &Pod, granted: &ResourceAllocation) -> Option<Pod> {
    let differs = |container: &Container| {
        let own = container.resources.clone().unwrap_or_default();
        granted
            .get(&container.name)
            .is_some_and(|granted| !is_same(granted, &own))
    };
    let shared = granted
        .get(POD_LEVEL)
        .filter(|granted| !is_same(granted, &pod_level(pod)));
    if shared.is_none() && !pods::containers(pod).any(differs) {
        return None;
    }
    let mut pod = pod.clone();
    let spec = pod.spec.get_or_insert_default();
    if let Some(shared) = shared {
        spec.resources = (*shared != ResourceRequirements::default()).then(|| shared.clone());
    }
    for container in spec
        .containers
        .iter_mut()
        .chain(spec.init_containers.iter_mut().flatten())
    {
        if let Some(granted) = granted.get(&container.name) {
            container.resources = Some(granted.clone());
        }
    }
    Some(pod)
}

fn is_same(one: &ResourceRequirements, other: &ResourceRequirements) -> bool {
    let lists = [List::Requests, List::Limits];
    lists.into_iter().all(|list| list.of(Some(one)) == list.of(Some(other))) && one.claims == other.claims
}

/// Action that applies a resize to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Call `Runtime::update_container_resources` with the result of
    /// [`container_resources`](crate::container_resources).
    Update,
    /// Restart the container, as its `resizePolicy` requires.
    Restart,
}

/// Returns the containers whose actuated resources (`given`) differ from the allocated ones in `pod`. Decreases come
/// first, by memory and then CPU, to make room in the pod cgroup for the increases.
pub fn changes<'p>(pod: &'p Pod, given: &ResourceAllocation) -> Vec<(&'p Container, Change)> {
    let nothing = ResourceRequirements::default();
    let shared = pod_level(pod);
    let init = pods::spec(pod).init_containers.iter().flatten();
    let init = init.filter(|container| !pods::is_sidecar(container) && given.contains_key(&container.name));
    let mut all: Vec<_> = resizable(pod)
        .map(|container| (container, true))
        .chain(init.map(|container| (container, false)))
        .filter_map(|(container, can_restart)| {
            let inherited = given.get(&inherited_key(container)).unwrap_or(&shared);
            let before = CpuAndMemory::new(given.get(&container.name).unwrap_or(&nothing), inherited);
            let after = CpuAndMemory::new(container.resources.as_ref().unwrap_or(&nothing), &shared);
            let change = change(container, before, after)?;
            let change = if can_restart { change } else { Change::Update };
            let growth = (after.memory.1.cmp(&before.memory.1), after.cpu.1.cmp(&before.cpu.1));
            Some((growth, container, change))
        })
        .collect();
    all.sort_by_key(|(growth, ..)| *growth);
    all.into_iter()
        .map(|(_, container, change)| (container, change))
        .collect()
}

/// Requests and limits, in millicores and bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CpuAndMemory {
    cpu: (i64, i64),
    memory: (i64, i64),
}

impl CpuAndMemory {
    /// A limit that the container omits is taken from the pod-level resources, `shared`.
    fn new(resources: &ResourceRequirements, shared: &ResourceRequirements) -> Self {
        let [requests, own] = [List::Requests, List::Limits].map(|list| list.of(Some(resources)));
        let mut limits = List::Limits.of(Some(shared));
        limits.extend(own.into_iter().filter(|(_, limit)| *limit != Quantity::ZERO));
        let cpu = |amounts: &Amounts| amount(amounts, "cpu").milli_value();
        let memory = |amounts: &Amounts| amount(amounts, "memory").value();
        Self {
            cpu: (cpu(&requests), cpu(&limits)),
            memory: (memory(&requests), memory(&limits)),
        }
    }
}

fn change(container: &Container, before: CpuAndMemory, after: CpuAndMemory) -> Option<Change> {
    if before == after {
        return None;
    }
    let restarts = |resource: &str| {
        let mut policies = container.resize_policy.iter().flatten();
        let policy = policies.find(|policy| policy.resource_name == resource);
        policy.is_some_and(|policy| policy.restart_policy == "RestartContainer")
    };
    let by_cpu = before.cpu != after.cpu && restarts("cpu");
    let by_memory = before.memory != after.memory && restarts("memory");
    Some(if by_cpu || by_memory {
        Change::Restart
    } else {
        Change::Update
    })
}

/// Returns the container's memory limit in bytes if it is lower than the actuated one, or if there was none.
pub fn lowered_memory_limit(container: &Container, given: &ResourceAllocation) -> Option<i64> {
    let limit = |resources| amount(&List::Limits.of(resources), "memory").value();
    let (before, after) = (limit(given.get(&container.name)), limit(container.resources.as_ref()));
    (after > 0 && (before == 0 || after < before)).then_some(after)
}

/// A memory limit that a resize lowers or adds, with the current usage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryCheck {
    /// Name of the container; `None` for the pod's own limit.
    pub container: Option<String>,
    /// The new limit.
    pub limit_bytes: i64,
    /// Current usage; `None` if unknown.
    pub usage_bytes: Option<u64>,
}

/// Checks that no memory limit is set at or below current usage, which would have the kernel kill the container.
///
/// # Errors
/// The message for the `PodResizeInProgress` condition, as upstream's kubelet words it.
pub fn check_memory(checks: &[MemoryCheck]) -> Result<(), String> {
    let error = |check: &MemoryCheck| {
        let name = check.container.as_ref();
        let subject = name.map_or_else(|| "pod".to_owned(), |name| format!("container {name:?}"));
        let limit = check.limit_bytes;
        match check.usage_bytes {
            None => Some(format!("missing {subject} memory usage")),
            Some(usage) => (usage >= limit.unsigned_abs())
                .then(|| format!("attempting to set {subject} memory limit ({limit}) below current usage ({usage})")),
        }
    };
    let errors: Vec<String> = checks.iter().filter_map(error).collect();
    match errors.as_slice() {
        [] => Ok(()),
        [only] => Err(format!("cannot decrease memory limits: {only}")),
        several => Err(format!("cannot decrease memory limits: [{}]", several.join(", "))),
    }
}

/// Returns the resources of all containers as JSON, for the `ResizeCompleted` event.
pub fn summary(pod: &Pod) -> String {
    let list = |containers: &[Container]| -> serde_json::Value {
        let one = |one: &Container| json!({"name": one.name, "resources": one.resources.clone().unwrap_or_default()});
        containers.iter().map(one).collect()
    };
    let spec = pods::spec(pod);
    let containers = list(&spec.containers);
    match spec.init_containers.as_deref().unwrap_or_default() {
        [] => json!({"containers": containers}),
        init => json!({"initContainers": list(init), "containers": containers}),
    }
    .to_string()
}

/// Returns the message of a resize Event since Kubernetes 1.36: the [`summary`] with the generation and the error.
pub fn event_message(stage: &str, pod: &Pod, error: Option<&str>) -> String {
    let summary = summary(pod);
    let fields = summary.strip_suffix('}').unwrap_or(&summary);
    let generation = pod.metadata.generation.unwrap_or_default();
    let error = error
        .map(|error| format!(r#","error":{}"#, json!(error)))
        .unwrap_or_default();
    format!(r#"Pod resize {stage}: {fields},"generation":{generation}{error}}}"#)
}

/// Reason and message of the `PodResizePending` condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// `Infeasible` if the resize can never fit on this node. `Deferred` if it may fit after other pods exit or shrink.
    pub reason: &'static str,
    /// Describes the insufficient resource.
    pub message: String,
}

/// Checks whether the node can allocate a pod's desired resources. `others` are the node's pods with their allocated
/// resources.
///
/// # Errors
/// The resize is infeasible or deferred.
pub fn decide(pod: &Pod, others: &[&Pod], node: &Node, settings: &NodeSettings) -> Result<(), Pending> {
    if pods::is_static(pod) {
        return Err(Pending {
            reason: "Infeasible",
            message: "In-place resize of static-pods is not supported".to_owned(),
        });
    }
    let most = crate::allocatable::less(&settings.capacity, &settings.reserved);
    if let Some(message) = describe_capacity(&requests(pod), &most) {
        return Err(Pending {
            reason: "Infeasible",
            message,
        });
    }
    admit(pod, others, node, settings).map_err(|refusal| Pending {
        reason: "Deferred",
        message: refusal.message,
    })
}

/// Returns the sort key for retrying pending resizes: non-increasing resizes first, then by priority, QoS class and the
/// time at which each became pending (`since`, in any unit).
pub fn order(pod: &Pod, granted: &ResourceAllocation, since: i64) -> impl Ord + use<> {
    let asked = requests(pod);
    let had = allocated(pod, granted).map_or_else(|| asked.clone(), |pod| requests(&pod));
    let grows = ["cpu", "memory"]
        .iter()
        .any(|name| amount(&asked, name) > amount(&had, name));
    let priority = pods::spec(pod).priority.unwrap_or(0);
    let class = match qos_class(pod) {
        QosClass::Guaranteed => 0,
        QosClass::Burstable => 1,
        QosClass::BestEffort => 2,
    };
    (grows, std::cmp::Reverse(priority), class, since)
}

#[cfg(test)]
#[path = "resize_tests.rs"]
mod tests;
