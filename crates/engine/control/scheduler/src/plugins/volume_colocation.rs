//! The part of VolumeRestrictions that upstream lacks: all pods of a claim of the built-in driver run on one node.
//!
//! Such a volume is attached to one node at a time, so a pod on any other node would wait for as long as the first
//! pods run. Terminating pods bind nobody, because the volume follows once they are gone.

use std::sync::Arc;

use crate::cluster::{Cluster, NodeInfo, PodInfo};
use crate::framework::{IncomingPod, Rejection};

/// The nodes that a pod's claims confine it to.
#[derive(Clone)]
pub(super) struct Colocation {
    /// Each node on which a claim is in use, with the reason for rejecting the other nodes.
    pins: Vec<(Arc<str>, String)>,
}

impl Colocation {
    /// Returns `None` if the pod has no claim of the built-in driver.
    pub(crate) fn new(cluster: &Cluster, pod: &IncomingPod<'_>) -> Option<Self> {
        let mut found = None;
        for claim in &pod.claims {
            let key = pod.claim_key(&claim.name);
            if !cluster.storage.is_built_in(&key) {
                continue;
            }
            let colocation = found.get_or_insert(Self { pins: Vec::new() });
            if let Some(node) = node_of_claim(cluster, pod, &key) {
                let reason = format!(
                    "node(s) could not share persistentvolumeclaim \"{}\" with its pods on node {} \
                     (all pods of this claim must run on one node)",
                    claim.name, node.name
                );
                colocation.pins.push((Arc::clone(&node.name), reason));
            }
        }
        found
    }

    /// Checks a node. Preemption cannot help, because it removes pods only from the node that is checked.
    pub(crate) fn check(&self, cluster: &Cluster, node: &NodeInfo) -> Result<(), Rejection> {
        if let Some((_, reason)) = self.pins.iter().find(|(name, _)| *name != node.name) {
            return Err(Rejection::unresolvable(reason.clone()));
        }
        if !cluster.runs_volumes(node.id) {
            return Err(Rejection::unresolvable(
                "node(s) could not run sized or replicated volumes (see `engenho doctor` there)",
            ));
        }
        Ok(())
    }
}

/// Returns the node of a claim's running pods, or else of its first live pod, or else of one that preempts others.
fn node_of_claim<'a>(cluster: &'a Cluster, pod: &IncomingPod<'_>, key: &str) -> Option<&'a NodeInfo> {
    let claim = cluster.storage.claims.get(key)?;
    // Upstream's rule admits only one pod.
    if claim.modes.contains("ReadWriteOncePod") {
        return None;
    }
    let volume = cluster.storage.volumes.get(&claim.volume);
    // A pod can bypass the scheduler, and land where it never gets the volume.
    let can_attach = |node: &&NodeInfo| {
        cluster.runs_volumes(node.id) && volume.is_none_or(|volume| volume.reached_from(&node.name, &node.labels))
    };
    let first = cluster
        .pods_of_claim(key)
        .filter(|user| !is_terminating(cluster, user))
        .filter_map(|user| Some((user, cluster.node(user.node)?)))
        // A node that gets a problem keeps the volumes that it has attached.
        .filter(|(user, node)| cluster.has_volumes(user) || can_attach(node))
        .min_by_key(|(user, _)| (!cluster.has_volumes(user), user.started_ms.unwrap_or(i64::MAX)));
    first.map(|(_, node)| node).or_else(|| {
        let uid = pod.pod.metadata.uid.as_deref().unwrap_or_default();
        cluster
            .all_nominees()
            .filter(|(_, nominee)| nominee.uid != uid && nominee.class.priority >= pod.class.priority)
            .filter(|(_, nominee)| nominee.claims.iter().any(|claim| **claim == *key))
            .find_map(|(node, _)| cluster.node_named(node).filter(can_attach))
    })
}

fn is_terminating(cluster: &Cluster, pod: &PodInfo) -> bool {
    cluster.classes.get(pod.class).is_some_and(|row| row.class.leaving)
}

/// Returns the node on which a terminating pod still has a claim's volume. A new pod can start there without waiting.
pub(super) fn releasing_node(cluster: &Cluster, claim: &str) -> Option<String> {
    if !cluster.storage.is_built_in(claim) {
        return None;
    }
    let user = cluster
        .pods_of_claim(claim)
        .find(|user| is_terminating(cluster, user))?;
    Some(cluster.node(user.node)?.name.to_string())
}
