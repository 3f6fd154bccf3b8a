//! API Priority and Fairness: classification, queuing and rejection.

use std::time::Duration;

use bytes::Bytes;
use engenho_apiserver::{ApiServer, BearerToken, Body, Identity, Options, Peer, TokenAuthenticator, TokenError, body};
use engenho_authn::Accepted;
use foundation::Wait;
use http::Response;
use http_body_util::{BodyExt, StreamBody};
use serde_json::{Value, json};

use crate::it::harness::{self, World, request, user};

const CMS: &str = "/api/v1/namespaces/default/configmaps";
const FLOW: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";

/// Returns a body that never yields a frame.
pub(crate) fn endless() -> Body {
    body::boxed(StreamBody::new(futures_util::stream::pending::<
        Result<http_body::Frame<Bytes>, std::io::Error>,
    >()))
}

/// Returns a server on which bob's priority level has one seat. `response` is its `limitResponse`.
async fn world(response: Value) -> World {
    let w = World::with(Options {
        requests_max: 10,
        ..Options::new(engenho_features::Features::V1_34)
    })
    .await;
    let create = |path: String, object: Value| {
        let w = &w;
        async move {
            let (code, reply) = w.call("POST", &path, Some(object)).await;
            assert_eq!(code, 201, "{reply}");
        }
    };
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"});
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "bob"},
        "roleRef": role,
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "bob"}],
    });
    create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings".into(), binding).await;
    create(format!("{FLOW}/prioritylevelconfigurations"), level(response, 1)).await;
    let schema = json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "FlowSchema", "metadata": {"name": "bobs"},
        "spec": {
            "priorityLevelConfiguration": {"name": "tiny"}, "matchingPrecedence": 50,
            "rules": [{
                "subjects": [{"kind": "User", "user": {"name": "bob"}}],
                "resourceRules": [{
                    "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": true,
                }],
                "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
            }],
        },
    });
    create(format!("{FLOW}/flowschemas"), schema).await;
    w
}

fn level(response: Value, shares: u32) -> Value {
    json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "PriorityLevelConfiguration",
        "metadata": {"name": "tiny"},
        "spec": {"type": "Limited", "limited": {
            "nominalConcurrencyShares": shares, "borrowingLimitPercent": 0, "limitResponse": response,
        }},
    })
}

fn queue() -> Value {
    json!({"type": "Queue", "queuing": {"queues": 4, "handSize": 2, "queueLengthLimit": 2}})
}

fn bob(method: &str, path: &str) -> http::Request<Body> {
    let mut request = request(method, path, "application/json", None);
    request.extensions_mut().insert(user("bob", &["system:authenticated"]));
    request
}

/// Starts a request that holds bob's seat until it is aborted.
async fn occupy(api: &ApiServer) -> tokio::task::JoinHandle<Response<Body>> {
    let mut slow = bob("POST", CMS);
    *slow.body_mut() = endless();
    let task = tokio::spawn({
        let api = api.clone();
        async move { api.handle(slow).await }
    });
    let wait = Wait::new("the request to be executed", Duration::from_secs(2));
    until_dumped(wait, api, "dump_requests", |_| true).await;
    task
}

/// Waits until the dump `name` has a row of the level `tiny` that satisfies `condition`.
async fn until_dumped(wait: Wait, api: &ApiServer, name: &str, condition: fn(&str) -> bool) {
    let attempt = move || async move {
        let table = dump(api, name).await;
        let is_found = table.lines().any(|line| line.starts_with("tiny,") && condition(line));
        is_found.then_some(())
    };
    wait.every(Duration::from_millis(5)).until_some(attempt).await.unwrap();
}

async fn dump(api: &ApiServer, name: &str) -> String {
    let path = format!("/debug/api_priority_and_fairness/{name}");
    text(api.handle(request("GET", &path, "", None)).await).await
}

async fn text(response: Response<Body>) -> String {
    let bytes = response.into_body().collect().await.expect("a body").to_bytes();
    String::from_utf8(bytes.to_vec()).expect("text")
}

#[tokio::test]
async fn response_headers_name_the_flow_schema_and_priority_level() {
    let w = world(json!({"type": "Reject"})).await;
    let uid = |reply: (u16, Value)| reply.1["metadata"]["uid"].as_str().expect("a uid").to_owned();
    let schema = uid(w.call("GET", &format!("{FLOW}/flowschemas/bobs"), None).await);
    let level = uid(w
        .call("GET", &format!("{FLOW}/prioritylevelconfigurations/tiny"), None)
        .await);
    for path in [CMS, "/version", "/apis/nothing/v1/here"] {
        let response = w.send(bob("GET", path)).await;
        assert_eq!(response.headers()["x-kubernetes-pf-flowschema-uid"], *schema, "{path}");
        assert_eq!(
            response.headers()["x-kubernetes-pf-prioritylevel-uid"],
            *level,
            "{path}"
        );
    }
    // The deletion of a FlowSchema takes effect immediately.
    assert_eq!(w.call("DELETE", &format!("{FLOW}/flowschemas/bobs"), None).await.0, 200);
    let response = w.send(bob("GET", CMS)).await;
    assert_ne!(response.headers()["x-kubernetes-pf-flowschema-uid"], *schema);
}

