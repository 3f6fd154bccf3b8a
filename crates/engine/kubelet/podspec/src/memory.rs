//! Swap limits (KEP-2400) and memory QoS (KEP-2570) of containers and pods. Both need cgroup v2.

use k8s_openapi::api::core::v1::{Container, Pod};

use crate::cgroups::is_limited;
use crate::pods;
use crate::qos::{QosClass, qos_class};
use crate::requests::{List, amount, limits, of_pod, requests};
use crate::settings::{CgroupVersion, NodeSettings};

/// The kubelet's settings for memory. By default nothing is swapped, throttled or protected.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct MemoryPolicy {
    /// True if `memorySwap.swapBehavior` is `LimitedSwap`.
    pub allows_swap: bool,
    /// `memoryThrottlingFactor`: the point between request and limit from which allocations are throttled.
    pub throttling_factor: Option<f64>,
    /// True if `memoryReservationPolicy` is `TieredReservation`.
    pub protects_requests: bool,
}

/// The memory QoS files of a cgroup, in bytes. The default is the kernel's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryQos {
    /// `memory.min`: memory that is never reclaimed.
    pub min_bytes: i64,
    /// `memory.low`: memory that is reclaimed last.
    pub low_bytes: i64,
    /// `memory.high`: the usage above which allocations are throttled.
    pub high_bytes: Option<i64>,
}

