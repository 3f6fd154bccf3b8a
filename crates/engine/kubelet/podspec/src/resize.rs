//! Resources that change while containers run (KEP-1287).
//!
//! Three things are told apart: what the pod asks for, what the node granted (allocated), and what containers were last
//! given (actuated). The agent keeps the last two for each pod, also over its own restarts, as [`Granted`].
//! The values of the pod's own control group are written before its containers change where they grow, and after that
//! where they shrink.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::amounts::Amounts;
use k8s_openapi::api::core::v1::{Container, Node, Pod, ResourceRequirements};
use serde_json::json;

use crate::admit::{admit, describe_capacity};
use crate::pods;
use crate::qos::{QosClass, qos_class};
use crate::requests::{List, amount, requests};
use crate::settings::NodeSettings;

/// Resources by the name of a container.
pub type Granted = BTreeMap<String, ResourceRequirements>;

/// The containers whose resources can change: all but init containers that run to their end.
fn resizable(pod: &Pod) -> impl Iterator<Item = &Container> {
    pods::spec(pod).containers.iter().chain(pods::sidecars(pod))
}

/// What the node grants by taking a pod as it is.
pub fn granted(pod: &Pod) -> Granted {
    let own = |container: &Container| (container.name.clone(), container.resources.clone().unwrap_or_default());
    resizable(pod).map(own).collect()
}

/// The pod with the resources that the node granted, whatever it asks for by now. Everything else of the agent works
/// with this one. `None` if they are the same.
pub fn allocated(pod: &Pod, granted: &Granted) -> Option<Pod> {
    let differs = |container: &Container| {
        let own = container.resources.clone().unwrap_or_default();
        granted
            .get(&container.name)
            .is_some_and(|granted| !is_same(granted, &own))
    };
    if !resizable(pod).any(differs) {
        return None;
    }
    let mut pod = pod.clone();
    let spec = pod.spec.get_or_insert_default();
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

/// What becomes of a container whose resources change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// `Runtime::update_container_resources` with what [`container_resources`](crate::container_resources) gives.
    Update,
    /// It ends and starts again: its `resizePolicy` wants that.
    Restart,
}

/// Which running containers have to change from what they were `given` to what the pod (as the node granted it) says.
/// Those that get less memory, or as much memory and less CPU, come first, so that the others have room in the pod's
/// group.
pub fn changes<'p>(pod: &'p Pod, given: &Granted) -> Vec<(&'p Container, Change)> {
    let nothing = ResourceRequirements::default();
    let mut all: Vec<_> = resizable(pod)
        .filter_map(|container| {
            let before = Computing::new(given.get(&container.name).unwrap_or(&nothing));
            let after = Computing::new(container.resources.as_ref().unwrap_or(&nothing));
            let change = change(container, before, after)?;
            let growth = (after.memory.1.cmp(&before.memory.1), after.cpu.1.cmp(&before.cpu.1));
            Some((growth, container, change))
        })
        .collect();
    all.sort_by_key(|(growth, ..)| *growth);
    all.into_iter()
        .map(|(_, container, change)| (container, change))
        .collect()
}

/// Requests and limits in thousandths of a processor and in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Computing {
    cpu: (i64, i64),
    memory: (i64, i64),
}

impl Computing {
    fn new(resources: &ResourceRequirements) -> Self {
        let [requests, limits] = [List::Requests, List::Limits].map(|list| list.of(Some(resources)));
        let cpu = |amounts: &Amounts| amount(amounts, "cpu").milli_value();
        let memory = |amounts: &Amounts| amount(amounts, "memory").value();
        Self {
            cpu: (cpu(&requests), cpu(&limits)),
            memory: (memory(&requests), memory(&limits)),
        }
    }
}

fn change(container: &Container, before: Computing, after: Computing) -> Option<Change> {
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
pub fn lowered_memory_limit(container: &Container, given: &Granted) -> Option<i64> {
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
    /// `None` if it is unknown.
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

/// Why a pod does not get what it asks for now: its condition `PodResizePending`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// `Infeasible`: never on this node. `Deferred`: not yet, try again when others have ended or shrunk.
    pub reason: &'static str,
    /// What is lacking.
    pub message: String,
}

/// Whether the node can grant what a pod asks for now. `others` are the pods on it with what they were granted.
///
/// # Errors
/// It cannot, or not yet.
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

/// The order in which pods that wait for a resize are tried again: those that only give back first, then by priority,
/// class and how long they have waited (`since`, in whatever unit).
pub fn order(pod: &Pod, granted: &Granted, since: i64) -> impl Ord + use<> {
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
