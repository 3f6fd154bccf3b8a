//! Tests of strategies through their public interface.

use engenho_catalog::resource::SchemaSource;
use engenho_catalog::{Catalog, Resource};
use engenho_features::{Features, KubernetesVersion};
use engenho_patch::managed::PathElement;
use serde_json::{Value, json};

use crate::{GcPolicy, Request, Strategy, field_value};

pub(crate) const NOW: &str = "2030-01-02T03:04:05Z";

fn request() -> Request<'static> {
    Request {
        now: NOW,
        ..Request::default()
    }
}

/// Looks up `group/version/resource[/subresource]`; the core group is empty.
fn strategy(endpoint: &str) -> Strategy<'static> {
    strategy_at(endpoint, Features::V1_34)
}

fn strategy_at(endpoint: &str, features: Features) -> Strategy<'static> {
    let parts: Vec<&str> = endpoint.split('/').collect();
    let resource = Catalog::for_version(KubernetesVersion::V1_34)
        .resource(parts[0], parts[1], parts[2])
        .unwrap();
    Strategy::new(resource, parts.get(3).copied().unwrap_or_default(), features)
}

fn created(endpoint: &str, mut object: Value) -> Value {
    strategy(endpoint).prepare_for_create(&mut object, &request());
    object
}

pub(crate) fn updated(endpoint: &str, mut new: Value, old: &Value) -> Value {
    strategy(endpoint).prepare_for_update(&mut new, old, &request());
    new
}

/// Returns a copy with values set at dotted paths.
fn with(object: &Value, changes: &[(&str, Value)]) -> Value {
    let mut object = object.clone();
    for (path, value) in changes {
        crate::json::set(&mut object, path, value.clone());
    }
    object
}

fn pod() -> Value {
    json!({
        "metadata": {"name": "p", "uid": "u", "generation": 1},
        "spec": {"containers": [{"name": "c", "image": "a"}]},
        "status": {"phase": "Running", "qosClass": "BestEffort"},
    })
}

#[test]
fn every_status_subresource_ignores_spec_and_generation() {
    let old = json!({"metadata": {"name": "a", "generation": 3}, "spec": {"x": 1}, "status": {"y": 1}});
    let sent = with(&old, &[("spec.x", json!(2)), ("status.y", json!(2))]);
    let mut seen = 0;
    for resource in Catalog::for_version(KubernetesVersion::V1_34).resources() {
        if resource.subresource("status").is_none() {
            continue;
        }
        seen += 1;
        let (mut status, mut main) = (sent.clone(), sent.clone());
        Strategy::new(resource, "status", Features::V1_34).prepare_for_update(&mut status, &old, &request());
        Strategy::new(resource, "", Features::V1_34).prepare_for_update(&mut main, &old, &request());
        let actual = [
            &status["spec"]["x"],
            &status["status"]["y"],
            &status["metadata"]["generation"],
        ];
        assert_eq!(actual, [1, 2, 3], "{}", resource.plural);
        let expected = if resource.plural == "servicecidrs" { 2 } else { 1 };
        assert_eq!(main["status"]["y"], expected, "{}", resource.plural);
    }
    assert!(seen > 20);
}

#[test]
fn status_update_leaves_changed_uid_for_validation() {
    let new = updated(
        "/v1/pods/status",
        with(&pod(), &[("metadata.uid", json!("other"))]),
        &pod(),
    );
    assert_eq!(new["metadata"]["uid"], "other");
}

#[test]
fn pod_status_keeps_omitted_fields() {
    let conditions = json!([{"type": "Ready", "observedGeneration": 2}]);
    let old = with(
        &pod(),
        &[
            ("status.observedGeneration", json!(2)),
            ("status.conditions", conditions),
        ],
    );
    let sent = json!({"phase": "Running", "conditions": [{"type": "Ready"}], "extendedResourceClaimStatus": {}});
    assert_eq!(updated("/v1/pods/status", with(&old, &[("status", sent)]), &old), old);
}

#[test]
fn ephemeralcontainers_changes_nothing_else() {
    let added = ("spec.ephemeralContainers", json!([{"name": "debug"}]));
    let others = [
        ("spec.nodeSelector", json!({"a": "b"})),
        ("metadata.labels", json!({"a": "b"})),
        ("status.phase", json!("Failed")),
    ];
    let expected = with(&pod(), &[added, ("metadata.generation", json!(2))]);
    let new = updated("/v1/pods/ephemeralcontainers", with(&expected, &others), &pod());
    assert_eq!(new, expected);
}

