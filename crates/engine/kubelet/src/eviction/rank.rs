//! Ranking of pods for node-pressure eviction, and the eviction message.

use std::cmp::Reverse;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_podspec::requests;
use k8s_openapi::api::core::v1::Pod;

use super::plan::Signal;
use crate::stats::{ContainerStats, PodStats};

/// A pod that may be evicted.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Candidate {
    pub uid: String,
    pub priority: i32,
    pub memory: Usage,
    pub disk: Usage,
    pub inodes: u64,
    pub processes: u64,
    /// Name, memory usage and disk usage of each container.
    pub containers: Vec<(String, Usage, Usage)>,
}

/// Usage and request of one resource, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub used: u64,
    pub requested: u64,
}

impl Usage {
    fn new(used: Option<u64>, requested: &Amounts, resource: &str) -> Self {
        let requested = requested.get(resource).map_or(0, |amount| amount.value());
        Self {
            used: used.unwrap_or(0),
            requested: u64::try_from(requested).unwrap_or(0),
        }
    }

    fn is_over(self) -> bool {
        self.used > self.requested
    }

    fn excess(self) -> i128 {
        i128::from(self.used) - i128::from(self.requested)
    }
}

impl Candidate {
    /// Returns whether the pod takes enough of a disk for its eviction to matter at this threshold.
    pub(crate) fn adds_to(&self, signal: Signal, threshold: u64) -> bool {
        match signal {
            Signal::NodefsInodesFree | Signal::ImagefsInodesFree => self.inodes > (threshold / 8).min(10_000),
            _ => self.disk.excess() > i128::from((threshold / 8).min(256 << 20)),
        }
    }

    /// Builds a candidate from a pod and its stats, if any.
    pub(crate) fn new(pod: &Pod, stats: Option<&PodStats>) -> Self {
        let requested = requests(pod);
        let memory = stats.and_then(|stats| stats.memory.as_ref()?.working_set_bytes);
        let ephemeral = stats.and_then(|stats| stats.ephemeral_storage.as_ref());
        let containers = stats.into_iter().flat_map(|stats| &stats.containers);
        let containers = containers.map(|container| {
            let requested = of_container(pod, &container.name);
            let memory = container.memory.as_ref().and_then(|memory| memory.working_set_bytes);
            let memory = Usage::new(memory, &requested, "memory");
            (
                container.name.clone(),
                memory,
                Usage::new(Some(disk_of(container)), &requested, "ephemeral-storage"),
            )
        });
        Self {
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            priority: pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0),
            memory: Usage::new(memory, &requested, "memory"),
            disk: Usage::new(ephemeral.and_then(|fs| fs.used_bytes), &requested, "ephemeral-storage"),
            inodes: ephemeral.and_then(|fs| fs.inodes_used).unwrap_or(0),
            processes: stats
                .and_then(|stats| stats.process_stats.as_ref())
                .map_or(0, |stats| stats.process_count),
            containers: containers.collect(),
        }
    }
}

/// Returns the bytes of a container's writable layer and logs.
pub(super) fn disk_of(container: &ContainerStats) -> u64 {
    let parts = [&container.rootfs, &container.logs];
    parts.into_iter().flatten().filter_map(|fs| fs.used_bytes).sum()
}

fn of_container(pod: &Pod, name: &str) -> Amounts {
    let found = crate::pods::container(pod, name);
    let requests = found.and_then(|container| container.resources.clone()?.requests);
    let all = requests.into_iter().flatten();
    all.filter_map(|(name, amount)| Some((name, Quantity::parse(amount.0.trim()).ok()?)))
        .collect()
}

