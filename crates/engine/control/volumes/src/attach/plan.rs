//! Which volumes are to be attached to a node, and which can go without harm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::{EventKind, reference};
use k8s_openapi::api::core::v1::{AttachedVolume, Node, Pod};
use k8s_openapi::api::storage::v1::{VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::names;
use crate::storage::{is_leaving, name, uid};
use crate::told::Note;

/// A volume that a dead node may still have mounted is detached after this time all the same.
pub(super) const UNMOUNT_MAX_MS: u64 = 6 * 60 * 1000;
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// A volume that Pods on the node need.
#[derive(Debug, Clone)]
pub(super) struct Wanted {
    pub driver: String,
    pub handle: String,
    /// Name of the PersistentVolume.
    pub volume: String,
    /// Those Pods.
    pub pods: Vec<Arc<Pod>>,
    /// Whether it may not be attached here because another node has it, and the Pods there that use it.
    pub elsewhere: Option<Vec<Arc<Pod>>>,
}

/// What is known of a node.
pub(super) struct View<'a> {
    pub node_name: &'a str,
    pub node: Option<&'a Node>,
    /// By the name that the attachment has to have.
    pub wanted: BTreeMap<String, Wanted>,
    pub attachments: &'a [Arc<VolumeAttachment>],
    /// Since when an attachment is not needed, milliseconds since the Unix epoch.
    pub unwanted_since: BTreeMap<String, u64>,
}

/// An attachment that is to go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Detach {
    pub name: String,
    pub uid: String,
    /// Whether it goes although the node may have it mounted.
    pub is_forced: bool,
}

/// What is to be done for a node.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The Node's new `volumesAttached`, if it differs. To be written before anything is detached.
    pub attached: Option<Vec<AttachedVolume>>,
    pub detach: Vec<Detach>,
    pub attach: Vec<VolumeAttachment>,
    pub notes: Vec<Note>,
    pub unwanted_since: BTreeMap<String, u64>,
    /// When to look again if nothing changes, in milliseconds.
    pub again_ms: Option<u64>,
}

/// Attachments of volumes that a node says to have mounted.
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

/// What a Node says to be attached.
fn reported(node: &Node) -> &[AttachedVolume] {
    let status = node.status.as_ref();
    status
        .and_then(|status| status.volumes_attached.as_deref())
        .unwrap_or_default()
}

/// Whether a node answers.
pub(super) fn is_ready(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref());
    let mut conditions = conditions.unwrap_or_default().iter();
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Whether somebody said that a node is switched off for good.
pub(super) fn is_out_of_service(node: &Node) -> bool {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref());
    taints
        .unwrap_or_default()
        .iter()
        .any(|taint| taint.key == OUT_OF_SERVICE)
}

impl View<'_> {
    /// What brings the node in line.
    pub fn plan(&self, now: u64) -> Plan {
        let mut plan = Plan::default();
        let there: BTreeMap<&str, &VolumeAttachment> = self
            .attachments
            .iter()
            .map(|attachment| (name(&attachment.metadata), &**attachment))
            .collect();
        for (name, attachment) in &there {
            if names::is_ours(name) && !self.wanted.contains_key(*name) && !is_leaving(&attachment.metadata) {
                self.let_go(attachment, now, &mut plan);
            }
        }
        for (name, wanted) in &self.wanted {
            match there.get(name.as_str()) {
                Some(attachment) => plan.notes.extend(failure(attachment, wanted)),
                None => self.attach(name, wanted, &mut plan),
            }
        }
        if let Some(node) = self.node {
            self.report(node, &there, &mut plan);
        }
        plan
    }

    /// Detaches a volume that no Pod needs, as soon as that is safe.
    fn let_go(&self, attachment: &VolumeAttachment, now: u64, plan: &mut Plan) {
        let name = name(&attachment.metadata);
        let since = self.unwanted_since.get(name).copied().unwrap_or(now);
        let left_ms = UNMOUNT_MAX_MS.saturating_sub(now.saturating_sub(since));
        // Of a node that is gone nobody knows what it did last.
        let is_mounted = self.node.is_none_or(|node| in_use(node).contains(name));
        let is_alive = self.node.is_some_and(is_ready);
        let is_forced = !is_alive && left_ms == 0 || self.node.is_some_and(is_out_of_service);
        plan.unwanted_since.insert(name.to_owned(), since);
        if is_mounted && !is_forced {
            if !is_alive {
                plan.again_ms = Some(plan.again_ms.map_or(left_ms, |other| other.min(left_ms)));
            }
            return;
        }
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
            plan.notes
                .extend(wanted.pods.iter().map(|pod| taken(pod, wanted, users)));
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

    /// The node may mount what its status says to be attached.
    fn report(&self, node: &Node, there: &BTreeMap<&str, &VolumeAttachment>, plan: &mut Plan) {
        let going: BTreeSet<&str> = plan.detach.iter().map(|detach| detach.name.as_str()).collect();
        let before = reported(node);
        let attachment = |volume: &AttachedVolume| names::attachment_of(&volume.name, self.node_name);
        let holds = |name: &str| {
            let found = there.get(name).filter(|attachment| !is_leaving(&attachment.metadata));
            let is_attached = found
                .and_then(|found| found.status.as_ref())
                .is_some_and(|status| status.attached);
            is_attached && !going.contains(name)
        };
        // Volumes of no driver are not ours to judge.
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
            let message = format!("AttachVolume.Attach succeeded for volume {:?}", wanted.volume);
            let told = |pod: &Arc<Pod>| note(pod, EventKind::Normal, "SuccessfulAttachVolume", message.clone());
            plan.notes.extend(wanted.pods.iter().map(told));
        }
        let is_same = now.len() == before.len() && before.iter().all(|volume| now.contains_key(volume.name.as_str()));
        if !is_same {
            plan.attached = Some(now.into_values().collect());
        }
    }
}

fn note(pod: &Pod, kind: EventKind, reason: &'static str, message: String) -> Note {
    Note {
        about: reference(pod),
        kind,
        reason,
        message,
    }
}

/// What the driver says of a volume that it could not attach.
fn failure(attachment: &VolumeAttachment, wanted: &Wanted) -> Vec<Note> {
    let status = attachment.status.as_ref().filter(|status| !status.attached);
    let Some(error) = status.and_then(|status| status.attach_error.as_ref()) else {
        return Vec::new();
    };
    let error = error.message.as_deref().unwrap_or_default();
    let message = format!("AttachVolume.Attach failed for volume {:?} : {error}", wanted.volume);
    let pods = wanted.pods.iter();
    pods.map(|pod| note(pod, EventKind::Warning, "FailedAttachVolume", message.clone()))
        .collect()
}

/// Tells a Pod who has its volume. Names of Pods stay within their Namespace.
fn taken(pod: &Pod, wanted: &Wanted, users: &[Arc<Pod>]) -> Note {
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
    note(pod, EventKind::Warning, "FailedAttachVolume", message)
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
