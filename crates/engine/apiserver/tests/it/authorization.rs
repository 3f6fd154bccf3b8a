//! The authorizer chain: webhooks over TLS, RBAC and the Node authorizer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use engenho_apiserver::body::full;
use engenho_apiserver::outbound::Https;
use engenho_apiserver::{
    ApiServer, AuthorizerChain, ConfigurationFiles, Deps, Endpoint, Identity, Options, StoreAuthorizer, WebhookDeps,
    bootstrap,
};
use engenho_features::Features;
use engenho_store::StoreClient;
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::it::harness::{Counting, Fixed, World, config_map, create, deps, read, request, user};
use crate::it::tls_server::TlsServer;

const PODS: &str = "/api/v1/namespaces/default/pods";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";

/// Resolves every kubeconfig path to the same webhook.
struct OneHook(Endpoint);

impl ConfigurationFiles for OneHook {
    fn check(&self, _: &str) -> Option<String> {
        None
    }

    fn endpoint(&self, _: &str) -> Result<Endpoint, String> {
        Ok(self.0.clone())
    }
}

/// State of the mock authorization webhook.
#[derive(Default)]
struct MockWebhook {
    calls: AtomicUsize,
    seen: Mutex<Value>,
    /// Number of calls that fail before the webhook responds normally.
    failures: AtomicUsize,
}

fn decide(spec: &Value) -> Value {
    match (spec["user"].as_str(), spec["resourceAttributes"]["resource"].as_str()) {
        (_, Some("secrets")) => json!({"allowed": false, "denied": true, "reason": "secrets are secret"}),
        (Some("jane"), _) => json!({"allowed": true, "reason": "she is jane"}),
        (Some("both"), _) => json!({"allowed": true, "denied": true}),
        _ => json!({"allowed": false, "reason": "who is it"}),
    }
}

async fn start(hook: &Arc<MockWebhook>) -> TlsServer {
    let hook = hook.clone();
    TlsServer::start(&["127.0.0.1"], move |request| {
        let hook = hook.clone();
        async move {
            hook.calls.fetch_add(1, Ordering::SeqCst);
            let left = hook.failures.load(Ordering::SeqCst);
            if left > 0 {
                hook.failures.store(left - 1, Ordering::SeqCst);
                let mut response = Response::new(full("not now"));
                *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
                return response;
            }
            assert_eq!(request.headers()["authorization"], "Bearer own");
            assert_eq!(request.uri().query(), Some("timeout=3s"));
            let body = request.into_body().collect().await.expect("a body").to_bytes();
            let review: Value = serde_json::from_slice(&body).expect("JSON");
            let status = decide(&review["spec"]);
            *hook.seen.lock() = review;
            Response::new(full(json!({"status": status}).to_string()))
        }
    })
    .await
}

fn files(server: &TlsServer) -> OneHook {
    OneHook(Endpoint {
        url: format!("https://127.0.0.1:{}/authorize", server.port),
        certificate_authority: Some(server.ca()),
        token: Some("own".to_owned()),
        ..Endpoint::default()
    })
}

/// Returns an AuthorizationConfiguration with the webhook, followed by `others`.
fn configuration(webhook: Value, others: &[&str]) -> String {
    let mut settings = json!({
        "timeout": "3s", "subjectAccessReviewVersion": "v1", "matchConditionSubjectAccessReviewVersion": "v1",
        "failurePolicy": "NoOpinion",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": "/hook"},
    });
    let more = webhook.as_object().expect("a map").clone();
    settings.as_object_mut().expect("a map").extend(more);
    let mut authorizers = vec![json!({"type": "Webhook", "name": "hook", "webhook": settings})];
    for other in others {
        authorizers.push(json!({"type": other, "name": other.to_lowercase()}));
    }
    json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthorizationConfiguration",
        "authorizers": authorizers,
    })
    .to_string()
}

fn chain(text: &str, files: &OneHook) -> Arc<AuthorizerChain> {
    let deps = WebhookDeps {
        outbound: Arc::new(Https::new()),
        clock: Arc::new(Fixed),
        entropy: Arc::new(Counting::default()),
    };
    Arc::new(AuthorizerChain::configured(text, files, deps, "n1").expect("a configuration"))
}

