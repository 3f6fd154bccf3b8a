//! The pods of a machine that is being drained: where each can go (`fit`), and how it gets there (`plan`).

mod fit;
pub(crate) mod plan;

use std::net::IpAddr;

use engenho_apimachinery::maintenance::{DRAINED, RETIRING, has};
use engenho_features::Features;
use engenho_lifecycle::replacement::workload_of;
use engenho_volume_api::Volume;
use engenho_volumes::users::volumes;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, PodCondition};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The objects that a drain depends on.
pub(crate) struct Snapshot {
    pub features: Features,
    pub nodes: Vec<Node>,
    pub pods: Vec<Pod>,
    pub sets: Vec<ReplicaSet>,
    pub deployments: Vec<Deployment>,
    pub budgets: Vec<PodDisruptionBudget>,
    pub claims: Vec<PersistentVolumeClaim>,
    pub persistent_volumes: Vec<PersistentVolume>,
    pub volumes: Vec<Volume>,
    /// The virtual IPs, each with its holder.
    pub addresses: Vec<(IpAddr, String)>,
}

impl Snapshot {
    pub(crate) fn node(&self, wanted: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| name(&node.metadata) == wanted)
    }

    pub(crate) fn addresses_of(&self, node: &str) -> Vec<IpAddr> {
        let held = self.addresses.iter().filter(|(_, holder)| holder == node);
        held.map(|(address, _)| *address).collect()
    }

    /// Returns the pods on a node that have not finished.
    fn pods_on(&self, node: &str) -> Vec<&Pod> {
        let is_there = |pod: &&Pod| node_of(pod) == node && !is_finished(pod);
        self.pods.iter().filter(is_there).collect()
    }

    /// Returns the pods of a workload that have not finished.
    fn pods_of(&self, workload: &str) -> Vec<&Pod> {
        let is_owned = |pod: &&Pod| workload_of(pod).is_some_and(|owner| owner.uid == workload) && !is_finished(pod);
        self.pods.iter().filter(is_owned).collect()
    }

    /// Returns a pod's claims. One that is not bound has no PersistentVolume.
    fn claims_of(&self, pod: &Pod) -> Vec<(&PersistentVolumeClaim, Option<&PersistentVolume>)> {
        let mut found = Vec::new();
        for source in volumes(pod).iter().filter_map(|it| it.persistent_volume_claim.as_ref()) {
            let Some(claim) = self.claims.iter().find(|claim| {
                claim.metadata.namespace == pod.metadata.namespace && name(&claim.metadata) == source.claim_name
            }) else {
                continue;
            };
            let bound = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
            let mut all = self.persistent_volumes.iter();
            found.push((claim, all.find(|volume| volume.metadata.name.as_deref() == bound)));
        }
        found
    }
}

fn name(metadata: &ObjectMeta) -> &str {
    metadata.name.as_deref().unwrap_or_default()
}

/// Returns `NAMESPACE/NAME`.
pub(crate) fn title(metadata: &ObjectMeta) -> String {
    format!(
        "{}/{}",
        metadata.namespace.as_deref().unwrap_or_default(),
        name(metadata)
    )
}

pub(crate) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}

pub(crate) fn is_drained(node: &Node) -> bool {
    is_cordoned(node) && has(&node.metadata.annotations, DRAINED)
}

fn node_of(pod: &Pod) -> &str {
    let spec = pod.spec.as_ref();
    spec.and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

fn condition<'a>(pod: &'a Pod, wanted: &str) -> Option<&'a PodCondition> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == wanted)
}

fn is_finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Returns whether a pod is ready, and not about to stop.
fn is_serving(pod: &Pod) -> bool {
    let is_ready = condition(pod, "Ready").is_some_and(|ready| ready.status == "True");
    is_ready && !is_terminating(pod) && !has(&pod.metadata.annotations, RETIRING)
}

fn is_unschedulable(pod: &Pod) -> bool {
    condition(pod, "PodScheduled").is_some_and(|it| it.reason.as_deref() == Some("Unschedulable"))
}
