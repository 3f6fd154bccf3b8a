//! Differences in the served API between Kubernetes versions.

use engenho_apiserver::{ApiServer, bootstrap};
use engenho_features::{Feature, Features, KubernetesVersion};
use engenho_protobuf::Codec;
use engenho_store::StoreClient;
use http_body_util::BodyExt as _;
use serde_json::json;

use crate::it::custom::settle_definition;
use crate::it::harness::{World, create, deps, merge_patch, read, request};

/// The versions, and whether each has the behaviour of 1.36.
pub(crate) const VERSIONS: [(KubernetesVersion, bool); 2] =
    [(KubernetesVersion::V1_34, false), (KubernetesVersion::V1_36, true)];

#[tokio::test]
async fn paths_follow_the_version() {
    for (version, is_new) in VERSIONS {
        let w = World::at(version).await;
        let (_, info) = w.call("GET", "/version", None).await;
        assert_eq!(info["minor"], version.minor().to_string().as_str());
        for path in [
            "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies",
            "/flagz",
            "/statusz",
        ] {
            assert_eq!(
                w.call("GET", path, None).await.0,
                if is_new { 200 } else { 404 },
                "{path}"
            );
        }
        let (code, _) = w.call("DELETE", "/api/v1/nodes/n1", Some(json!({"kind": "Pod"}))).await;
        assert_eq!(code, if is_new { 400 } else { 500 });
    }
}

#[tokio::test]
async fn beta_aggregated_discovery_is_not_served() {
    let w = World::new().await;
    let beta = "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";
    for (accept, code) in [(beta.to_owned(), 406), (format!("{beta},application/json"), 200)] {
        let mut get = request("GET", "/apis", "application/json", None);
        get.headers_mut().insert("accept", accept.parse().unwrap());
        let response = w.send(get).await;
        assert_eq!(response.status().as_u16(), code);
        assert_eq!(response.headers()["content-type"], "application/json");
    }
}

#[tokio::test]
async fn new_field_survives_protobuf() {
    let w = World::at(KubernetesVersion::V1_36).await;
    let codec = Codec::for_version(KubernetesVersion::V1_36);
    let spec = json!({"tokenRequests": [{"audience": "a"}], "serviceAccountTokenInSecrets": true});
    let driver =
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": "d"}, "spec": spec});
    let mut create = request(
        "POST",
        "/apis/storage.k8s.io/v1/csidrivers",
        engenho_protobuf::MEDIA_TYPE,
        None,
    );
    *create.body_mut() = engenho_apiserver::body::full(codec.encode(&driver).unwrap());
    create
        .headers_mut()
        .insert("accept", engenho_protobuf::MEDIA_TYPE.parse().unwrap());
    let bytes = w.send(create).await.into_body().collect().await.unwrap().to_bytes();
    let created = codec.decode(&bytes, None).unwrap();
    assert_eq!(created["spec"]["serviceAccountTokenInSecrets"], true, "{created}");
}

#[tokio::test]
async fn raised_version_reconciles_roles_once() {
    let w = World::new().await;
    let role = |name: &str| format!("/apis/rbac.authorization.k8s.io/v1/clusterroles/system:{name}");
    let pin = json!({"metadata": {"annotations": {"rbac.authorization.kubernetes.io/autoupdate": "false"}}});
    let (code, pinned) = merge_patch(&w, &role("monitoring"), pin).await;
    assert_eq!(code, 200);
    let options = engenho_apiserver::Options::new(Features::for_version(KubernetesVersion::V1_36));
    let raised = ApiServer::new(deps(StoreClient::new(w.store.clone(), w.consensus.clone()), options));
    assert!(bootstrap(&raised, None).await.unwrap() > 0);
    assert_eq!(bootstrap(&w.api, None).await, Ok(0), "a lagging server undoes nothing");
    assert_eq!(bootstrap(&raised, None).await, Ok(0));
    let (_, scheduler) = w.call("GET", &role("kube-scheduler"), None).await;
    assert!(scheduler.to_string().contains("resourceclaims/binding"));
    assert_eq!(
        w.call("GET", &role("monitoring"), None).await.1["rules"],
        pinned["rules"]
    );
}