#[test]
fn resize_changes_only_resources() {
    let containers = |image: &str| json!([{"name": "c", "image": image, "resources": {"limits": {"cpu": "1"}}}]);
    let sent = with(
        &pod(),
        &[
            ("spec.containers", containers("b")),
            ("metadata.labels", json!({"a": "b"})),
        ],
    );
    let expected = with(
        &pod(),
        &[("spec.containers", containers("a")), ("metadata.generation", json!(2))],
    );
    assert_eq!(updated("/v1/pods/resize", sent, &pod()), expected);

    let resets_spec = |endpoint| strategy(endpoint).reset_fields().has(&[PathElement::field("spec")]);
    assert!(resets_spec("/v1/pods/status") && !resets_spec("/v1/pods/resize"));
}

#[test]
fn gated_pod_is_created_with_a_condition() {
    let new = created(
        "/v1/pods",
        with(&pod(), &[("spec.schedulingGates", json!([{"name": "g"}]))]),
    );
    assert_eq!(new["status"]["phase"], "Pending");
    assert_eq!(new["status"]["conditions"][0]["reason"], "SchedulingGated");
}

#[test]
fn negative_grace_period_becomes_one() {
    let mut pod = with(&pod(), &[("spec.terminationGracePeriodSeconds", json!(-5))]);
    let pods = strategy("/v1/pods");
    pods.default(&mut pod);
    assert_eq!(pod["spec"]["terminationGracePeriodSeconds"], 1);
    assert_eq!(pods.grace_period(&pod, Some(9)), 0, "no node runs it");
    pod["spec"]["nodeName"] = "n".into();
    assert_eq!(
        [None, Some(-1), Some(9)].map(|asked| pods.grace_period(&pod, asked)),
        [1, 1, 9]
    );
}

#[test]
fn disabled_fields_are_dropped_from_every_template() {
    let templates = [
        ("/v1/podtemplates", "template.spec"),
        ("/v1/replicationcontrollers", "spec.template.spec"),
        ("apps/v1/daemonsets", "spec.template.spec"),
        ("apps/v1/deployments", "spec.template.spec"),
        ("apps/v1/replicasets", "spec.template.spec"),
        ("apps/v1/statefulsets", "spec.template.spec"),
        ("batch/v1/jobs", "spec.template.spec"),
        ("batch/v1/cronjobs", "spec.jobTemplate.spec.template.spec"),
    ];
    for (endpoint, path) in templates {
        let spec = json!({"containers": [{"lifecycle": {"stopSignal": "SIGHUP"}}]});
        let stored = created(endpoint, with(&json!({}), &[(path, spec.clone())]));
        assert_eq!(
            crate::json::at(&stored, path),
            &json!({"containers": [{}]}),
            "{endpoint}"
        );
        assert_eq!(
            updated(endpoint, with(&stored, &[(path, spec)]), &stored),
            stored,
            "{endpoint}"
        );
    }
}

#[test]
fn disabled_fields_of_other_kinds_are_dropped() {
    let fields = [
        ("resource.k8s.io/v1/deviceclasses", "spec.extendedResourceName"),
        ("resource.k8s.io/v1/resourceslices", "spec.perDeviceNodeSelection"),
        ("coordination.k8s.io/v1/leases", "spec.preferredHolder"),
        (
            "autoscaling/v2/horizontalpodautoscalers",
            "spec.behavior.scaleUp.tolerance",
        ),
        (
            "apps/v1/statefulsets",
            "spec.updateStrategy.rollingUpdate.maxUnavailable",
        ),
        ("/v1/nodes", "status.config"),
    ];
    for (endpoint, path) in fields {
        let sent = with(&json!({}), &[(path, json!("x"))]);
        assert!(
            crate::json::at(&created(endpoint, sent.clone()), path).is_null(),
            "{path}"
        );
        assert_eq!(
            crate::json::at(&updated(endpoint, sent.clone(), &sent), path),
            "x",
            "{path}"
        );
    }
}

/// Returns an object with one value at `pattern`, in which each `*` is a list with one item.
fn object_with_field(pattern: &str) -> Value {
    pattern.rsplit('.').fold(json!("x"), |value, field| match field {
        "*" => json!([value]),
        _ => json!({field: value}),
    })
}

