//! The choice of a workload's pod that moves to a machine with fewer of its replicas.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Volume};

use crate::pod_failover::plan::{is_serving, switch};
use crate::pods::node_of;

/// The annotation by which a pod tells the cluster autoscaler, and engenho, to leave it where it is.
const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";

/// Where the data of a claim is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    /// On the node, or unknown.
    Local,
    /// One node at a time can mount it.
    Exclusive,
    Shared,
}

/// The active pods of one controller.
pub(super) struct Replicas {
    pub pods: Vec<Arc<Pod>>,
    pub desired: usize,
    /// True if a pod ends before its replacement is created, as in a StatefulSet.
    pub is_sequential: bool,
}

fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

fn claim_of(volume: &Volume) -> Option<&str> {
    Some(&volume.persistent_volume_claim.as_ref()?.claim_name)
}

impl Replicas {
    fn counts(&self) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        for node in self.pods.iter().map(|pod| node_of(pod)).filter(|node| !node.is_empty()) {
            *counts.entry(node).or_default() += 1;
        }
        counts
    }

    /// Returns a number that every useful move lowers, so moves cannot go on for ever.
    pub(super) fn crowding(&self) -> usize {
        self.counts().values().map(|count| count * count).sum()
    }

    /// Returns true if exactly the desired pods exist, and all are ready.
    pub(super) fn is_settled(&self) -> bool {
        self.pods.len() == self.desired && self.pods.iter().all(|pod| is_serving(pod))
    }

    /// Returns the newest pod that can move, of the node with the most replicas, if a usable node has two fewer.
    pub(super) fn candidate(&self, usable: &BTreeSet<String>, storage: &dyn Fn(&str) -> Storage) -> Option<&Arc<Pod>> {
        let counts = self.counts();
        let count = |node: &str| counts.get(node).copied().unwrap_or(0);
        let fewest = match usable.len() > counts.len() {
            true => 0,
            false => usable.iter().map(|node| count(node)).min()?,
        };
        let mut crowded = Vec::from_iter(self.pods.iter().filter(|pod| count(node_of(pod)) >= fewest + 2));
        crowded.sort_by_key(|pod| Reverse((count(node_of(pod)), pod.metadata.creation_timestamp.clone())));
        crowded.into_iter().find(|pod| self.can_move(pod, storage))
    }

    /// Returns true if the pod's replacement has fewer replicas beside it on each of the nodes that it may get.
    pub(super) fn is_improved(&self, pod: &Pod, destinations: &[String]) -> bool {
        let counts = self.counts();
        let count = |node: &str| counts.get(node).copied().unwrap_or(0);
        !destinations.is_empty() && destinations.iter().all(|node| count(node) + 2 <= count(node_of(pod)))
    }

    fn can_move(&self, pod: &Pod, storage: &dyn Fn(&str) -> Storage) -> bool {
        let annotations = pod.metadata.annotations.as_ref();
        let is_held = annotations
            .and_then(|all| all.get(SAFE_TO_EVICT))
            .is_some_and(|value| value == "false");
        let has_devices = pod
            .spec
            .iter()
            .flat_map(|spec| &spec.resource_claims)
            .any(|claims| !claims.is_empty());
        let mut containers = pod
            .spec
            .iter()
            .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let has_local_image = containers.any(|container| container.image_pull_policy.as_deref() == Some("Never"));
        let users = |claim: &str| {
            let uses = |other: &&Arc<Pod>| volumes(other).any(|volume| claim_of(volume) == Some(claim));
            self.pods.iter().filter(uses).count()
        };
        let follows = |volume: &Volume| match claim_of(volume) {
            Some(claim) => match storage(claim) {
                Storage::Local => false,
                Storage::Exclusive => self.is_sequential && users(claim) == 1,
                Storage::Shared => true,
            },
            None => {
                volume.config_map.is_some()
                    || volume.secret.is_some()
                    || volume.projected.is_some()
                    || volume.downward_api.is_some()
                    || volume.image.is_some()
                    || volume.nfs.is_some()
                    || volume.csi.as_ref().is_some_and(|csi| csi.read_only == Some(true))
            }
        };
        !is_held
            && !has_devices
            && !has_local_image
            && switch(&pod.metadata) != Some(false)
            && volumes(pod).all(follows)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns ready pods on these nodes, each with the volume that `volume` returns for its number.
    fn replicas(nodes: &str, volume: impl Fn(usize) -> Value) -> Replicas {
        let pod = |(number, node): (usize, char)| {
            let pod = json!({
                "spec": {"nodeName": node, "containers": [], "volumes": [volume(number)]},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]},
            });
            Arc::new(serde_json::from_value(pod).unwrap())
        };
        Replicas {
            pods: nodes.chars().enumerate().map(pod).collect(),
            desired: nodes.len(),
            is_sequential: false,
        }
    }

    fn stateless(nodes: &str) -> Replicas {
        replicas(nodes, |_| json!({"name": "v", "configMap": {"name": "c"}}))
    }

    fn source<'a>(replicas: &'a Replicas, usable: &str, storage: Storage) -> Option<&'a str> {
        let usable = usable.chars().map(String::from).collect();
        replicas.candidate(&usable, &|_| storage).map(|pod| node_of(pod))
    }

    #[test]
    fn pod_leaves_only_a_node_with_two_replicas_more_than_another() {
        for (nodes, usable, expected) in [
            ("a", "abc", None),
            ("ab", "abc", None),
            ("aab", "ab", None),
            ("aa", "a", None),
            ("aa", "ab", Some("a")),
            ("aabbb", "abc", Some("b")),
            ("aaabbc", "abc", Some("a")),
        ] {
            assert_eq!(source(&stateless(nodes), usable, Storage::Local), expected, "{nodes}");
        }
    }

    #[test]
    fn pod_with_local_data_stays() {
        for volume in [
            json!({"name": "v", "emptyDir": {}}),
            json!({"name": "v", "hostPath": {"path": "/a"}}),
        ] {
            assert_eq!(source(&replicas("aa", |_| volume.clone()), "ab", Storage::Shared), None);
        }
        let claim = |name: usize| json!({"name": "v", "persistentVolumeClaim": {"claimName": name.to_string()}});
        for (is_own, is_sequential, storage, expected) in [
            (true, true, Storage::Local, None),
            (true, true, Storage::Exclusive, Some("a")),
            (true, false, Storage::Exclusive, None),
            (false, true, Storage::Exclusive, None),
            (false, false, Storage::Shared, Some("a")),
        ] {
            let mut replicas = replicas("aa", |number| claim(if is_own { number } else { 0 }));
            replicas.is_sequential = is_sequential;
            assert_eq!(source(&replicas, "ab", storage), expected);
        }
    }

    #[test]
    fn pod_that_never_pulls_its_image_stays() {
        let mut replicas = stateless("aa");
        for pod in &mut replicas.pods {
            let container = serde_json::from_value(json!({"name": "c", "imagePullPolicy": "Never"})).unwrap();
            Arc::make_mut(pod).spec.as_mut().unwrap().containers.push(container);
        }
        assert_eq!(source(&replicas, "ab", Storage::Local), None);
    }

    #[test]
    fn move_must_help_on_every_node_that_the_scheduler_may_choose() {
        let replicas = stateless("aab");
        let is_improved = |nodes: &str| {
            let nodes = Vec::from_iter(nodes.chars().map(String::from));
            replicas.is_improved(&replicas.pods[0], &nodes)
        };
        assert_eq!(
            ["c", "cd", "bc", "a", ""].map(is_improved),
            [true, true, false, false, false]
        );
        assert!(stateless("abc").crowding() < replicas.crowding());
    }
}
