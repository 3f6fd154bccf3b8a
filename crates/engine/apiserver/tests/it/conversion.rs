//! CRD conversion webhooks, over TLS.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engenho_apiserver::body::{Body, full};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use crate::it::harness::{World, create, merge_patch, request};
use crate::it::mutating_policies::{bind, policy};
use crate::it::tls_server::TlsServer;
use crate::it::webhooks::base64;
use crate::it::write_path::{MERGE, apply};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const V1: &str = "/apis/post.example.org/v1/namespaces/default/letters";
const V2: &str = "/apis/post.example.org/v2/namespaces/default/letters";

/// Starts a conversion webhook that maps `spec.to` of v1 to `spec.receiver` of v2. It fails while `broken` is set.
async fn converter(broken: Arc<AtomicBool>) -> TlsServer {
    TlsServer::start(&["127.0.0.1"], move |incoming: Request<Body>| {
        let broken = broken.load(Ordering::SeqCst);
        async move {
            let bytes = incoming.into_body().collect().await.expect("a body").to_bytes();
            let review: Value = serde_json::from_slice(&bytes).expect("JSON");
            let desired = &review["request"]["desiredAPIVersion"];
            let (from, to) = if desired == "post.example.org/v2" {
                ("to", "receiver")
            } else {
                ("receiver", "to")
            };
            let objects = review["request"]["objects"]
                .as_array()
                .expect("a list")
                .iter()
                .map(|object| {
                    let mut object = object.clone();
                    object["apiVersion"] = desired.clone();
                    if let Some(Value::Object(spec)) = object.get_mut("spec")
                        && let Some(name) = spec.remove(from)
                    {
                        spec.insert(to.to_owned(), name);
                    }
                    object
                });
            let result = if broken {
                json!({"status": "Failed", "message": "not today"})
            } else {
                json!({"status": "Success"})
            };
            let response = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": {
                "uid": review["request"]["uid"], "result": result, "convertedObjects": objects.collect::<Vec<_>>()}});
            let mut response = Response::new(full(response.to_string()));
            let json = "application/json".parse().expect("a value");
            response.headers_mut().insert("content-type", json);
            response
        }
    })
    .await
}

async fn post(server: &TlsServer) -> World {
    post_in(World::new().await, server).await
}

async fn post_in(world: World, server: &TlsServer) -> World {
    let version = |name: &str, field: &str, storage: bool| {
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": {"type": "object",
            "properties": {"spec": {"type": "object", "properties": {field: {"type": "string"}}}}}}})
    };
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "letters.post.example.org"},
        "spec": {"group": "post.example.org", "scope": "Namespaced",
            "names": {"plural": "letters", "kind": "Letter"},
            "versions": [version("v1", "to", true), version("v2", "receiver", false)],
            "conversion": {"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": {
                "url": format!("https://127.0.0.1:{}/convert", server.port),
                "caBundle": base64(server.ca_pem.as_bytes())}}}}});
    let response = create(&world, DEFINITIONS, definition).await;
    let path = format!("{DEFINITIONS}/letters.post.example.org");
    let claimed = engenho_crd::conditions::UsedNames::of("post.example.org", [&response]);
    let settled =
        engenho_crd::conditions::settle(&response, &claimed, "2030-01-01T00:00:00Z").expect("a status update");
    let (code, response) = world.call("PUT", &format!("{path}/status"), Some(settled)).await;
    assert_eq!(code, 200, "{response}");
    world
}

/// Reads a Letter from the store, without conversion.
fn stored_letter(world: &World, name: &str) -> Value {
    let catalog = world.api.catalog();
    let letters = catalog.resource("post.example.org", "v1", "letters").expect("served");
    let key = letters.storage_key("default", name);
    let stored = world.store.get(key.as_bytes()).expect("stored");
    serde_json::from_slice(&stored.value).expect("JSON")
}

fn letter(version: &str, name: &str, field: &str, value: &str) -> Value {
    json!({"apiVersion": format!("post.example.org/{version}"), "kind": "Letter", "metadata": {"name": name},
        "spec": {field: value}})
}

