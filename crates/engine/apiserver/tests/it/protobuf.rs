//! Protobuf requests and responses, as client-go's typed clients use them.

use std::time::Duration;

use engenho_protobuf::{MEDIA_TYPE, WATCH_MEDIA_TYPE};
use http::Request;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::it::harness::{World, admin, codec, config_map, create};

const CMS: &str = "/api/v1/namespaces/default/configmaps";
const ACCEPT: &str = "application/vnd.kubernetes.protobuf,application/json";
const DEADLINE: Duration = Duration::from_secs(5);

struct Reply {
    code: u16,
    content_type: String,
    body: Vec<u8>,
}

impl Reply {
    fn object(&self) -> Value {
        assert_eq!(self.content_type, MEDIA_TYPE);
        codec().decode(&self.body, None).expect("an object")
    }
}

fn request(method: &str, path: &str, accept: &str, body: Vec<u8>) -> Request<engenho_apiserver::Body> {
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", MEDIA_TYPE)
        .header("accept", accept)
        .body(engenho_apiserver::body::full(body))
        .expect("a request");
    request.extensions_mut().insert(admin());
    request
}

async fn send(w: &World, method: &str, path: &str, accept: &str, body: Vec<u8>) -> Reply {
    let response = w.send(request(method, path, accept, body)).await;
    let kind = response.headers().get("content-type");
    let kind = kind.map_or("", |kind| kind.to_str().expect("text")).to_owned();
    Reply {
        code: response.status().as_u16(),
        content_type: kind,
        body: response
            .into_body()
            .collect()
            .await
            .expect("a body")
            .to_bytes()
            .to_vec(),
    }
}

async fn call(w: &World, method: &str, path: &str, body: Option<Value>) -> Reply {
    let body = body
        .map(|value| codec().encode(&value).expect("a message"))
        .unwrap_or_default();
    send(w, method, path, ACCEPT, body).await
}

#[tokio::test]
async fn object_is_created_read_updated_and_deleted_in_protobuf() {
    let w = World::new().await;
    let path = format!("{CMS}/a");
    let created = call(&w, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!(created.code, 201);
    let mut object = created.object();
    assert_eq!(object["data"], json!({"k": "v"}));
    // A JSON client gets the same object.
    let (_, as_json) = w.call("GET", &path, None).await;
    assert_eq!(as_json, object);
    object["data"]["k"] = "w".into();
    let updated = call(&w, "PUT", &path, Some(object)).await;
    assert_eq!((updated.code, &updated.object()["data"]["k"]), (200, &json!("w")));
    let list = call(&w, "GET", CMS, None).await.object();
    assert_eq!(
        (&list["kind"], &list["items"][0]["metadata"]["name"]),
        (&json!("ConfigMapList"), &json!("a"))
    );
    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": {"uid": "another"}});
    let refused = call(&w, "DELETE", &path, Some(options)).await;
    assert_eq!((refused.code, &refused.object()["reason"]), (409, &json!("Conflict")));
    let deleted = call(&w, "DELETE", &path, None).await;
    assert_eq!((deleted.code, &deleted.object()["status"]), (200, &json!("Success")));
    let missing = call(&w, "GET", &path, None).await;
    assert_eq!((missing.code, &missing.object()["reason"]), (404, &json!("NotFound")));
}

#[tokio::test]
async fn deployment_is_the_same_in_protobuf_and_json() {
    let w = World::new().await;
    let path = "/apis/apps/v1/namespaces/default/deployments";
    let deployment = |name: &str| {
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
            "spec": {
                "replicas": 0,
                "selector": {"matchLabels": {"app": "x"}},
                "template": {
                    "metadata": {"labels": {"app": "x"}},
                    "spec": {"containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}]}]}
                }
            }
        })
    };
    let wire = call(&w, "POST", path, Some(deployment("a"))).await;
    assert_eq!(wire.code, 201);
    let text = create(&w, path, deployment("b")).await;
    assert_eq!(wire.object()["spec"], text["spec"]);
}

#[tokio::test]
async fn subresources_accept_protobuf() {
    let w = World::new().await;
    let sets = "/apis/apps/v1/namespaces/default/replicasets";
    let template = json!({
        "metadata": {"labels": {"app": "x"}},
        "spec": {"containers": [{"name": "c", "image": "i"}]}
    });
    let set = json!({
        "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "a"},
        "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "x"}}, "template": template}
    });
    assert_eq!(call(&w, "POST", sets, Some(set)).await.code, 201);
    let path = format!("{sets}/a/scale");
    let mut scale = call(&w, "GET", &path, None).await.object();
    assert_eq!(
        (&scale["kind"], &scale["spec"]["replicas"]),
        (&json!("Scale"), &json!(3))
    );
    scale["spec"] = json!({});
    let scaled = call(&w, "PUT", &path, Some(scale)).await;
    assert_eq!((scaled.code, &scaled.object()["spec"]["replicas"]), (200, &Value::Null));
    let mut set = call(&w, "GET", &format!("{sets}/a"), None).await.object();
    assert_eq!(set["spec"]["replicas"], 0);
    set["status"]["replicas"] = 2.into();
    let status = call(&w, "PUT", &format!("{sets}/a/status"), Some(set)).await.object();
    assert_eq!(status["status"]["replicas"], 2);

    let pods = "/api/v1/namespaces/default/pods";
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": template["spec"]
    });
    assert_eq!(call(&w, "POST", pods, Some(pod)).await.code, 201);
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p", "namespace": "default"}});
    let evicted = call(&w, "POST", &format!("{pods}/p/eviction"), Some(eviction)).await;
    assert_eq!((evicted.code, &evicted.object()["status"]), (201, &json!("Success")));
}

