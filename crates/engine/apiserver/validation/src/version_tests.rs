//! Tests of the rules that differ between Kubernetes versions.

use engenho_features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::tests::{fields, pod};
use crate::{V1_34, Validator};

const DRA: &str = "resource.k8s.io";

fn v1_36() -> Validator {
    Validator::new(Features::for_version(KubernetesVersion::V1_36))
}

fn refused(group: &str, plural: &str, object: &Value) -> Vec<String> {
    fields(v1_36().create(group, "v1", plural, object))
}

fn refused_through(subresource: &str, new: &Value, old: &Value) -> Vec<String> {
    fields(v1_36().update_subresource("", "v1", "pods", subresource, new, old))
}

fn pod_with_rule(action: &str) -> Value {
    let rule = json!({"action": action, "exitCodes": {"operator": "In", "values": [42]}});
    pod(
        json!({}),
        json!({"restartPolicy": "Never", "restartPolicyRules": [rule]}),
    )
}

#[test]
fn restart_rules_need_their_gate_and_a_known_action() {
    assert_eq!(V1_34.create("", "v1", "pods", &pod_with_rule("Restart")).len(), 1);
    assert!(refused("", "pods", &pod_with_rule("RestartAllContainers")).is_empty());
    assert_eq!(
        refused("", "pods", &pod_with_rule("Stop")),
        ["spec.containers[0].restartPolicyRules[0].action"]
    );
}

#[test]
fn terminated_container_restarts_only_as_its_rules_allow() {
    for (action, code, errors) in [("Restart", 42, 0), ("Restart", 1, 1), ("RestartAllContainers", 1, 0)] {
        let [new, old] = [json!({"running": {}}), json!({"terminated": {"exitCode": code}})].map(|state| {
            let mut pod = pod_with_rule(action);
            pod["status"] = json!({"containerStatuses": [{"name": "c", "state": state}]});
            pod
        });
        assert_eq!(refused_through("status", &new, &old).len(), errors, "{action} {code}");
    }
}

#[test]
fn env_file_must_be_in_an_empty_dir() {
    let from = json!({"fileKeyRef": {"volumeName": "v", "path": "env", "key": "A"}});
    let container = json!({"env": [{"name": "A", "valueFrom": from}]});
    let valid = pod(json!({"volumes": [{"name": "v", "emptyDir": {}}]}), container.clone());
    assert!(refused("", "pods", &valid).is_empty());
    assert_eq!(
        refused("", "pods", &pod(json!({}), container)),
        ["spec.containers[0].env[0].valueFrom.fileKeyRef.volumeName"]
    );
}

#[test]
fn hostname_override_excludes_the_host_network() {
    let pod = pod(json!({"hostnameOverride": "a.b", "hostNetwork": true}), json!({}));
    assert_eq!(refused("", "pods", &pod), ["spec.hostnameOverride"]);
}

#[test]
fn pod_level_and_init_container_resources_can_be_resized() {
    let sized = |cpu: &str| {
        let resources = json!({"requests": {"cpu": cpu}});
        let init = pod(json!({}), json!({"name": "i", "resources": resources}));
        [
            pod(json!({"resources": resources}), json!({})),
            pod(json!({"initContainers": init["spec"]["containers"]}), json!({})),
        ]
    };
    for (new, old) in sized("2").iter().zip(&sized("1")) {
        assert_eq!(V1_34.update_subresource("", "v1", "pods", "resize", new, old).len(), 1);
        assert!(refused_through("resize", new, old).is_empty());
    }
    let removed = pod(json!({}), json!({}));
    assert_eq!(
        refused_through("resize", &removed, &sized("1")[0]),
        ["spec", "spec.resources"]
    );
}

#[test]
fn pod_status_checks_nomination_and_extended_claim() {
    let old = pod(json!({"nodeName": "a"}), json!({}));
    let mut new = old.clone();
    new["status"] = json!({"nominatedNodeName": "b"});
    assert!(
        V1_34
            .update_subresource("", "v1", "pods", "status", &new, &old)
            .is_empty()
    );
    assert_eq!(refused_through("status", &new, &old), ["status.nominatedNodeName"]);
    let mapping = json!({"containerName": "c", "resourceName": "example.com/gpu", "requestName": "r"});
    new["status"] = json!({"extendedResourceClaimStatus": {"resourceClaimName": "a", "requestMappings": [mapping]}});
    assert_eq!(
        refused_through("status", &new, &old),
        ["status.extendedResourceClaimStatus.requestMappings[0].resourceName"]
    );
}

