//! Resolution of a pod's PersistentVolumeClaims to their PersistentVolumes.

use std::sync::Arc;

use engenho_client::Client;
use engenho_volume_api::VolumeSwitch;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};

use crate::api::with_timeout;
use crate::pods;

/// Finalizer that protects a PVC while pods use it.
const PROTECTION: &str = "kubernetes.io/pvc-protection";

/// A PVC and its bound PV.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BoundClaim {
    pub claim: Arc<PersistentVolumeClaim>,
    pub volume: Arc<PersistentVolume>,
}

/// Returns the PVC name of a `persistentVolumeClaim` or `ephemeral` volume, or `None` for other types.
pub(crate) fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    if let Some(claim) = &volume.persistent_volume_claim {
        return Some(claim.claim_name.clone());
    }
    volume.ephemeral.as_ref()?;
    let pod = pod.metadata.name.as_deref().unwrap_or_default();
    Some(format!("{pod}-{}", volume.name))
}

/// Fetches the PVCs and PVs of the given volumes. Returns one result per claim volume, with upstream's error messages.
pub(crate) async fn look_up(
    client: &Client,
    pod: &Pod,
    volumes: &[&Volume],
) -> Vec<(String, Result<BoundClaim, String>)> {
    let asked = volumes
        .iter()
        .filter_map(|volume| Some((*volume, claim_name(pod, volume)?)));
    let answers = asked.map(|(volume, claim)| async move {
        let found = look_up_one(client, pod, volume, &claim).await;
        (volume.name.clone(), found)
    });
    join_all(answers).await
}

async fn look_up_one(client: &Client, pod: &Pod, volume: &Volume, name: &str) -> Result<BoundClaim, String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let processing = |error: String| format!("error processing PVC {namespace}/{name}: {error}");
    let claim = with_timeout(
        client
            .namespaced::<PersistentVolumeClaim>(namespace)
            .or_stale()
            .get(name),
    )
    .await;
    let claim = claim.map_err(|error| processing(format!("failed to fetch PVC from API server: {error}")))?;
    let bound = bound_volume(&claim).map_err(|error| processing(error.to_owned()))?;
    if volume.ephemeral.is_some() {
        is_own(pod, &claim)?;
    }
    let found = with_timeout(client.all::<PersistentVolume>().or_stale().get(bound)).await;
    let found = found.map_err(|error| processing(format!("failed to fetch PV {bound} from API server: {error}")))?;
    is_for(&found, &claim).map_err(processing)?;
    if VolumeSwitch::holds(&found) {
        return Err(processing("PVC is being moved to another volume".to_owned()));
    }
    Ok(BoundClaim {
        claim: Arc::new(claim),
        volume: Arc::new(found),
    })
}

/// Returns the name of a usable PVC's PV.
fn bound_volume(claim: &PersistentVolumeClaim) -> Result<&str, &'static str> {
    let finalizers = claim.metadata.finalizers.as_deref().unwrap_or_default();
    // A protected PVC stays until its pods are gone, and those pods may still restart.
    if claim.metadata.deletion_timestamp.is_some() && !finalizers.iter().any(|finalizer| finalizer == PROTECTION) {
        return Err("PVC is being deleted");
    }
    let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    if phase != Some("Bound") {
        return Err("PVC is not bound");
    }
    let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
    volume
        .filter(|name| !name.is_empty())
        .ok_or("PVC has empty pvc.Spec.VolumeName")
}

/// Checks that a generic ephemeral volume's PVC is owned by the pod.
fn is_own(pod: &Pod, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let owners = claim.metadata.owner_references.as_deref().unwrap_or_default();
    if owners
        .iter()
        .any(|owner| owner.controller == Some(true) && owner.uid == pods::uid(pod))
    {
        return Ok(());
    }
    let claim = claim.metadata.name.as_deref().unwrap_or_default();
    let (namespace, name) = (pods::namespace(pod), pods::name(pod));
    Err(format!(
        "PVC {namespace}/{claim} was not created for pod {namespace}/{name} (pod is not owner)"
    ))
}

/// Checks that a PV is bound to this PVC, by UID.
pub(crate) fn is_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let Some(reference) = reference else {
        return Err(format!(
            "found PV object {name} but it has a nil pv.Spec.ClaimRef indicating it is not yet bound to the claim"
        ));
    };
    let (found, expected) = (reference.uid.as_deref(), claim.metadata.uid.as_deref());
    if found == expected {
        return Ok(());
    }
    let (found, expected) = (found.unwrap_or_default(), expected.unwrap_or_default());
    Err(format!(
        "found PV object {name} but its pv.Spec.ClaimRef.UID {found} does not point to claim.UID {expected}"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_bound_claims_are_usable() {
        let claim = |metadata, phase: &str, volume: &str| -> PersistentVolumeClaim {
            let value = json!({"metadata": metadata, "spec": {"volumeName": volume}, "status": {"phase": phase}});
            serde_json::from_value(value).unwrap()
        };
        let going = "2025-01-01T00:00:00Z";
        let cases = [
            (claim(json!({}), "Bound", "v"), Ok("v")),
            (claim(json!({}), "Pending", "v"), Err("PVC is not bound")),
            (claim(json!({}), "Bound", ""), Err("PVC has empty pvc.Spec.VolumeName")),
            (
                claim(json!({"deletionTimestamp": going}), "Bound", "v"),
                Err("PVC is being deleted"),
            ),
            (
                claim(
                    json!({"deletionTimestamp": going, "finalizers": [PROTECTION]}),
                    "Bound",
                    "v",
                ),
                Ok("v"),
            ),
        ];
        for (claim, expected) in &cases {
            assert_eq!(bound_volume(claim), *expected, "{claim:?}");
        }
    }

    #[test]
    fn volume_must_reference_the_claim_uid() {
        let claim: PersistentVolumeClaim = serde_json::from_value(json!({"metadata": {"uid": "c"}})).unwrap();
        let volume = |spec| -> PersistentVolume {
            serde_json::from_value(json!({"metadata": {"name": "v"}, "spec": spec})).unwrap()
        };
        assert_eq!(is_for(&volume(json!({"claimRef": {"uid": "c"}})), &claim), Ok(()));
        assert!(is_for(&volume(json!({"claimRef": {"uid": "d"}})), &claim).is_err());
        assert!(is_for(&volume(json!({})), &claim).is_err());
    }
}