/// Returns whether a write can add a field in Kubernetes 1.34 and in 1.36.
fn accepted_by_version(endpoint: &str, pattern: &str) -> [bool; 2] {
    let has_field = |object: &Value| crate::json::any(object, pattern, &crate::json::is_set);
    [KubernetesVersion::V1_34, KubernetesVersion::V1_36].map(|version| {
        let strategy = strategy_at(endpoint, Features::for_version(version));
        let mut updated = object_with_field(pattern);
        strategy.prepare_for_update(&mut updated, &json!({}), &request());
        if !endpoint.ends_with("/status") {
            let mut created = object_with_field(pattern);
            strategy.prepare_for_create(&mut created, &request());
            assert_eq!(has_field(&created), has_field(&updated), "{pattern} in {version}");
        }
        let mut in_use = object_with_field(pattern);
        strategy.prepare_for_update(&mut in_use, &object_with_field(pattern), &request());
        assert!(has_field(&in_use), "{pattern} in {version}");
        has_field(&updated)
    })
}

#[test]
fn fields_are_kept_once_their_gate_is_on() {
    for (endpoint, pattern) in [
        ("/v1/podtemplates", "template.spec.hostnameOverride"),
        ("/v1/podtemplates", "template.spec.containers.*.restartPolicyRules"),
        ("/v1/podtemplates", "template.spec.initContainers.*.restartPolicy"),
        ("/v1/pods/status", "status.allocatedResources"),
        ("/v1/nodes/status", "status.declaredFeatures"),
        ("apps/v1/deployments/status", "status.terminatingReplicas"),
        ("resource.k8s.io/v1/resourceslices", "spec.devices.*.taints"),
        ("storage.k8s.io/v1/csidrivers", "spec.serviceAccountTokenInSecrets"),
    ] {
        assert_eq!(accepted_by_version(endpoint, pattern), [false, true], "{pattern}");
    }
}

#[test]
fn fields_are_dropped_in_every_version_whose_gate_is_off() {
    let slices = "resource.k8s.io/v1/resourceslices";
    for (endpoint, pattern) in [
        ("/v1/podtemplates", "template.spec.schedulingGroup"),
        ("/v1/podtemplates", "template.spec.containers.*.lifecycle.stopSignal"),
        ("/v1/pods/status", "status.nodeAllocatableResourceClaimStatuses"),
        (
            "/v1/pods/status",
            "status.containerStatuses.*.volumeMounts.*.volumeStatus",
        ),
        ("/v1/nodes", "spec.configSource"),
        ("/v1/persistentvolumeclaims", "spec.dataSourceRef.namespace"),
        (slices, "spec.devices.*.attributes.model.ints"),
        (slices, "spec.devices.*.nodeAllocatableResourceMappings"),
        ("storage.k8s.io/v1/csidrivers", "spec.preventPodSchedulingIfMissing"),
    ] {
        assert_eq!(accepted_by_version(endpoint, pattern), [false, false], "{pattern}");
    }
}

#[test]
fn generation_rule_depends_on_kind_and_subresource() {
    let old = json!({"metadata": {"generation": 1}, "spec": {"resources": {"limits": {"memory": "1Ki"}}}});
    let cases = [
        ("apps/v1/deployments", "metadata.annotations.a", "b", 2),
        ("apps/v1/deployments/status", "metadata.annotations.a", "b", 1),
        ("apps/v1/deployments", "metadata.labels.a", "b", 1),
        ("apps/v1/deployments/scale", "spec.replicas", "2", 2),
        ("apps/v1/replicasets", "metadata.annotations.a", "b", 1),
        ("apps/v1/replicasets", "spec.resources.limits.memory", "1024", 1),
        ("discovery.k8s.io/v1/endpointslices", "metadata.labels.a", "b", 2),
        ("discovery.k8s.io/v1/endpointslices", "metadata.annotations.a", "b", 1),
        ("scheduling.k8s.io/v1/priorityclasses", "description", "b", 1),
    ];
    for (endpoint, path, value, expected) in cases {
        let new = updated(endpoint, with(&old, &[(path, json!(value))]), &old);
        assert_eq!(new["metadata"]["generation"], expected, "{endpoint} {path}");
    }
}

#[test]
fn custom_resource_status_is_separate_only_with_the_subresource() {
    let custom = |plural: &str| Resource {
        schema: SchemaSource::None,
        ..Resource::clone(
            Catalog::for_version(KubernetesVersion::V1_34)
                .resource("", "v1", plural)
                .unwrap(),
        )
    };
    let (plain, split) = (custom("configmaps"), custom("services"));
    let old = json!({"metadata": {"name": "a", "generation": 4}, "spec": 1, "status": 1});
    let update = |resource: &Resource, subresource: &str, mut new: Value| {
        Strategy::new(resource, subresource, Features::V1_34).prepare_for_update(&mut new, &old, &request());
        new
    };
    let sent = with(&old, &[("status", json!(2))]);
    assert_eq!(update(&split, "", sent.clone()), old);
    assert_eq!(update(&plain, "", sent.clone())["metadata"]["generation"], 5);
    let more = with(&sent, &[("spec", json!(9)), ("metadata.labels.a", json!("b"))]);
    assert_eq!(update(&split, "status", more), sent);
}

