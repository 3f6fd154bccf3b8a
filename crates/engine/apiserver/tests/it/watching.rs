//! Watches: event order, selectors, bookmarks and termination.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engenho_apiserver::{ApiServer, Body, Deps, Heartbeat, Heartbeats, Options};
use engenho_store::StoreClient;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::it::harness::{OneNode, World, config_map, create, deps, merge_patch, request};

const CMS: &str = "/api/v1/namespaces/default/configmaps";
const DEADLINE: Duration = Duration::from_secs(5);

struct Lines {
    body: Body,
    buffer: Vec<u8>,
}

impl Lines {
    async fn open(w: &World, path: &str) -> Self {
        let response = w.send(request("GET", path, "application/json", None)).await;
        assert_eq!(response.status(), 200);
        Self {
            body: response.into_body(),
            buffer: Vec::new(),
        }
    }

    /// Returns the next event; `None` at the end of the stream.
    async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.buffer.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).expect("JSON"));
            }
            let frame = tokio::time::timeout(DEADLINE, self.body.frame())
                .await
                .expect("in time")?;
            self.buffer
                .extend_from_slice(&frame.expect("a frame").into_data().unwrap_or_default());
        }
    }

    async fn expect(&mut self, kind: &str, name: &str) -> Value {
        let event = self.next().await.expect("an event");
        assert_eq!(
            (&event["type"], &event["object"]["metadata"]["name"]),
            (&json!(kind), &json!(name)),
            "{event}"
        );
        event
    }
}

#[tokio::test]
async fn events_arrive_in_order() {
    let w = World::new().await;
    w.call("POST", CMS, Some(config_map("a"))).await;
    let (_, list) = w.call("GET", CMS, None).await;
    let rv = list["metadata"]["resourceVersion"]
        .as_str()
        .expect("a revision")
        .to_owned();
    let mut from_state = Lines::open(&w, &format!("{CMS}?watch=1")).await;
    let mut from_revision = Lines::open(&w, &format!("{CMS}?watch=true&resourceVersion={rv}")).await;
    from_state.expect("ADDED", "a").await;
    w.call("POST", CMS, Some(config_map("b"))).await;
    let change = json!({"data": {"k": "2"}});
    merge_patch(&w, &format!("{CMS}/a"), change).await;
    w.call("DELETE", &format!("{CMS}/b"), None).await;
    for watch in [&mut from_state, &mut from_revision] {
        watch.expect("ADDED", "b").await;
        watch.expect("MODIFIED", "a").await;
        let gone = watch.expect("DELETED", "b").await;
        assert_eq!(
            gone["object"]["metadata"]["resourceVersion"],
            w.store.revision().to_string()
        );
    }
}

#[tokio::test]
async fn label_change_is_added_or_deleted_for_a_selector() {
    let w = World::new().await;
    w.call("POST", CMS, Some(config_map("a"))).await;
    let mut watch = Lines::open(&w, &format!("{CMS}?watch=1&labelSelector=on=yes")).await;
    let label = |value: Value| json!({"metadata": {"labels": {"on": value}}});
    merge_patch(&w, &format!("{CMS}/a"), label(json!("yes"))).await;
    watch.expect("ADDED", "a").await;
    merge_patch(&w, &format!("{CMS}/a"), json!({"data": {"k": "2"}})).await;
    watch.expect("MODIFIED", "a").await;
    merge_patch(&w, &format!("{CMS}/a"), label(Value::Null)).await;
    watch.expect("DELETED", "a").await;
}

