//! Checks for the restore of a volume on a file system that all nodes mount. A node's locks do not reach the others.

use std::path::Path;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};

use super::records::{Record, Records};
use crate::{VolumeError, mountinfo};

/// PV annotation of a shared volume.
const SHARED: &str = "engenho.io/local-path-shared";
/// PV annotation with the Node that backs a shared volume up and restores it.
pub(super) const SHARED_NODE: &str = "engenho.io/local-path-shared-node";

fn annotation<'a>(volume: &'a PersistentVolume, key: &str) -> Option<&'a str> {
    Some(volume.metadata.annotations.as_ref()?.get(key)?)
}

pub(super) fn is_shared(volume: &PersistentVolume) -> bool {
    annotation(volume, SHARED).is_some()
}

/// Returns the Node in charge of a shared volume, once a pod has used it.
pub(super) fn node_of(volume: &PersistentVolume) -> Option<&str> {
    annotation(volume, SHARED_NODE)
}

/// Refuses to replace the directory of a claim while a pod on another node may have it mounted.
pub(super) fn require_unused(pods: &[Pod], claim: &str, own_node: &str) -> Result<(), VolumeError> {
    for pod in pods {
        let Some(spec) = &pod.spec else { continue };
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let mut volumes = spec.volumes.iter().flatten();
        let uses_claim = volumes.any(|volume| match &volume.persistent_volume_claim {
            Some(source) => source.claim_name == claim,
            None => volume.ephemeral.is_some() && format!("{name}-{}", volume.name) == claim,
        });
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        let node = spec.node_name.as_deref().filter(|node| *node != own_node);
        if let Some(node) = node.filter(|_| uses_claim && !matches!(phase, Some("Succeeded" | "Failed"))) {
            return Err(VolumeError::Invalid(format!(
                "claim {claim} is in use by pod {name} on node {node}: stop the pods that use the claim"
            )));
        }
    }
    Ok(())
}

/// Refuses to create a directory where the other nodes may not see it. Its parent must be on a network file system, or
/// on the one on which this node's pods have used a volume there.
pub(super) fn require_share(path: &Path, records: &Records) -> Result<(), VolumeError> {
    let (parent, mounts) = (path.parent().unwrap_or(path), mountinfo::read()?);
    let is_proof = |record: &Record| {
        record.path.parent() == Some(parent) && record.mount.is_some() && record.unmounted(&mounts).is_none()
    };
    if mountinfo::on_network(&mounts, parent).is_some() || records.all().values().any(is_proof) {
        return Ok(());
    }
    Err(VolumeError::Invalid(format!(
        "{} is a sharedFileSystemPath, but no network file system is mounted there: mount it, or run the restore on \
         another node",
        parent.display()
    )))
}
