//! Background, foreground and orphan deletion.

use engenho_controller_testing::World;
use serde_json::{Value, json};

use crate::it::{event, world};

const MAPS: &str = "/api/v1/namespaces/ns/configmaps";

fn owner(of: &Value, blocks: bool) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "blockOwnerDeletion": blocks,
        "name": of["metadata"]["name"], "uid": of["metadata"]["uid"],
    })
}

async fn map(world: &World, name: &str, owners: Value) -> Value {
    world
        .create(MAPS, json!({"metadata": {"name": name, "ownerReferences": owners}}))
        .await
}

async fn delete(world: &World, name: &str, policy: &str) {
    let options = json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": policy});
    let (code, answer) = world.send("DELETE", &format!("{MAPS}/{name}"), options).await;
    assert_eq!(code, 200, "{answer}");
}

#[tokio::test]
async fn background_deletion_cascades_to_dependents() {
    let (world, term) = world().await;
    let a = map(&world, "a", json!([])).await;
    let b = map(&world, "b", json!([owner(&a, true)])).await;
    map(&world, "c", json!([owner(&b, true)])).await;
    let other = map(&world, "other", json!([])).await;
    map(&world, "shared", json!([owner(&a, true), owner(&other, true)])).await;
    delete(&world, "a", "Background").await;
    world.gone(&format!("{MAPS}/b")).await;
    world.gone(&format!("{MAPS}/c")).await;
    let shared = world
        .wait_for(&format!("{MAPS}/shared"), "one owner less", |shared| {
            shared["metadata"]["ownerReferences"].as_array().map(Vec::len) == Some(1)
        })
        .await;
    assert_eq!(shared["metadata"]["ownerReferences"][0]["name"], "other");
    term.stop().await;
}

#[tokio::test]
async fn foreground_deletion_waits_for_blocking_dependents() {
    let (world, term) = world().await;
    let a = map(&world, "a", json!([])).await;
    let held = json!({"metadata": {"name": "held", "finalizers": ["x.test/y"], "ownerReferences": [owner(&a, true)]}});
    world.create(MAPS, held).await;
    delete(&world, "a", "Foreground").await;
    let path = format!("{MAPS}/held");
    world
        .wait_for(&path, "the dependent's deletion", |held| {
            held["metadata"]["deletionTimestamp"].is_string()
        })
        .await;
    assert!(world.get(&format!("{MAPS}/a")).await.is_some(), "the owner waits");
    world.patch(&path, json!({"metadata": {"finalizers": null}})).await;
    world.gone(&format!("{MAPS}/held")).await;
    world.gone(&format!("{MAPS}/a")).await;
    term.stop().await;
}

#[tokio::test]
async fn orphan_deletion_keeps_dependents() {
    let (world, term) = world().await;
    let a = map(&world, "a", json!([])).await;
    map(&world, "b", json!([owner(&a, true)])).await;
    delete(&world, "a", "Orphan").await;
    world.gone(&format!("{MAPS}/a")).await;
    let b = world.get(&format!("{MAPS}/b")).await.expect("an orphan stays");
    assert!(b["metadata"]["ownerReferences"].is_null(), "{b}");
    term.stop().await;
}

#[tokio::test]
async fn custom_resources_own_and_are_owned() {
    let (world, term) = world().await;
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let definition = json!({
        "metadata": {"name": "things.x.test"},
        "spec": {
            "group": "x.test", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing", "singular": "thing"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    let a = map(&world, "a", json!([])).await;
    // An owner reference to a kind whose CRD is created later.
    let foreign = json!({"apiVersion": "x.test/v1", "kind": "Thing", "name": "t", "uid": "never"});
    map(&world, "early", json!([foreign])).await;
    let text = event(&world, "ns", "OwnerNotTracked").await;
    assert!(text.contains("x.test/v1/Thing"), "{text}");
    world
        .create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        .await;
    let status = json!({"status": {"conditions": [
        {"type": "NamesAccepted", "status": "True", "reason": "a", "message": "", "lastTransitionTime": "2023-11-14T22:13:20Z"},
        {"type": "Established", "status": "True", "reason": "a", "message": "", "lastTransitionTime": "2023-11-14T22:13:20Z"},
    ], "acceptedNames": {"plural": "things", "kind": "Thing", "singular": "thing", "listKind": "ThingList"}}});
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/things.x.test/status";
    world.patch(path, status).await;
    world.gone(&format!("{MAPS}/early")).await;
    let things = "/apis/x.test/v1/namespaces/ns/things";
    let thing = json!({"apiVersion": "x.test/v1", "kind": "Thing", "metadata": {"name": "t", "ownerReferences": [owner(&a, true)]}});
    let thing = world.create(things, thing).await;
    let of_thing = json!({"apiVersion": "x.test/v1", "kind": "Thing", "name": "t", "uid": thing["metadata"]["uid"]});
    map(&world, "b", json!([of_thing])).await;
    delete(&world, "a", "Background").await;
    world.gone(&format!("{MAPS}/b")).await;
    assert!(world.get(&format!("{things}/t")).await.is_none());
    term.stop().await;
}

#[tokio::test]
async fn owner_in_another_namespace_counts_as_absent() {
    let (world, term) = world().await;
    world
        .create("/api/v1/namespaces", json!({"metadata": {"name": "far"}}))
        .await;
    let far = world
        .create("/api/v1/namespaces/far/configmaps", json!({"metadata": {"name": "a"}}))
        .await;
    map(&world, "b", json!([owner(&far, false)])).await;
    world.gone(&format!("{MAPS}/b")).await;
    let text = event(&world, "ns", "OwnerRefInvalidNamespace").await;
    assert!(text.ends_with("does not exist in namespace \"ns\""), "{text}");
    term.stop().await;
}