#[tokio::test]
async fn binding_clears_the_nomination_and_copies_labels() {
    for (version, is_new) in VERSIONS {
        let w = World::at(version).await;
        let pods = "/api/v1/namespaces/default/pods";
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        assert_eq!(w.call("POST", pods, Some(pod)).await.0, 201);
        let nominate = json!({"status": {"nominatedNodeName": "n1"}});
        let (code, _) = merge_patch(&w, &format!("{pods}/p/status"), nominate).await;
        assert_eq!(code, 200);
        let binding = json!({"metadata": {"name": "p", "labels": {"a.io/b": "c"}}, "target": {"name": "n1"}});
        assert_eq!(w.call("POST", &format!("{pods}/p/binding"), Some(binding)).await.0, 201);
        let (_, pod) = w.call("GET", &format!("{pods}/p"), None).await;
        assert_eq!(pod["status"]["nominatedNodeName"].is_null(), is_new);
        assert_eq!(pod["metadata"]["labels"]["a.io/b"] == "c", is_new);
    }
}

#[tokio::test]
async fn device_class_has_a_long_name_from_1_36() {
    let classes = "/apis/resource.k8s.io/v1/deviceclasses";
    let class = |name: &str, prefix: &str| json!({"metadata": {"name": name, "generateName": prefix}, "spec": {}});
    for (version, is_new) in VERSIONS {
        let w = World::at(version).await;
        let (_, status) = w.call("POST", classes, Some(class(&"a".repeat(254), ""))).await;
        let limit = if is_new { "253 bytes" } else { "253 characters" };
        assert!(status.to_string().contains(limit), "{status}");
        for (prefix, code) in [("a/", 422), ("A", if is_new { 201 } else { 422 })] {
            assert_eq!(w.call("POST", classes, Some(class("a", prefix))).await.0, code);
        }
    }
}

#[tokio::test]
async fn label_errors_in_selectors_and_embedded_metadata_follow_the_version() {
    let spec =
        json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let definition = json!({"metadata": {"name": "things.a.example"}, "spec": {
        "group": "a.example", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }});
    let (things, long) = ("/apis/a.example/v1/things", "a".repeat(64));
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"labels": {"k": long}}});
    let thing = json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "t"}, "spec": pod});
    for (version, is_new) in VERSIONS {
        let w = World::at(version).await;
        let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        assert_eq!(w.call("POST", definitions, Some(definition.clone())).await.0, 201);
        settle_definition(&w, "a.example", "things").await;
        let (_, listed) = w.call("GET", &format!("{things}?labelSelector=k%3D{long}"), None).await;
        let (_, created) = w.call("POST", things, Some(thing.clone())).await;
        let limit = if is_new { "63 bytes" } else { "63 characters" };
        for status in [listed, created] {
            assert!(status.to_string().contains(limit), "{status}");
        }
    }
}

/// Replaces the world's server with one of 1.37, as an upgrade does.
fn raise_to_1_37(w: &mut World) {
    let options = engenho_apiserver::Options::new(Features::for_version(KubernetesVersion::V1_37));
    w.api = ApiServer::new(deps(StoreClient::new(w.store.clone(), w.consensus.clone()), options));
}