#[tokio::test]
async fn webhook_converts_reads_writes_and_watches() {
    let broken = Arc::new(AtomicBool::new(false));
    let server = converter(broken.clone()).await;
    let world = post(&server).await;
    let (code, made) = world.call("POST", V2, Some(letter("v2", "a", "receiver", "Ann"))).await;
    assert_eq!((code, &made["spec"]), (201, &json!({"receiver": "Ann"})), "{made}");
    create(&world, V1, letter("v1", "b", "to", "Bob")).await;
    let stored = stored_letter(&world, "a");
    assert_eq!(
        (&stored["apiVersion"], &stored["spec"]["to"]),
        (&json!("post.example.org/v1"), &json!("Ann"))
    );
    let (_, one) = world.call("GET", &format!("{V1}/a"), None).await;
    assert_eq!(one["spec"], json!({"to": "Ann"}));
    let (_, list) = world.call("GET", V2, None).await;
    let names: Vec<&Value> = list["items"]
        .as_array()
        .expect("items")
        .iter()
        .map(|i| &i["spec"]["receiver"])
        .collect();
    assert_eq!(names, ["Ann", "Bob"]);
    let patch = json!({"spec": {"receiver": "Cid"}});
    let (code, patched) = merge_patch(&world, &format!("{V2}/b"), patch).await;
    assert_eq!(
        (code, &patched["spec"]),
        (200, &json!({"receiver": "Cid"})),
        "{patched}"
    );
    assert_eq!(
        world.call("GET", &format!("{V1}/b"), None).await.1["spec"],
        json!({"to": "Cid"})
    );
    let watching = request(
        "GET",
        &format!("{V2}?watch=true&timeoutSeconds=1"),
        "application/json",
        None,
    );
    let mut body = world.send(watching).await.into_body();
    let frame = body
        .frame()
        .await
        .expect("a frame")
        .expect("bytes")
        .into_data()
        .expect("data");
    let lines = String::from_utf8(frame.to_vec()).expect("text");
    let first: Value = serde_json::from_str(lines.lines().next().expect("a line")).expect("JSON");
    assert_eq!(first["object"]["spec"], json!({"receiver": "Ann"}));
    broken.store(true, Ordering::SeqCst);
    let (code, failed) = world.call("GET", &format!("{V2}/a"), None).await;
    let wanted = "conversion webhook for post.example.org/v1, Kind=Letter failed: not today";
    assert_eq!((code, &failed["message"]), (500, &json!(wanted)));
    assert_eq!(world.call("GET", &format!("{V1}/a"), None).await.0, 200);
}

#[tokio::test]
async fn apply_follows_a_renamed_field_across_versions() {
    let server = converter(Arc::default()).await;
    let world = post(&server).await;
    let mut first = letter("v1", "a", "to", "Ann");
    first["metadata"]["labels"] = json!({"old": "yes"});
    assert_eq!(apply(&world, V1, "tool", first.clone()).await.0, 201);
    let finalizer = json!({"metadata": {"finalizers": ["example.org/f"]}});
    assert_eq!(merge_patch(&world, &format!("{V2}/a"), finalizer).await.0, 200);
    assert_eq!(apply(&world, V1, "tool", first).await.1["spec"], json!({"to": "Ann"}));

    let mut second = letter("v2", "a", "receiver", "Bob");
    let (code, refused) = apply(&world, V2, "other", second.clone()).await;
    assert_eq!(
        (code, &refused["details"]["causes"][0]["field"]),
        (409, &json!(".spec.to"))
    );
    let (_, moved) = apply(&world, V2, "tool", second.clone()).await;
    assert_eq!(
        (&moved["spec"], moved["metadata"].get("labels")),
        (&second["spec"], None),
        "{moved}"
    );

    // An update in v1 takes the field from its manager in v2, which then cannot remove it.
    let patch = json!({"spec": {"to": "Cid"}});
    assert_eq!(merge_patch(&world, &format!("{V1}/a"), patch).await.0, 200);
    assert_eq!(apply(&world, V2, "tool", second.clone()).await.0, 409);
    second["spec"] = json!({});
    assert_eq!(
        apply(&world, V2, "tool", second).await.1["spec"],
        json!({"receiver": "Cid"})
    );
}

#[tokio::test]
async fn failing_webhook_fails_an_apply_and_warns_an_update() {
    let broken = Arc::new(AtomicBool::new(false));
    let server = converter(broken.clone()).await;
    let world = post(&server).await;
    assert_eq!(
        apply(&world, V2, "tool", letter("v2", "a", "receiver", "Ann")).await.0,
        201
    );
    broken.store(true, Ordering::SeqCst);
    let (code, refused) = apply(&world, V1, "other", letter("v1", "a", "to", "Bob")).await;
    assert!(
        code == 500 && refused["message"].as_str().unwrap().ends_with("not today"),
        "{refused}"
    );
    let patch = json!({"metadata": {"labels": {"a": "b"}}});
    let response = world
        .send(request("PATCH", &format!("{V1}/a"), MERGE, Some(patch)))
        .await;
    assert_eq!(response.status(), 200);
    assert!(response.headers()["warning"].to_str().unwrap().contains("not today"));
    broken.store(false, Ordering::SeqCst);
    assert_eq!(apply(&world, V1, "other", letter("v1", "a", "to", "Bob")).await.0, 409);
}

