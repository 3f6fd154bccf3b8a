//! StorageVersionMigrations, and the verbs that Kubernetes 1.37's conformance suite requires of its new kinds.

use std::sync::atomic::Ordering;

use engenho_apimachinery::storage_key;
use engenho_control::{Controllers, Settings};
use engenho_features::{Feature, Features, KubernetesVersion};
use revoada_core::Role;
use serde_json::{Value, json};

use crate::it::world::{Term, World, condition, member};

const V1_37: Features = Features::for_version(KubernetesVersion::V1_37);
const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CRD: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/things.example.com";
const THINGS: &str = "/apis/example.com/v1/namespaces/default/things";

fn start(world: &World, term: u64) -> Term {
    world.run(term, |manager| drop(Controllers::add(manager, &Settings::default())))
}

async fn cluster(features: Features) -> (World, Term) {
    let world = World::with_features(vec![member(1, Role::Voter)], features);
    let running = start(&world, 1);
    world.settled(&running).await;
    (world, running)
}

fn versions(storage: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!(["v1", "v2"].map(|name| json!({"name": name, "served": true, "storage": name == storage, "schema": schema})))
}

/// Stores things as v1, and then makes v2 their storage version.
async fn store_old_things(world: &World, count: usize) {
    let names = json!({"plural": "things", "kind": "Thing"});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": versions("v1")});
    world
        .create(CRDS, json!({"metadata": {"name": "things.example.com"}, "spec": spec}))
        .await;
    world
        .wait_for(CRD, "the CRD", |crd| condition(crd, "Established")["status"] == "True")
        .await;
    for number in 0..count {
        let thing =
            json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": format!("t{number:03}")}});
        world.create(THINGS, thing).await;
    }
    let crd = world.patch(CRD, json!({"spec": {"versions": versions("v2")}})).await;
    assert_eq!(crd["status"]["storedVersions"], json!(["v1", "v2"]));
}

/// Returns the things as they are stored, with the number of their writes.
fn stored_things(world: &World) -> Vec<(Value, u64)> {
    let stored = world
        .api
        .storage()
        .list(&storage_key::resource("example.com", "things"));
    let decode = |kv: &engenho_store::KeyValue| (serde_json::from_slice(&kv.value).unwrap(), kv.version);
    stored.unwrap().kvs.iter().map(decode).collect()
}

fn migration(name: &str, group: &str, plural: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"resource": {"group": group, "resource": plural}}})
}

async fn result(world: &World, path: &str) -> Value {
    let has_ended = |migration: &Value| condition(migration, "Running")["status"] == "False";
    world.wait_for(path, "the result", has_ended).await
}

