//! Pod QoS class and container `oom_score_adj`.

use std::fmt;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};

use crate::pods;
use crate::requests::{List, amount, containers_alone, of_pod};

/// QoS class of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QosClass {
    /// No CPU or memory requests or limits.
    BestEffort,
    /// Some requests or limits, but not enough for `Guaranteed`.
    Burstable,
    /// CPU and memory requests equal the limits in every container.
    Guaranteed,
}

impl QosClass {
    /// Returns the value for `status.qosClass`.
    pub fn name(self) -> &'static str {
        match self {
            Self::BestEffort => "BestEffort",
            Self::Burstable => "Burstable",
            Self::Guaranteed => "Guaranteed",
        }
    }
}

impl fmt::Display for QosClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Returns a pod's QoS class. The class is immutable, so `status.qosClass` wins if it is set.
pub fn qos_class(pod: &Pod) -> QosClass {
    match pod.status.as_ref().and_then(|status| status.qos_class.as_deref()) {
        Some("BestEffort") => QosClass::BestEffort,
        Some("Burstable") => QosClass::Burstable,
        Some("Guaranteed") => QosClass::Guaranteed,
        _ => computed(pod),
    }
}

/// Returns the non-zero CPU and memory amounts.
fn computing(list: List, resources: Option<&ResourceRequirements>) -> Amounts {
    let mut amounts = list.of(resources);
    amounts.retain(|name, amount| matches!(name.as_str(), "cpu" | "memory") && *amount > Quantity::ZERO);
    amounts
}

fn computed(pod: &Pod) -> QosClass {
    let spec = pods::spec(pod);
    let lists = |resources: &&ResourceRequirements| {
        let lists = [&resources.requests, &resources.limits];
        lists.into_iter().flatten().any(|list| !list.is_empty())
    };
    let places: Vec<Option<&ResourceRequirements>> = match spec.resources.as_ref().filter(lists) {
        Some(of_pod) => vec![Some(of_pod)],
        None => {
            let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
            containers.map(|container| container.resources.as_ref()).collect()
        }
    };
    let (mut requests, mut limits) = (Amounts::new(), Amounts::new());
    let mut all_limited = true;
    for resources in places {
        let limited = computing(List::Limits, resources);
        all_limited &= limited.len() == 2;
        amounts::add(&mut requests, &computing(List::Requests, resources));
        amounts::add(&mut limits, &limited);
    }
    if requests.is_empty() && limits.is_empty() {
        QosClass::BestEffort
    } else if all_limited && requests == limits {
        QosClass::Guaranteed
    } else {
        QosClass::Burstable
    }
}

/// Guaranteed and node-critical pods are OOM-killed last, never before an idle container.
const GUARANTEED_SCORE: i64 = -997;
const BEST_EFFORT_SCORE: i64 = 1000;

/// Returns a container's `oom_score_adj`, from -997 to 1000. Containers that exceed their memory request are killed
/// first. A process without `CAP_SYS_RESOURCE` cannot set a value below its own.
pub fn oom_score_adj(pod: &Pod, container: &Container, memory_bytes: i64) -> i64 {
    if pods::is_node_critical(pod) {
        return GUARANTEED_SCORE;
    }
    match qos_class(pod) {
        QosClass::Guaranteed => return GUARANTEED_SCORE,
        QosClass::BestEffort => return BEST_EFFORT_SCORE,
        QosClass::Burstable => {}
    }
    let spec = pods::spec(pod);
    let asked = |container: &Container| {
        let requests = List::Requests.of(container.resources.as_ref());
        amount(&requests, "memory").value()
    };
    let unassigned = unassigned_memory(pod);
    let score = |bytes: i64| {
        let share = 1000 * i128::from(bytes.saturating_add(unassigned)) / i128::from(memory_bytes.max(1));
        1000 - i64::try_from(share).unwrap_or(i64::MAX / 2)
    };
    let mut own = score(asked(container));
    if pods::sidecars(pod).any(|sidecar| sidecar.name == container.name) {
        // A sidecar must not be OOM-killed before the containers it serves.
        let least = spec.containers.iter().map(asked).min().unwrap_or(0);
        own = own.min(score(least));
    }
    own.clamp(1000 + GUARANTEED_SCORE, BEST_EFFORT_SCORE - 1)
}

/// Returns each container's equal share of the pod-level memory request that no container requested.
fn unassigned_memory(pod: &Pod) -> i64 {
    let spec = pods::spec(pod);
    let whole = amount(&of_pod(pod, List::Requests), "memory").value();
    if whole == 0 {
        return 0;
    }
    let assigned = amount(&containers_alone(pod, List::Requests), "memory").value();
    let count = spec.containers.len() + spec.init_containers.iter().flatten().count();
    (whole - assigned) / i64::try_from(count).unwrap_or(i64::MAX).max(1)
}

#[cfg(test)]
#[path = "qos_tests.rs"]
mod tests;
