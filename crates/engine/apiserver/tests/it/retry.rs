//! Idempotent retry of forwarded writes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apiserver::{ApiServer, Attempt, Body, RemoteApi, RemoteError, Router, Target, send_as};
use foundation::Wait;
use http::{HeaderMap, Request, Response};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::command::RequestId;
use revoada_core::consensus::{Applied, BoxFuture, Consensus, ConsensusStatus, ProposeError, ReadError};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::it::harness::{World, admin, config_map, create, merge_patch, request};

const CMS: &str = "/api/v1/namespaces/default/configmaps";
const UNCLEAR: &str = "x-engenho-unclear";

/// Returns the first three attempts of a worker's `n`-th request.
fn attempts(n: u64) -> [Attempt; 3] {
    let first = Attempt::first(RequestId {
        origin: MemberId([9; 32]),
        boot: 1,
        seq: 1 + n * Attempt::NUMBERS,
    });
    let second = first.next().unwrap();
    [first, second, second.next().unwrap()]
}

struct Reply {
    code: u16,
    headers: HeaderMap,
    body: Value,
}

impl Reply {
    fn message(&self) -> &str {
        self.body["message"].as_str().unwrap_or_default()
    }
}

async fn read(response: Response<Body>) -> Reply {
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    Reply {
        code: parts.status.as_u16(),
        headers: parts.headers,
        body: serde_json::from_slice(&bytes).unwrap_or(Value::Null),
    }
}

fn forwarded(attempt: Attempt, method: &str, path: &str, kind: &str, body: Option<Value>) -> Request<Body> {
    let mut request = request(method, path, kind, body);
    request.extensions_mut().insert(attempt);
    request
}

async fn send(api: &ApiServer, attempt: Attempt, method: &str, path: &str, body: Option<Value>) -> Reply {
    let kind = if method == "PATCH" {
        "application/merge-patch+json"
    } else {
        "application/json"
    };
    read(api.handle(forwarded(attempt, method, path, kind, body)).await).await
}

/// Executes a write and retries it. Asserts that the retries get the same response and write nothing.
async fn twice(w: &World, n: u64, method: &str, path: &str, body: Option<Value>) -> Reply {
    let [first, second, third] = attempts(n);
    let lost = send(&w.api, first, method, path, body.clone()).await;
    assert!(lost.code < 300, "{method} {path}: {}", lost.body);
    let revision = w.store.revision();
    // Another client writes between the attempts.
    w.call("POST", CMS, Some(config_map(&format!("between-{n}")))).await;
    for attempt in [second, third] {
        let again = send(&w.api, attempt, method, path, body.clone()).await;
        assert_eq!((again.code, &again.body), (lost.code, &lost.body), "{method} {path}");
    }
    assert_eq!(w.store.revision(), revision + 1, "{method} {path} was executed twice");
    lost
}

#[tokio::test]
async fn retry_of_a_committed_write_returns_the_original_response() {
    let w = World::new().await;
    let one = format!("{CMS}/a");
    assert_eq!(twice(&w, 0, "POST", CMS, Some(config_map("a"))).await.code, 201);
    let patched = twice(&w, 1, "PATCH", &one, Some(json!({"data": {"k": "w"}}))).await;
    assert_eq!(patched.body["data"]["k"], "w");
    let mut whole = patched.body;
    whole["data"]["k"] = "x".into();
    // The resourceVersion precondition is outdated by the request's own first attempt.
    assert_eq!(twice(&w, 2, "PUT", &one, Some(whole)).await.code, 200);
    twice(&w, 3, "DELETE", &one, None).await;
    assert_eq!(w.call("GET", &one, None).await.0, 404);

    let named = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "g-"}});
    let generated = twice(&w, 4, "POST", CMS, Some(named)).await;
    assert!(generated.body["metadata"]["name"].as_str().unwrap().starts_with("g-"));

    // A Secret is encrypted at rest, so its response is built from the decrypted value.
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": {"k": "v"}});
    twice(&w, 5, "POST", "/api/v1/namespaces/default/secrets", Some(secret)).await;
}

