//! Ranking of Pods for deletion on scale-down (upstream's `ActivePodsWithRanks`).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::Pod;

use crate::pods;

/// Annotation with a Pod's deletion cost: an integer, 0 by default. Lower costs are deleted first.
const COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Sort key, most significant field first. The smallest is deleted first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_bound: bool,
    phase: u8,
    is_ready: bool,
    /// Upstream lacks this criterion, and so may delete an available Pod before one that is not yet available.
    is_available: bool,
    cost: i32,
    neighbours: Reverse<usize>,
    ready_for: u32,
    restarts: Reverse<(i32, i32)>,
    age: u32,
    uid: String,
}

/// Removes and returns the `count` Pods to delete. `neighbours` is the number of related Pods on each node; Pods on
/// more crowded nodes are deleted first.
pub(crate) fn victims(
    pods: &mut Vec<Arc<Pod>>,
    count: usize,
    neighbours: &BTreeMap<String, usize>,
    min_ready_s: i32,
    now_unix_ms: u64,
) -> Vec<Arc<Pod>> {
    let count = count.min(pods.len());
    if count < pods.len() {
        pods.sort_by_cached_key(|pod| rank(pod, neighbours, min_ready_s, now_unix_ms));
    }
    pods.drain(..count).collect()
}

fn rank(pod: &Pod, neighbours: &BTreeMap<String, usize>, min_ready_s: i32, now_unix_ms: u64) -> Rank {
    let node = pods::node(pod);
    let is_ready = pods::is_ready(pod);
    let age = |since: u64| magnitude(now_unix_ms.saturating_sub(since));
    Rank {
        is_bound: !node.is_empty(),
        phase: match pods::phase(pod) {
            "Pending" => 0,
            "Unknown" => 1,
            _ => 2,
        },
        is_ready,
        is_available: pods::is_available(pod, min_ready_s, now_unix_ms),
        cost: cost(pod),
        neighbours: Reverse(neighbours.get(node).copied().unwrap_or(0)),
        ready_for: pods::ready_since(pod).map_or(0, age),
        restarts: Reverse(restarts(pod)),
        age: pod
            .metadata
            .creation_timestamp
            .as_ref()
            .map_or(0, |created| age(times::unix_ms(created))),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
    }
}

/// Buckets an age logarithmically. Otherwise the youngest of similarly aged Pods, which tend to be colocated, would
/// always be deleted.
fn magnitude(age_ms: u64) -> u32 {
    u64::BITS - age_ms.leading_zeros()
}

fn cost(pod: &Pod) -> i32 {
    let text = pod
        .metadata
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.get(COST));
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns the highest restart count of any container, and that of any sidecar.
fn restarts(pod: &Pod) -> (i32, i32) {
    let Some(status) = &pod.status else { return (0, 0) };
    let most = |statuses: &Option<Vec<k8s_openapi::api::core::v1::ContainerStatus>>, counts: &dyn Fn(&str) -> bool| {
        let counted = statuses.iter().flatten().filter(|container| counts(&container.name));
        counted.map(|container| container.restart_count).max().unwrap_or(0)
    };
    let inits = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.init_containers.as_deref())
        .unwrap_or_default();
    let is_sidecar = |name: &str| {
        let mut inits = inits.iter();
        inits.any(|init| init.name == name && init.restart_policy.as_deref() == Some("Always"))
    };
    (
        most(&status.container_statuses, &|_| true),
        most(&status.init_container_statuses, &is_sidecar),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pods::samples::pod;

    fn first(pods: &[Pod], neighbours: &[(&str, usize)], min_ready_s: i32) -> String {
        let neighbours = neighbours
            .iter()
            .map(|(node, count)| ((*node).to_owned(), *count))
            .collect();
        let mut pods: Vec<_> = pods.iter().cloned().map(Arc::new).collect();
        let gone = victims(&mut pods, 1, &neighbours, min_ready_s, 10_000_000);
        gone[0].metadata.name.clone().unwrap()
    }

    #[test]
    fn least_useful_pods_are_deleted_first() {
        let running = |name: &str, since: u64| pod(name, "n", "Running", Some(since));
        let with = |name: &str, cost: &str| {
            let mut pod = running(name, 1);
            pod.metadata.annotations = Some([(COST.to_owned(), cost.to_owned())].into());
            pod
        };
        assert_eq!(
            first(
                &[pod("bound", "n", "Pending", None), pod("free", "", "Pending", None)],
                &[],
                0
            ),
            "free"
        );
        assert_eq!(
            first(&[running("a", 1), pod("pending", "n", "Pending", None)], &[], 0),
            "pending"
        );
        assert_eq!(
            first(&[running("a", 1), pod("unready", "n", "Running", None)], &[], 0),
            "unready"
        );
        assert_eq!(
            first(&[with("dear", "5"), with("cheap", "-5"), running("a", 1)], &[], 0),
            "cheap"
        );
        assert_eq!(first(&[running("old", 1), running("young", 9_990)], &[], 0), "young");
        let elsewhere = pod("crowded", "m", "Running", Some(1));
        assert_eq!(
            first(&[running("alone", 9_999), elsewhere], &[("n", 1), ("m", 3)], 0),
            "crowded"
        );
        let dear = |since: u64| {
            let mut pod = with("young", "5");
            pod.status = running("", since).status;
            pod
        };
        assert_eq!(first(&[running("available", 1), dear(9_995)], &[], 10), "young");
        assert_eq!(first(&[running("available", 1), dear(9_995)], &[], 0), "available");
    }

    #[test]
    fn count_above_the_total_selects_all_pods() {
        let mut pods = vec![Arc::new(pod("a", "n", "Running", Some(1)))];
        assert_eq!(victims(&mut pods, 5, &BTreeMap::new(), 0, 0).len(), 1);
        assert!(pods.is_empty());
    }
}