#[tokio::test]
async fn initial_events_end_with_a_bookmark() {
    let w = World::new().await;
    w.call("POST", CMS, Some(config_map("a"))).await;
    let query = "watch=1&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";
    let mut watch = Lines::open(&w, &format!("{CMS}?{query}")).await;
    watch.expect("ADDED", "a").await;
    let bookmark = watch.next().await.expect("a bookmark");
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert_eq!(
        bookmark["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
}

#[tokio::test(start_paused = true)]
async fn bookmarks_of_a_quiet_resource_follow_other_writes() {
    let w = World::new().await;
    let mut watch = Lines::open(&w, "/api/v1/podtemplates?watch=1&allowWatchBookmarks=true").await;
    for name in ["a", "b"] {
        let early = tokio::time::timeout(Duration::from_secs(58), watch.body.frame()).await;
        assert!(early.is_err());
        let (_, written) = w.call("POST", CMS, Some(config_map(name))).await;
        let bookmark = watch.next().await.expect("a bookmark");
        assert_eq!(
            bookmark["object"]["metadata"]["resourceVersion"],
            written["metadata"]["resourceVersion"]
        );
    }
}

#[tokio::test]
async fn a_drained_server_ends_its_watches() {
    let w = World::new().await;
    let mut watch = Lines::open(&w, &format!("{CMS}?watch=1")).await;
    w.api.drain();
    assert_eq!(watch.next().await, None);
    assert_eq!(w.call("GET", "/readyz", None).await.0, 500);
    assert_eq!(w.call("GET", "/livez", None).await.0, 200);
}

#[tokio::test]
async fn a_timeout_ends_a_watch() {
    let w = World::new().await;
    let mut watch = Lines::open(&w, &format!("{CMS}?watch=1&timeoutSeconds=1")).await;
    assert_eq!(watch.next().await, None);
}

#[tokio::test]
async fn encrypted_objects_are_decrypted_in_watch_events() {
    let w = World::new().await;
    let base = "/api/v1/namespaces/default/secrets";
    let mut watch = Lines::open(&w, &format!("{base}?watch=1")).await;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "data": {"p": "YQ=="}});
    w.call("POST", base, Some(secret)).await;
    assert_eq!(watch.expect("ADDED", "s").await["object"]["data"]["p"], "YQ==");
}

#[tokio::test]
async fn table_watch_sends_column_definitions_once() {
    let w = World::new().await;
    let mut r = request("GET", &format!("{CMS}?watch=1"), "application/json", None);
    let accept = http::HeaderValue::from_static("application/json;as=Table;v=v1;g=meta.k8s.io");
    r.headers_mut().insert("accept", accept);
    let mut watch = Lines {
        body: w.send(r).await.into_body(),
        buffer: Vec::new(),
    };
    w.call("POST", CMS, Some(config_map("a"))).await;
    w.call("POST", CMS, Some(config_map("b"))).await;
    let first = watch.next().await.expect("an event");
    assert_eq!(first["object"]["columnDefinitions"][0]["name"], "Name");
    assert!(watch.next().await.expect("an event")["object"]["columnDefinitions"].is_null());
}

#[tokio::test]
async fn watchers_see_each_state_of_a_pod_deletion() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let w = World::new().await;
    let mut watch = Lines::open(&w, &format!("{PODS}?watch=1")).await;
    let (one, evict) = (format!("{PODS}/p"), format!("{PODS}/p/eviction"));
    let grace = |seconds: i64| json!({"gracePeriodSeconds": seconds});
    let eviction = |seconds: i64| json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}, "deleteOptions": grace(seconds)});
    // The pod's node, the requests, and the grace period in each MODIFIED event.
    let table = [
        ("n1", vec![("DELETE", &*one, grace(0))], json!([0])),
        ("", vec![("DELETE", &*one, json!({}))], json!([0])),
        ("n1", vec![("DELETE", PODS, grace(0))], json!([0])),
        (
            "n1",
            vec![("DELETE", &*one, json!({})), ("DELETE", &*one, grace(0))],
            json!([30, 0]),
        ),
        ("n1", vec![("POST", &*evict, eviction(0))], json!([null, 0])),
        (
            "n1",
            vec![("POST", &*evict, eviction(9)), ("POST", &*evict, eviction(0))],
            json!([null, 9, 0]),
        ),
    ];
    for (node, requests, periods) in table {
        let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "i"}]});
        w.call("POST", PODS, Some(json!({"metadata": {"name": "p"}, "spec": spec})))
            .await;
        watch.expect("ADDED", "p").await;
        for (method, path, body) in requests {
            let (code, response) = w.call(method, path, Some(body)).await;
            assert!(code < 300, "{method} {path}: {response}");
        }
        for period in periods.as_array().unwrap() {
            let pod = &watch.expect("MODIFIED", "p").await["object"];
            assert_eq!(&pod["metadata"]["deletionGracePeriodSeconds"], period, "{periods}");
            assert_eq!(pod["metadata"]["deletionTimestamp"].is_null(), period.is_null());
            assert!(!period.is_null() || pod["status"].to_string().contains("EvictionByEvictionAPI"));
        }
        let last = watch.expect("DELETED", "p").await;
        assert_eq!(last["object"]["metadata"]["deletionGracePeriodSeconds"], 0);
    }
}

