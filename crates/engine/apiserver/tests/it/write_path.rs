//! Checks of the write path: after mutating admission, on a lagging replica, and of options and applies.

use std::sync::Arc;

use engenho_features::KubernetesVersion;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::it::harness::{World, config_map, create, request};
use crate::it::mutating_policies::{bind, policy};
use crate::it::node_access::Lagging;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MAP: &str = "/api/v1/namespaces/default/configmaps/a";
const JSON: &str = "application/json";
pub(crate) const APPLY: &str = "application/apply-patch+yaml";
pub(crate) const MERGE: &str = "application/merge-patch+json";

/// Applies an object in a collection as `manager`.
pub(crate) async fn apply(world: &World, collection: &str, manager: &str, object: Value) -> (u16, Value) {
    let path = format!(
        "{collection}/{}?fieldManager={manager}",
        object["metadata"]["name"].as_str().unwrap()
    );
    world.call_typed("PATCH", &path, APPLY, Some(object)).await
}

/// Returns a server with the ConfigMap `a`, on which admission sets one field of every object's metadata.
async fn mutating(field: &str, value: &str) -> World {
    let world = World::at(KubernetesVersion::V1_36).await;
    create(&world, MAPS, config_map("a")).await;
    let patch = format!("[JSONPatch{{op: 'add', path: '/metadata/{field}', value: '{value}'}}]");
    bind(&world, policy(&[&patch])).await;
    world
}

#[tokio::test]
async fn admission_cannot_move_an_object_to_another_namespace() {
    let world = mutating("namespace", "kube-system").await;
    assert_eq!(world.call("POST", MAPS, Some(config_map("b"))).await.0, 400);
    assert_eq!(apply(&world, MAPS, "m", config_map("b")).await.0, 400);
    assert_eq!(world.call("PUT", MAP, Some(config_map("a"))).await.0, 400);
    let created = create(&world, "/api/v1/namespaces", json!({"metadata": {"name": "n"}})).await;
    assert_eq!(created["metadata"].get("namespace"), None);
}

#[tokio::test]
async fn admission_names_a_new_object_unless_the_url_does() {
    let unnamed = json!({"metadata": {"generateName": "sent-"}});
    let world = mutating("name", "chosen").await;
    assert_eq!(apply(&world, MAPS, "m", config_map("b")).await.0, 400);
    assert_eq!(
        create(&world, MAPS, unnamed.clone()).await["metadata"]["name"],
        "chosen"
    );
    let world = mutating("generateName", "chosen-").await;
    for sent in [unnamed, json!({"metadata": {"labels": {"a": "b"}}})] {
        let created = create(&world, MAPS, sent).await;
        assert!(
            created["metadata"]["name"].as_str().unwrap().starts_with("chosen-"),
            "{created}"
        );
    }
}

#[tokio::test]
async fn resource_version_from_admission_is_a_precondition() {
    let world = mutating("resourceVersion", "1").await;
    assert_eq!(world.call("POST", MAPS, Some(config_map("b"))).await.0, 500);
    assert_eq!(world.call("PUT", MAP, Some(config_map("a"))).await.0, 409);
}

#[tokio::test]
async fn write_that_changes_nothing_on_a_lagging_replica_is_not_lost() {
    let world = World::new().await;
    create(&world, MAPS, config_map("a")).await;
    let set = |value: &str| request("PATCH", MAP, MERGE, Some(json!({"data": {"k": value}})));
    let follower = world.server(Arc::new(Lagging {
        inner: world.consensus.clone(),
        leader: world.api.clone(),
        missed: Mutex::new(vec![set("other")]),
    }));
    assert_eq!(follower.handle(set("v")).await.status(), 200);
    assert_eq!(follower.handle(request("GET", MAP, JSON, None)).await.status(), 200);
    assert_eq!(world.call("GET", MAP, None).await.1["data"]["k"], "v");
}