/// Returns a server with this authorizer chain over the world's store.
fn server(world: &World, chain: &Arc<AuthorizerChain>) -> ApiServer {
    let client = StoreClient::new(world.store.clone(), world.consensus.clone());
    ApiServer::new(Deps {
        authorizer: Arc::new(StoreAuthorizer::new(
            world.store.clone(),
            chain.clone(),
            Features::V1_34,
        )),
        ..deps(client, Options::new(Features::V1_34))
    })
}

async fn send_request(api: &ApiServer, user: Identity, method: &str, path: &str, body: Option<Value>) -> (u16, Value) {
    let mut request = request(method, path, "application/json", body);
    request.extensions_mut().insert(user);
    read(api.handle(request).await).await
}

fn review(user: &str, resource: &str) -> Value {
    json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
        "spec": {"user": user, "resourceAttributes": {"verb": "get", "resource": resource, "namespace": "default"}},
    })
}

#[tokio::test]
async fn webhook_runs_first_and_its_responses_are_cached() {
    let hook = Arc::new(MockWebhook::default());
    let endpoint = start(&hook).await;
    let conditions = json!({"matchConditions": [{"expression": "has(request.resourceAttributes)"}]});
    let world = World::new().await;
    let text = configuration(conditions, &["Node", "RBAC"]);
    let api = server(&world, &chain(&text, &files(&endpoint)));
    let jane = || user("jane", &["system:authenticated"]);

    let selected = format!("{PODS}?labelSelector=app%20in%20(b,a)&fieldSelector=spec.nodeName!%3Dn1");
    assert_eq!(send_request(&api, jane(), "GET", &selected, None).await.0, 200);
    let seen = hook.seen.lock().clone();
    assert_eq!(seen["apiVersion"], "authorization.k8s.io/v1");
    assert_eq!(
        seen["spec"],
        json!({
            "user": "jane", "groups": ["system:authenticated"],
            "resourceAttributes": {
                "namespace": "default", "verb": "list", "version": "v1", "resource": "pods",
                "fieldSelector": {"requirements": [{"key": "spec.nodeName", "operator": "NotIn", "values": ["n1"]}]},
                "labelSelector": {"requirements": [{"key": "app", "operator": "In", "values": ["a", "b"]}]},
            },
        })
    );
    assert_eq!(send_request(&api, jane(), "GET", &selected, None).await.0, 200);
    assert_eq!(hook.calls.load(Ordering::SeqCst), 1, "the response is cached");

    let secrets = "/api/v1/namespaces/default/secrets";
    let (code, refused) = send_request(&api, jane(), "GET", secrets, None).await;
    assert_eq!(code, 403);
    assert_eq!(
        refused["message"],
        "secrets is forbidden: User \"jane\" cannot list resource \"secrets\" in API group \"\" in the namespace \
         \"default\": secrets are secret"
    );
    let (code, refused) = send_request(&api, user("joe", &[]), "GET", PODS, None).await;
    assert_eq!(code, 403);
    assert!(
        refused["message"].as_str().expect("text").ends_with(": who is it"),
        "{refused}"
    );
    let calls = hook.calls.load(Ordering::SeqCst);
    assert_eq!(
        send_request(&api, user("joe", &[]), "GET", "/metrics", None).await.0,
        403
    );
    let root = || user("root", &["system:masters"]);
    let (code, metrics) = send_request(&api, root(), "GET", "/metrics", None).await;
    assert_eq!(
        (code, hook.calls.load(Ordering::SeqCst)),
        (200, calls),
        "non-resource requests and system:masters skip the webhook"
    );
    let metrics = metrics.as_str().expect("text");
    for line in [
        "apiserver_authorization_decisions_total{decision=\"denied\",name=\"hook\",type=\"Webhook\"} 1",
        "apiserver_authorization_webhook_evaluations_total{name=\"hook\",result=\"success\"} 3",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line}\n{metrics}");
    }

    for (identity, resource, expected) in [
        ("jane", "pods", json!({"allowed": true, "reason": "she is jane"})),
        (
            "jane",
            "secrets",
            json!({"allowed": false, "denied": true, "reason": "secrets are secret"}),
        ),
        ("joe", "pods", json!({"allowed": false, "reason": "who is it"})),
        (
            "both",
            "pods",
            json!({
                "allowed": false, "denied": true,
                "evaluationError": "webhook subject access review returned both allow and deny response",
            }),
        ),
    ] {
        let (code, result) = send_request(&api, root(), "POST", REVIEWS, Some(review(identity, resource))).await;
        assert_eq!((code, &result["status"]), (201, &expected));
    }
    let rules = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview", "spec": {"namespace": "default"},
    });
    let path = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
    let (_, result) = send_request(&api, jane(), "POST", path, Some(rules)).await;
    assert_eq!(result["status"]["incomplete"], true);
    assert_eq!(
        result["status"]["evaluationError"],
        "webhook authorizer does not support user rule resolution"
    );
}

