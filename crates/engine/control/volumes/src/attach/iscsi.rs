//! Attachment of in-tree iSCSI volumes. They have no VolumeAttachment: a kubelet may log in once its Node lists the volume
//! in `volumesAttached`. Two nodes that mount one LUN would destroy its file system.

use std::collections::{BTreeMap, BTreeSet};

use engenho_volume_api::iscsi::{PLUGIN, unique_name};
use k8s_openapi::api::core::v1::{AttachedVolume, Node, PersistentVolume};

use super::plan::{Plan, View, Wanted, attached_events, multi_attach_event, reported};

/// Interval at which a node checks whether another has released a volume.
pub(super) const WAIT_MS: u64 = 2000;

/// Returns the name of an iSCSI volume in `volumesInUse` and `volumesAttached`.
pub(super) fn unique(volume: &PersistentVolume) -> Option<String> {
    let source = volume.spec.as_ref()?.iscsi.as_ref()?;
    Some(unique_name(&source.target_portal, &source.iqn, source.lun))
}

/// Returns the iSCSI volumes in a Node's `volumesAttached`.
pub(super) fn attached(node: &Node) -> impl Iterator<Item = &String> {
    let names = reported(node).iter().map(|volume| &volume.name);
    names.filter(|name| name.starts_with(PLUGIN))
}

impl View<'_> {
    /// Adds the node's iSCSI volumes to its plan. `wanted` is keyed by unique name.
    pub(super) fn plan_iscsi(&self, wanted: &BTreeMap<String, Wanted>, now: u64, plan: &mut Plan) {
        let Some(node) = self.node else { return };
        let in_use = node.status.as_ref().and_then(|status| status.volumes_in_use.as_deref());
        let before: BTreeSet<&String> = attached(node).collect();
        let mut after = before.clone();
        after.retain(|name| {
            let is_mounted = in_use.unwrap_or_default().contains(*name);
            wanted.contains_key(*name) || self.may_detach(name, is_mounted, now, plan).is_none()
        });
        for (name, wanted) in wanted.iter().filter(|(name, _)| !before.contains(name)) {
            if let Some(users) = &wanted.elsewhere {
                let events = wanted.pods.iter().map(|pod| multi_attach_event(pod, wanted, users));
                plan.events.extend(events);
                plan.again_within(WAIT_MS);
            } else {
                after.insert(name);
                plan.events.extend(attached_events(wanted));
            }
        }
        if after == before {
            return;
        }
        // The kubelet may have begun to use a volume since.
        plan.is_conditional = !after.is_superset(&before);
        let all = plan.attached.get_or_insert_with(|| reported(node).to_vec());
        all.retain(|volume| !volume.name.starts_with(PLUGIN));
        all.extend(after.into_iter().map(|name| AttachedVolume {
            name: name.clone(),
            device_path: String::new(),
        }));
    }
}
