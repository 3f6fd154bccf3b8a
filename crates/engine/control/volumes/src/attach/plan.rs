//! Attach and detach decisions for one node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::{EventKind, reference};
use k8s_openapi::api::core::v1::{AttachedVolume, Node, PersistentVolume, Pod};
use k8s_openapi::api::storage::v1::{VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use revoada_core::health::Cause;

use super::names;
use crate::events::PlannedEvent;
use crate::storage::{is_terminating, name, uid};

/// Time after which a volume is force-detached from a NotReady node that may still have it mounted.
pub(super) const UNMOUNT_MAX_MS: u64 = 6 * 60 * 1000;
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// A volume that Pods on the node need.
#[derive(Debug, Clone)]
pub(super) struct Wanted {
    pub driver: String,
    pub handle: String,
    /// Name of the PersistentVolume.
    pub volume: String,
    /// The Pods on this node that use the volume.
    pub pods: Vec<Arc<Pod>>,
    /// Set if the volume is exclusively attached to another node, with the Pods that use it there.
    pub elsewhere: Option<Vec<Arc<Pod>>>,
}

/// Desired and actual attachments of a node.
pub(super) struct View<'a> {
    pub node_name: &'a str,
    pub node: Option<&'a Node>,
    /// Keyed by VolumeAttachment name.
    pub wanted: BTreeMap<String, Wanted>,
    pub attachments: &'a [Arc<VolumeAttachment>],
    /// Time since which each attachment has been unneeded, in Unix milliseconds.
    pub unwanted_since: BTreeMap<String, u64>,
}

/// A VolumeAttachment to delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Detach {
    pub name: String,
    pub uid: String,
    /// Set if the volume is detached even though it may be mounted.
    pub is_forced: bool,
}

/// The writes and Events for one node.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The Node's new `volumesAttached`, if it changed. Must be written before anything is detached.
    pub attached: Option<Vec<AttachedVolume>>,
    /// True if `attached` may be written only if the Node is unchanged.
    pub is_conditional: bool,
    /// iSCSI volumes with this node as their new holder. Must be written before `attached`.
    pub hold: Vec<PersistentVolume>,
    /// iSCSI volumes without their holder. Must be written after `attached`.
    pub release: Vec<PersistentVolume>,
    pub detach: Vec<Detach>,
    pub attach: Vec<VolumeAttachment>,
    pub events: Vec<PlannedEvent>,
    pub unwanted_since: BTreeMap<String, u64>,
    /// Requeue delay in milliseconds, if any.
    pub again_ms: Option<u64>,
}

impl Plan {
    pub(super) fn again_within(&mut self, wait_ms: u64) {
        self.again_ms = Some(self.again_ms.map_or(wait_ms, |other| other.min(wait_ms)));
    }
}

/// Returns the VolumeAttachment names of the volumes in a Node's `volumesInUse`.
pub(super) fn in_use(node: &Node) -> BTreeSet<String> {
    let status = node.status.as_ref();
    let volumes = status
        .and_then(|status| status.volumes_in_use.as_deref())
        .unwrap_or_default();
    volumes
        .iter()
        .filter_map(|volume| names::attachment_of(volume, name(&node.metadata)))
        .collect()
}

/// Returns a Node's `volumesAttached`.
pub(super) fn reported(node: &Node) -> &[AttachedVolume] {
    let status = node.status.as_ref();
    status
        .and_then(|status| status.volumes_attached.as_deref())
        .unwrap_or_default()
}

/// Returns whether a Node is ready, or is not ready only because of a verdict on its disk or runtime. Its containers
/// then keep running, and may still write to their volumes.
pub(super) fn runs_pods(node: &Node) -> bool {
    let is_verdict = |reason: &str| Cause::from_name(reason).is_some();
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref());
    let mut conditions = conditions.unwrap_or_default().iter();
    conditions.any(|condition| {
        condition.type_ == "Ready"
            && (condition.status == "True" || condition.reason.as_deref().is_some_and(is_verdict))
    })
}

/// Returns whether a Node has the out-of-service taint.
pub(super) fn is_out_of_service(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref());
    taints
        .unwrap_or_default()
        .iter()
        .any(|taint| taint.key == OUT_OF_SERVICE)
}