impl MemoryQos {
    /// Returns the files and their values. Defaults are written too, so that a resize clears those of an earlier policy.
    pub(crate) fn files(self) -> [(&'static str, String); 3] {
        let high = self
            .high_bytes
            .map_or_else(|| "max".to_owned(), |bytes| bytes.to_string());
        [
            ("memory.min", self.min_bytes.to_string()),
            ("memory.low", self.low_bytes.to_string()),
            ("memory.high", high),
        ]
    }

    /// Returns the protection of a request, and the throttling of usage that may grow to `limit`.
    fn new(pod: &Pod, request: i64, limit: Option<i64>, node: &NodeSettings) -> Self {
        let protected = if node.memory.protects_requests { request } else { 0 };
        let is_guaranteed = qos_class(pod) == QosClass::Guaranteed;
        let threshold = |(factor, limit): (f64, i64)| {
            let bytes = request as f64 + (limit as f64 - request as f64) * factor;
            bytes as i64 / node.page_bytes * node.page_bytes
        };
        let high_bytes = node.memory.throttling_factor.zip(limit).map(threshold);
        Self {
            min_bytes: if is_guaranteed { protected } else { 0 },
            low_bytes: if is_guaranteed { 0 } else { protected },
            high_bytes: high_bytes.filter(|bytes| *bytes > request),
        }
    }
}

fn memory_of(container: &Container, list: List) -> i64 {
    amount(&list.of(container.resources.as_ref()), "memory").value()
}

/// Returns a container's `memory.swap.max`: the share of the node's swap that it requests of the node's memory. Only
/// containers of Burstable, non-critical pods swap, and only if their request is below their limit.
pub(crate) fn swap_bytes(pod: &Pod, container: &Container, node: &NodeSettings) -> i64 {
    let request = memory_of(container, List::Requests);
    let may_swap = node.memory.allows_swap
        && qos_class(pod) == QosClass::Burstable
        && !pods::is_critical(pod)
        && request != memory_of(container, List::Limits)
        && (1..=node.memory_bytes()).contains(&request);
    match may_swap {
        true => (request as f64 / node.memory_bytes() as f64 * node.swap_bytes as f64) as i64,
        false => 0,
    }
}

/// Returns a container's memory QoS. One that has only the pod's limit is throttled by the pod's cgroup.
pub(crate) fn of_container(pod: &Pod, container: &Container, node: &NodeSettings) -> MemoryQos {
    let limit = match memory_of(container, List::Limits) {
        0 if amount(&of_pod(pod, List::Limits), "memory").value() > 0 => None,
        0 => Some(amount(&node.allocatable, "memory").value()),
        limit => Some(limit),
    };
    MemoryQos::new(pod, memory_of(container, List::Requests), limit, node)
}

/// Returns the memory QoS of a pod's cgroup, which is throttled only with pod-level resources.
pub(crate) fn of_pod_cgroup(pod: &Pod, node: &NodeSettings) -> Option<MemoryQos> {
    let has_pod_level = !of_pod(pod, List::Requests).is_empty() || !of_pod(pod, List::Limits).is_empty();
    let limit = (has_pod_level && is_limited(pod, "memory")).then(|| amount(&limits(pod), "memory").value());
    let request = amount(&requests(pod), "memory").value();
    (node.cgroup_version == CgroupVersion::V2).then(|| MemoryQos::new(pod, request, limit, node))
}

/// Returns the sums of the pods' protected memory.
pub fn protected_memory<'p>(active: impl IntoIterator<Item = &'p Pod>, node: &NodeSettings) -> MemoryQos {
    let mut total = MemoryQos::default();
    if node.memory.protects_requests {
        for own in active.into_iter().filter_map(|pod| of_pod_cgroup(pod, node)) {
            total.min_bytes = total.min_bytes.saturating_add(own.min_bytes);
            total.low_bytes = total.low_bytes.saturating_add(own.low_bytes);
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use engenho_apimachinery::quantity::Quantity;
    use serde_json::{Value, json};

    use super::*;
    use crate::cgroups::tiers;

    const MIB: i64 = 1 << 20;

    fn node() -> NodeSettings {
        let memory = |amount| [("memory".to_owned(), Quantity::parse(amount).unwrap())].into();
        NodeSettings {
            capacity: memory("8Gi"),
            allocatable: memory("1000Mi"),
            swap_bytes: 2_048 * MIB,
            cgroup_root: "/engenho".to_owned(),
            memory: MemoryPolicy {
                allows_swap: true,
                throttling_factor: Some(0.5),
                protects_requests: true,
            },
            ..NodeSettings::new(engenho_features::Features::V1_34)
        }
    }

    fn memory(request: &str, limit: &str) -> Value {
        json!({"requests": {"memory": request}, "limits": {"memory": limit}})
    }

    fn pod(class: &str, resources: Value) -> Pod {
        let spec = json!({"containers": [{"name": "c", "resources": resources}]});
        serde_json::from_value(json!({"spec": spec, "status": {"qosClass": class}})).unwrap()
    }

    fn first(pod: &Pod) -> &Container {
        &pods::spec(pod).containers[0]
    }

    fn in_mib(qos: MemoryQos) -> (i64, i64, Option<i64>) {
        let high = qos.high_bytes.map(|bytes| bytes / MIB);
        (qos.min_bytes / MIB, qos.low_bytes / MIB, high)
    }

    #[test]
    fn only_burstable_containers_below_their_limit_swap() {
        for (class, request, limit, expected_mib) in [
            ("Burstable", "1Gi", "2Gi", 256),
            ("Burstable", "1Gi", "0", 256),
            ("Burstable", "1Gi", "1Gi", 0),
            ("Burstable", "0", "1Gi", 0),
            ("Burstable", "9Gi", "10Gi", 0),
            ("Guaranteed", "1Gi", "0", 0),
        ] {
            let pod = pod(class, memory(request, limit));
            let bytes = swap_bytes(&pod, first(&pod), &node());
            assert_eq!(bytes, expected_mib * MIB, "{class} {request} {limit}");
        }
        let mut pod = pod("Burstable", memory("1Gi", "2Gi"));
        let mut by_default = node();
        by_default.memory = MemoryPolicy::default();
        assert_eq!(swap_bytes(&pod, first(&pod), &by_default), 0);
        assert_eq!(of_container(&pod, first(&pod), &by_default), MemoryQos::default());
        pod.spec.as_mut().unwrap().priority = Some(2_000_000_000);
        assert_eq!(swap_bytes(&pod, first(&pod), &node()), 0);
    }

    #[test]
    fn containers_are_protected_by_class_and_throttled_below_their_limit() {
        for (class, request, limit, expected) in [
            ("Guaranteed", "100Mi", "100Mi", (100, 0, None)),
            ("Burstable", "100Mi", "300Mi", (0, 100, Some(200))),
            ("Burstable", "100Mi", "0", (0, 100, Some(550))),
            ("BestEffort", "0", "0", (0, 0, Some(500))),
        ] {
            let pod = pod(class, memory(request, limit));
            assert_eq!(in_mib(of_container(&pod, first(&pod), &node())), expected);
            assert_eq!(of_pod_cgroup(&pod, &node()).unwrap().high_bytes, None);
        }
    }

    #[test]
    fn pod_level_limit_throttles_the_pod_and_not_its_containers() {
        let mut pod = pod("Burstable", json!({}));
        pod.spec.as_mut().unwrap().resources = serde_json::from_value(memory("100Mi", "300Mi")).unwrap();
        assert_eq!(of_container(&pod, first(&pod), &node()), MemoryQos::default());
        assert_eq!(of_pod_cgroup(&pod, &node()).map(in_mib), Some((0, 100, Some(200))));
    }

    #[test]
    fn every_ancestor_covers_the_protection_of_its_pods() {
        let pods = [
            pod("Guaranteed", memory("100Mi", "100Mi")),
            pod("Burstable", memory("30Mi", "0")),
        ];
        let tiers = tiers(&pods, &node());
        let found = tiers
            .iter()
            .map(|(name, values)| (name.as_str(), values.memory_qos.map(in_mib)));
        let expected = [
            ("/engenho/kubepods", Some((130, 30, None))),
            ("/engenho/kubepods/burstable", Some((0, 30, None))),
            ("/engenho/kubepods/besteffort", None),
            ("/engenho", Some((130, 30, None))),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }
}