#[test]
fn ambiguous_addresses_are_refused_unless_stored() {
    let service = json!({"type": "ExternalName", "externalName": "a", "sessionAffinity": "None",
        "externalIPs": ["192.000.2.1", "2001:DB8::1"]});
    let policy = json!({"ingress": [{"from": [{"ipBlock": {"cidr": "192.0.2.1/24"}}]}]});
    for (group, plural, object) in [
        ("", "services", json!({"spec": service})),
        ("", "nodes", json!({"spec": {"podCIDRs": ["192.0.2.1/24"]}})),
        (
            "",
            "pods",
            pod(json!({"hostAliases": [{"ip": "::ffff:192.0.2.1"}]}), json!({})),
        ),
        ("networking.k8s.io", "networkpolicies", json!({"spec": policy})),
    ] {
        assert_eq!(V1_34.create(group, "v1", plural, &object), []);
        assert_eq!(refused(group, plural, &object).len(), 1, "{plural}");
        assert_eq!(v1_36().update(group, "v1", plural, &object, &object), []);
    }
}

#[test]
fn service_name_may_start_with_a_digit() {
    assert_eq!(V1_34.name_check("", "services")("1a").len(), 1);
    assert!(v1_36().name_check("", "services")("1a").is_empty());
}

#[test]
fn declared_features_are_a_sorted_set() {
    let node = json!({"status": {"declaredFeatures": ["B/sub", "A", "A", "c"]}});
    assert_eq!(
        refused("", "nodes", &node),
        [1, 2, 3].map(|i| format!("status.declaredFeatures[{i}]"))
    );
}

#[test]
fn suspended_job_without_pods_can_change_resources_and_placement() {
    let job = |value: &str| {
        let mut template = pod(
            json!({"restartPolicy": "Never", "nodeSelector": {"a": value}}),
            json!({"resources": {"requests": {"cpu": value}}}),
        );
        template["metadata"] = json!({"labels": {"a": "b"}});
        let selector = json!({"matchLabels": {"a": "b"}});
        let spec = json!({"suspend": true, "manualSelector": true, "selector": selector, "template": template});
        let conditions = json!([{"type": "Suspended", "status": "True"}]);
        json!({"spec": spec, "status": {"startTime": "2030-01-01T00:00:00Z", "conditions": conditions}})
    };
    let (new, mut old) = (job("2"), job("1"));
    assert_eq!(
        fields(V1_34.update("batch", "v1", "jobs", &new, &old)),
        ["spec.template"]
    );
    assert_eq!(v1_36().update("batch", "v1", "jobs", &new, &old), []);
    old["status"]["active"] = 1.into();
    assert_eq!(
        fields(v1_36().update("batch", "v1", "jobs", &new, &old)),
        ["spec.template"]
    );
}

#[test]
fn csi_node_volume_limit_is_mutable() {
    let [new, old] = [2, 1]
        .map(|count| json!({"spec": {"drivers": [{"name": "d", "nodeID": "n", "allocatable": {"count": count}}]}}));
    assert_eq!(V1_34.update("storage.k8s.io", "v1", "csinodes", &new, &old).len(), 1);
    assert_eq!(v1_36().update("storage.k8s.io", "v1", "csinodes", &new, &old), []);
}