#[tokio::test]
async fn lagging_replica_deletes_the_successor_of_a_terminating_object() {
    let world = World::new().await;
    create(
        &world,
        MAPS,
        json!({"metadata": {"name": "a", "finalizers": ["example.org/f"]}}),
    )
    .await;
    assert_eq!(world.call("DELETE", MAP, None).await.0, 200);
    let follower = world.server(Arc::new(Lagging {
        inner: world.consensus.clone(),
        leader: world.api.clone(),
        missed: Mutex::new(vec![
            request("PATCH", MAP, MERGE, Some(json!({"metadata": {"finalizers": null}}))),
            request("POST", MAPS, JSON, Some(config_map("a"))),
        ]),
    }));
    assert_eq!(follower.handle(request("DELETE", MAP, JSON, None)).await.status(), 200);
    assert_eq!(follower.handle(request("GET", MAP, JSON, None)).await.status(), 404);
}

#[tokio::test]
async fn mistyped_delete_options_and_preconditions_in_the_query_delete_nothing() {
    let world = World::at(KubernetesVersion::V1_36).await;
    create(&world, MAPS, config_map("a")).await;
    for options in [
        json!({"dryRun": "All"}),
        json!({"dryRun": [true]}),
        json!({"orphanDependents": "true"}),
        json!({"preconditions": {"resourceVersion": 1}}),
        json!(["All"]),
    ] {
        for path in [MAP, MAPS] {
            assert_eq!(
                world.call("DELETE", path, Some(options.clone())).await.0,
                400,
                "{options}"
            );
        }
    }
    for query in ["uid=other", "resourceVersion=1"] {
        assert_eq!(world.call("DELETE", &format!("{MAP}?{query}"), None).await.0, 409);
    }
    assert_eq!(world.call("GET", MAP, None).await.0, 200);
}

#[tokio::test]
async fn token_request_is_defaulted_again_after_admission() {
    let world = World::at(KubernetesVersion::V1_36).await;
    let mut removal = policy(&["[JSONPatch{op: 'remove', path: '/spec/expirationSeconds'}]"]);
    removal["spec"]["matchConstraints"]["resourceRules"][0]["resources"] = json!(["serviceaccounts/token"]);
    bind(&world, removal).await;
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let issued = create(&world, path, json!({"spec": {"expirationSeconds": 900}})).await;
    assert_eq!(issued["spec"]["expirationSeconds"], 3600);
}

fn autoscalers(version: &str) -> String {
    format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers")
}

fn autoscaler(version: &str, mut spec: Value) -> Value {
    spec["scaleTargetRef"] = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    spec["maxReplicas"] = 9.into();
    json!({"apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "h"}, "spec": spec})
}

fn utilization(resource: &str, percent: u32) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": percent});
    json!({"type": "Resource", "resource": {"name": resource, "target": target}})
}

/// The expected values are those of kube-apiserver 1.34.
#[tokio::test]
async fn autoscaler_keeps_its_metrics_when_written_in_v1() {
    let world = World::new().await;
    let v2 = format!("{}/h", autoscalers("v2"));
    let spec = json!({"metrics": [utilization("cpu", 70), utilization("memory", 60)],
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 7}}});
    for (method, kind, manager, cpu, window) in [
        ("PATCH", APPLY, "one", None, None),
        ("PATCH", APPLY, "one", Some(50), None),
        ("PATCH", APPLY, "two&force=true", Some(50), Some(7)),
        ("PATCH", MERGE, "two", Some(50), Some(7)),
        ("PUT", JSON, "two", Some(50), Some(7)),
    ] {
        let (code, _) = apply(&world, &autoscalers("v2"), "one", autoscaler("v2", spec.clone())).await;
        assert_eq!(code, 201);
        let v1 = format!("{}/h?fieldManager={manager}", autoscalers("v1"));
        let mut sent = match method {
            "PUT" => world.call("GET", &v1, None).await.1,
            _ => autoscaler("v1", json!({})),
        };
        if let Some(percent) = cpu {
            sent["spec"]["targetCPUUtilizationPercentage"] = json!(percent);
        }
        assert_eq!(world.call_typed(method, &v1, kind, Some(sent)).await.0, 200);
        let (_, stored) = world.call("GET", &v2, None).await;
        let metrics = json!([utilization("memory", 60), utilization("cpu", cpu.unwrap_or(70))]);
        assert_eq!(stored["spec"]["metrics"], metrics, "{kind} by {manager}");
        let scale_down = &stored["spec"]["behavior"]["scaleDown"];
        assert_eq!(
            scale_down["stabilizationWindowSeconds"].as_u64(),
            window,
            "{kind} by {manager}"
        );
        assert_eq!(world.call("DELETE", &v2, None).await.0, 200);
    }
}

