//! Rules that the generic registry applies to every kind and subresource.

use serde_json::{Value, json};

use crate::it::harness::{World, assert_refused, config_map, create};

const PODS: &str = "/api/v1/namespaces/default/pods";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

/// Creates the pod `p` with these additional spec fields.
async fn pod(w: &World, mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "c", "image": "i"}]);
    create(w, PODS, json!({"metadata": {"name": "p"}, "spec": spec})).await
}

async fn get(w: &World, path: &str) -> Value {
    w.call("GET", path, None).await.1
}

async fn patch(w: &World, path: &str, kind: &str, body: Value) -> (u16, Value) {
    w.call_typed("PATCH", path, kind, Some(body)).await
}

#[tokio::test]
async fn subresources_reject_the_uid_of_another_object() {
    let w = World::new().await;
    let created = pod(&w, json!({})).await;
    let mut stale = created.clone();
    stale["metadata"]["uid"] = "predecessor".into();
    stale["status"]["phase"] = "Failed".into();
    for subresource in ["status", "resize", "ephemeralcontainers"] {
        let refused = w
            .call("PUT", &format!("{PODS}/p/{subresource}"), Some(stale.clone()))
            .await;
        assert_refused(refused, 409, "UID in precondition: predecessor");
    }
    let failed = json!({"metadata": {"uid": "predecessor"}, "status": {"phase": "Failed"}});
    assert_refused(
        patch(&w, &format!("{PODS}/p/status"), MERGE, failed).await,
        422,
        "metadata.uid",
    );
    let binding = json!({"metadata": {"name": "p", "uid": "predecessor"}, "target": {"name": "n"}});
    let refused = w.call("POST", &format!("{PODS}/p/binding"), Some(binding)).await;
    assert_refused(refused, 409, "UID in precondition: predecessor");
    assert_eq!(get(&w, &format!("{PODS}/p")).await, created);
}

#[tokio::test]
async fn an_update_cannot_start_a_deletion() {
    let w = World::new().await;
    create(&w, MAPS, config_map("m")).await;
    let deleted = json!({"metadata": {"deletionTimestamp": "2030-01-01T00:00:00Z"}});
    assert_refused(
        patch(&w, &format!("{MAPS}/m"), MERGE, deleted).await,
        422,
        "metadata.deletionTimestamp",
    );
}

#[tokio::test]
async fn a_gated_pod_cannot_be_bound() {
    let w = World::new().await;
    pod(&w, json!({"schedulingGates": [{"name": "example.test/gate"}]})).await;
    let binding = |name: &str| Some(json!({"metadata": {"name": name}, "target": {"name": "n"}}));
    let path = format!("{PODS}/p/binding");
    assert_refused(w.call("POST", &path, binding("p")).await, 409, "schedulingGates");
    assert_refused(
        w.call("POST", &path, binding("q")).await,
        400,
        "name in URL does not match",
    );
}

#[tokio::test]
async fn eviction_sets_disruption_target_unless_it_is_a_dry_run() {
    let w = World::new().await;
    let created = pod(&w, json!({"nodeName": "n"})).await;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    create(&w, &format!("{PODS}/p/eviction?dryRun=All"), eviction.clone()).await;
    assert_eq!(get(&w, &format!("{PODS}/p")).await, created);
    create(&w, &format!("{PODS}/p/eviction"), eviction).await;
    let evicted = get(&w, &format!("{PODS}/p")).await;
    assert_eq!(evicted["metadata"]["deletionGracePeriodSeconds"], 30);
    let conditions = evicted["status"]["conditions"].as_array().expect("conditions");
    let target = conditions
        .iter()
        .find(|condition| condition["type"] == "DisruptionTarget");
    assert_eq!(
        target.map(|target| &target["reason"]),
        Some(&json!("EvictionByEvictionAPI"))
    );
}

