//! The rules for moving one pod off a failing node.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Pod, PodSpec, ReplicationController, Toleration, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use revoada_core::health::Cause;
use serde_json::{Value, json};

use crate::pods::{is_terminal, phase};
use crate::replacement::plan::{self as replacement, RELEASED};

/// Annotation that is `"true"` on `kube-system` while failover is on. `"false"` exempts a Namespace or a pod.
const SWITCH: &str = "engenho.io/pod-failover";
const INDEX_FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// The `tolerationSeconds` that DefaultTolerationSeconds adds.
const DEFAULT_TOLERATION_S: i64 = 300;

/// The reason for vacating a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The member is silent, and not merely restarting.
    Dead,
    Unhealthy(Cause),
}

impl Fault {
    /// Returns the reason of the `DisruptionTarget` condition.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Dead => "MachineDown",
            Self::Unhealthy(cause) => cause.name(),
        }
    }

    /// Returns the predicate of a sentence about the Node.
    pub(crate) fn predicate(self) -> &'static str {
        match self {
            Self::Dead => "is down",
            Self::Unhealthy(cause) => cause.predicate(),
        }
    }

    /// Returns the key of the `NoSchedule` taint that the Node gets for this fault.
    pub(crate) fn taint(self) -> &'static str {
        match self {
            Self::Dead => UNREACHABLE,
            Self::Unhealthy(cause) if cause.is_network() => "node.kubernetes.io/network-unavailable",
            Self::Unhealthy(_) => NOT_READY,
        }
    }

    /// Returns the keys of the `NoExecute` tolerations by which a pod asks to stay.
    fn tolerated_as(self) -> &'static [&'static str] {
        match self {
            Self::Dead => &[UNREACHABLE],
            Self::Unhealthy(_) => &[NOT_READY, UNREACHABLE],
        }
    }
}

/// A controller that replaces its pods on any node.
pub(super) enum Owner {
    ReplicaSet(Arc<ReplicaSet>, Option<Arc<Deployment>>),
    ReplicationController(Arc<ReplicationController>),
    Job(Arc<Job>),
}

impl Owner {
    pub(crate) fn metadata(&self) -> &ObjectMeta {
        match self {
            Self::ReplicaSet(set, _) => &set.metadata,
            Self::ReplicationController(controller) => &controller.metadata,
            Self::Job(job) => &job.metadata,
        }
    }

    fn template(&self) -> Option<&PodSpec> {
        match self {
            Self::ReplicaSet(set, _) => set.spec.template.as_ref()?.spec.as_ref(),
            Self::ReplicationController(controller) => controller.spec.as_ref()?.template.as_ref()?.spec.as_ref(),
            Self::Job(job) => job.spec.as_ref()?.template.spec.as_ref(),
        }
    }

    fn is_recreated(&self) -> bool {
        let Self::ReplicaSet(_, Some(deployment)) = self else {
            return false;
        };
        let strategy = deployment.spec.strategy.as_ref();
        strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some("Recreate"))
    }

    /// Returns whether a pod can be released from this owner, and may run beside its replacement.
    fn can_surge(&self) -> bool {
        matches!(self, Self::ReplicaSet(set, Some(deployment)) if replacement::can_surge(set, deployment))
    }
}

/// The other pods of a pod's controller.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Siblings {
    /// Ready pods on healthy nodes.
    pub healthy: usize,
    /// Ready pods on unhealthy members that are not about to move.
    pub degraded: usize,
    /// Pods that are about to move.
    pub moving: usize,
}

/// A pod on a failing node.
pub(super) struct Candidate<'a> {
    pub pod: &'a Pod,
    pub owner: Option<&'a Owner>,
    pub siblings: Siblings,
    pub fault: Fault,
    pub lasted_ms: u64,
    /// Returns whether several nodes can mount the claim of this name.
    pub is_shared: &'a dyn Fn(&str) -> bool,
}

/// The way in which a pod makes its controller replace it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Move {
    Delete,
    /// Delete it if its PodDisruptionBudget allows.
    Evict,
    /// Take it out of its ReplicaSet, and evict it once a replacement is ready.
    Release,
}

/// The reason why a pod does not move now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stay {
    /// The reason needs no Event.
    Quietly,
    Because(&'static str),
}

fn annotation<'m>(metadata: &'m ObjectMeta, key: &str) -> Option<&'m str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Returns the value of the switch on a Namespace or a pod. A value that is not understood moves nothing.
pub(crate) fn switch(metadata: &ObjectMeta) -> Option<bool> {
    let value = annotation(metadata, SWITCH)?.trim().to_ascii_lowercase();
    Some(matches!(value.as_str(), "true" | "yes" | "on" | "1"))
}

/// Returns whether a pod is neither terminal nor terminating.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.metadata.deletion_timestamp.is_none()
}