#[tokio::test]
async fn beta_object_is_served_as_v1_after_the_upgrade_and_keeps_its_managers() {
    let path = |version: &str| format!("/apis/resource.k8s.io/{version}/devicetaintrules/r");
    let apply = async |w: &World, version: &str, manager: &str, value: &str| {
        let rule = json!({"apiVersion": format!("resource.k8s.io/{version}"), "kind": "DeviceTaintRule",
            "metadata": {"name": "r"}, "spec": {"taint": {"key": "example.com/k", "value": value, "effect": "None"}}});
        let path = format!("{}?fieldManager={manager}", path(version));
        w.call_typed("PATCH", &path, "application/apply-patch+yaml", Some(rule))
            .await
    };
    assert_eq!(
        apply(&World::at(KubernetesVersion::V1_36).await, "v1beta2", "a", "x")
            .await
            .0,
        404
    );

    let features = Features::for_version(KubernetesVersion::V1_36).with(Feature::DRADeviceTaintRules, true);
    let mut w = World::with_features(features).await;
    let (code, created) = apply(&w, "v1beta2", "a", "x").await;
    assert_eq!(
        (code, &created["apiVersion"]),
        (201, &json!("resource.k8s.io/v1beta2")),
        "{created}"
    );
    assert_eq!(w.call("GET", &path("v1"), None).await.0, 404);
    let (_, document) = w.call("GET", "/openapi/v3/apis/resource.k8s.io/v1beta2", None).await;
    assert!(document["components"]["schemas"]["io.k8s.api.resource.v1beta2.DeviceTaintRule"].is_object());

    raise_to_1_37(&mut w);
    assert_eq!(w.call("GET", &path("v1beta2"), None).await.0, 404);
    let (_, served) = w.call("GET", &path("v1"), None).await;
    assert_eq!(served["apiVersion"], "resource.k8s.io/v1");
    assert_eq!(served["spec"], created["spec"]);
    assert_eq!(apply(&w, "v1", "b", "y").await.0, 409);
    assert_eq!(apply(&w, "v1", "a", "y").await.0, 200);
}

#[tokio::test]
async fn null_items_and_alpha_fields_are_not_stored_at_1_37() {
    let w = World::at(KubernetesVersion::V1_37).await;
    let container = json!({"name": "c", "image": "i", "args": [null]});
    let job = json!({"metadata": {"name": "j", "labels": {"a": null}}, "spec": {"scheduling": {},
        "template": {"spec": {"restartPolicy": "Never", "containers": [container]}}}});
    let (code, job) = w
        .call("POST", "/apis/batch/v1/namespaces/default/jobs", Some(job))
        .await;
    assert_eq!(code, 201, "{job}");
    assert_eq!(job["metadata"]["labels"]["a"], "");
    assert_eq!(job["spec"]["template"]["spec"]["containers"][0]["args"], json!([""]));
    assert!(job["spec"].get("scheduling").is_none());
}

#[tokio::test]
async fn csi_node_from_before_the_upgrade_gets_a_status_without_alpha_fields() {
    let mut w = World::at(KubernetesVersion::V1_36).await;
    let nodes = "/apis/storage.k8s.io/v1/csinodes";
    let node = json!({"metadata": {"name": "n"}, "spec": {"drivers": []}});
    assert_eq!(w.call("POST", nodes, Some(node)).await.0, 201);
    raise_to_1_37(&mut w);
    let health = json!({"status": {"storageHealth": [{"name": "d"}]}});
    let (code, node) = merge_patch(&w, &format!("{nodes}/n/status"), health).await;
    assert_eq!((code, &node["status"]), (200, &json!({})), "{node}");
}

#[tokio::test]
async fn only_the_effective_default_storage_class_is_marked_from_1_37() {
    const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
    for (version, older) in [
        (KubernetesVersion::V1_36, "b (default)"),
        (KubernetesVersion::V1_37, "b"),
    ] {
        let w = World::at(version).await;
        let first_cells = async |path: &str| {
            let mut get = request("GET", path, "application/json", None);
            let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
            get.headers_mut().insert("accept", table.parse().unwrap());
            let (_, table) = read(w.send(get).await).await;
            let rows = table["rows"].as_array().unwrap().iter();
            Vec::from_iter(rows.map(|row| row["cells"][0].clone()))
        };
        let class = |name: &str| {
            let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
            json!({"metadata": {"name": name, "annotations": annotations}, "provisioner": "example.com/p"})
        };
        create(&w, CLASSES, class("b")).await;
        assert_eq!(first_cells(CLASSES).await, ["b (default)"]);
        create(&w, CLASSES, class("a")).await;
        assert_eq!(first_cells(CLASSES).await, ["a (default)", older]);
        assert_eq!(first_cells(&format!("{CLASSES}/b")).await, [older]);
    }
}