#[tokio::test]
async fn failing_webhook_follows_its_failure_policy() {
    let hook = Arc::new(MockWebhook::default());
    let endpoint = start(&hook).await;
    let world = World::new().await;
    let files = files(&endpoint);
    let open = chain(&configuration(json!({}), &["RBAC"]), &files);
    let api = server(&world, &open);
    hook.failures.store(1, Ordering::SeqCst);
    assert_eq!(
        send_request(&api, user("jane", &[]), "GET", PODS, None).await.0,
        200,
        "a transient failure is retried"
    );
    assert_eq!(hook.calls.load(Ordering::SeqCst), 2);

    drop(endpoint);
    let authenticated = || user("joe", &["system:authenticated"]);
    assert_eq!(
        send_request(&api, authenticated(), "GET", "/version", None).await.0,
        200,
        "by a role"
    );
    let (code, text) = send_request(&api, authenticated(), "GET", PODS, None).await;
    assert_eq!(code, 500);
    let text = text.as_str().expect("no Status");
    let port = files
        .0
        .url
        .trim_start_matches("https://127.0.0.1:")
        .trim_end_matches("/authorize");
    assert!(
        text.starts_with("Internal Server Error: \"/api/v1/namespaces/default/pods\": Post ") && text.contains(port),
        "{text}"
    );
    let root = user("root", &["system:masters"]);
    let (_, reply) = send_request(&api, root.clone(), "POST", REVIEWS, Some(review("joe", "pods"))).await;
    assert_eq!(reply["status"]["allowed"], false);
    let error = reply["status"]["evaluationError"].as_str().expect("an error");
    assert!(error.contains("connection refused"), "{error}");

    let closed = chain(&configuration(json!({"failurePolicy": "Deny"}), &["RBAC"]), &files);
    let api = server(&world, &closed);
    assert_eq!(
        send_request(&api, authenticated(), "GET", "/version", None).await.0,
        500
    );
    assert_eq!(send_request(&api, root, "GET", PODS, None).await.0, 200);
}

#[tokio::test]
async fn configuration_is_reloaded_unless_it_is_invalid() {
    let hook = Arc::new(MockWebhook::default());
    let endpoint = start(&hook).await;
    let world = World::new().await;
    let files = files(&endpoint);
    let chain = chain(&configuration(json!({}), &["RBAC"]), &files);
    let api = server(&world, &chain);
    let jane = || user("jane", &[]);
    assert_eq!(send_request(&api, jane(), "GET", PODS, None).await.0, 200);
    let without = configuration(json!({}), &[]);
    assert_eq!(
        chain.reload(&without, &files),
        Err("missing required types: [RBAC]".to_owned())
    );
    assert_eq!(
        chain.reload(&without, &files),
        Ok(false),
        "an invalid configuration is reported once"
    );
    assert_eq!(send_request(&api, jane(), "GET", PODS, None).await.0, 200);
    let never = json!({"matchConditions": [{"expression": "request.user == 'nobody'"}]});
    assert_eq!(chain.reload(&configuration(never, &["RBAC"]), &files), Ok(true));
    assert_eq!(send_request(&api, jane(), "GET", PODS, None).await.0, 403);
    use engenho_apiserver::Authorizer as _;
    let metrics = StoreAuthorizer::new(world.store.clone(), chain, Features::V1_34).metrics();
    let metrics = prometheus::TextEncoder::new().encode_to_string(&metrics).expect("text");
    for (status, count) in [("success", 1), ("failure", 1)] {
        let end = format!("status=\"{status}\"}} {count}");
        let name = "apiserver_authorization_config_controller_automatic_reloads_total";
        assert!(
            metrics
                .lines()
                .any(|line| line.starts_with(name) && line.ends_with(&end)),
            "{metrics}"
        );
    }
}

