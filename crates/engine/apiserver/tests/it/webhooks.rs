//! Admission webhooks over real TLS.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engenho_apiserver::body::{Body, full};
use engenho_apiserver::{ManifestPlugin, Manifests, object};
use engenho_features::KubernetesVersion;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::it::audit;
use crate::it::harness::{World, create, request};
use crate::it::mutating_policies::{bind, policy};
use crate::it::tls_server::TlsServer;

pub(crate) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

type Log = Arc<Mutex<Vec<(String, Value)>>>;

/// Starts a webhook whose behaviour depends on the path: `/label/NAME` adds a label, `/copy` copies the label `a` to
/// `b`, `/deny` denies, `/broken` returns an invalid response, and any other path allows.
async fn hooks() -> (TlsServer, Log) {
    let log = Log::default();
    let kept = log.clone();
    let server = TlsServer::start(&["127.0.0.1", "hook.default.svc"], move |incoming: Request<Body>| {
        let kept = kept.clone();
        async move {
            let path = incoming.uri().path().to_owned();
            let bytes = incoming.into_body().collect().await.expect("a body").to_bytes();
            let review: Value = serde_json::from_slice(&bytes).expect("JSON");
            let object = &review["request"]["object"];
            let mut response = json!({"uid": review["request"]["uid"], "allowed": true});
            let mut patch = Value::Null;
            let labels = &object["metadata"]["labels"];
            let put = |name: &str, value: &str| {
                if labels.is_object() {
                    json!([{"op": "add", "path": format!("/metadata/labels/{name}"), "value": value}])
                } else {
                    json!([{"op": "add", "path": "/metadata/labels", "value": {name: value}}])
                }
            };
            if let Some(name) = path.strip_prefix("/label/") {
                patch = put(name, "yes");
                response["warnings"] = json!([format!("labelled {name}")]);
            } else if path == "/copy" && labels["a"] == "yes" {
                patch = put("b", "copied");
            } else if path == "/deny" {
                response["allowed"] = false.into();
                response["status"] = json!({"code": 418, "message": "I do not want to", "reason": "Teapot"});
            } else if path == "/broken" {
                response["uid"] = "another".into();
            }
            if !patch.is_null() {
                response["patchType"] = "JSONPatch".into();
                response["patch"] = base64(patch.to_string().as_bytes()).into();
            }
            kept.lock().push((path, review.clone()));
            let reply = json!({"apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response});
            let mut reply = Response::new(full(reply.to_string()));
            let json = "application/json".parse().expect("a value");
            reply.headers_mut().insert("content-type", json);
            reply
        }
    })
    .await;
    (server, log)
}

fn webhook(server: &TlsServer, name: &str, path: &str, more: Value) -> Value {
    let mut webhook = json!({
        "name": format!("{name}.example.com"),
        "clientConfig": {
            "url": format!("https://127.0.0.1:{}{path}", server.port),
            "caBundle": base64(server.ca_pem.as_bytes()),
        },
        "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
        "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 5,
    });
    for (key, value) in more.as_object().into_iter().flatten() {
        webhook[key] = value.clone();
    }
    webhook
}

async fn configure(world: &World, kind: &str, name: &str, webhooks: Vec<Value>) {
    let path = format!("/apis/admissionregistration.k8s.io/v1/{}s", kind.to_lowercase());
    let body = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name},
        "webhooks": webhooks});
    let (code, response) = world.call("POST", &path, Some(body)).await;
    assert_eq!(code, 201, "{response}");
}

const MUTATING: &str = "MutatingWebhookConfiguration";
const VALIDATING: &str = "ValidatingWebhookConfiguration";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "v"}})
}