/// Returns whether a pod is active and ready.
pub(crate) fn is_serving(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    is_active(pod) && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

impl Candidate<'_> {
    /// Decides on the pod, provided that its replacement fits elsewhere.
    pub(crate) fn decide(&self) -> Result<Move, Stay> {
        let (metadata, spec) = (&self.pod.metadata, self.pod.spec.as_ref().ok_or(Stay::Quietly)?);
        let controller = engenho_controller_runtime::controller_of(metadata).map(|owner| owner.kind.as_str());
        let is_of_node = matches!(controller, Some("DaemonSet" | "Node"));
        if !is_active(self.pod) || is_of_node || switch(metadata) == Some(false) || released(self.pod).is_some() {
            return Err(Stay::Quietly);
        }
        let mut claims = spec
            .volumes
            .iter()
            .flatten()
            .filter_map(|it| it.persistent_volume_claim.as_ref());
        if claims.any(|claim| claim.read_only != Some(true) || !(self.is_shared)(&claim.claim_name)) {
            return Err(match self.fault {
                Fault::Unhealthy(cause) if cause.is_network() => {
                    Stay::Because("it has a claim, and volumes do not fail over for a network fault")
                }
                // Volume failover decides on these pods, and reports on them.
                _ => Stay::Quietly,
            });
        }
        let owner = self.owner.ok_or(Stay::Because(match controller {
            Some("StatefulSet") => "a StatefulSet never runs two pods of one name",
            _ => "no ReplicaSet, ReplicationController or Job would replace it",
        }))?;
        let template = owner.template().ok_or(Stay::Quietly)?;
        let is_pinned = template.node_name.as_ref().is_some_and(|name| !name.is_empty());
        let has_devices = spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty());
        let has_state = !spec.volumes.iter().flatten().all(is_stateless);
        refuse_if(is_pinned, "its template sets nodeName")?;
        refuse_if(has_devices, "it has a ResourceClaim")?;
        refuse_if(
            has_state,
            "it has a volume that is on the node, or that it could still write to",
        )?;
        refuse_if(owner.is_recreated(), "its Deployment has the strategy Recreate")?;
        self.check_tolerations(spec, template)?;
        match (owner, self.fault) {
            (Owner::Job(job), _) => self.check_job(job)?,
            (_, Fault::Unhealthy(_)) if is_serving(self.pod) && self.siblings.healthy == 0 => {
                if owner.can_surge() {
                    return Ok(Move::Release);
                }
                refuse_if(
                    self.siblings.degraded == 0,
                    "it is the last ready pod of its controller",
                )?;
            }
            _ => {}
        }
        Ok(if self.fault == Fault::Dead {
            Move::Delete
        } else {
            Move::Evict
        })
    }

    /// Honours all tolerations but those that DefaultTolerationSeconds has added.
    fn check_tolerations(&self, spec: &PodSpec, template: &PodSpec) -> Result<(), Stay> {
        for key in self.fault.tolerated_as() {
            let applies = |it: &&Toleration| {
                ["", key].contains(&it.key.as_deref().unwrap_or_default())
                    && matches!(it.effect.as_deref(), None | Some("" | "NoExecute"))
            };
            let is_written = template.tolerations.iter().flatten().any(|it| applies(&it));
            for toleration in spec.tolerations.iter().flatten().filter(applies) {
                let Some(seconds) = toleration.toleration_seconds else {
                    return Err(Stay::Because("it tolerates a failed node"));
                };
                if !is_written && seconds == DEFAULT_TOLERATION_S {
                    continue;
                }
                // Taint eviction keeps the time for a dead machine.
                if self.fault == Fault::Dead || self.lasted_ms / 1000 < u64::try_from(seconds).unwrap_or(0) {
                    return Err(Stay::Quietly);
                }
            }
        }
        Ok(())
    }

    /// A deleted pod counts as a failure of its Job, and loses its work.
    fn check_job(&self, job: &Job) -> Result<(), Stay> {
        let spec = job.spec.as_ref().ok_or(Stay::Quietly)?;
        let awaits_end = spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some();
        refuse_if(awaits_end, "its Job replaces only pods that have ended")?;
        let is_working = phase(self.pod) == "Running" && matches!(self.fault, Fault::Unhealthy(it) if !it.is_disk());
        refuse_if(is_working, "it belongs to a Job, and may still finish")?;
        let failed = job.status.as_ref().map_or(0, |status| {
            let uncounted = status
                .uncounted_terminated_pods
                .as_ref()
                .and_then(|it| it.failed.as_ref());
            i64::from(status.failed.unwrap_or(0)) + uncounted.map_or(0, Vec::len) as i64
        });
        let index_failures = annotation(&self.pod.metadata, INDEX_FAILURES).and_then(|text| text.parse::<i32>().ok());
        let is_spent = spec
            .backoff_limit
            .is_some_and(|limit| failed + self.siblings.moving as i64 >= i64::from(limit))
            || spec
                .backoff_limit_per_index
                .is_some_and(|limit| index_failures.unwrap_or(0) >= limit);
        refuse_if(is_spent, "its Job would exceed its backoff limit")
    }
}

fn refuse_if(condition: bool, reason: &'static str) -> Result<(), Stay> {
    if condition { Err(Stay::Because(reason)) } else { Ok(()) }
}

/// Returns whether a replacement gets an equivalent volume, which the old pod cannot change. Claims are checked apart.
fn is_stateless(volume: &Volume) -> bool {
    volume.empty_dir.is_some()
        || volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
        || volume.image.is_some()
        || volume.persistent_volume_claim.is_some()
        || volume.csi.as_ref().is_some_and(|csi| csi.read_only == Some(true))
        || volume.nfs.as_ref().is_some_and(|nfs| nfs.read_only == Some(true))
}

/// Returns the patch of [`Move::Release`]. The ReplicaSet stays an owner, so that the pod is deleted with it.
pub(super) fn release_patch(pod: &Pod, fault: Fault) -> Value {
    replacement::release_patch(pod, &json!({RELEASED: fault.reason()}))
}

/// Returns the ReplicaSet and the fault of a released pod that is not terminating yet.
pub(super) fn released(pod: &Pod) -> Option<(&OwnerReference, Fault)> {
    let metadata = &pod.metadata;
    let reason = annotation(metadata, RELEASED).filter(|_| metadata.deletion_timestamp.is_none())?;
    if replacement::is_planned_release(pod) {
        return None;
    }
    let cause = Cause::from_name(reason);
    let mut owners = metadata.owner_references.iter().flatten();
    let set = owners.find(|owner| owner.kind == "ReplicaSet" && owner.controller == Some(false))?;
    Some((set, Fault::Unhealthy(cause.unwrap_or(Cause::Unhealthy))))
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