#[tokio::test]
async fn a_grace_period_only_shrinks_and_a_negative_one_is_one_second() {
    let w = World::new().await;
    pod(&w, json!({"nodeName": "n"})).await;
    for (query, seconds, deadline) in [
        ("gracePeriodSeconds=60", 60, "2023-11-14T22:14:20Z"),
        ("", 60, "2023-11-14T22:14:20Z"),
        ("gracePeriodSeconds=90", 60, "2023-11-14T22:14:20Z"),
        ("gracePeriodSeconds=10", 10, "2023-11-14T22:13:30Z"),
        ("gracePeriodSeconds=-5", 1, "2023-11-14T22:13:21Z"),
    ] {
        assert_eq!(w.call("DELETE", &format!("{PODS}/p?{query}"), None).await.0, 200);
        let pod = get(&w, &format!("{PODS}/p")).await;
        assert_eq!(pod["metadata"]["deletionGracePeriodSeconds"], seconds, "{query}");
        assert_eq!(pod["metadata"]["deletionTimestamp"], deadline, "{query}");
    }
    let again = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    assert_refused(
        w.call("POST", PODS, Some(again)).await,
        409,
        "object is being deleted: ",
    );
    w.call("DELETE", &format!("{PODS}/p?gracePeriodSeconds=0"), None).await;
    assert_eq!(w.call("GET", &format!("{PODS}/p"), None).await.0, 404);
}

#[tokio::test]
async fn apply_rejects_a_stale_uid_unknown_fields_and_a_missing_api_version() {
    let w = World::new().await;
    let path = format!("{MAPS}/m?fieldManager=t&fieldValidation=Ignore");
    let with = |key: &str, value: Value| {
        let mut config = config_map("m");
        config[key] = value;
        config
    };
    let stale = with("metadata", json!({"name": "m", "uid": "gone"}));
    assert_refused(patch(&w, &path, APPLY, stale).await, 409, "uid mismatch");
    assert_refused(
        patch(&w, &path, APPLY, with("nope", json!(1))).await,
        500,
        "field not declared in schema",
    );
    assert_refused(
        patch(&w, &path, APPLY, with("apiVersion", Value::Null)).await,
        400,
        "invalid object type",
    );
    assert_refused(
        patch(&w, &path, APPLY, with("metadata", json!({"name": "other"}))).await,
        400,
        "does not match the name",
    );
    assert_eq!(w.call("GET", &format!("{MAPS}/m"), None).await.0, 404);
    assert_eq!(patch(&w, &path, APPLY, config_map("m")).await.0, 201);
}

#[tokio::test]
async fn scale_checks_uid_types_and_field_ownership() {
    let w = World::new().await;
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let labels = json!({"a": "b"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"replicas": 1, "selector": {"matchLabels": labels}, "template": template});
    create(&w, deployments, json!({"metadata": {"name": "d"}, "spec": spec})).await;
    let path = format!("{deployments}/d/scale");
    let scale = |metadata: Value| json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": metadata, "spec": {"replicas": 3}});
    let stale = scale(json!({"name": "d", "uid": "gone"}));
    assert_refused(
        w.call("PUT", &path, Some(stale.clone())).await,
        409,
        "UID in precondition: gone",
    );
    assert_refused(patch(&w, &path, MERGE, stale).await, 409, "deployments/scale");
    assert_refused(
        patch(&w, &path, MERGE, json!({"spec": {"replicas": "many"}})).await,
        422,
        "replicas",
    );
    let config = scale(json!({"name": "d"}));
    assert_refused(
        patch(&w, &format!("{path}?fieldManager=hpa"), APPLY, config.clone()).await,
        409,
        ".spec.replicas",
    );
    assert_eq!(
        patch(&w, &format!("{path}?fieldManager=hpa&force=true"), APPLY, config)
            .await
            .0,
        200
    );
    let scaled = get(&w, &format!("{deployments}/d")).await;
    assert_eq!(
        (&scaled["spec"]["replicas"], &scaled["metadata"]["generation"]),
        (&json!(3), &json!(2))
    );
    let owner = &scaled["metadata"]["managedFields"][0];
    assert_eq!(
        (&owner["manager"], &owner["operation"]),
        (&json!("hpa"), &json!("Apply"))
    );
    assert_eq!(owner["fieldsV1"], json!({"f:spec": {"f:replicas": {}}}));
}