async fn redefine(world: &World, subresource: &str, changes: &[(&str, Value)]) {
    let patch = changes
        .iter()
        .map(|(path, value)| json!({"op": "add", "path": path, "value": value}));
    let path = format!("{DEFINITIONS}/letters.post.example.org{subresource}");
    let (code, response) = world
        .call_typed("PATCH", &path, "application/json-patch+json", Some(patch.collect()))
        .await;
    assert_eq!(code, 200, "{response}");
}

#[tokio::test]
async fn unchanged_write_migrates_to_the_storage_version_once() {
    let server = converter(Arc::default()).await;
    let world = post(&server).await;
    for name in ["a", "missed"] {
        create(&world, V1, letter("v1", name, "to", "Ann")).await;
    }
    let storage = [
        ("/spec/versions/0/storage", json!(false)),
        ("/spec/versions/1/storage", json!(true)),
    ];
    redefine(&world, "", &storage).await;
    let path = format!("{V2}/a");
    let (_, migrated) = merge_patch(&world, &path, json!({})).await;
    let stored = stored_letter(&world, "a");
    assert_eq!(stored["spec"], json!({"receiver": "Ann"}));
    assert_eq!(world.call("PUT", &path, Some(migrated.clone())).await, (200, migrated));

    let (_, crd) = world
        .call("GET", &format!("{DEFINITIONS}/letters.post.example.org"), None)
        .await;
    redefine(&world, "/status", &[("/status/storedVersions", json!(["v2"]))]).await;
    redefine(&world, "", &[("/spec/versions", json!([crd["spec"]["versions"][1]]))]).await;
    assert_eq!(
        world.call("GET", &format!("{V2}/missed"), None).await.1["spec"],
        stored["spec"]
    );
}

#[tokio::test]
async fn response_lacks_the_fields_that_the_storage_version_prunes() {
    let world = post(&converter(Arc::default()).await).await;
    redefine(&world, "", &[("/spec/conversion", json!({"strategy": "None"}))]).await;
    let sent = letter("v2", "a", "receiver", "Ann");
    for query in ["?dryRun=All", ""] {
        assert_eq!(
            create(&world, &format!("{V2}{query}"), sent.clone()).await["spec"],
            json!({})
        );
    }
    let (_, patched) = merge_patch(&world, &format!("{V2}/a"), sent).await;
    assert_eq!(patched, world.call("GET", &format!("{V2}/a"), None).await.1);
}

#[tokio::test]
async fn mutation_in_another_version_keeps_unknown_fields_and_nulls() {
    let world = post_in(
        World::at(engenho_features::KubernetesVersion::V1_36).await,
        &converter(Arc::default()).await,
    )
    .await;
    redefine(&world, "", &[("/spec/conversion", json!({"strategy": "None"}))]).await;
    let mut labels = policy(&["[JSONPatch{op: 'add', path: '/metadata/labels', value: {'a': 'b'}}]"]);
    labels["spec"]["matchConstraints"]["resourceRules"][0]["apiVersions"] = json!(["v2"]);
    bind(&world, labels).await;
    let mut sent = letter("v1", "a", "to", "Ann");
    let (_, created) = apply(&world, V1, "tool", sent.clone()).await;
    assert_eq!(
        (&created["spec"], &created["metadata"]["labels"]),
        (&sent["spec"], &json!({"a": "b"}))
    );
    sent["spec"] = Value::Null;
    assert_eq!(apply(&world, V1, "tool", sent).await.0, 422);
}

#[tokio::test]
async fn applied_null_is_refused_and_an_applied_empty_section_is_stored() {
    let world = post(&converter(Arc::default()).await).await;
    let mut sent = letter("v1", "a", "to", "Ann");
    assert_eq!(apply(&world, V1, "tool", sent.clone()).await.0, 201);
    sent["spec"] = Value::Null;
    assert_eq!(apply(&world, V1, "tool", sent.clone()).await.0, 422);
    sent["spec"] = json!({});
    assert_eq!(apply(&world, V1, "tool", sent).await.1["spec"], json!({}));
}

#[tokio::test]
async fn applied_null_does_not_clear_the_status() {
    let world = post(&converter(Arc::default()).await).await;
    let schema = json!({"type": "object", "properties": {"phase": {"type": "string"}}});
    let changes = [
        ("/spec/versions/0/subresources", json!({"status": {}})),
        ("/spec/versions/0/schema/openAPIV3Schema/properties/status", schema),
    ];
    redefine(&world, "", &changes).await;
    let mut sent = letter("v1", "a", "to", "Ann");
    create(&world, V1, sent.clone()).await;
    let path = format!("{V1}/a/status?fieldManager=tool");
    for (status, wanted) in [(json!({"phase": "Sent"}), 200), (Value::Null, 422)] {
        sent["status"] = status;
        let (code, response) = world
            .call_typed("PATCH", &path, "application/apply-patch+yaml", Some(sent.clone()))
            .await;
        assert_eq!(code, wanted, "{response}");
    }
}
