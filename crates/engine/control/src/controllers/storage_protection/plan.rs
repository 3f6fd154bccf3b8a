//! Selection of the terminating PVCs, PVs and VolumeAttributesClasses that are no longer in use.

use engenho_controller_runtime::{Kind, controller_of};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;

pub(super) const CLAIM: &str = "kubernetes.io/pvc-protection";
pub(super) const VOLUME: &str = "kubernetes.io/pv-protection";
pub(super) const CLASS: &str = "kubernetes.io/vac-protection";

/// Returns the terminating objects that have this finalizer and are not in use, with the finalizer removed.
fn released<T: Kind>(objects: &[T], finalizer: &str, is_used: impl Fn(&T) -> bool) -> Vec<T> {
    let mut released = Vec::new();
    for object in objects {
        let meta = object.metadata();
        let is_blocked = meta.finalizers.iter().flatten().any(|given| given == finalizer);
        if meta.deletion_timestamp.is_some() && is_blocked && !is_used(object) {
            let mut object = object.clone();
            let finalizers = object.metadata_mut().finalizers.get_or_insert_default();
            finalizers.retain(|given| given != finalizer);
            released.push(object);
        }
    }
    released
}

/// Returns the terminating PVCs that no scheduled Pod uses, with the finalizer removed.
pub(super) fn claims(claims: &[PersistentVolumeClaim], pods: &[Pod]) -> Vec<PersistentVolumeClaim> {
    released(claims, CLAIM, |claim| pods.iter().any(|pod| uses(pod, claim)))
}

/// Returns whether a Pod uses a PVC. An unscheduled Pod does not count, because it cannot start with a terminating PVC.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let meta = &pod.metadata;
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let is_over = meta.deletion_timestamp.is_some() && meta.deletion_grace_period_seconds == Some(0);
    let is_owner = controller_of(&claim.metadata).is_some_and(|owner| Some(&owner.uid) == meta.uid.as_ref());
    meta.namespace == claim.metadata.namespace
        && spec.node_name.as_ref().is_some_and(|node| !node.is_empty())
        && spec.volumes.iter().flatten().any(|volume| {
            let named = volume.persistent_volume_claim.as_ref();
            let is_own = || format!("{}-{}", meta.name.as_deref().unwrap_or_default(), volume.name) == name;
            named.is_some_and(|named| named.claim_name == name)
                || !is_over && volume.ephemeral.is_some() && is_owner && is_own()
        })
}

/// Returns the terminating PVs that are not bound, with the finalizer removed.
pub(super) fn volumes(volumes: &[PersistentVolume]) -> Vec<PersistentVolume> {
    released(volumes, VOLUME, |volume| {
        volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
    })
}

/// Returns the terminating VolumeAttributesClasses that no PV or PVC refers to, with the finalizer removed.
pub(super) fn classes(
    classes: &[VolumeAttributesClass],
    volumes: &[PersistentVolume],
    claims: &[PersistentVolumeClaim],
) -> Vec<VolumeAttributesClass> {
    released(classes, CLASS, |class| {
        let name = &class.metadata.name;
        let mut of_volumes = volumes.iter().flat_map(|volume| &volume.spec);
        let mut of_claims = claims.iter().flat_map(|claim| &claim.spec);
        of_volumes.any(|spec| spec.volume_attributes_class_name == *name)
            || of_claims.any(|spec| spec.volume_attributes_class_name == *name)
            || claims.iter().flat_map(|claim| &claim.status).any(|status| {
                let modified = status.modify_volume_status.as_ref();
                status.current_volume_attributes_class_name == *name
                    || modified.is_some_and(|modified| modified.target_volume_attributes_class_name == *name)
            })
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn typed<T: Kind>(json: &Value) -> [T; 1] {
        [T::from_json(json.to_string().as_bytes()).unwrap()]
    }

    fn deleted(name: &str, finalizer: &str) -> Value {
        json!({"metadata": {"name": name, "namespace": "n", "uid": name, "deletionTimestamp": "2023-11-14T22:13:20Z",
            "finalizers": ["example.com/other", finalizer]}})
    }

    fn pod(node: &str, volume: Value) -> Value {
        json!({"metadata": {"name": "p", "namespace": "n", "uid": "p-uid"},
            "spec": {"nodeName": node, "volumes": [volume]}})
    }

    #[test]
    fn pvc_is_protected_while_a_scheduled_pod_uses_it() {
        let claim = deleted("c", CLAIM);
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let all = typed(&claim);
        assert!(claims(&all, &typed(&pod("node", volume.clone()))).is_empty());
        let free = claims(&all, &typed(&pod("", volume.clone())));
        assert_eq!(free[0].metadata.finalizers, Some(vec!["example.com/other".to_owned()]));
        let mut elsewhere = pod("node", volume);
        elsewhere["metadata"]["namespace"] = "m".into();
        assert_eq!(claims(&all, &typed(&elsewhere)).len(), 1);
        let mut live = claim;
        live["metadata"]["deletionTimestamp"] = Value::Null;
        assert!(claims(&typed(&live), &[]).is_empty());
    }

    #[test]
    fn ephemeral_pvc_is_released_when_its_pod_is_deleted() {
        let mut claim = deleted("p-v", CLAIM);
        claim["metadata"]["ownerReferences"] = json!([{"uid": "p-uid", "controller": true}]);
        let mut pod = pod("node", json!({"name": "v", "ephemeral": {}}));
        let all = typed(&claim);
        assert!(claims(&all, &typed(&pod)).is_empty());
        pod["metadata"]["deletionTimestamp"] = "2023-11-14T22:13:20Z".into();
        pod["metadata"]["deletionGracePeriodSeconds"] = 0.into();
        assert_eq!(claims(&all, &typed(&pod)).len(), 1);
    }

    #[test]
    fn volumes_and_classes_in_use_are_protected() {
        let mut volume = deleted("v", VOLUME);
        volume["status"] = json!({"phase": "Bound"});
        assert!(volumes(&typed(&volume)).is_empty());
        volume["status"]["phase"] = "Released".into();
        volume["spec"] = json!({"volumeAttributesClassName": "gold"});
        assert_eq!(volumes(&typed(&volume)).len(), 1);
        let class = typed(&deleted("gold", CLASS));
        assert!(classes(&class, &typed(&volume), &[]).is_empty());
        for claim in [
            json!({"spec": {"volumeAttributesClassName": "gold"}}),
            json!({"status": {"currentVolumeAttributesClassName": "gold"}}),
            json!({"status": {"modifyVolumeStatus": {"status": "Pending", "targetVolumeAttributesClassName": "gold"}}}),
        ] {
            assert!(classes(&class, &[], &typed(&claim)).is_empty(), "{claim}");
        }
        assert_eq!(classes(&class, &[], &[]).len(), 1);
    }
}