#[tokio::test]
async fn later_writes_do_not_change_the_replayed_response() {
    let w = World::new().await;
    let [first, second, third] = attempts(0);
    let created = send(&w.api, first, "POST", CMS, Some(config_map("a"))).await;
    let patch = json!({"data": {"k": "later"}});
    let path = format!("{CMS}/a");
    merge_patch(&w, &path, patch).await;
    let again = send(&w.api, second, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!((again.code, again.body), (201, created.body.clone()));
    w.call("DELETE", &path, None).await;
    let again = send(&w.api, third, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!((again.code, again.body), (201, created.body));
    assert_eq!(w.call("GET", &path, None).await.0, 404);
}

#[tokio::test]
async fn retries_of_subresource_writes_and_graceful_deletions_are_idempotent() {
    let w = World::new().await;
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template},
    });
    twice(&w, 0, "POST", deployments, Some(deployment)).await;
    let scale = format!("{deployments}/d/scale");
    let scaled = twice(&w, 1, "PATCH", &scale, Some(json!({"spec": {"replicas": 3}}))).await;
    assert_eq!(
        (&scaled.body["kind"], &scaled.body["spec"]["replicas"]),
        (&json!("Scale"), &json!(3))
    );
    let status = format!("{deployments}/d/status");
    twice(&w, 2, "PATCH", &status, Some(json!({"status": {"replicas": 3}}))).await;
    // The object stays, terminating.
    let foreground = format!("{deployments}/d?propagationPolicy=Foreground");
    twice(&w, 3, "DELETE", &foreground, None).await;
    // Removing the last finalizer deletes the object.
    let free = json!({"metadata": {"finalizers": null}});
    twice(&w, 4, "PATCH", &format!("{deployments}/d"), Some(free)).await;
    assert_eq!(w.call("GET", &format!("{deployments}/d"), None).await.0, 404);

    let pods = "/api/v1/namespaces/default/pods";
    let pod = |name: &str| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
               "spec": {"containers": [{"name": "c", "image": "i"}]}})
    };
    twice(&w, 5, "POST", pods, Some(pod("p"))).await;
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p"}, "target": {"name": "n1"}});
    twice(&w, 6, "POST", &format!("{pods}/p/binding"), Some(binding)).await;
    // A scheduled pod gets its grace period. An unscheduled one is deleted immediately.
    twice(&w, 7, "DELETE", &format!("{pods}/p"), None).await;
    twice(&w, 8, "POST", pods, Some(pod("q"))).await;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "q"}});
    twice(&w, 9, "POST", &format!("{pods}/q/eviction"), Some(eviction)).await;
}

const PODS: &str = "/api/v1/namespaces/default/pods";

fn bound_pod() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
           "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}})
}

/// Returns the method, path and body of a forced deletion and of a forced eviction.
fn forced_removals() -> [(&'static str, String, Value); 2] {
    let now = json!({"gracePeriodSeconds": 0});
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}, "deleteOptions": now});
    [
        ("DELETE", format!("{PODS}/p"), now),
        ("POST", format!("{PODS}/p/eviction"), eviction),
    ]
}

#[tokio::test]
async fn retry_completes_a_pod_deletion_and_spares_the_successor() {
    let w = World::new().await;
    for (n, (method, path, body)) in (0..).zip(forced_removals()) {
        create(&w, PODS, bound_pod()).await;
        let [first, second, third] = attempts(n);
        // The replica loses its quorum after the first write.
        let (api, held) = slow(&w);
        held.gate.add_permits(1);
        *held.only_slots.lock() = true;
        let lost = send(&api, first, method, &path, Some(body.clone())).await;
        assert!(lost.headers.contains_key(UNCLEAR), "{method}: {}", lost.body);
        assert_eq!(w.call("GET", &format!("{PODS}/p"), None).await.0, 200);
        let again = send(&w.api, second, method, &path, Some(body.clone())).await;
        assert!(again.code < 300, "{method}: {}", again.body);
        let (code, successor) = w.call("POST", PODS, Some(bound_pod())).await;
        assert_eq!(code, 201, "{method}: {successor}");
        let late = send(&w.api, third, method, &path, Some(body.clone())).await;
        assert_eq!(late.code, again.code);
        assert_eq!(w.call("GET", &format!("{PODS}/p"), None).await.1, successor);
        w.call(method, &path, Some(body)).await;
    }
}