#[tokio::test]
async fn full_level_without_queues_returns_429() {
    let w = world(json!({"type": "Reject"})).await;
    let held = occupy(&w.api).await;
    let response = w.send(bob("GET", CMS)).await;
    assert_eq!(response.status(), 429);
    assert_eq!(response.headers()["retry-after"], "1");
    assert_eq!(response.headers()["content-type"], "text/plain; charset=utf-8");
    assert_eq!(response.headers()["x-content-type-options"], "nosniff");
    assert!(response.headers().contains_key("x-kubernetes-pf-flowschema-uid"));
    assert_eq!(text(response).await, "Too many requests, please try again later.\n");
    // Other users have their own seats, and health checks are exempt.
    assert_eq!(w.call("GET", CMS, None).await.0, 200);
    assert_eq!(w.send(bob("GET", "/livez")).await.status(), 200);
    held.abort();
    let _ = held.await;
    assert_eq!(w.send(bob("GET", CMS)).await.status(), 200);
    let metrics = text(w.send(request("GET", "/metrics", "", None)).await).await;
    for line in [
        "apiserver_flowcontrol_rejected_requests_total{flow_schema=\"bobs\",priority_level=\"tiny\",reason=\"concurrency-limit\"} 1",
        "apiserver_flowcontrol_nominal_limit_seats{priority_level=\"tiny\"} 1",
        "apiserver_flowcontrol_current_executing_requests{flow_schema=\"bobs\",priority_level=\"tiny\"} 0",
        "# TYPE apiserver_request_total counter",
        "apiserver_current_inqueue_requests{request_kind=\"readOnly\"} 0",
    ] {
        assert!(metrics.contains(line), "{line}\n{metrics}");
    }
}

#[tokio::test(start_paused = true)]
async fn full_level_with_queues_delays_requests() {
    let w = world(queue()).await;
    let held = occupy(&w.api).await;
    // A request waits in a queue for at most a quarter of its timeout.
    let begun = tokio::time::Instant::now();
    let response = w.send(bob("GET", &format!("{CMS}?timeout=400ms"))).await;
    assert_eq!(response.status(), 429);
    assert!(begun.elapsed() >= Duration::from_millis(90));
    let waiting = tokio::spawn({
        let api = w.api.clone();
        async move { api.handle(bob("GET", CMS)).await }
    });
    let wait = Wait::new("the request to be queued", Duration::from_secs(30));
    until_dumped(wait, &w.api, "dump_queues", |row| row.contains(" 1,")).await;
    assert!(!waiting.is_finished());
    held.abort();
    let result = tokio::time::timeout(Duration::from_secs(5), waiting).await;
    assert_eq!(result.expect("dispatched in time").expect("a response").status(), 200);
    // No seat or queue entry is leaked.
    let table = dump(&w.api, "dump_priority_levels").await;
    let row = table.lines().find(|line| line.starts_with("tiny,")).expect("a row");
    let cells: Vec<&str> = row.split(',').map(str::trim).collect();
    assert_eq!(cells, ["tiny", "0", "true", "false", "0", "0", "2", "1", "0", "1"]);
}

#[tokio::test(start_paused = true)]
async fn raising_the_shares_dispatches_queued_requests() {
    let w = world(queue()).await;
    let held = occupy(&w.api).await;
    let waiting = tokio::spawn({
        let api = w.api.clone();
        async move { api.handle(bob("GET", CMS)).await }
    });
    tokio::time::sleep(Duration::from_millis(20)).await;
    let path = format!("{FLOW}/prioritylevelconfigurations/tiny");
    let patch = json!({"spec": {"limited": {"nominalConcurrencyShares": 300}}});
    let kind = "application/merge-patch+json";
    assert_eq!(w.call_typed("PATCH", &path, kind, Some(patch)).await.0, 200);
    let result = tokio::time::timeout(Duration::from_secs(2), waiting).await;
    assert_eq!(result.expect("dispatched in time").expect("a response").status(), 200);
    held.abort();
}

#[tokio::test]
async fn watch_holds_seats_only_during_its_initial_stage() {
    let w = world(json!({"type": "Reject"})).await;
    let mut open = Vec::new();
    for _ in 0..3 {
        let response = w.send(bob("GET", &format!("{CMS}?watch=1"))).await;
        assert_eq!(response.status(), 200);
        open.push(response);
    }
    assert_eq!(w.send(bob("GET", CMS)).await.status(), 200);
}