/// Returns the pod to evict first. Pods are ranked by whether usage exceeds requests, then by lowest priority, then by
/// the largest excess.
pub(super) fn first(candidates: Vec<Candidate>, signal: Signal) -> Option<Candidate> {
    candidates.into_iter().min_by_key(|one| {
        let (is_over, excess) = match signal {
            Signal::MemoryAvailable => (one.memory.is_over(), one.memory.excess()),
            Signal::PidAvailable => (true, i128::from(one.processes)),
            Signal::NodefsInodesFree | Signal::ImagefsInodesFree => (true, i128::from(one.inodes)),
            Signal::NodefsAvailable | Signal::ImagefsAvailable => (one.disk.is_over(), one.disk.excess()),
        };
        (!is_over, one.priority, Reverse(excess))
    })
}

/// Returns upstream's status message for an evicted pod.
pub(super) fn message(pod: &Candidate, signal: Signal, threshold: u64, available: u64) -> String {
    let resource = signal.resource();
    let is_bytes = matches!(
        signal,
        Signal::MemoryAvailable | Signal::NodefsAvailable | Signal::ImagefsAvailable
    );
    let (threshold, available) = if is_bytes {
        (bytes(threshold), bytes(available))
    } else {
        (threshold.to_string(), available.to_string())
    };
    let mut message =
        format!("The node was low on resource: {resource}. Threshold quantity: {threshold}, available: {available}. ");
    for (name, memory, disk) in &pod.containers {
        let own = match signal {
            Signal::MemoryAvailable => memory,
            Signal::NodefsAvailable | Signal::ImagefsAvailable => disk,
            _ => continue,
        };
        if own.is_over() {
            let (used, requested) = (bytes(own.used), bytes(own.requested));
            message += &format!(
                "Container {name} was using {used}, request is {requested}, has larger consumption of {resource}. "
            );
        }
    }
    message
}

/// Formats bytes as upstream does: in the largest unit that needs no fraction.
pub(super) fn bytes(number: u64) -> String {
    if number == 0 {
        return "0".to_owned();
    }
    // Kibibytes are precise enough, and make the quantity use binary suffixes.
    let kibi = Quantity::parse(&format!("{}Ki", number.div_ceil(1024)));
    kibi.map_or_else(|_| number.to_string(), |amount| amount.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, priority: i32, used: u64, requested: u64) -> Candidate {
        Candidate {
            uid: uid.to_owned(),
            priority,
            memory: Usage { used, requested },
            containers: vec![("c".to_owned(), Usage { used, requested }, Usage::default())],
            ..Candidate::default()
        }
    }

    #[test]
    fn low_priority_pods_over_their_requests_are_evicted_first() {
        let all = [
            pod("modest", 0, 50, 100),
            pod("important", 1000, 900, 100),
            pod("greedy", 0, 300, 100),
            pod("greedier", 0, 301, 100),
        ];
        let mut left = all.to_vec();
        let mut order = Vec::new();
        while let Some(next) = first(left.clone(), Signal::MemoryAvailable) {
            left.retain(|one| one.uid != next.uid);
            order.push(next.uid);
        }
        assert_eq!(order, ["greedier", "greedy", "important", "modest"]);
    }

    #[test]
    fn pod_within_its_request_or_with_few_files_adds_nothing() {
        let adds = |used, requested, inodes, signal| {
            let disk = Usage { used, requested };
            let pod = Candidate {
                disk,
                inodes,
                ..Candidate::default()
            };
            pod.adds_to(signal, 800)
        };
        assert!(adds(101, 0, 0, Signal::NodefsAvailable) && adds(0, 0, 101, Signal::NodefsInodesFree));
        assert!(!adds(100, 0, 999, Signal::NodefsAvailable) && !adds(999, 999, 0, Signal::NodefsAvailable));
        assert!(!adds(999, 0, 100, Signal::NodefsInodesFree));
    }

    #[test]
    fn eviction_message_names_the_container_over_its_request() {
        let text = message(
            &pod("a", 0, 300 << 20, 100 << 20),
            Signal::MemoryAvailable,
            100 << 20,
            50 << 20,
        );
        let expected = "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. Container c was \
                        using 300Mi, request is 100Mi, has larger consumption of memory. ";
        assert_eq!(text, expected);
    }
}