#[tokio::test]
async fn an_unfinished_legacy_cascading_deletion_is_202() {
    let w = World::new().await;
    create(
        &w,
        MAPS,
        json!({"metadata": {"name": "m", "finalizers": ["example.test/keep"]}}),
    )
    .await;
    let path = format!("{MAPS}/m");
    assert_eq!(
        w.call("DELETE", &path, Some(json!({"orphanDependents": false})))
            .await
            .0,
        202
    );
    assert_eq!(w.call("DELETE", &path, None).await.0, 200);
}

#[tokio::test]
async fn kind_and_version_default_to_the_endpoint_and_must_be_strings() {
    let w = World::new().await;
    let wrong = json!({"kind": 1, "metadata": {"name": "m"}});
    assert_refused(
        w.call("POST", MAPS, Some(wrong)).await,
        400,
        "couldn't get version/kind",
    );
    create(&w, MAPS, config_map("m")).await;
    let (code, patched) = patch(&w, &format!("{MAPS}/m"), MERGE, json!({"kind": null})).await;
    assert_eq!((code, &patched["kind"]), (200, &json!("ConfigMap")));
}

#[tokio::test]
async fn reviews_ignore_system_metadata() {
    let w = World::new().await;
    let spec = json!({"nonResourceAttributes": {"path": "/", "verb": "get"}});
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let review = create(&w, path, json!({"metadata": {"uid": "u"}, "spec": spec})).await;
    assert_eq!(review["metadata"]["uid"], Value::Null);
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let review = create(&w, path, json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(review["metadata"], json!({"creationTimestamp": "2023-11-14T22:13:20Z"}));
}

#[tokio::test]
async fn a_patch_with_empty_managed_fields_clears_them() {
    let w = World::new().await;
    for (name, entries) in [("a", json!([])), ("b", json!([null])), ("c", json!([{}]))] {
        create(&w, MAPS, config_map(name)).await;
        let reset = json!({"metadata": {"managedFields": entries}});
        let (code, patched) = patch(&w, &format!("{MAPS}/{name}"), MERGE, reset).await;
        assert_eq!(
            (code, &patched["metadata"]["managedFields"]),
            (200, &Value::Null),
            "{entries}"
        );
    }
}

#[tokio::test]
async fn the_first_deletion_of_a_crd_ignores_the_propagation_policy() {
    let w = World::new().await;
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let spec = json!({"group": "example.test", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"}, "versions": [version]});
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    create(
        &w,
        definitions,
        json!({"metadata": {"name": "things.example.test"}, "spec": spec}),
    )
    .await;
    let path = format!("{definitions}/things.example.test?propagationPolicy=Foreground");
    let (_, deleted) = w.call("DELETE", &path, None).await;
    assert_eq!(
        deleted["metadata"]["finalizers"],
        json!(["customresourcecleanup.apiextensions.k8s.io"])
    );
}

#[tokio::test]
async fn empty_structure_is_a_change_of_an_immutable_field() {
    let w = World::new().await;
    pod(&w, json!({})).await;
    let affinity = patch(&w, &format!("{PODS}/p"), MERGE, json!({"spec": {"affinity": {}}})).await;
    assert_refused(affinity, 422, "pod updates may not change fields");
    // Upstream's Go fields are not pointers here, so empty and absent are equal.
    let container = json!({"name": "c", "image": "i", "resources": null, "env": []});
    let unchanged = json!({"spec": {"nodeSelector": {}, "containers": [container]}});
    let (code, response) = patch(&w, &format!("{PODS}/p"), STRATEGIC, unchanged).await;
    assert_eq!(code, 200, "{response}");
}

#[tokio::test]
async fn only_a_strategic_merge_patch_ignores_kind_and_api_version() {
    let w = World::new().await;
    create(&w, MAPS, config_map("m")).await;
    let path = format!("{MAPS}/m");
    let (code, patched) = patch(&w, &path, STRATEGIC, json!({"apiVersion": "v2", "kind": "Pod"})).await;
    assert_eq!(
        (code, &patched["kind"], &patched["apiVersion"]),
        (200, &json!("ConfigMap"), &json!("v1"))
    );
    assert_refused(patch(&w, &path, MERGE, json!({"kind": "Pod"})).await, 422, "Kind=Pod");
    assert_refused(
        patch(&w, &path, MERGE, json!({"apiVersion": null})).await,
        400,
        "undeterminable",
    );
}

#[tokio::test]
async fn put_with_empty_managed_fields_clears_them() {
    let w = World::new().await;
    let mut object = config_map("m");
    object["data"] = json!({"a": "b"});
    let mut object = create(&w, MAPS, object).await;
    assert!(object["metadata"]["managedFields"].is_array());
    object["metadata"]["managedFields"] = json!([]);
    let (code, updated) = w.call("PUT", &format!("{MAPS}/m"), Some(object)).await;
    assert_eq!((code, &updated["metadata"]["managedFields"]), (200, &Value::Null));
}

#[tokio::test]
async fn finalizers_need_a_domain_in_some_groups_only() {
    let w = World::new().await;
    let object = json!({"metadata": {"name": "a", "finalizers": ["plain"]}});
    create(
        &w,
        "/apis/coordination.k8s.io/v1/namespaces/default/leases",
        object.clone(),
    )
    .await;
    assert_refused(
        w.call("POST", MAPS, Some(object)).await,
        422,
        "neither a standard finalizer",
    );
}

#[tokio::test]
async fn scale_has_a_sorted_selector_and_validated_metadata() {
    let w = World::new().await;
    let path = "/apis/apps/v1/namespaces/default/replicasets";
    let labels = json!({"app": "web", "zone": "a"});
    let selector = json!({"matchLabels": {"app": "web"}, "matchExpressions": [
        {"key": "zone", "operator": "In", "values": ["b", "a"]}, {"key": "tier", "operator": "DoesNotExist"}]});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    create(
        &w,
        path,
        json!({"metadata": {"name": "r"}, "spec": {"selector": selector, "template": template}}),
    )
    .await;
    let path = format!("{path}/r/scale");
    assert_eq!(
        get(&w, &path).await["status"]["selector"],
        "app=web,!tier,zone in (a,b)"
    );
    let refused = patch(&w, &path, MERGE, json!({"metadata": {"labels": {"a": " "}}})).await;
    assert_refused(refused, 422, "metadata.labels");
}

#[tokio::test]
async fn node_port_beyond_16_bits_is_rejected() {
    let w = World::new().await;
    for port in [-1, 65_536] {
        let service =
            json!({"metadata": {"name": "s"}, "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]}});
        let refused = w
            .call("POST", "/api/v1/namespaces/default/services", Some(service))
            .await;
        assert_refused(refused, 422, "spec.ports[0].nodePort");
    }
}

#[tokio::test(start_paused = true)]
async fn pod_waits_for_the_default_service_account_only_if_admission_needs_it() {
    use engenho_apiserver::{AdmissionPlugin, ApiServer, Options};

    let mut w = World::new().await;
    let namespace = json!({"metadata": {"name": "new"}});
    create(&w, "/api/v1/namespaces", namespace).await;
    for (is_enabled, code) in [(true, 403), (false, 201)] {
        let store = engenho_store::StoreClient::new(w.store.clone(), w.consensus.clone());
        let mut deps = crate::it::harness::deps(store, Options::new(engenho_features::Features::V1_34));
        deps.options.admission = deps.options.admission.with(AdmissionPlugin::ServiceAccount, is_enabled);
        w.api = ApiServer::new(deps);
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let began = tokio::time::Instant::now();
        assert_eq!(w.call("POST", "/api/v1/namespaces/new/pods", Some(pod)).await.0, code);
        assert_eq!(began.elapsed().is_zero(), !is_enabled);
    }
}