#[tokio::test]
async fn webhook_can_deny_reviews() {
    let (server, _) = hooks().await;
    let world = World::new().await;
    let rules = json!({"rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}]});
    configure(&world, VALIDATING, "a", vec![webhook(&server, "deny", "/deny", rules)]).await;
    for (path, spec) in [
        ("/apis/authentication.k8s.io/v1/tokenreviews", json!({"token": "a"})),
        (
            "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews",
            json!({"namespace": "default"}),
        ),
    ] {
        let (code, response) = world.call("POST", path, Some(json!({"spec": spec}))).await;
        assert_eq!(code, 418, "{response}");
    }
}

#[tokio::test]
async fn static_webhook_sees_admission_configuration_but_no_reviews_in_1_37() {
    let (server, _) = hooks().await;
    let world = World::at(KubernetesVersion::V1_37).await;
    let rules = json!({"rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]}]});
    let mut configuration = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": VALIDATING,
        "metadata": {"name": "a.static.k8s.io"}, "webhooks": [webhook(&server, "deny", "/deny", rules)]});
    let plugin = ManifestPlugin::ValidatingAdmissionWebhook;
    let mut manifests = Manifests::default();
    manifests.set(plugin, &[configuration.clone()]).unwrap();
    world.api.options().static_admission.set(manifests);
    let stored = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    for (path, body, expected) in [
        (MAPS, map("a"), 418),
        (stored, json!({"metadata": {"name": "b"}}), 418),
        (
            "/apis/authentication.k8s.io/v1/tokenreviews",
            json!({"spec": {"token": "a"}}),
            201,
        ),
    ] {
        let (code, response) = world.call("POST", path, Some(body)).await;
        assert_eq!(code, expected, "{response}");
    }
    configuration["webhooks"][0]["clientConfig"] = json!({"service": {"namespace": "a", "name": "b"}});
    let error = Manifests::default().set(plugin, &[configuration]).unwrap_err();
    let reference = engenho_apiserver::ManifestProblem::Reference("clientConfig.service");
    assert_eq!(error.reason, reference);
}

#[tokio::test]
async fn patch_is_audited_only_at_levels_that_have_the_object() {
    let (server, _) = hooks().await;
    let dir = tempfile::tempdir().expect("a directory");
    let (world, log) = audit::audited(dir.path()).await;
    let resources = ["configmaps", "secrets"];
    let rule = json!({"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": resources});
    let label = webhook(&server, "label", "/label/a", json!({"rules": [rule]}));
    configure(&world, MUTATING, "a", vec![label]).await;
    for resource in resources {
        let (path, object) = (MAPS.replace("configmaps", resource), json!({"metadata": {"name": "a"}}));
        assert_eq!(world.call("POST", &path, Some(object)).await.0, 201);
    }
    let events = audit::events(dir.path(), &log);
    for (resource, has_patch) in [("configmaps", true), ("secrets", false)] {
        let event = events.iter().rfind(|event| event["objectRef"]["resource"] == resource);
        let notes = &event.expect("an event")["annotations"];
        let has = |kind: &str| notes[format!("{kind}.webhook.admission.k8s.io/round_0_index_0")].is_string();
        assert_eq!((has("mutation"), has("patch")), (true, has_patch), "{notes}");
    }
}

#[tokio::test]
async fn mutating_webhook_is_reinvoked_after_a_later_change() {
    let (server, log) = hooks().await;
    let world = World::new().await;
    let again = json!({"reinvocationPolicy": "IfNeeded"});
    configure(&world, MUTATING, "a", vec![webhook(&server, "copy", "/copy", again)]).await;
    configure(
        &world,
        MUTATING,
        "b",
        vec![webhook(&server, "label", "/label/a", json!({}))],
    )
    .await;
    configure(
        &world,
        VALIDATING,
        "c",
        vec![webhook(&server, "look", "/look", json!({}))],
    )
    .await;
    let response = world
        .send(request("POST", MAPS, "application/json", Some(map("m"))))
        .await;
    assert_eq!(response.status(), 201);
    assert_eq!(response.headers()["warning"], "299 - \"labelled a\"");
    let bytes = response.into_body().collect().await.expect("a body").to_bytes();
    let made: Value = serde_json::from_slice(&bytes).expect("JSON");
    assert_eq!(made["metadata"]["labels"], json!({"a": "yes", "b": "copied"}));
    let calls = std::mem::take(&mut *log.lock());
    let paths: Vec<&str> = calls.iter().map(|(path, _)| path.as_str()).collect();
    assert_eq!(paths, ["/copy", "/label/a", "/copy", "/look"]);
    let first = &calls[0].1["request"];
    assert_eq!(object::uid(&first["object"]), "");
    assert_eq!((&first["operation"], &first["name"]), (&json!("CREATE"), &json!("m")));
    assert_eq!((&first["oldObject"], &first["dryRun"]), (&Value::Null, &json!(false)));
    assert_eq!(
        first["userInfo"],
        json!({"username": "admin", "groups": ["system:masters"]})
    );
    assert_eq!(
        first["options"],
        json!({"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1"})
    );
    let last = &calls[3].1["request"];
    assert_eq!(last["object"]["metadata"]["labels"]["b"], "copied");
    assert_eq!(last["object"]["metadata"]["uid"], made["metadata"]["uid"]);
}

#[tokio::test]
async fn denials_and_failures_have_upstream_messages() {
    let (server, log) = hooks().await;
    let world = World::new().await;
    let only = |name: &str| {
        let expression = format!("object != null && object.metadata.name == '{name}'");
        json!([{"name": "one", "expression": expression}])
    };
    let mut gone = webhook(&server, "gone", "/", json!({"matchConditions": only("gone")}));
    gone["clientConfig"] = json!({"service": {"namespace": "default", "name": "nobody", "path": "/x"}});
    let rules =
        json!([{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}]);
    let open = json!({"matchConditions": only("open"), "failurePolicy": "Ignore", "rules": rules});
    let error = json!([{"name": "one", "expression": "object.metadata.name == 'error' && object.nothing == 1"}]);
    let webhooks = vec![
        webhook(&server, "deny", "/deny", json!({"matchConditions": only("deny")})),
        webhook(&server, "broken", "/broken", json!({"matchConditions": only("broken")})),
        webhook(&server, "open", "/broken", open),
        gone,
        webhook(
            &server,
            "error",
            "/error",
            json!({"matchConditions": error, "rules": rules}),
        ),
        webhook(
            &server,
            "effects",
            "/effects",
            json!({"matchConditions": only("dry"), "sideEffects": "None"}),
        ),
    ];
    configure(&world, VALIDATING, "v", webhooks).await;
    let create = |name: &'static str| world.call("POST", MAPS, Some(map(name)));
    let (code, response) = create("deny").await;
    assert_eq!((code, &response["reason"]), (418, &json!("Teapot")));
    assert_eq!(
        response["message"],
        "admission webhook \"deny.example.com\" denied the request: I do not want to"
    );
    // A denied request calls the webhook only once.
    assert_eq!(log.lock().len(), 1);
    let (code, response) = create("broken").await;
    let text = response["message"].as_str().expect("a message");
    let wanted = "Internal error occurred: failed calling webhook \"broken.example.com\": received invalid webhook response: expected response.uid=";
    assert!(code == 500 && text.starts_with(wanted), "{text}");
    assert_eq!(create("open").await.0, 201);
    let (code, response) = create("gone").await;
    let wanted = "Internal error occurred: failed calling webhook \"gone.example.com\": failed to call webhook: Post \"https://nobody.default.svc:443/x?timeout=5s\": service \"nobody\" not found";
    assert_eq!((code, &response["message"]), (500, &json!(wanted)));
    let (code, response) = create("error").await;
    let text = response["message"].as_str().expect("a message");
    assert!(
        code == 403 && text.starts_with("configmaps \"error\" is forbidden: expression '"),
        "{text}"
    );
    assert_eq!(create("fine").await.0, 201);
    let (code, _) = world
        .call("POST", &format!("{MAPS}?dryRun=All"), Some(map("dry")))
        .await;
    assert_eq!(code, 201);
}

#[tokio::test]
async fn request_that_times_out_in_a_webhook_is_not_offered_a_retry() {
    let silent = TlsServer::start(&["127.0.0.1"], |_| std::future::pending()).await;
    for policy in ["Ignore", "Fail"] {
        let world = World::new().await;
        let hook = webhook(&silent, "silent", "/", json!({"failurePolicy": policy}));
        configure(&world, MUTATING, "m", vec![hook]).await;
        let path = format!("{MAPS}?timeout=100ms");
        let response = world
            .send(request("POST", &path, "application/json", Some(map("a"))))
            .await;
        assert_eq!(response.status(), 504, "{policy}");
        assert!(!response.headers().contains_key("retry-after"), "{policy}");
        assert_eq!(world.call("GET", &format!("{MAPS}/a"), None).await.0, 404);
    }
}

#[tokio::test]
async fn service_reference_and_equivalent_versions_are_resolved() {
    let (server, log) = hooks().await;
    let world = World::new().await;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"},
        "spec": {"ports": [{"port": 443, "targetPort": 8443}]}});
    assert_eq!(
        world
            .call("POST", "/api/v1/namespaces/default/services", Some(service))
            .await
            .0,
        201
    );
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "hook-1", "labels": {"kubernetes.io/service-name": "hook"}},
        "endpoints": [{"addresses": ["127.0.0.1"]}], "ports": [{"name": "", "port": server.port}]});
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    // Validation may reject a loopback endpoint. The Service is then unreachable.
    let (code, response) = world.call("POST", slices, Some(slice)).await;
    let reachable = code == 201;
    if !reachable {
        assert_eq!(code, 422, "{response}");
    }
    let rules = json!([{"operations": ["CREATE", "DELETE"], "apiGroups": ["autoscaling"], "apiVersions": ["v1"],
        "resources": ["horizontalpodautoscalers"]}]);
    let mut one = webhook(
        &server,
        "one",
        "/label/seen",
        json!({"rules": rules, "admissionReviewVersions": ["v1beta1"]}),
    );
    if reachable {
        one["clientConfig"] = json!({"caBundle": base64(server.ca_pem.as_bytes()),
            "service": {"namespace": "default", "name": "hook", "path": "/label/seen"}});
    }
    configure(&world, MUTATING, "m", vec![one]).await;
    let hpa = json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
        "spec": {"maxReplicas": 3, "scaleTargetRef": {"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"},
            "metrics": [{"type": "Resource", "resource": {"name": "cpu",
                "target": {"type": "Utilization", "averageUtilization": 50}}}]}});
    let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let (code, made) = world.call("POST", path, Some(hpa)).await;
    assert_eq!(code, 201, "{made}");
    assert_eq!(made["metadata"]["labels"], json!({"seen": "yes"}));
    assert_eq!(
        made["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"],
        50
    );
    let calls = std::mem::take(&mut *log.lock());
    let incoming = &calls[0].1;
    assert_eq!(incoming["apiVersion"], "admission.k8s.io/v1beta1");
    assert_eq!(incoming["request"]["kind"]["version"], "v1");
    assert_eq!(incoming["request"]["requestKind"]["version"], "v2");
    assert_eq!(
        incoming["request"]["object"]["spec"]["targetCPUUtilizationPercentage"],
        50
    );
    let (code, response) = world.call("DELETE", &format!("{path}/h"), None).await;
    let wanted = "Internal error occurred: admission webhook \"one.example.com\" attempted to modify the object, which is not supported for this operation";
    assert_eq!((code, &response["message"]), (500, &json!(wanted)));
    assert_eq!(log.lock()[0].1["request"]["oldObject"]["metadata"]["name"], "h");
}

#[tokio::test]
async fn policy_and_webhook_are_reinvoked_after_each_other() {
    for (reinvocation, seen, calls) in [("Never", "no", 1), ("IfNeeded", "yes", 2)] {
        let (server, log) = hooks().await;
        let world = World::at(engenho_features::KubernetesVersion::V1_36).await;
        let label = webhook(&server, "label", "/label/a", json!({"reinvocationPolicy": "IfNeeded"}));
        configure(&world, MUTATING, "a", vec![label]).await;
        let mut policy = policy(&["Object{data: {'seen': object.metadata.?labels.?a.orValue('no')}}"]);
        policy["spec"]["reinvocationPolicy"] = json!(reinvocation);
        bind(&world, policy).await;
        assert_eq!(create(&world, MAPS, map("m")).await["data"]["seen"], seen);
        assert_eq!(log.lock().len(), calls);
    }
}