#[tokio::test]
async fn cel_authorizer_checks_call_the_webhook() {
    let hook = Arc::new(MockWebhook::default());
    let endpoint = start(&hook).await;
    let world = World::new().await;
    let api = server(&world, &chain(&configuration(json!({}), &["RBAC"]), &files(&endpoint)));
    let group = "/apis/admissionregistration.k8s.io/v1";
    let policy = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
        "metadata": {"name": "p"},
        "spec": {
            "matchConstraints": {"resourceRules": [
                {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]},
            ]},
            "validations": [{
                "expression": "authorizer.group('').resource('pods').check('get').allowed() && \
                               !authorizer.group('').resource('secrets').check('get').allowed()",
                "messageExpression": "'not for ' + request.userInfo.username",
            }],
        },
    });
    let binding = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
        "metadata": {"name": "b"}, "spec": {"policyName": "p", "validationActions": ["Deny", "Audit"]},
    });
    let root = || user("root", &["system:masters"]);
    for (plural, object) in [("policies", policy), ("policybindings", binding)] {
        let path = format!("{group}/validatingadmission{plural}");
        assert_eq!(send_request(&api, root(), "POST", &path, Some(object)).await.0, 201);
    }
    let maps = "/api/v1/namespaces/default/configmaps";
    let (code, made) = send_request(&api, user("jane", &[]), "POST", maps, Some(config_map("a"))).await;
    assert_eq!(code, 201, "{made}");
    assert_eq!(
        hook.calls.load(Ordering::SeqCst),
        3,
        "one call for the request, and one for each distinct check"
    );
    // `system:masters` may get Secrets without a webhook call.
    let (code, refused) = send_request(&api, root(), "POST", maps, Some(config_map("b"))).await;
    assert_eq!(code, 422);
    let message = refused["message"].as_str().expect("text");
    assert!(message.ends_with("denied request: not for root"), "{message}");
    assert_eq!(hook.calls.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn kubelet_reads_only_the_objects_of_its_current_pods() {
    let world = World::new().await;
    let kubelet = |name: &str| {
        user(
            &format!("system:node:{name}"),
            &["system:nodes", "system:authenticated"],
        )
    };
    let get = async |node: &str, path: &str| {
        let path = format!("/api/v1/namespaces/default/{path}");
        send_request(&world.api, kubelet(node), "GET", &path, None).await.0
    };
    for (plural, object) in [
        ("configmaps", config_map("settings")),
        (
            "secrets",
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}}),
        ),
    ] {
        let path = format!("/api/v1/namespaces/default/{plural}");
        create(&world, &path, object).await;
    }
    assert_eq!(get("n1", "secrets/s").await, 403);
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {
            "nodeName": "n1",
            "containers": [{"name": "c", "image": "i", "envFrom": [{"configMapRef": {"name": "settings"}}]}],
            "volumes": [
                {"name": "s", "secret": {"secretName": "s"}},
                {"name": "t", "projected": {"sources": [{"serviceAccountToken": {"path": "t", "audience": "vault"}}]}},
            ],
        },
    });
    let made = create(&world, PODS, pod).await;
    for path in ["secrets/s", "configmaps/settings", "pods/p"] {
        assert_eq!(get("n1", path).await, 200, "{path}");
        assert_eq!(get("n2", path).await, 403, "{path}");
    }
    let named = "secrets?fieldSelector=metadata.name%3Ds";
    assert_eq!(get("n1", named).await, 200);
    assert_eq!(get("n1", "secrets").await, 403);
    let token = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {
        "audiences": ["vault"],
        "boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "p", "uid": made["metadata"]["uid"]},
    }});
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let denied = send_request(&world.api, kubelet("n2"), "POST", path, Some(token.clone())).await;
    assert_eq!(denied.0, 403);
    let (code, result) = send_request(&world.api, kubelet("n1"), "POST", path, Some(token)).await;
    assert_eq!(code, 201, "{result}");
    let path = format!("{PODS}/p?gracePeriodSeconds=0");
    assert_eq!(world.call("DELETE", &path, None).await.0, 200);
    assert_eq!(get("n1", "secrets/s").await, 403, "the pod is gone");
}