#[tokio::test(start_paused = true)]
async fn next_leader_finishes_a_migration_and_writes_each_object_once() {
    let (world, running) = cluster(V1_37).await;
    store_old_things(&world, 300).await;
    world.create(MIGRATIONS, migration("m", "example.com", "things")).await;
    let path = format!("{MIGRATIONS}/m");
    let progress = "The migration is running, 44/300 objects not yet migrated";
    world
        .wait_for(&path, "a page", |migration| {
            condition(migration, "Running")["message"] == progress
        })
        .await;
    running.stop().await;
    assert_eq!(stored_things(&world)[299].0["apiVersion"], "example.com/v1");
    assert_eq!(
        condition(&world.get(CRD).await.unwrap(), "StorageMigrating")["status"],
        "True"
    );

    world.consensus.set_term(2);
    let running = start(&world, 2);
    assert_eq!(condition(&result(&world, &path).await, "Succeeded")["status"], "True");
    assert_eq!(world.get(CRD).await.unwrap()["status"]["storedVersions"], json!(["v2"]));
    world
        .create(MIGRATIONS, migration("again", "example.com", "things"))
        .await;
    result(&world, &format!("{MIGRATIONS}/again")).await;
    for (thing, writes) in stored_things(&world) {
        assert_eq!(thing["apiVersion"], "example.com/v2");
        assert_eq!(thing["metadata"]["generation"], 1);
        assert_eq!(writes, 2);
    }
    let revision = world.idle().await;
    assert_eq!(world.idle().await, revision);
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn refused_object_fails_the_migration_and_keeps_the_stored_versions() {
    let features = Features::for_version(KubernetesVersion::V1_36).with(Feature::StorageVersionMigrator, true);
    let (world, running) = cluster(features).await;
    store_old_things(&world, 2).await;
    let admission = "/apis/admissionregistration.k8s.io/v1";
    let rule =
        json!({"apiGroups": ["example.com"], "apiVersions": ["*"], "operations": ["UPDATE"], "resources": ["*"]});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.metadata.name != 't001'", "message": "frozen"}]});
    let policy = json!({"metadata": {"name": "p"}, "spec": spec});
    world
        .create(&format!("{admission}/validatingadmissionpolicies"), policy)
        .await;
    let binding = json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    world
        .create(&format!("{admission}/validatingadmissionpolicybindings"), binding)
        .await;

    let migrations = MIGRATIONS.replace("/v1/", "/v1beta1/");
    world.create(&migrations, migration("m", "example.com", "things")).await;
    let failed = condition(&result(&world, &format!("{migrations}/m")).await, "Failed");
    assert!(failed["message"].as_str().unwrap().ends_with("frozen"), "{failed}");
    let crd = world.get(CRD).await.unwrap();
    assert_eq!(crd["status"]["storedVersions"], json!(["v1", "v2"]));
    assert_eq!(condition(&crd, "StorageMigrating")["reason"], "MigrationFailed");
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn built_in_objects_stay_unchanged_and_other_resources_fail() {
    let (world, running) = cluster(V1_37).await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = world.create(secrets, json!({"metadata": {"name": "s"}})).await;
    for (group, plural, kind, message) in [
        ("", "secrets", "Succeeded", "Migration completed"),
        (
            "rbac.authorization.k8s.io",
            "clusterroles",
            "Succeeded",
            "Migration completed",
        ),
        ("", "bindings", "Failed", "does not support discovery operations"),
        ("", "nothings", "Failed", "resource does not exist in discovery"),
    ] {
        world.create(MIGRATIONS, migration(plural, group, plural)).await;
        world.clock.0.fetch_add(60_000, Ordering::Relaxed);
        let ended = result(&world, &format!("{MIGRATIONS}/{plural}")).await;
        let found = condition(&ended, kind);
        assert!(
            found["message"].as_str().is_some_and(|text| text.contains(message)),
            "{ended}"
        );
    }
    assert_eq!(world.get(&format!("{secrets}/s")).await, Some(secret));
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn migrations_and_taint_rules_support_create_update_list_patch_and_delete() {
    let world = World::with_features(Vec::new(), V1_37);
    let rule = json!({"metadata": {"name": "a"}, "spec": {"taint": {"key": "k", "effect": "None"}}});
    let rules = "/apis/resource.k8s.io/v1/devicetaintrules";
    for (collection, mut object) in [(MIGRATIONS, migration("a", "", "foo")), (rules, rule)] {
        let path = format!("{collection}/a");
        let status = json!({"conditions": [
            {"type": "T", "status": "True", "reason": "R", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]});
        object["status"] = status.clone();
        let mut stored = world.create(collection, object.clone()).await;
        assert_eq!(stored["status"], json!({}));
        assert_eq!(world.send("PUT", &path, object).await.0, 422, "no resourceVersion");

        stored["metadata"]["labels"] = json!({"a": "b"});
        let (code, mut stored) = world.send("PUT", &path, stored).await;
        assert_eq!(code, 200, "{stored}");
        stored["status"] = status.clone();
        stored["metadata"]["labels"] = json!({"a": "ignored"});
        let (code, stored) = world.send("PUT", &format!("{path}/status"), stored).await;
        assert_eq!(code, 200, "{stored}");
        let patched = world
            .patch(&path, json!({"metadata": {"annotations": {"c": "d"}}, "status": null}))
            .await;
        assert_eq!(patched["status"], status);

        let selected = format!("{collection}?labelSelector=a%3Db");
        assert_eq!(world.list(&selected).await.len(), 1);
        assert_eq!(world.send("DELETE", &selected, Value::Null).await.0, 200);
        assert_eq!(world.get(&path).await, None);
    }
}