#[tokio::test]
async fn reviews_discovery_and_openapi_are_served_in_protobuf() {
    let w = World::new().await;
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"verb": "create", "resource": "pods", "namespace": "default"}}
    });
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let response = call(&w, "POST", path, Some(review)).await;
    assert_eq!(
        (response.code, &response.object()["status"]["allowed"]),
        (201, &json!(true))
    );
    let discovery = call(&w, "GET", "/apis/apps/v1", None).await.object();
    assert_eq!(discovery["groupVersion"], "apps/v1");
    let versions = call(&w, "GET", "/api", None).await.object();
    assert_eq!(versions["versions"], json!(["v1"]));
    let swagger = async |accept: &'static str| send(&w, "GET", "/openapi/v2", accept, Vec::new()).await;
    for accept in [
        "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
        "application/com.github.proto-openapi.spec.v2.v1.0+protobuf,application/json;q=0.5",
    ] {
        let response = swagger(accept).await;
        let content_type = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
        assert_eq!((response.code, response.content_type.as_str()), (200, content_type));
        // The first field is the Swagger version, 2.0.
        assert_eq!(response.body[..5], *b"\x0a\x032.0");
    }
    assert_eq!(swagger("*/*").await.content_type, "application/json");
    assert_eq!(swagger("application/yaml").await.code, 406);
    let schema = async |accept: &'static str| send(&w, "GET", "/openapi/v3/apis/apps/v1", accept, Vec::new()).await;
    for accept in [
        "application/com.github.proto-openapi.spec.v3@v1.0+protobuf",
        "application/com.github.proto-openapi.spec.v3.v1.0+protobuf, */*",
    ] {
        let response = schema(accept).await;
        let content_type = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";
        assert_eq!((response.code, response.content_type.as_str()), (200, content_type));
        assert_eq!(response.body[..7], *b"\x0a\x053.0.0");
    }
    assert_eq!(schema("application/json").await.content_type, "application/json");
    assert_eq!(schema("application/yaml").await.code, 406);
    assert_eq!(call(&w, "GET", "/version", None).await.content_type, "application/json");
}

#[tokio::test]
async fn response_without_a_protobuf_encoding_falls_back_to_json() {
    let w = World::new().await;
    call(&w, "POST", CMS, Some(config_map("a"))).await;
    let table =
        "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1;g=meta.k8s.io";
    let response = send(&w, "GET", CMS, table, Vec::new()).await;
    assert_eq!(response.content_type, "application/json");
    let metadata = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
    let response = send(&w, "GET", CMS, metadata, Vec::new()).await.object();
    assert_eq!(
        (&response["kind"], &response["items"][0]["metadata"]["name"]),
        (&json!("PartialObjectMetadataList"), &json!("a"))
    );
    let only = "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io";
    assert_eq!(send(&w, "GET", CMS, only, Vec::new()).await.code, 406);
}

#[tokio::test]
async fn invalid_protobuf_body_gets_400() {
    let w = World::new().await;
    for (body, text) in [
        (b"{}".to_vec(), "expected prefix [107 56 115 0] (7b7d)"),
        (b"k8s\0\x12\x05\x0a".to_vec(), "unexpected EOF"),
        (
            codec()
                .encode(&json!({"apiVersion": "v1", "kind": "Secret"}))
                .expect("a message"),
            "Secret in version",
        ),
    ] {
        let response = send(&w, "POST", CMS, ACCEPT, body).await;
        let message = response.object()["message"].as_str().unwrap_or_default().to_owned();
        assert_eq!(response.code, 400);
        assert!(message.contains(text), "{message}");
    }
}

#[tokio::test]
async fn watch_sends_protobuf_frames() {
    let w = World::new().await;
    call(&w, "POST", CMS, Some(config_map("a"))).await;
    let response = w
        .send(request("GET", &format!("{CMS}?watch=1"), ACCEPT, Vec::new()))
        .await;
    assert_eq!(response.headers()["content-type"], WATCH_MEDIA_TYPE);
    call(&w, "DELETE", &format!("{CMS}/a"), None).await;
    let mut body = response.into_body();
    let mut buffer = Vec::new();
    let mut seen = Vec::new();
    while seen.len() < 2 {
        if let Some((kind, object, used)) = codec().decode_watch_event(&buffer).expect("an event") {
            seen.push((kind, object["metadata"]["name"].clone(), object["kind"].clone()));
            buffer.drain(..used);
            continue;
        }
        let frame = tokio::time::timeout(DEADLINE, body.frame()).await.expect("in time");
        let frame = frame.expect("more").expect("a frame");
        buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    let event = |kind: &str| (kind.to_owned(), json!("a"), json!("ConfigMap"));
    assert_eq!(seen, [event("ADDED"), event("DELETED")]);
}

#[tokio::test]
async fn responses_to_writes_equal_a_later_get() {
    let w = World::new().await;
    for (name, accept) in [
        ("binary", ACCEPT),
        ("json", "application/json"),
        ("yaml", "application/yaml"),
    ] {
        let (path, mut object) = (format!("{CMS}/{name}"), config_map(name));
        for (method, target, code) in [("POST", CMS, 201), ("PUT", path.as_str(), 200)] {
            object["data"] = json!({"method": method});
            let written = send(&w, method, target, accept, codec().encode(&object).unwrap()).await;
            let read = send(&w, "GET", &path, accept, Vec::new()).await;
            assert_eq!((written.code, written.content_type), (code, read.content_type));
            assert_eq!(
                written.body.trim_ascii_end(),
                read.body.trim_ascii_end(),
                "{method} {name}"
            );
        }
    }
}
