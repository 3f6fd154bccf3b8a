//! Construction and ownership check of a generic ephemeral volume's PVC.

use engenho_controller_runtime::{controller_of, controller_reference};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::storage::{name, uid};
use crate::users::claim_of;

/// Builds the claim for a Pod's volume, or returns `None` if the volume is not ephemeral.
pub(super) fn claim(pod: &Pod, volume: &Volume) -> Option<PersistentVolumeClaim> {
    let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
    let given = template.metadata.clone().unwrap_or_default();
    Some(PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: claim_of(pod, volume),
            namespace: pod.metadata.namespace.clone(),
            owner_references: Some(vec![controller_reference(pod)]),
            annotations: given.annotations,
            labels: given.labels,
            ..ObjectMeta::default()
        },
        spec: Some(template.spec.clone()),
        status: None,
    })
}

/// Returns an error message if the Pod does not control an existing claim.
pub(crate) fn foreign(pod: &Pod, claim: &PersistentVolumeClaim) -> Option<String> {
    if controller_of(&claim.metadata).is_some_and(|owner| owner.uid == uid(&pod.metadata)) {
        return None;
    }
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    Some(format!(
        "PVC {namespace}/{} was not created for pod {namespace}/{} (pod is not owner)",
        name(&claim.metadata),
        name(&pod.metadata)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::users::volumes;

    #[test]
    fn a_claim_is_made_of_the_template_and_belongs_to_the_pod() {
        let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [], "volumes": [
                {"name": "own", "ephemeral": {"volumeClaimTemplate": template}},
                {"name": "else", "persistentVolumeClaim": {"claimName": "c"}}]},
        }))
        .expect("a Pod");
        let [own, other] = volumes(&pod) else {
            panic!("two volumes")
        };
        assert_eq!(claim(&pod, other), None);
        let made = claim(&pod, own).expect("a claim");
        assert_eq!(
            serde_json::to_value(&made).expect("JSON"),
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": "p-own", "namespace": "n", "labels": {"a": "b"}, "ownerReferences": [{
                    "apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true,
                    "blockOwnerDeletion": true}]},
                "spec": {"accessModes": ["ReadWriteOnce"]}})
        );
        assert_eq!(foreign(&pod, &made), None);
        let mut foreigner = made;
        foreigner.metadata.owner_references = None;
        let reason = "PVC n/p-own was not created for pod n/p (pod is not owner)";
        assert_eq!(foreign(&pod, &foreigner).as_deref(), Some(reason));
    }
}
