//! The Event for a PVC that requests more than its capacity.

use engenho_controller_runtime::EventKind;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::local::PROVISIONER;
use crate::storage::{
    PRE_RESIZE_CAPACITY, PROVISIONED_BY, amount, annotation, claim_phase, claim_ref, requested, uid, volume_name,
};

/// Returns whether a bound claim requests more than its current capacity.
pub(super) fn wants_more(claim: &PersistentVolumeClaim) -> bool {
    let held = claim.status.as_ref().and_then(|status| status.capacity.as_ref());
    claim_phase(claim) == "Bound" && !volume_name(claim).is_empty() && requested(claim) > amount(held)
}

/// Returns the Event for a pending expansion, if there is one. No in-tree plugin can expand volumes here.
pub(super) fn expansion_event(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
) -> Option<(EventKind, &'static str, &'static str)> {
    let owner = claim_ref(volume).and_then(|reference| reference.uid.as_deref());
    let is_growing = wants_more(claim) || annotation(&volume.metadata, PRE_RESIZE_CAPACITY).is_some();
    if owner != Some(uid(&claim.metadata)) || !is_growing {
        return None;
    }
    if annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER) {
        let message = "local-path volumes cannot be expanded: they are limited only by the size of the node's disk";
        return Some((EventKind::Warning, "VolumeResizeFailed", message));
    }
    let message = "waiting for an external controller to expand this PVC";
    Some((EventKind::Normal, "ExternalExpanding", message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn expansion_is_left_to_external_resizers() {
        let claim = |asked: &str, held: &str| -> PersistentVolumeClaim {
            serde_json::from_value(json!({"metadata": {"name": "c", "namespace": "n", "uid": "u"},
                "spec": {"volumeName": "v", "resources": {"requests": {"storage": asked}}},
                "status": {"phase": "Bound", "capacity": {"storage": held}}}))
            .expect("a claim")
        };
        let volume = |uid: &str, by: &str| -> PersistentVolume {
            serde_json::from_value(json!({
                "metadata": {"name": "v", "annotations": {"pv.kubernetes.io/provisioned-by": by}},
                "spec": {"claimRef": {"namespace": "n", "name": "c", "uid": uid}}}))
            .expect("a volume")
        };
        let reason = |claim: &PersistentVolumeClaim, volume: &PersistentVolume| {
            expansion_event(claim, volume).map(|(_, reason, _)| reason)
        };
        let (grown, same) = (claim("2Gi", "1Gi"), claim("1Gi", "1024Mi"));
        assert_eq!(
            reason(&grown, &volume("u", "csi.example.com")),
            Some("ExternalExpanding")
        );
        assert_eq!(reason(&grown, &volume("u", PROVISIONER)), Some("VolumeResizeFailed"));
        assert_eq!(reason(&grown, &volume("other", "csi.example.com")), None);
        assert_eq!(reason(&same, &volume("u", "csi.example.com")), None);
    }
}