#[test]
fn volume_phase_change_is_stamped() {
    let old = json!({"status": {"phase": "Pending", "lastPhaseTransitionTime": "t0"}});
    let time = |phase: &str| {
        let new = updated(
            "/v1/persistentvolumes/status",
            json!({"status": {"phase": phase}}),
            &old,
        );
        new["status"]["lastPhaseTransitionTime"].clone()
    };
    assert_eq!([time("Pending"), time("Bound")], ["t0", NOW]);
}

#[test]
fn claim_from_before_data_source_ref_equals_its_update() {
    let claims = "/v1/persistentvolumeclaims";
    let old = json!({"spec": {"dataSource": {"kind": "PersistentVolumeClaim", "name": "a"}}});
    let [new, old] = [&updated(claims, old.clone(), &old), &old].map(|claim| strategy(claims).reencoded(claim));
    assert_eq!(new["spec"], old["spec"]);
}

#[test]
fn unusable_data_sources_are_dropped() {
    let spec = |spec: Value| created("/v1/persistentvolumeclaims", json!({"spec": spec}))["spec"].take();
    let (claim, other) = (
        json!({"kind": "PersistentVolumeClaim"}),
        json!({"apiGroup": "g", "kind": "K"}),
    );
    assert_eq!(spec(json!({"dataSource": claim}))["dataSourceRef"], claim);
    assert_eq!(spec(json!({"dataSourceRef": other}))["dataSource"], other);
    assert_eq!(spec(json!({"dataSource": other})), json!({}));
    assert_eq!(
        spec(json!({"dataSourceRef": {"kind": "K", "namespace": "n"}})),
        json!({})
    );
}

#[test]
fn deallocation_drops_device_statuses() {
    let device = json!({"driver": "d", "pool": "p", "device": "a"});
    let old = json!({"status": {"allocation": {"devices": {"results": [device]}}, "devices": [device]}});
    let endpoint = "resource.k8s.io/v1/resourceclaims/status";
    assert_eq!(updated(endpoint, old.clone(), &old), old);
    assert_eq!(
        updated(endpoint, json!({"status": {"devices": [device]}}), &old),
        json!({"status": {}})
    );
}