fn request_of(user: &str, method: &str, path: &str) -> http::Request<Body> {
    let mut request = request(method, path, "application/json", None);
    let mut groups = vec!["system:authenticated".to_owned()];
    groups.extend(user.contains(':').then(|| "system:serviceaccounts".to_owned()));
    request.extensions_mut().insert(Identity {
        user: user.into(),
        groups,
        ..Identity::default()
    });
    request
}

#[tokio::test(start_paused = true)]
async fn stalled_requests_of_one_client_delay_no_other() {
    const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    for (flooder, other) in [
        ("ann", "bob"),
        ("system:serviceaccount:a:one", "system:serviceaccount:a:two"),
        ("system:serviceaccount:a:NUMBER", "system:serviceaccount:b:one"),
    ] {
        let w = World::new().await;
        let mut flood = tokio::task::JoinSet::new();
        for number in 0..1_200 {
            let mut stalled = request_of(&flooder.replace("NUMBER", &number.to_string()), "POST", REVIEWS);
            *stalled.body_mut() = endless();
            let api = w.api.clone();
            flood.spawn(async move { api.handle(stalled).await.status() });
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        let begun = tokio::time::Instant::now();
        assert_eq!(w.send(request_of(other, "GET", "/api")).await.status(), 200);
        assert_eq!(begun.elapsed(), Duration::ZERO, "{flooder}");
        assert_eq!(flood.try_join_next().expect("a rejection").unwrap(), 429);
        flood.shutdown().await;
        let again = request_of(&flooder.replace("NUMBER", "0"), "GET", "/api");
        assert_eq!(w.send(again).await.status(), 200);
    }
}

#[tokio::test(start_paused = true)]
async fn busy_client_gets_half_of_its_level_on_an_idle_server() {
    const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let w = World::new().await;
    let mut requests = tokio::task::JoinSet::new();
    let mut stall = |count: usize| {
        for _ in 0..count {
            let mut stalled = request_of("system:serviceaccount:a:one", "POST", REVIEWS);
            *stalled.body_mut() = endless();
            let api = w.api.clone();
            requests.spawn(async move { api.handle(stalled).await.status() });
        }
    };
    let executing = async || {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let levels = dump(&w.api, "dump_priority_levels").await;
        let row = levels.lines().find(|row| row.starts_with("workload-low")).unwrap();
        row.split(',').nth(5).unwrap().trim().parse::<u64>().unwrap()
    };
    stall(200);
    let before = executing().await;
    tokio::time::sleep(Duration::from_secs(11)).await;
    // The first of these adjusts the levels, and the second raises the client's limit.
    stall(2);
    let after = executing().await;
    assert!(before < 100 && after > 100, "{before} {after}");
}

#[tokio::test]
async fn service_accounts_of_one_namespace_get_half_of_the_watches() {
    let w = World::with(Options {
        watches_max: 10,
        ..Options::new(engenho_features::Features::V1_34)
    })
    .await;
    let mut open = Vec::new();
    for account in ["a:1", "a:2", "a:3", "a:4", "a:5", "a:6", "b:1"] {
        let user = format!("system:serviceaccount:{account}");
        let binding = json!({
            "metadata": {"name": account},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user}],
        });
        let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
        assert_eq!(w.call("POST", bindings, Some(binding)).await.0, 201);
        open.push(w.send(request_of(&user, "GET", &format!("{CMS}?watch=1"))).await);
    }
    let codes = Vec::from_iter(open.iter().map(|response| response.status().as_u16()));
    assert_eq!(codes, [200, 200, 200, 200, 200, 429, 200]);
}

/// An authenticator that accepts the token `good`, and never answers for another.
struct Hanging;

#[async_trait::async_trait]
impl TokenAuthenticator for Hanging {
    async fn authenticate(&self, token: &str, _: &[String]) -> Result<Accepted, TokenError> {
        if token != "good" {
            std::future::pending::<()>().await;
        }
        Ok(Accepted {
            identity: harness::admin(),
            ..Accepted::default()
        })
    }
}

#[tokio::test(start_paused = true)]
async fn unverifiable_tokens_from_one_address_block_no_other() {
    let w = World::new().await;
    let store = engenho_store::StoreClient::new(w.store.clone(), w.consensus.clone());
    let mut deps = harness::deps(store, Options::new(engenho_features::Features::V1_34));
    deps.further_tokens.push(std::sync::Arc::new(Hanging));
    let api = ApiServer::new(deps);
    let with_token = |token: &str, host: u8| {
        let mut request = request("GET", "/api", "", None);
        let extensions = request.extensions_mut();
        extensions.remove::<Identity>();
        extensions.insert(BearerToken::new(token.to_owned()).expect("a token"));
        extensions.insert(Peer([192, 0, 2, host].into()));
        let api = api.clone();
        async move { api.handle(request).await.status() }
    };
    let mut flood = tokio::task::JoinSet::new();
    for _ in 0..1_000 {
        flood.spawn(with_token("bad", 1));
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(with_token("bad", 1).await, 429);
    assert_eq!(with_token("good", 2).await, 200);
}