/// A member without a replica, which forwards each write as the first attempt of a new request.
#[derive(Clone)]
struct Worker {
    replica: ApiServer,
    requests: Arc<Mutex<u64>>,
}

#[async_trait::async_trait]
impl RemoteApi for Worker {
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, RemoteError> {
        let number = {
            let mut requests = self.requests.lock();
            *requests += 1;
            *requests
        };
        let mut request = request;
        request.extensions_mut().insert(attempts(number)[0]);
        Ok(self.replica.handle(request).await)
    }
}

impl Router for Worker {
    fn target(&self) -> Target {
        Target::Remote(Arc::new(self.clone()))
    }

    fn others(&self) -> Option<Arc<dyn RemoteApi>> {
        None
    }
}

#[tokio::test]
async fn forwarded_write_outlasts_any_number_of_conflicts() {
    const CONFLICTS: u64 = 100;
    let w = World::new().await;
    w.call("POST", CMS, Some(config_map("a"))).await;
    let path = format!("{CMS}/a");
    let merge = "application/merge-patch+json";
    for (method, body) in [("PATCH", json!({"data": {"mine": "1"}})), ("DELETE", json!({}))] {
        let (replica, held) = slow(&w);
        let worker = Worker {
            replica,
            requests: Arc::new(Mutex::new(if method == "PATCH" { 0 } else { CONFLICTS })),
        };
        let sent = request(method, &path, merge, Some(body));
        let write = tokio::spawn(async move { read(send_as(&worker, sent, admin()).await).await });
        for n in 1..=CONFLICTS {
            until_waiting(&held, n).await;
            let patch = json!({"data": {"other": n.to_string()}});
            merge_patch(&w, &path, patch).await;
            held.gate.add_permits(1);
        }
        held.gate.add_permits(1);
        let reply = write.await.unwrap();
        assert_eq!(reply.code, 200, "{method}: {}", reply.body);
        let (code, stored) = w.call("GET", &path, None).await;
        match method {
            "PATCH" => assert_eq!(stored["data"], json!({"k": "v", "mine": "1", "other": "100"})),
            _ => assert_eq!(code, 404),
        }
    }
}

/// Time is paused, because a writer that waits too long for the per-key lock continues without it.
#[tokio::test(start_paused = true)]
async fn concurrent_updates_on_one_replica_do_not_conflict() {
    let w = World::new().await;
    w.call("POST", CMS, Some(config_map("a"))).await;
    let (api, held) = slow(&w);
    let writes = (0..40).map(|n| {
        let api = api.clone();
        let patch = json!({"data": {format!("k{n}"): "v"}});
        tokio::spawn(async move { send(&api, attempts(n)[0], "PATCH", &format!("{CMS}/a"), Some(patch)).await })
    });
    let writes: Vec<_> = writes.collect();
    until_waiting(&held, 1).await;
    held.gate.add_permits(1000);
    for write in writes {
        assert_eq!(write.await.unwrap().code, 200);
    }
    assert_eq!(*held.waiting.lock(), 40);
}

#[tokio::test]
async fn retry_of_a_lost_write_is_executed_once() {
    let w = World::new().await;
    let [first, second, third] = attempts(0);
    // The first attempt never reached a replica.
    let created = send(&w.api, second, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!(created.code, 201);
    // The first attempt arrives late and finds its slot voided.
    let late = send(&w.api, first, "POST", CMS, Some(config_map("b"))).await;
    assert_eq!(late.code, 504, "{}", late.body);
    assert_eq!(w.call("GET", &format!("{CMS}/b"), None).await.0, 404);
    let again = send(&w.api, third, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!((again.code, again.body), (201, created.body));

    // A failed attempt wrote nothing, so the next one is evaluated again.
    let [first, second, _] = attempts(1);
    let taken = send(&w.api, first, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!(taken.code, 409);
    w.call("DELETE", &format!("{CMS}/a"), None).await;
    assert_eq!(send(&w.api, second, "POST", CMS, Some(config_map("a"))).await.code, 201);
}

#[tokio::test]
async fn review_is_retried_and_deletecollection_is_not() {
    let w = World::new().await;
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"verb": "get", "resource": "pods"}}});
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let [first, second, _] = attempts(0);
    for attempt in [first, second] {
        let response = send(&w.api, attempt, "POST", path, Some(review.clone())).await;
        assert_eq!(
            (response.code, &response.body["status"]["allowed"]),
            (201, &json!(true))
        );
    }
    let [first, second, _] = attempts(1);
    w.call("POST", CMS, Some(config_map("a"))).await;
    let refused = send(&w.api, second, "DELETE", CMS, None).await;
    assert_eq!(refused.code, 504, "{}", refused.body);
    assert_eq!(w.call("GET", &format!("{CMS}/a"), None).await.0, 200);
    assert_eq!(send(&w.api, first, "DELETE", CMS, None).await.code, 200);
    assert_eq!(w.call("GET", &format!("{CMS}/a"), None).await.0, 404);
}