#[test]
fn request_policy_must_fit_the_capacity() {
    for (policy, errors) in [
        (
            json!({"default": "2", "validRange": {"min": "2", "max": "8", "step": "2"}}),
            0,
        ),
        (json!({"default": "3", "validRange": {"min": "2", "step": "2"}}), 1),
        (json!({"default": "2", "validRange": {"min": "2", "step": "0"}}), 1),
        (json!({"default": "1", "validValues": ["9", "2"]}), 3),
        (json!({"validValues": ["1"]}), 1),
    ] {
        let capacity = json!({"memory": {"value": "8", "requestPolicy": policy}});
        let device = json!({"name": "a", "allowMultipleAllocations": true, "capacity": capacity});
        let pool = json!({"name": "p", "resourceSliceCount": 1});
        let slice = json!({"spec": {"driver": "d", "pool": pool, "allNodes": true, "devices": [device]}});
        assert_eq!(refused(DRA, "resourceslices", &slice).len(), errors, "{policy}");
    }
}

#[test]
fn label_limits_are_reported_in_bytes() {
    let long = "a".repeat(64);
    let pod = pod(json!({"nodeSelector": {"a": long}, "hostname": long}), json!({}));
    let errors = v1_36().create("", "v1", "pods", &pod);
    assert!(errors[0].message.ends_with("63 bytes"), "{errors:?}");
    assert!(errors[1].message.ends_with("63 characters"), "{errors:?}");
}

/// Returns the fields that 1.36 and 1.37 refuse.
fn refused_by_version(check: impl Fn(Validator) -> Vec<crate::FieldError>) -> [Vec<String>; 2] {
    [KubernetesVersion::V1_36, KubernetesVersion::V1_37]
        .map(|version| fields(check(Validator::new(Features::for_version(version)))))
}

#[test]
fn image_volume_of_a_new_template_needs_a_reference_from_1_37() {
    let volumes = json!([{"name": "v", "image": {"pullPolicy": "Always"}}]);
    let spec = pod(json!({"volumes": volumes}), json!({}))["spec"].take();
    let template = json!({"metadata": {"name": "t", "namespace": "n"}, "template": {"spec": spec}});
    assert_eq!(
        refused_by_version(|validator| validator.create("", "v1", "podtemplates", &template)),
        [vec![], vec!["template.spec.volumes[0].image.reference"]]
    );
    let updated = refused_by_version(|validator| validator.update("", "v1", "podtemplates", &template, &template));
    assert!(updated.iter().all(Vec::is_empty), "{updated:?}");
}

#[test]
fn binding_needs_a_valid_node_name_from_1_37() {
    let binding = json!({"target": {"name": "Node_1"}});
    assert_eq!(
        refused_by_version(|validator| validator.update_subresource(
            "",
            "v1",
            "pods",
            "binding",
            &binding,
            &Value::Null
        )),
        [vec![], vec!["target.name"]]
    );
}

#[test]
fn changed_field_of_a_stateful_set_is_named_from_1_37() {
    let [new, old] = ["a", "b"].map(|name| json!({"spec": {"serviceName": name}}));
    let [before, after] = refused_by_version(|validator| validator.update("apps", "v1", "statefulsets", &new, &old));
    assert_eq!(before.last().unwrap(), "spec");
    assert_eq!(after.last().unwrap(), "spec.serviceName");
}

#[test]
fn container_with_a_claim_can_be_resized_from_1_37() {
    let [new, old] = ["2", "1"].map(|cpu| {
        pod(
            json!({"resourceClaims": [{"name": "r", "resourceClaimName": "r"}]}),
            json!({"resources": {"requests": {"cpu": cpu}, "claims": [{"name": "r"}]}}),
        )
    });
    assert_eq!(
        refused_by_version(|validator| validator.update_subresource("", "v1", "pods", "resize", &new, &old)),
        [vec!["spec"], vec![]]
    );
}

#[test]
fn cost_of_a_rule_on_the_name_is_bounded_from_1_37() {
    let rule = json!({"rule": "self.metadata.name.contains(self.metadata.generateName)"});
    let schema = json!({"type": "object", "x-kubernetes-validations": [rule]});
    let definition = json!({"metadata": {"name": "as.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
        "names": {"plural": "as", "singular": "a", "kind": "A", "listKind": "AList"}, "conversion": {"strategy": "None"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}});
    let group = "apiextensions.k8s.io";
    let [before, after] =
        refused_by_version(|validator| validator.create(group, "v1", "customresourcedefinitions", &definition));
    assert!(!before.is_empty());
    assert!(after.is_empty(), "{after:?}");
}