#[tokio::test]
async fn bootstrap_reconciles_default_roles_and_bindings() {
    let world = World::new().await;
    let group = "/apis/rbac.authorization.k8s.io/v1";
    let role = format!("{group}/clusterroles/system:basic-user");
    let (_, mut stripped) = world.call("GET", &role, None).await;
    stripped["rules"] = json!([]);
    assert_eq!(world.call("PUT", &role, Some(stripped)).await.0, 200);
    let restored = async || bootstrap(&world.api, None).await.expect("restored");
    assert_eq!((restored().await, restored().await), (1, 0));
    let (_, mut whole) = world.call("GET", &role, None).await;
    assert!(
        whole["rules"].to_string().contains("selfsubjectaccessreviews"),
        "{whole}"
    );
    whole["rules"] = json!([]);
    whole["metadata"]["annotations"]["rbac.authorization.kubernetes.io/autoupdate"] = "false".into();
    assert_eq!(world.call("PUT", &role, Some(whole)).await.0, 200);
    assert_eq!(restored().await, 0, "autoupdate is disabled");

    let binding = format!("{group}/clusterrolebindings/system:basic-user");
    assert_eq!(world.call("DELETE", &binding, None).await.0, 200);
    let other = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": "system:basic-user"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
    });
    let bindings = format!("{group}/clusterrolebindings");
    create(&world, &bindings, other).await;
    assert_eq!(restored().await, 1);
    let (_, again) = world.call("GET", &binding, None).await;
    assert_eq!(again["roleRef"]["name"], "system:basic-user");
}

#[tokio::test]
async fn health_endpoints_are_authorized() {
    let world = World::new().await;
    let binding = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/system:public-info-viewer";
    for code in [200, 403] {
        for path in ["/healthz", "/livez", "/readyz?verbose"] {
            let anonymous = user("system:anonymous", &["system:unauthenticated"]);
            assert_eq!(
                send_request(&world.api, anonymous, "GET", path, None).await.0,
                code,
                "{path}"
            );
        }
        world.call("DELETE", binding, None).await;
    }
}

#[tokio::test]
async fn deleted_public_info_binding_returns_as_a_reconciled_copy_of_discovery() {
    let world = World::new().await;
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    let source = format!("{bindings}/system:discovery");
    let binding = format!("{bindings}/system:public-info-viewer");
    for (autoupdate, anonymous_code) in [("false", 403), ("true", 200)] {
        let (_, mut discovery) = world.call("GET", &source, None).await;
        discovery["metadata"]["annotations"]["rbac.authorization.kubernetes.io/autoupdate"] = autoupdate.into();
        discovery["subjects"][0]["name"] = "staff".into();
        assert_eq!(world.call("PUT", &source, Some(discovery)).await.0, 200);
        assert_eq!(world.call("DELETE", &binding, None).await.0, 200);
        bootstrap(&world.api, None).await.expect("restored");
        assert_eq!(bootstrap(&world.api, None).await.expect("unchanged"), 0);
        let (_, restored) = world.call("GET", &binding, None).await;
        assert_eq!(restored["subjects"][0]["name"], "staff");
        assert_eq!(restored["roleRef"]["name"], "system:public-info-viewer");
        let anonymous = user("system:anonymous", &["system:unauthenticated"]);
        let (code, _) = send_request(&world.api, anonymous, "GET", "/version", None).await;
        assert_eq!(code, anonymous_code);
    }
}