#[tokio::test]
async fn compacted_response_is_reported_as_unknown_outcome() {
    let w = World::new().await;
    let [first, second, _] = attempts(0);
    send(&w.api, first, "POST", CMS, Some(config_map("a"))).await;
    let path = format!("{CMS}/a");
    w.call("DELETE", &path, None).await;
    w.call("POST", CMS, Some(config_map("b"))).await;
    let client = w.api.storage().client();
    client
        .compact(w.store.revision(), None, Duration::from_secs(1))
        .await
        .unwrap();
    let again = send(&w.api, second, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!(again.code, 504);
    assert!(
        again.message().contains("it was committed at revision"),
        "{}",
        again.body
    );
    assert!(again.headers.contains_key(UNCLEAR));
}

#[tokio::test]
async fn retry_without_quorum_is_reported_as_unknown_outcome() {
    let w = World::new().await;
    let [first, second, _] = attempts(0);
    w.consensus.fail_with(Some(ProposeError::Unknown { waited_ms: 9 }));
    let lost = send(&w.api, first, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!((lost.code, lost.headers.contains_key(UNCLEAR)), (504, true));
    let missing = vec![MemberId([7; 32])];
    w.consensus
        .fail_with(Some(ProposeError::NoQuorum { missing, voters: 3 }));
    // A first attempt without quorum certainly wrote nothing. A later one cannot know what earlier ones did.
    let refused = send(&w.api, attempts(1)[0], "POST", CMS, Some(config_map("a"))).await;
    assert_eq!((refused.code, refused.headers.contains_key(UNCLEAR)), (503, false));
    let unknown = send(&w.api, second, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!((unknown.code, unknown.headers.contains_key(UNCLEAR)), (504, true));
}

/// Consensus wrapper that blocks proposals with explicit request IDs until `gate` releases them.
struct GatedConsensus {
    inner: Arc<dyn Consensus>,
    gate: Semaphore,
    waiting: Mutex<u64>,
    /// Fails all other proposals.
    only_slots: Mutex<bool>,
}

impl Consensus for GatedConsensus {
    fn propose(
        &self,
        payload: Bytes,
        fence: Option<u64>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        if *self.only_slots.lock() {
            return Box::pin(async { Err(ProposeError::Unknown { waited_ms: 9 }) });
        }
        self.inner.propose(payload, fence, deadline)
    }

    fn propose_as(
        &self,
        request: RequestId,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(async move {
            *self.waiting.lock() += 1;
            self.gate.acquire().await.expect("open").forget();
            self.inner.propose_as(request, payload, deadline).await
        })
    }

    fn read_index(&self, deadline: Duration) -> BoxFuture<'_, Result<u64, ReadError>> {
        self.inner.read_index(deadline)
    }

    fn status(&self) -> ConsensusStatus {
        self.inner.status()
    }
}

/// Returns a second server whose proposals are blocked.
fn slow(w: &World) -> (ApiServer, Arc<GatedConsensus>) {
    let held = Arc::new(GatedConsensus {
        inner: w.consensus.clone(),
        gate: Semaphore::new(0),
        waiting: Mutex::new(0),
        only_slots: Mutex::new(false),
    });
    (w.server(held.clone()), held)
}

async fn until_waiting(held: &GatedConsensus, count: u64) {
    let wait = Wait::new("held proposals", Duration::from_secs(5)).every(Duration::from_millis(1));
    wait.until_true(|| *held.waiting.lock() >= count).await.unwrap();
}

#[tokio::test]
async fn retry_voids_a_slow_earlier_attempt() {
    let w = World::new().await;
    let (api, held) = slow(&w);
    let [first, second, third] = attempts(0);
    let named = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "g-"}});
    let body = named.clone();
    let one = tokio::spawn(async move { send(&api, first, "POST", CMS, Some(body)).await });
    until_waiting(&held, 1).await;
    let two = send(&w.api, second, "POST", CMS, Some(named.clone())).await;
    assert_eq!(two.code, 201);
    held.gate.add_permits(10);
    assert_eq!(one.await.unwrap().code, 504);
    let list = w.call("GET", CMS, None).await.1;
    let generated = |item: &&Value| item["metadata"]["name"].as_str().unwrap().starts_with("g-");
    assert_eq!(list["items"].as_array().unwrap().iter().filter(generated).count(), 1);
    let three = send(&w.api, third, "POST", CMS, Some(named)).await;
    assert_eq!((three.code, three.body), (201, two.body));
}

