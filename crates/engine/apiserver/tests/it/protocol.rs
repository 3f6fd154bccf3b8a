//! Protocol details: health checks, Table negotiation, ambiguous paths.

use engenho_apiserver::{ApiServer, Options, bootstrap};
use engenho_store::testing::SingleNode;
use engenho_store::{Store, StoreClient, StoreOptions};
use http::HeaderValue;
use serde_json::{Value, json};

use crate::it::harness::{World, deps, request};

#[tokio::test]
async fn health_checks_have_upstream_names() {
    let w = World::new().await;
    for endpoint in ["healthz", "livez", "readyz"] {
        assert_eq!(w.call("GET", &format!("/{endpoint}"), None).await, (200, json!("ok")));
        let (code, body) = w
            .call("GET", &format!("/{endpoint}?verbose&exclude=log&exclude=nope"), None)
            .await;
        assert_eq!(code, 200, "{body}");
        let lines: Vec<&str> = body.as_str().expect("text").lines().collect();
        for line in [
            "[+]etcd ok",
            "[+]log excluded: ok",
            "[+]poststarthook/crd-informer-synced ok",
            "[+]autoregister-completion ok",
            "warn: some health checks cannot be excluded: no matches for \"nope\"",
        ] {
            assert!(lines.contains(&line), "{endpoint}: {line} in {body}");
        }
        let named = format!("/{endpoint}/poststarthook/rbac/bootstrap-roles");
        assert_eq!(w.call("GET", &named, None).await, (200, json!("ok")));
        assert_eq!(w.call("GET", &format!("/{endpoint}/nope"), None).await.0, 404);
    }
    w.api.drain();
    assert_eq!(w.call("GET", "/readyz/shutdown", None).await.0, 500);
    assert_eq!(w.call("GET", "/readyz?exclude=shutdown", None).await.0, 200);
}

#[tokio::test]
async fn startup_checks_fail_until_the_cluster_is_bootstrapped() {
    let history = tempfile::tempdir().expect("a directory");
    let store = Store::open(StoreOptions::with_history(history.path()));
    let client = StoreClient::new(store.clone(), SingleNode::new(store));
    let api = ApiServer::new(deps(client, Options::new(engenho_features::Features::V1_34)));
    let code = async |path: &str| api.handle(request("GET", path, "", None)).await.status().as_u16();
    let hook = "/readyz/poststarthook/scheduling/bootstrap-system-priority-classes";
    assert_eq!(
        [code("/readyz").await, code(hook).await, code("/readyz/ping").await],
        [500, 500, 200]
    );
    bootstrap(&api, None).await.expect("bootstrap succeeds");
    assert_eq!([code("/readyz").await, code(hook).await], [200, 200]);
}

#[tokio::test]
async fn a_review_is_not_served_as_a_table() {
    let w = World::new().await;
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for (accept, code) in [(table.to_owned(), 406), (format!("{table},application/json"), 201)] {
        let review = json!({"spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}}});
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let mut request = request("POST", path, "application/json", Some(review));
        request
            .headers_mut()
            .insert("accept", HeaderValue::from_str(&accept).expect("a header"));
        assert_eq!(w.send(request).await.status(), code, "{accept}");
    }
}

#[tokio::test]
async fn unsupported_reads_get_a_status_in_json() {
    let w = World::new().await;
    for (rest, accept, code) in [
        ("?export=true", "*/*", 400),
        ("?export=false", "*/*", 200),
        ("/bindings/a", "*/*", 404),
        ("/pods", "application/json;g=meta.k8s.io;v=v1", 406),
        (
            "/pods",
            "application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1",
            406,
        ),
        ("/pods?watch=1", "application/yaml;as=Table;g=meta.k8s.io;v=v1", 406),
    ] {
        let mut request = request("GET", &format!("/api/v1/namespaces/default{rest}"), "", None);
        request.headers_mut().insert("accept", HeaderValue::from_static(accept));
        let response = w.send(request).await;
        assert_eq!(response.status(), code, "{rest} {accept}");
        assert_eq!(response.headers()["content-type"], "application/json");
    }
}

#[test]
fn strict_errors_of_a_json_patch_follow_its_operations() {
    let patch = br#"[{"op":"remove","path":"/a","foo":1},{"op":"remove","path":"/b","path":"/c"}]"#;
    assert_eq!(
        engenho_patch::json_patch::parse(patch).expect("a patch").strict_errors,
        [
            r#"json patch unknown field "[0].foo""#,
            r#"json patch duplicate field "[1].path""#
        ]
    );
}

#[tokio::test]
async fn encoded_and_dotted_namespaces_are_not_served() {
    let w = World::new().await;
    for namespace in [
        "",
        ".",
        "..",
        "%2e%2e",
        "default%2F",
        "a%2F..%2Fdefault",
        "default%252F",
        "a/../default",
    ] {
        for rest in [
            "serviceaccounts",
            "serviceaccounts/default",
            "serviceaccounts?watch=1&timeoutSeconds=1",
        ] {
            let path = format!("/api/v1/namespaces/{namespace}/{rest}");
            assert_eq!(w.call("GET", &path, None).await.0, 404, "{path}");
        }
    }
    let named = async |name: &str| -> (u16, Value) {
        w.call(
            "GET",
            &format!("/api/v1/namespaces/default/serviceaccounts/{name}"),
            None,
        )
        .await
    };
    assert_eq!(named("a%2Fb").await.0, 404);
    let (code, status) = named("..").await;
    assert_eq!(
        (code, &status["message"]),
        (400, &json!("Name parameter invalid: \"..\": may not be '..'"))
    );
}

#[tokio::test]
async fn component_is_healthy_only_if_it_runs() {
    let w = World::new().await;
    let (_, list) = w.call("GET", "/api/v1/componentstatuses", None).await;
    let items = list["items"].as_array().expect("items");
    let names: Vec<&str> = items
        .iter()
        .filter_map(|item| item["metadata"]["name"].as_str())
        .collect();
    assert_eq!(names, ["controller-manager", "etcd-0", "scheduler"]);
    for (name, healthy) in names.into_iter().zip(["False", "True", "True"]) {
        let (code, status) = w.call("GET", &format!("/api/v1/componentstatuses/{name}"), None).await;
        assert_eq!((code, &status["conditions"][0]["status"]), (200, &json!(healthy)));
    }
    assert_eq!(w.call("GET", "/api/v1/componentstatuses/nope", None).await.0, 404);
}