#[test]
fn service_that_stops_being_a_load_balancer_loses_its_ingress() {
    let old = json!({"spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
    let new = updated("/v1/services", json!({"spec": {"type": "ClusterIP"}}), &old);
    assert_eq!(new["status"], json!({"loadBalancer": {}}));
}

#[test]
fn namespace_deletion_begins_once_and_waits_for_finalizers() {
    let namespaces = strategy("/v1/namespaces");
    let mut namespace = created("/v1/namespaces", json!({"metadata": {"name": "n"}}));
    assert_eq!(namespace["metadata"]["labels"]["kubernetes.io/metadata.name"], "n");
    assert!(namespaces.begin_deletion(&mut namespace, NOW) && !namespaces.begin_deletion(&mut namespace, NOW));
    assert_eq!(namespace["status"]["phase"], "Terminating");
    let emptied = with(&namespace, &[("spec", json!({}))]);
    assert!(namespaces.blocks_deletion(&updated("/v1/namespaces", emptied.clone(), &namespace)));
    assert!(!namespaces.blocks_deletion(&updated("/v1/namespaces/finalize", emptied, &namespace)));
}

#[test]
fn update_and_deletion_policies_match_upstream() {
    assert!(strategy("node.k8s.io/v1/runtimeclasses").allow_create_on_update());
    assert!(!strategy("/v1/podtemplates").allow_create_on_update());
    assert!(!strategy("/v1/services/status").allow_create_on_update());
    assert!(strategy("discovery.k8s.io/v1/endpointslices").allow_unconditional_update());
    assert!(strategy("resource.k8s.io/v1/resourceclaims").allow_unconditional_update());
    assert!(!strategy("coordination.k8s.io/v1/leases").allow_unconditional_update());
    assert_eq!(
        strategy("events.k8s.io/v1/events").default_gc_policy(),
        GcPolicy::Unsupported
    );
    assert_eq!(
        strategy("batch/v1/jobs").default_gc_policy(),
        GcPolicy::OrphanDependents
    );
}

#[test]
fn field_labels_depend_on_the_api_version() {
    assert_eq!(strategy("/v1/pods").field_label("spec.host"), Ok("spec.nodeName"));
    assert!(strategy("/v1/nodes").field_label("metadata.namespace").is_err());
    assert!(strategy("/v1/events").field_label("reportingController").is_err());
    let field = strategy("events.k8s.io/v1/events")
        .field_label("reportingController")
        .unwrap();
    for event in [json!({"reportingController": "c"}), json!({"reportingComponent": "c"})] {
        assert_eq!(field_value(&event, field), "c");
    }
    assert_eq!(field_value(&pod(), "spec.hostNetwork"), "false");
}

#[test]
fn admin_access_needs_a_labelled_namespace() {
    let claims = strategy("resource.k8s.io/v1/resourceclaims");
    let refused = |new: &Value, old: Option<&Value>, label: &str| {
        let namespace = json!({"metadata": {"labels": {"resource.kubernetes.io/admin-access": label}}});
        let error = claims.validate_against_namespace(new, old, || Ok::<_, ()>(Some(namespace)));
        error.unwrap().map(|error| error.field)
    };
    let claim = json!({"spec": {"devices": {"requests": [{"exactly": {"adminAccess": true}}]}}});
    assert_eq!(refused(&claim, None, "true"), None);
    assert_eq!(
        refused(&claim, None, "no").unwrap(),
        "spec.devices.requests[0].adminAccess"
    );
    let allocated = with(
        &claim,
        &[("status.allocation.devices.results", json!([{"adminAccess": true}]))],
    );
    assert!(refused(&allocated, Some(&claim), "no").is_some());
    assert_eq!(refused(&allocated, Some(&allocated), "no"), None);
}

/// Returns the result of an update in Kubernetes 1.34 and in 1.36.
fn updated_by_version(endpoint: &str, new: &Value, old: &Value) -> [Value; 2] {
    [KubernetesVersion::V1_34, KubernetesVersion::V1_36].map(|version| {
        let mut new = new.clone();
        let strategy = strategy_at(endpoint, Features::for_version(version));
        strategy.prepare_for_update(&mut new, old, &request());
        new
    })
}

#[test]
fn resize_changes_pod_level_resources_in_1_36() {
    let new = with(&pod(), &[("spec.resources.limits.cpu", json!("2"))]);
    let [before, after] = updated_by_version("/v1/pods/resize", &new, &pod());
    assert_eq!(before["spec"], pod()["spec"]);
    assert_eq!(after["spec"], new["spec"]);
    assert_eq!(after["metadata"]["generation"], 2);
}

#[test]
fn pod_level_resources_are_completed_on_create_and_kept_on_update_in_1_37() {
    let at = |endpoint, version| strategy_at(endpoint, Features::for_version(version));
    let both = json!({"cpu": "1", "memory": "1Gi"});
    let created = |version, resources: Value| {
        let container = json!({"name": "c", "resources": {"requests": both, "limits": both}});
        let mut pod = json!({"spec": {"containers": [container], "resources": resources}});
        at("/v1/pods", version).prepare_for_create(&mut pod, &request());
        pod
    };
    for (version, class) in [
        (KubernetesVersion::V1_36, "BestEffort"),
        (KubernetesVersion::V1_37, "Guaranteed"),
    ] {
        assert_eq!(created(version, json!({}))["status"]["qosClass"], class);
    }
    let old = created(KubernetesVersion::V1_37, json!({"requests": {"cpu": "1"}}));
    assert_eq!(old["spec"]["resources"], json!({"requests": both, "limits": both}));
    assert_eq!(old["status"]["qosClass"], "Guaranteed");
    for endpoint in ["/v1/pods", "/v1/pods/resize"] {
        let mut new = old.clone();
        new["spec"].as_object_mut().unwrap().remove("resources");
        at(endpoint, KubernetesVersion::V1_37).prepare_for_update(&mut new, &old, &request());
        assert_eq!(new, old, "{endpoint}");
    }
}

#[test]
fn service_cidr_status_is_wiped_in_1_36() {
    let new = json!({"status": {"conditions": [{"type": "Ready"}]}});
    let [before, after] = updated_by_version("networking.k8s.io/v1/servicecidrs", &new, &json!({"status": {}}));
    assert_eq!(before["status"], new["status"]);
    assert_eq!(after["status"], json!({}));
}

#[test]
fn device_taint_gets_the_time_of_the_request() {
    let new = object_with_field("spec.devices.*.taints.*.key");
    let [_, slice] = updated_by_version("resource.k8s.io/v1/resourceslices", &new, &json!({}));
    assert_eq!(slice["spec"]["devices"][0]["taints"][0]["timeAdded"], NOW);
}