#[tokio::test]
async fn retry_replays_an_earlier_attempt_that_commits_first() {
    let w = World::new().await;
    let (api, held) = slow(&w);
    let [first, second, _] = attempts(0);
    // The second attempt is about to settle when the first one's write is applied.
    let two = tokio::spawn(async move { send(&api, second, "POST", CMS, Some(config_map("a"))).await });
    until_waiting(&held, 1).await;
    let one = send(&w.api, first, "POST", CMS, Some(config_map("a"))).await;
    held.gate.add_permits(10);
    let two = two.await.unwrap();
    assert_eq!((one.code, two.code, &one.body), (201, 201, &two.body));
}

#[tokio::test]
async fn retry_voids_an_attempt_between_its_conflicts() {
    let w = World::new().await;
    w.call("POST", CMS, Some(config_map("a"))).await;
    let path = format!("{CMS}/a");
    let (api, held) = slow(&w);
    let [first, second, third] = attempts(0);
    let target = path.clone();
    let body = || Some(json!({"data": {"mine": "1"}}));
    let one = tokio::spawn(async move { send(&api, first, "PATCH", &target, body()).await });
    until_waiting(&held, 1).await;
    for (n, conflicts) in [(1, 2), (2, 3)] {
        let patch = json!({"data": {"other": n.to_string()}});
        merge_patch(&w, &path, patch).await;
        // The attempt hits a conflict and moves to its next slot.
        held.gate.add_permits(1);
        until_waiting(&held, conflicts).await;
    }
    let two = send(&w.api, second, "PATCH", &path, body()).await;
    assert_eq!((two.code, &two.body["data"]["other"]), (200, &json!("2")));
    let revision = w.store.revision();
    held.gate.add_permits(10);
    assert_eq!(one.await.unwrap().code, 504);
    assert_eq!(w.store.revision(), revision);
    let three = send(&w.api, third, "PATCH", &path, body()).await;
    assert_eq!((three.code, three.body), (200, two.body));
}

#[tokio::test]
async fn retry_outside_the_deduplication_window_is_not_executed() {
    let w = World::new().await;
    let [first, second, _] = attempts(0);
    send(&w.api, first, "POST", CMS, Some(config_map("a"))).await;
    for n in 1..=513 {
        let body = Some(json!({"data": {"n": n.to_string()}}));
        let response = send(&w.api, attempts(n)[0], "PATCH", &format!("{CMS}/a"), body).await;
        assert_eq!(response.code, 200);
    }
    let again = send(&w.api, second, "POST", CMS, Some(config_map("a"))).await;
    assert_eq!(again.code, 504, "{}", again.body);
    // A request that never ran is rejected too, because the two cases cannot be distinguished.
    assert_eq!(send(&w.api, second, "POST", CMS, Some(config_map("z"))).await.code, 504);
    assert_eq!(w.call("GET", &format!("{CMS}/z"), None).await.0, 404);
}