#[tokio::test]
async fn autoscaler_managers_are_tracked_across_versions() {
    let world = World::new().await;
    let send = async |version: &str, manager: &str, spec: Value| {
        apply(&world, &autoscalers(version), manager, autoscaler(version, spec)).await
    };
    assert_eq!(
        send("v1", "one", json!({"targetCPUUtilizationPercentage": 50})).await.0,
        201
    );
    let spec = json!({"metrics": [utilization("cpu", 70)]});
    let (code, refused) = send("v2", "two", spec.clone()).await;
    assert_eq!(code, 409, "{refused}");
    assert_eq!(
        refused["details"]["causes"][0]["field"],
        ".spec.targetCPUUtilizationPercentage"
    );
    let (_, moved) = send("v2", "one", spec.clone()).await;
    assert_eq!(moved["spec"]["metrics"], spec["metrics"]);
}

#[tokio::test]
async fn apply_to_scale_conflicts_with_an_unowned_replica_count() {
    let world = World::new().await;
    let controllers = "/api/v1/namespaces/default/replicationcontrollers";
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let controller = json!({"apiVersion": "v1", "kind": "ReplicationController", "metadata": {"name": "r"},
        "spec": {"template": template}});
    assert_eq!(apply(&world, controllers, "m", controller).await.0, 201);
    for (replicas, force, code) in [(2, false, 409), (2, true, 200), (3, false, 200)] {
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "r"},
            "spec": {"replicas": replicas}});
        let path = format!("{controllers}/r/scale?fieldManager=s&force={force}");
        assert_eq!(world.call_typed("PATCH", &path, APPLY, Some(scale)).await.0, code);
    }
}

#[tokio::test]
async fn applied_empty_struct_replaces_the_applied_fields() {
    let world = World::new().await;
    for context in [json!({"runAsUser": 1}), json!({})] {
        let template = json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": "t"},
            "template": {"spec": {"containers": [{"name": "c", "image": "i", "securityContext": context}]}}});
        let (_, applied) = apply(&world, "/api/v1/namespaces/default/podtemplates", "m", template).await;
        assert_eq!(applied["template"]["spec"]["containers"][0]["securityContext"], context);
    }
}

#[tokio::test]
async fn api_version_may_name_the_empty_group() {
    let sent = json!({"apiVersion": "/v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
    assert_eq!(create(&World::new().await, MAPS, sent).await["apiVersion"], "v1");
}

#[tokio::test]
async fn duplicate_owners_of_a_patch_are_removed_after_admission() {
    let world = World::new().await;
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "1"});
    let object = json!({"metadata": {"name": "a", "ownerReferences": [owner, owner]}});
    for (method, path, kind, wanted) in [
        ("POST", MAPS, JSON, "duplicate entries; "),
        ("PUT", MAP, JSON, "duplicate entries; "),
        (
            "PATCH",
            MAP,
            MERGE,
            "duplicate entries after mutating admission happens; ",
        ),
    ] {
        let response = world.send(request(method, path, kind, Some(object.clone()))).await;
        let warning = response.headers()["warning"].to_str().unwrap();
        assert!(warning.contains(wanted), "{method}: {warning}");
        let (_, stored) = world.call("GET", MAP, None).await;
        assert_eq!(stored["metadata"]["ownerReferences"], json!([owner]));
    }
}
