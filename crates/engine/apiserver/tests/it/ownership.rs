//! Writes with detached managedFields, against the same writes with an admission plugin that needs them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Options, Status};
use http_body_util::BodyExt as _;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

use crate::it::harness::{World, request};

const JSON: &str = "application/json";

/// Counts the objects in which it sees managedFields.
struct Observer {
    uses: bool,
    seen: AtomicUsize,
}

#[async_trait::async_trait]
impl Admitter for Observer {
    fn handles(&self, _: &str, _: &str, _: &str) -> bool {
        true
    }

    fn uses_managed_fields(&self) -> bool {
        self.uses
    }

    async fn validate(&self, _: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        self.seen
            .fetch_add(object["metadata"]["managedFields"].is_array().into(), Ordering::Relaxed);
        Ok(TxnExtras::default())
    }
}

async fn world(uses: bool) -> (World, Arc<Observer>) {
    let (observer, mut options) = (
        Arc::new(Observer { uses, seen: 0.into() }),
        Options::new(engenho_features::Features::V1_34),
    );
    options.extensions.admitters.push(observer.clone());
    let world = World::with(options).await;
    let names =
        json!({"plural": "deployments", "singular": "deployment", "kind": "Deployment", "listKind": "DeploymentList"});
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}}});
    let spec = json!({"group": "a.test", "scope": "Namespaced", "names": names, "versions": [version]});
    let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let crd = json!({"metadata": {"name": "deployments.a.test"}, "spec": spec});
    let (_, mut crd) = world.call("POST", path, Some(crd)).await;
    crd["status"]["acceptedNames"] = names;
    crd["status"]["conditions"] = ["NamesAccepted", "Established"]
        .map(|kind| json!({"type": kind, "status": "True"}))
        .into();
    assert_eq!(
        world
            .call("PUT", &format!("{path}/deployments.a.test/status"), Some(crd))
            .await
            .0,
        200
    );
    (world, observer)
}

fn object() -> impl Strategy<Value = Value> {
    let entry = |manager: &str, time: &str| {
        json!([{"manager": manager, "operation": "Update", "apiVersion": "apps/v1", "time": time,
            "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {"f:paused": {}}}}])
    };
    let sent = vec![
        json!([]),
        json!([{}]),
        Value::Null,
        entry("", "2020-01-01T00:00:00Z"),
        entry("x\"", "2020-01-01T00:00:00+01:00"),
        entry("y", "0001-01-01T00:00:00Z"),
    ];
    let containers = prop::collection::vec(
        ("[a-e]", "[xy]").prop_map(|(name, image)| json!({"name": name, "image": image})),
        1..3,
    );
    let labels = prop::collection::btree_map("[ab]", "[xy]", 0..3);
    (prop::option::weighted(0.15, select(sent)), containers, labels, 0..3).prop_map(|(sent, containers, labels, replicas)| {
let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": containers}});
let mut object = json!({"kind": "Deployment", "metadata": {"labels": labels}, "status": {"replicas": replicas},
                "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}});
if let Some(sent) = sent { object["metadata"]["managedFields"] = sent; }
object })
}

#[tokio::test]
async fn detached_managed_fields_change_no_response_and_no_stored_byte() {
    let (detached, attached) = (world(false).await, world(true).await);
    let verbs = vec![
        ("POST", JSON, ""),
        ("PUT", JSON, ""),
        ("PATCH", "application/merge-patch+json", ""),
        ("PATCH", "application/strategic-merge-patch+json", ""),
        ("PATCH", "application/apply-patch+yaml", ""),
        ("PATCH", "application/apply-patch+yaml", "&force=true"),
    ];
    let steps = (
        select(verbs),
        "(/status|||)\\?fieldManager=(a|b|kubectl)(&dryRun=All|&pretty=true|||)",
        object(),
        1..3,
    );
    let mut runner = TestRunner::deterministic();
    for step in 0..400 {
        let ((method, media, force), rest, mut object, repeats) = steps.new_tree(&mut runner).unwrap().current();
        let (group, name) = (["apps", "a.test"][step % 2], format!("n{}", step / 40));
        let key = format!("/registry/{group}/deployments/default/{name}");
        let rest = if method == "POST" {
            rest.replace("/status", "")
        } else {
            format!("/{name}{rest}")
        };
        let path = format!("/apis/{group}/v1/namespaces/default/deployments{rest}{force}");
        object["apiVersion"] = format!("{group}/v1").into();
        object["metadata"]["name"] = name.into();
        if let Some(stored) = attached.0.store.get(key.as_bytes()).filter(|_| method == "PUT") {
            object["metadata"]["resourceVersion"] = stored.mod_revision.to_string().into();
        }
        let outcome = async |world: &World| {
            let (head, body) = world
                .send(request(method, &path, media, Some(object.clone())))
                .await
                .into_parts();
            (
                head.status,
                head.headers,
                body.collect().await.unwrap().to_bytes(),
                world.store.get(key.as_bytes()),
            )
        };
        for _ in 0..repeats {
            assert_eq!(
                outcome(&detached.0).await,
                outcome(&attached.0).await,
                "{method} {path} {media} {object}"
            );
        }
    }
    assert!(
        attached
            .0
            .store
            .get(b"/registry/a.test/deployments/default/n1")
            .is_some()
    );
    assert!(2 * detached.1.seen.load(Ordering::Relaxed) < attached.1.seen.load(Ordering::Relaxed));
}
