//! Canonical encoding of stored objects, and compatibility with objects that earlier releases stored.

use engenho_apiserver::object;
use engenho_apiserver::storage::TxnExtras;
use engenho_catalog::Catalog;
use engenho_features::KubernetesVersion;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::it::harness::codec;
use crate::it::harness::{World, request};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const MERGE: &str = "application/merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";
const WRAPPED: &str = "aGVsbG8gd29y\nbGQK\n";
const CANONICAL: &str = "aGVsbG8gd29ybGQK";

fn secret(data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "data": data})
}

#[tokio::test]
async fn every_kind_of_write_stores_canonical_base64() {
    let world = World::new().await;
    let path = format!("{SECRETS}/s?fieldManager=m");
    let (code, created) = world.call("POST", SECRETS, Some(secret(json!({"k": WRAPPED})))).await;
    assert_eq!((code, &created["data"]["k"]), (201, &json!(CANONICAL)));
    let replace = json!([{"op": "replace", "path": "/data/json", "value": WRAPPED}]);
    for (method, media_type, key, body) in [
        ("PUT", "application/json", "put", secret(json!({"put": WRAPPED}))),
        (
            "PATCH",
            MERGE,
            "merge",
            json!({"kind": null, "data": {"merge": WRAPPED}}),
        ),
        (
            "PATCH",
            "application/strategic-merge-patch+json",
            "smp",
            json!({"data": {"smp": WRAPPED}}),
        ),
        ("PATCH", "application/json-patch+json", "json", replace),
        (
            "PATCH",
            APPLY,
            "apply",
            secret(json!({"apply": WRAPPED, "empty": null})),
        ),
    ] {
        let (code, written) = world.call_typed(method, &path, media_type, Some(body)).await;
        assert_eq!((code, &written["data"][key]), (200, &json!(CANONICAL)), "{written}");
    }
    assert_eq!(world.call("GET", &path, None).await.1["data"]["empty"], "");
}

#[tokio::test]
async fn an_immutable_secret_with_wrapped_base64_is_served_and_updated() {
    let world = World::new().await;
    let path = format!("{SECRETS}/s");
    let mut sent = secret(json!({"k": WRAPPED}));
    sent["immutable"] = true.into();
    let (_, mut old) = world.call("POST", SECRETS, Some(sent.clone())).await;
    old["data"]["k"] = WRAPPED.into();
    let resource = Catalog::for_version(KubernetesVersion::V1_34)
        .resource("", "v1", "secrets")
        .unwrap();
    let (key, revision) = (
        resource.storage_key("default", "s"),
        object::resource_version(&old).parse().unwrap(),
    );
    let encoded = object::encode(&old, "Secret", "v1");
    let storage = world.api.storage();
    assert!(
        storage
            .write(resource, &key, &encoded, revision, TxnExtras::default())
            .await
            .is_ok()
    );

    let mut get = request("GET", &path, "application/json", None);
    get.headers_mut()
        .insert("accept", engenho_protobuf::MEDIA_TYPE.parse().unwrap());
    let body = world.send(get).await.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(codec().decode(&body, None).unwrap()["data"]["k"], CANONICAL);

    sent["metadata"]["labels"] = json!({"a": "b"});
    let (code, updated) = world.call("PUT", &path, Some(sent)).await;
    assert_eq!((code, &updated["data"]["k"]), (200, &json!(CANONICAL)), "{updated}");
}

#[tokio::test]
async fn metrics_annotated_in_autoscaling_v1_are_validated_and_converted() {
    let world = World::new().await;
    let path = |version: &str| format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers");
    let autoscaler = |name: &str| {
        let metrics = json!([{"type": "Pods", "pods": {"metricName": name, "targetAverageValue": 4}}]);
        let annotations = json!({"autoscaling.alpha.kubernetes.io/metrics": metrics.to_string()});
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
        Some(
            json!({"metadata": {"name": "h", "annotations": annotations}, "spec": {"scaleTargetRef": target, "maxReplicas": 2}}),
        )
    };
    assert_eq!(world.call("POST", &path("v1"), autoscaler("")).await.0, 422);
    assert_eq!(world.call("POST", &path("v1"), autoscaler("m")).await.0, 201);
    let (_, stored) = world.call("GET", &format!("{}/h", path("v2")), None).await;
    let pods = json!({"metric": {"name": "m"}, "target": {"type": "AverageValue", "averageValue": "4"}});
    assert_eq!(stored["spec"]["metrics"], json!([{"type": "Pods", "pods": pods}]));
}