#[tokio::test(start_paused = true)]
async fn standalone_server_keeps_a_terminating_pod_until_a_watcher_can_react() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let mut w = World::new().await;
    let store = StoreClient::new(w.store.clone(), w.consensus.clone());
    let options = Options {
        is_standalone: true,
        ..Options::new(engenho_features::Features::V1_34)
    };
    w.api = ApiServer::new(deps(store, options));
    let mut watch = Lines::open(&w, &format!("{PODS}?watch=1")).await;
    let one = format!("{PODS}/p");
    for path in [&*one, PODS] {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        create(&w, PODS, pod).await;
        watch.expect("ADDED", "p").await;
        let react = async {
            watch.expect("MODIFIED", "p").await;
            tokio::time::sleep(Duration::from_millis(5)).await;
            w.call("GET", &one, None).await
        };
        let ((deleted, _), (found, pod)) = tokio::join!(w.call("DELETE", path, None), react);
        assert_eq!((deleted, found), (200, 200), "{path}");
        assert!(pod["metadata"]["deletionTimestamp"].is_string());
        assert_eq!(w.call("GET", &one, None).await.0, 404);
        watch.expect("DELETED", "p").await;
    }
}

/// One node, which has left once the flag is set.
#[derive(Default)]
struct LeavingNode(AtomicBool);

impl Heartbeats for LeavingNode {
    fn heartbeats(&self) -> Vec<Heartbeat> {
        if self.0.load(Ordering::Relaxed) {
            Vec::new()
        } else {
            OneNode.heartbeats()
        }
    }
}

#[tokio::test]
async fn resumed_lease_watch_replays_deletions_or_expires() {
    let mut w = World::new().await;
    let node = Arc::new(LeavingNode::default());
    w.api = ApiServer::new(Deps {
        heartbeats: node.clone(),
        ..deps(
            StoreClient::new(w.store.clone(), w.consensus.clone()),
            Options::new(engenho_features::Features::V1_34),
        )
    });
    let leases = |namespace: &str| format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
    let (_, list) = w.call("GET", &leases("kube-node-lease"), None).await;
    let revision = list["metadata"]["resourceVersion"].as_str().expect("a revision");
    let resumed = |namespace: &str| format!("{}?watch=1&resourceVersion={revision}", leases(namespace));
    node.0.store(true, Ordering::Relaxed);
    let stored = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "lock"}});
    for namespace in ["default", "kube-system"] {
        create(&w, &leases(namespace), stored.clone()).await;
    }
    let mut watch = Lines::open(&w, &resumed("kube-node-lease")).await;
    let deleted = watch.expect("DELETED", "n1").await;
    assert_eq!(deleted["object"]["metadata"]["resourceVersion"], revision);

    // Another server does not know the members at that revision.
    w.api = w.server(w.consensus.clone());
    let mut watch = Lines::open(&w, &resumed("kube-node-lease")).await;
    assert_eq!(watch.next().await.expect("an error")["object"]["code"], 410);
    assert_eq!(watch.next().await, None);
    for path in [
        resumed("default"),
        resumed("kube-system") + "&fieldSelector=metadata.name=lock",
    ] {
        Lines::open(&w, &path).await.expect("ADDED", "lock").await;
    }
}

#[tokio::test]
async fn watch_list_is_compressed_from_1_37() {
    use engenho_features::KubernetesVersion;
    let watch_list = "&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";
    for (version, more, is_compressed) in [
        (KubernetesVersion::V1_36, watch_list, false),
        (KubernetesVersion::V1_37, "", false),
        (KubernetesVersion::V1_37, watch_list, true),
    ] {
        let w = World::at(version).await;
        create(&w, CMS, config_map("first")).await;
        let mut sent = request("GET", &format!("{CMS}?watch=true{more}"), "application/json", None);
        sent.headers_mut().insert("accept-encoding", "gzip".parse().unwrap());
        let response = w.send(sent).await;
        assert_eq!(response.headers().contains_key("content-encoding"), is_compressed);
        if is_compressed {
            let mut body = response.into_body();
            create(&w, CMS, config_map("second")).await;
            // Each chunk is complete by itself.
            for name in ["first", "second"] {
                let chunk = body.frame().await.unwrap().unwrap().into_data().unwrap();
                let lines = std::io::read_to_string(flate2::read::GzDecoder::new(&chunk[..])).unwrap();
                assert!(lines.contains(name) && lines.ends_with('\n'), "{lines}");
            }
        }
    }
}