impl View<'_> {
    /// Computes the node's attach and detach operations.
    pub(crate) fn plan(&self, now: u64) -> Plan {
        let mut plan = Plan::default();
        let there: BTreeMap<&str, &VolumeAttachment> = self
            .attachments
            .iter()
            .map(|attachment| (name(&attachment.metadata), &**attachment))
            .collect();
        for (name, attachment) in &there {
            if names::is_ours(name) && !self.wanted.contains_key(*name) && !is_terminating(&attachment.metadata) {
                self.plan_detach(attachment, now, &mut plan);
            }
        }
        for (name, wanted) in &self.wanted {
            match there.get(name.as_str()) {
                Some(attachment) => plan.events.extend(failure(attachment, wanted)),
                None => self.attach(name, wanted, &mut plan),
            }
        }
        if let Some(node) = self.node {
            self.report(node, &there, &mut plan);
        }
        plan
    }

    /// Returns `None` while an unneeded volume has to stay attached, and then whether it is detached by force.
    pub(super) fn may_detach(&self, name: &str, is_mounted: bool, now: u64, plan: &mut Plan) -> Option<bool> {
        let since = self.unwanted_since.get(name).copied().unwrap_or(now);
        let left_ms = UNMOUNT_MAX_MS.saturating_sub(now.saturating_sub(since));
        let is_alive = self.node.is_some_and(runs_pods);
        let is_forced = !is_alive && left_ms == 0 || self.node.is_some_and(is_out_of_service);
        plan.unwanted_since.insert(name.to_owned(), since);
        if is_mounted && !is_forced {
            if !is_alive {
                plan.again_within(left_ms);
            }
            return None;
        }
        Some(is_forced)
    }

    /// Detaches an unneeded volume as soon as that is safe.
    fn plan_detach(&self, attachment: &VolumeAttachment, now: u64, plan: &mut Plan) {
        let name = name(&attachment.metadata);
        // The mounts of a deleted node are unknown, so assume that the volume is mounted.
        let is_mounted = self.node.is_none_or(|node| in_use(node).contains(name));
        let Some(is_forced) = self.may_detach(name, is_mounted, now, plan) else {
            return;
        };
        plan.detach.push(Detach {
            name: name.to_owned(),
            uid: uid(&attachment.metadata).to_owned(),
            is_forced,
        });
    }

    fn attach(&self, name: &str, wanted: &Wanted, plan: &mut Plan) {
        if self.node.is_none() {
            return;
        }
        if let Some(users) = &wanted.elsewhere {
            plan.events
                .extend(wanted.pods.iter().map(|pod| multi_attach_event(pod, wanted, users)));
            return;
        }
        plan.attach.push(VolumeAttachment {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                ..ObjectMeta::default()
            },
            spec: VolumeAttachmentSpec {
                attacher: wanted.driver.clone(),
                node_name: self.node_name.to_owned(),
                source: VolumeAttachmentSource {
                    persistent_volume_name: Some(wanted.volume.clone()),
                    inline_volume_spec: None,
                },
            },
            status: None,
        });
    }

    /// Updates `volumesAttached`, which lists the volumes that the kubelet may mount.
    fn report(&self, node: &Node, there: &BTreeMap<&str, &VolumeAttachment>, plan: &mut Plan) {
        let going: BTreeSet<&str> = plan.detach.iter().map(|detach| detach.name.as_str()).collect();
        let before = reported(node);
        let attachment = |volume: &AttachedVolume| names::attachment_of(&volume.name, self.node_name);
        let holds = |name: &str| {
            let found = there
                .get(name)
                .filter(|attachment| !is_terminating(&attachment.metadata));
            let is_attached = found
                .and_then(|found| found.status.as_ref())
                .is_some_and(|status| status.attached);
            is_attached && !going.contains(name)
        };
        // Leave non-CSI volumes alone.
        let kept = before
            .iter()
            .filter(|volume| attachment(volume).is_none_or(|name| holds(&name)));
        let mut now: BTreeMap<&str, AttachedVolume> =
            kept.map(|volume| (volume.name.as_str(), volume.clone())).collect();
        let named: Vec<(String, &Wanted)> = self
            .wanted
            .iter()
            .filter(|(name, _)| holds(name))
            .map(|(_, wanted)| (names::unique(&wanted.driver, &wanted.handle), wanted))
            .collect();
        for (name, wanted) in &named {
            if now.contains_key(name.as_str()) {
                continue;
            }
            let volume = AttachedVolume {
                name: name.clone(),
                device_path: String::new(),
            };
            now.insert(name, volume);
            plan.events.extend(attached_events(wanted));
        }
        let is_same = now.len() == before.len() && before.iter().all(|volume| now.contains_key(volume.name.as_str()));
        if !is_same {
            plan.attached = Some(now.into_values().collect());
        }
    }
}

/// Returns the Events for a volume that is now attached.
pub(super) fn attached_events(wanted: &Wanted) -> impl Iterator<Item = PlannedEvent> {
    let message = format!("AttachVolume.Attach succeeded for volume {:?}", wanted.volume);
    let pods = wanted.pods.iter();
    pods.map(move |pod| pod_event(pod, EventKind::Normal, "SuccessfulAttachVolume", message.clone()))
}

fn pod_event(pod: &Pod, kind: EventKind, reason: &'static str, message: String) -> PlannedEvent {
    PlannedEvent {
        about: reference(pod),
        kind,
        reason,
        message,
    }
}

/// Returns the Events for an attach error that the driver reported.
fn failure(attachment: &VolumeAttachment, wanted: &Wanted) -> Vec<PlannedEvent> {
    let status = attachment.status.as_ref().filter(|status| !status.attached);
    let Some(error) = status.and_then(|status| status.attach_error.as_ref()) else {
        return Vec::new();
    };
    let error = error.message.as_deref().unwrap_or_default();
    let message = format!("AttachVolume.Attach failed for volume {:?} : {error}", wanted.volume);
    let pods = wanted.pods.iter();
    pods.map(|pod| pod_event(pod, EventKind::Warning, "FailedAttachVolume", message.clone()))
        .collect()
}

/// Builds the Multi-Attach Event for a Pod. Pods in other Namespaces are counted but not named.
pub(super) fn multi_attach_event(pod: &Pod, wanted: &Wanted, users: &[Arc<Pod>]) -> PlannedEvent {
    let is_near = |user: &&Arc<Pod>| user.metadata.namespace == pod.metadata.namespace;
    let near: Vec<&str> = users.iter().filter(is_near).map(|user| name(&user.metadata)).collect();
    let far = users.len() - near.len();
    let why = match (near.as_slice(), far) {
        ([], 0) => "Volume is already exclusively attached to one node and can't be attached to another".to_owned(),
        ([], far) => format!("Volume is already used by {far} pod(s) in different namespaces"),
        (near, 0) => format!("Volume is already used by pod(s) {}", near.join(", ")),
        (near, far) => {
            let near = near.join(", ");
            format!("Volume is already used by pod(s) {near} and {far} pod(s) in different namespaces")
        }
    };
    let message = format!("Multi-Attach error for volume {:?} {why}", wanted.volume);
    pod_event(pod, EventKind::Warning, "FailedAttachVolume", message)
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
