//! Tests of rules that span several fields or depend on the old object, run through the crate's entry points.

use serde_json::{Value, json};

use crate::{FieldError, V1_34};

pub(crate) fn fields(errors: Vec<FieldError>) -> Vec<String> {
    errors.into_iter().map(|error| error.field).collect()
}

/// Returns a valid pod with extra fields merged into its spec and its container.
pub(crate) fn pod(spec: Value, container: Value) -> Value {
    let mut pod = json!({"metadata": {"name": "p"}, "spec": {
        "restartPolicy": "Always", "dnsPolicy": "Default", "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "c", "image": "i", "imagePullPolicy": "Never", "terminationMessagePolicy": "File"}]}});
    for (path, more) in [("/spec/containers/0", container), ("/spec", spec)] {
        let fields = pod.pointer_mut(path).unwrap().as_object_mut().unwrap();
        fields.extend(more.as_object().unwrap().clone());
    }
    pod
}

fn refused(pod: &Value) -> Vec<String> {
    fields(V1_34.create("", "v1", "pods", pod))
}

#[test]
fn pod_level_requests_bound_only_listed_resources() {
    let container = json!({"resources": {"requests": {"cpu": "2", "ephemeral-storage": "1Gi"}}});
    let with = |cpu: &str| pod(json!({"resources": {"requests": {"cpu": cpu}}}), container.clone());
    assert!(refused(&with("2")).is_empty());
    assert_eq!(refused(&with("1")), ["spec.resources.requests[cpu]"]);
    let windows = pod(json!({"os": {"name": "windows"}, "resources": {}}), json!({}));
    assert_eq!(refused(&windows), ["spec.resources"]);
}

#[test]
fn user_namespaces_exclude_block_devices() {
    let spec = json!({"hostUsers": false, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
    let pod = pod(spec, json!({"volumeDevices": [{"name": "v", "devicePath": "/d"}]}));
    assert_eq!(refused(&pod), ["spec.containers[0].volumeDevices"]);
    assert!(
        V1_34.update("", "v1", "pods", &pod, &pod).is_empty(),
        "a stored pod stays valid"
    );
}

#[test]
fn mirror_pods_have_no_resource_claims() {
    let mut pod = pod(
        json!({"nodeName": "n", "resourceClaims": [{"name": "a", "resourceClaimName": "a"}]}),
        json!({}),
    );
    assert!(refused(&pod).is_empty());
    pod["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    assert_eq!(refused(&pod), ["[]"]);
}

#[test]
fn pod_subresources_report_their_own_paths() {
    let old = pod(json!({}), json!({}));
    let through =
        |subresource: &str, new: &Value| fields(V1_34.update_subresource("", "v1", "pods", subresource, new, &old));
    assert_eq!(
        through("resize", &pod(json!({}), json!({"name": "d"}))),
        ["spec.containers[0].name"]
    );
    let mut new = old.clone();
    new["status"] = json!({"observedGeneration": -1, "conditions": [{"type": "Ready", "observedGeneration": -1}]});
    assert_eq!(
        through("status", &new),
        ["status.conditions[0].observedGeneration", "status.observedGeneration"]
    );
}

#[test]
fn attributes_class_can_be_withdrawn_until_it_is_applied() {
    let new = json!({"status": {"phase": "Bound"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}});
    let mut old = new.clone();
    old["spec"]["volumeAttributesClassName"] = "a".into();
    assert!(V1_34.update("", "v1", "persistentvolumeclaims", &new, &old).is_empty());
    old["status"]["currentVolumeAttributesClassName"] = "a".into();
    assert_eq!(
        fields(V1_34.update("", "v1", "persistentvolumeclaims", &new, &old)),
        ["spec.volumeAttributesClassName"]
    );
}

#[test]
fn finished_job_cannot_regain_active_pods() {
    let conditions = ["Failed", "FailureTarget"].map(|kind| json!({"type": kind, "status": "True"}));
    let old = json!({"status": {"startTime": "2030-01-01T00:00:00Z", "conditions": conditions}});
    let mut new = old.clone();
    new["status"]["active"] = 1.into();
    assert_eq!(
        fields(V1_34.update_subresource("batch", "v1", "jobs", "status", &new, &old)),
        ["status.active"]
    );
}

#[test]
fn ipv6_endpoints_must_be_canonical_unless_unchanged() {
    let slice = json!({"addressType": "IPv6", "endpoints": [{"addresses": ["2001:DB8::1"]}]});
    assert_eq!(
        fields(V1_34.create("discovery.k8s.io", "v1", "endpointslices", &slice)),
        ["endpoints[0].addresses[0]"]
    );
    assert!(
        V1_34
            .update("discovery.k8s.io", "v1", "endpointslices", &slice, &slice)
            .is_empty()
    );
}

#[test]
fn claim_template_metadata_has_only_labels_and_annotations() {
    let template = json!({"spec": {"metadata": {"name": "a", "labels": {"a": "b"}}, "spec": {}}});
    assert_eq!(
        fields(V1_34.create("resource.k8s.io", "v1", "resourceclaimtemplates", &template)),
        ["spec.metadata.name"]
    );
}
