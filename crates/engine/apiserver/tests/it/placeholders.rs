//! Gateway API's CRDs as engenho installs them, and their replacement by a user's.

use serde_json::{Value, json};

use crate::it::custom::{DEFINITIONS, settle_definition};
use crate::it::harness::{World, create, merge_patch, request};

const GROUP: &str = "gateway.networking.k8s.io";
const MARK: &str = "engenho.io/bundled";

fn path() -> String {
    format!("{DEFINITIONS}/tcproutes.{GROUP}")
}

fn definition(version: &str, bundle: &str) -> Value {
    let annotations = json!({
        "api-approved.kubernetes.io": "https://example.org/approval",
        "gateway.networking.k8s.io/bundle-version": bundle,
        "gateway.networking.k8s.io/channel": "standard",
    });
    let schema = json!({"openAPIV3Schema": {"type": "object", "description": bundle}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("tcproutes.{GROUP}"), "annotations": annotations},
        "spec": {
            "group": GROUP,
            "scope": "Namespaced",
            "names": {"plural": "tcproutes", "kind": "TCPRoute"},
            "versions": [{"name": version, "served": true, "storage": true, "schema": schema}],
        },
    })
}

async fn apply(world: &World, manager: &str, crd: Value) -> (u16, Value) {
    let path = format!("{}?fieldManager={manager}", path());
    world
        .call_typed("PATCH", &path, "application/apply-patch+yaml", Some(crd))
        .await
}

async fn with_placeholder() -> World {
    let (world, mut crd) = (World::new().await, definition("v1", "v1.6.1"));
    crd["metadata"]["annotations"][MARK] = "1 v1.6.1".into();
    assert_eq!(apply(&world, "kubectl", crd).await.0, 201);
    settle_definition(&world, GROUP, "tcproutes").await;
    world
}

async fn get_as(world: &World, agent: &'static str) -> u16 {
    let mut get = request("GET", &path(), "application/json", None);
    get.headers_mut()
        .insert("user-agent", http::HeaderValue::from_static(agent));
    world.send(get).await.status().as_u16()
}

#[tokio::test]
async fn placeholder_without_objects_gives_way_once() {
    for verb in ["apply", "create", "merge"] {
        let (world, older) = (with_placeholder().await, definition("v1alpha2", "v1.2.0"));
        assert_eq!(get_as(&world, "Helm/4.1.4").await, 404);
        assert_eq!(get_as(&world, "kubectl/v1.36.0").await, 200);
        let (code, crd) = match verb {
            "apply" => apply(&world, "helm", older.clone()).await,
            "create" => world.call("POST", DEFINITIONS, Some(older.clone())).await,
            _ => merge_patch(&world, &path(), older.clone()).await,
        };
        assert_eq!(code, if verb == "create" { 201 } else { 200 }, "{verb}: {crd}");
        assert_eq!(crd["metadata"]["annotations"], older["metadata"]["annotations"]);
        assert_eq!(crd["status"]["storedVersions"], json!(["v1alpha2"]));
        assert_eq!(get_as(&world, "Helm/4.1.4").await, 200);
        assert_eq!(world.call("POST", DEFINITIONS, Some(older)).await.0, 409);
        assert_eq!(apply(&world, "other", definition("v1alpha2", "v1.3.0")).await.0, 409);
    }
}

#[tokio::test]
async fn placeholder_with_objects_is_not_adopted_and_keeps_its_stored_version() {
    let world = with_placeholder().await;
    let routes = format!("/apis/{GROUP}/v1/namespaces/default/tcproutes");
    let route = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "TCPRoute", "metadata": {"name": "db"}});
    create(&world, &routes, route).await;
    assert_eq!(get_as(&world, "Helm/4.1.4").await, 200);
    let newer = definition("v1", "v1.7.0");
    assert_eq!(world.call("POST", DEFINITIONS, Some(newer.clone())).await.0, 409);
    assert_eq!(apply(&world, "helm", definition("v1alpha2", "v1.2.0")).await.0, 422);
    assert_eq!(apply(&world, "helm", newer).await.0, 200);
    assert_eq!(world.call("GET", &format!("{routes}/db"), None).await.0, 200);
}

#[tokio::test]
async fn placeholder_outlasts_an_upgrade_by_the_installer() {
    let (world, mut crd) = (with_placeholder().await, definition("v1", "v1.7.0"));
    crd["metadata"]["annotations"][MARK] = "2 v1.7.0".into();
    assert_eq!(apply(&world, "kubectl", crd).await.0, 200);
    assert_eq!(get_as(&world, "helm-controller/v0.0.0").await, 404);
}
