//! Selection of the terminating PVCs, PVs and VolumeAttributesClasses that are no longer in use.

use serde_json::Value;

pub(super) const CLAIM: &str = "kubernetes.io/pvc-protection";
pub(super) const VOLUME: &str = "kubernetes.io/pv-protection";
pub(super) const CLASS: &str = "kubernetes.io/vac-protection";

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Returns whether an object is terminating and has this finalizer.
fn is_blocked_by(object: &Value, finalizer: &str) -> bool {
    let mut finalizers = object["metadata"]["finalizers"].as_array().into_iter().flatten();
    !object["metadata"]["deletionTimestamp"].is_null() && finalizers.any(|given| given == finalizer)
}

/// Returns the object without this finalizer.
fn without_finalizer(object: &Value, finalizer: &str) -> Value {
    let mut object = object.clone();
    if let Some(finalizers) = object["metadata"]["finalizers"].as_array_mut() {
        finalizers.retain(|given| given != finalizer);
    }
    object
}

/// Returns the terminating PVCs that no scheduled Pod uses, with the finalizer removed.
pub(super) fn claims(claims: &[Value], pods: &[Value]) -> Vec<Value> {
    let kept = claims.iter().filter(|claim| is_blocked_by(claim, CLAIM));
    let free = kept.filter(|claim| !pods.iter().any(|pod| uses(pod, claim)));
    free.map(|claim| without_finalizer(claim, CLAIM)).collect()
}

/// Returns whether a Pod uses a PVC. An unscheduled Pod does not count, because it cannot start with a terminating PVC.
fn uses(pod: &Value, claim: &Value) -> bool {
    let name = text(claim, "/metadata/name");
    let volumes = pod["spec"]["volumes"].as_array();
    let is_over = !pod["metadata"]["deletionTimestamp"].is_null() && pod["metadata"]["deletionGracePeriodSeconds"] == 0;
    text(pod, "/metadata/namespace") == text(claim, "/metadata/namespace")
        && !text(pod, "/spec/nodeName").is_empty()
        && volumes.into_iter().flatten().any(|volume| {
            let named = text(volume, "/persistentVolumeClaim/claimName") == name;
            let own = || format!("{}-{}", text(pod, "/metadata/name"), text(volume, "/name")) == name;
            named || !is_over && volume["ephemeral"].is_object() && own() && is_owned(claim, pod)
        })
}

fn is_owned(claim: &Value, pod: &Value) -> bool {
    let mut owners = claim["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    owners.any(|owner| owner["uid"] == pod["metadata"]["uid"] && owner["controller"] == true)
}

/// Returns the terminating PVs that are not bound, with the finalizer removed.
pub(super) fn volumes(volumes: &[Value]) -> Vec<Value> {
    let kept = volumes.iter().filter(|volume| is_blocked_by(volume, VOLUME));
    let free = kept.filter(|volume| text(volume, "/status/phase") != "Bound");
    free.map(|volume| without_finalizer(volume, VOLUME)).collect()
}

/// Returns the terminating VolumeAttributesClasses that no PV or PVC refers to, with the finalizer removed.
pub(super) fn classes(classes: &[Value], volumes: &[Value], claims: &[Value]) -> Vec<Value> {
    const FIELDS: [&str; 3] = [
        "/spec/volumeAttributesClassName",
        "/status/currentVolumeAttributesClassName",
        "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
    ];
    let is_named = |class: &Value| {
        let name = text(class, "/metadata/name");
        let mut users = volumes.iter().chain(claims);
        users.any(|user| FIELDS.iter().any(|field| text(user, field) == name))
    };
    let kept = classes.iter().filter(|class| is_blocked_by(class, CLASS));
    kept.filter(|class| !is_named(class))
        .map(|class| without_finalizer(class, CLASS))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
        let all = std::slice::from_ref(&claim);
        assert!(claims(all, &[pod("node", volume.clone())]).is_empty());
        let free = claims(all, &[pod("", volume.clone())]);
        assert_eq!(free[0]["metadata"]["finalizers"], json!(["example.com/other"]));
        let mut elsewhere = pod("node", volume);
        elsewhere["metadata"]["namespace"] = "m".into();
        assert_eq!(claims(all, &[elsewhere]).len(), 1);
        let mut live = claim;
        live["metadata"]["deletionTimestamp"] = Value::Null;
        assert!(claims(&[live], &[]).is_empty());
    }

    #[test]
    fn ephemeral_pvc_is_released_when_its_pod_is_deleted() {
        let mut claim = deleted("p-v", CLAIM);
        claim["metadata"]["ownerReferences"] = json!([{"uid": "p-uid", "controller": true}]);
        let mut pod = pod("node", json!({"name": "v", "ephemeral": {}}));
        let all = [claim];
        assert!(claims(&all, std::slice::from_ref(&pod)).is_empty());
        pod["metadata"]["deletionTimestamp"] = "2023-11-14T22:13:20Z".into();
        pod["metadata"]["deletionGracePeriodSeconds"] = 0.into();
        assert_eq!(claims(&all, &[pod]).len(), 1);
    }

    #[test]
    fn volumes_and_classes_in_use_are_protected() {
        let mut volume = deleted("v", VOLUME);
        volume["status"] = json!({"phase": "Bound"});
        assert!(volumes(std::slice::from_ref(&volume)).is_empty());
        volume["status"]["phase"] = "Released".into();
        volume["spec"] = json!({"volumeAttributesClassName": "gold"});
        assert_eq!(volumes(std::slice::from_ref(&volume)).len(), 1);
        let class = [deleted("gold", CLASS)];
        assert!(classes(&class, std::slice::from_ref(&volume), &[]).is_empty());
        assert!(classes(&class, &[], &[volume]).is_empty());
        assert_eq!(classes(&class, &[], &[]).len(), 1);
    }
}
