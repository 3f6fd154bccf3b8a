//! Tests of requests and informers against a scripted server.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::*;

/// Hands each request to the test.
struct Server(mpsc::UnboundedReceiver<Call>);

struct Call(Request<Bytes>, oneshot::Sender<Response<Body>>);

/// The server's end of a watch.
struct Stream(mpsc::UnboundedSender<Bytes>);

fn connect() -> (Client, Server) {
    let (calls, received) = mpsc::unbounded_channel();
    let transport = move |request| {
        let (reply, response) = oneshot::channel::<Response<Body>>();
        let _ = calls.send(Call(request, reply));
        response
    };
    (Client::new(transport), Server(received))
}

impl Server {
    async fn call(&mut self) -> Call {
        let call = tokio::time::timeout(Duration::from_secs(3600), self.0.recv()).await;
        call.expect("a request").unwrap()
    }

    /// Serves a streaming list, and leaves the watch open.
    async fn list(&mut self, objects: &[Value], version: u64) -> Stream {
        let call = self.call().await;
        assert!(call.uri().contains("sendInitialEvents=true"), "{}", call.uri());
        let stream = call.stream();
        objects.iter().for_each(|object| stream.send("ADDED", object));
        let end = json!({"k8s.io/initial-events-end": "true"});
        let metadata = json!({"resourceVersion": version.to_string(), "annotations": end});
        stream.send("BOOKMARK", &json!({"metadata": metadata}));
        stream
    }

    async fn resume(&mut self, version: u64) -> Stream {
        let call = self.call().await;
        let end = format!("allowWatchBookmarks=true&resourceVersion={version}");
        assert!(call.uri().ends_with(&end), "{}", call.uri());
        call.stream()
    }
}

impl Call {
    fn uri(&self) -> String {
        self.0.uri().to_string()
    }

    fn answer(self, response: http::response::Builder, body: impl ToString) {
        let body = Full::new(Bytes::from(body.to_string())).map_err(BoxError::from);
        let _ = self.1.send(response.body(Body::new(body)).unwrap());
    }

    fn stream(self) -> Stream {
        let (chunks, mut received) = mpsc::unbounded_channel::<Bytes>();
        let frame = |chunk| Ok::<_, BoxError>(Frame::data(chunk));
        let frames = stream::poll_fn(move |context| received.poll_recv(context).map(|chunk| chunk.map(frame)));
        let _ = self.1.send(Response::new(Body::new(StreamBody::new(frames))));
        Stream(chunks)
    }
}

impl Stream {
    fn send(&self, change: &str, object: &Value) {
        let line = format!("{}\n", json!({"type": change, "object": object}));
        self.0.send(line.into()).unwrap();
    }

    fn expire(&self) {
        self.send(
            "ERROR",
            &json!({"code": 410, "reason": "Expired", "message": "too old"}),
        );
    }
}

fn status(code: u16) -> http::response::Builder {
    Response::builder().status(code)
}

fn object(name: &str, version: u64) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": version.to_string()}})
}

/// Returns an object that is not a ConfigMap.
fn undecodable(name: &str, version: u64) -> Value {
    json!({"kind": "Other", "metadata": object(name, version)["metadata"]})
}

fn page(items: &[Value], version: u64, token: &str) -> Value {
    json!({"metadata": {"resourceVersion": version.to_string(), "continue": token}, "items": items})
}

fn describe(map: &ConfigMap) -> String {
    format!("{}{}", Key::of(map), map.metadata.resource_version.as_ref().unwrap())
}

async fn next(subscription: &mut Subscription<ConfigMap>) -> String {
    let event = tokio::time::timeout(Duration::from_secs(3600), subscription.next()).await;
    match event.expect("an event") {
        WatchEvent::Listed(list) => {
            let skipped = list.skipped().iter().map(|meta| format!("?{}", Key::of_metadata(meta)));
            let all = Vec::from_iter(list.objects().map(|map| describe(&map)).chain(skipped));
            format!("[{}]", all.join(" "))
        }
        WatchEvent::Applied(map) => format!("+{}", describe(&map)),
        WatchEvent::Deleted(map) => format!("-{}", describe(&map)),
        WatchEvent::Failed(error) => match &*error {
            Error::Undecodable { key, .. } => format!("undecodable {key}"),
            error => error.to_string(),
        },
    }
}

/// Lets the informers handle everything that was sent. Paused time advances only when they are idle.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

#[tokio::test]
async fn requests_have_the_path_and_content_type_of_their_verb() {
    let echo = Client::new(|request: Request<Bytes>| async move {
        let kind = request.headers().get("content-type").map(|kind| kind.to_str().unwrap());
        let text = format!("{} {} {}", request.method(), request.uri(), kind.unwrap_or("-"));
        Ok::<_, Infallible>(status(418).body(Full::new(Bytes::from(text))).unwrap())
    });
    let seen = |error: Error| error.status().unwrap().message.clone();
    let pods = echo.namespaced::<Pod>("n");
    assert_eq!(
        seen(pods.get("a/b?").await.unwrap_err()),
        "GET /api/v1/namespaces/n/pods/a%2Fb%3F -"
    );
    assert_eq!(
        seen(pods.create(&Pod::default()).await.unwrap_err()),
        "POST /api/v1/namespaces/n/pods application/json"
    );
    assert_eq!(
        seen(pods.delete_all(&Selector::name("a").and_labels("b")).await.unwrap_err()),
        "DELETE /api/v1/namespaces/n/pods?fieldSelector=metadata.name%3Da&labelSelector=b -"
    );
    let managed = pods.clone().managed_by("m");
    assert_eq!(
        seen(managed.patch_status("a", Patch::Apply(&json!({}))).await.unwrap_err()),
        "PATCH /api/v1/namespaces/n/pods/a/status?fieldManager=m&force=true application/apply-patch+yaml"
    );
    for name in ["", ".", ".."] {
        assert!(matches!(
            pods.delete(name, &DeleteOptions::default()).await,
            Err(Error::Request(_))
        ));
    }
}

#[tokio::test]
async fn pages_follow_their_continue_tokens() {
    let client = Client::new(|request: Request<Bytes>| async move {
        assert!(
            request.headers()["accept"]
                .to_str()
                .unwrap()
                .contains("as=PartialObjectMetadataList")
        );
        let body = match request.uri().query().unwrap() {
            "limit=1&continue=" => page(&[object("a", 1)], 2, "x+"),
            "limit=1&continue=x%2B" => page(&[undecodable("b", 2)], 2, ""),
            other => panic!("unexpected query {other}"),
        };
        status(200).body(Full::new(Bytes::from(body.to_string())))
    });
    let maps = client.all::<ConfigMap>();
    let (first, token) = maps.metadata_page(1, "").await.unwrap();
    assert_eq!((first[0].name.as_deref(), token.as_deref()), (Some("a"), Some("x+")));
    let (last, token) = maps.metadata_page(1, "x+").await.unwrap();
    assert_eq!((last[0].name.as_deref(), token), (Some("b"), None));
}

#[tokio::test]
async fn list_fails_unless_it_is_complete() {
    let answering = |body: Value| {
        let response = move |_| std::future::ready(status(200).body(Full::new(Bytes::from(body.to_string()))));
        Client::new(response).all::<ConfigMap>()
    };
    let all = Selector::all();
    let good = answering(page(&[object("a", 1)], 1, ""));
    assert_eq!(good.list(&all).await.unwrap().len(), 1);
    assert!(answering(json!({"items": null})).list(&all).await.unwrap().is_empty());
    for body in [json!({}), page(&[undecodable("a", 1)], 1, "")] {
        assert!(matches!(answering(body).list(&all).await, Err(Error::Decode(_))));
    }
}

#[tokio::test]
async fn stale_state_is_read_only_on_request() {
    // The answers to a consistent read: without a quorum, the same from engenho 0.4.0, and another failure.
    for (code, is_served) in [(503, true), (200, true), (500, false)] {
        let client = Client::new(move |request: http::Request<Bytes>| {
            let is_any = request.uri().query() == Some("resourceVersion=0");
            let body = match request.uri().path().ends_with("/a") {
                true => object("a", 1),
                false => page(&[object("a", 1)], 1, ""),
            };
            let response = status(if is_any { 200 } else { code }).header("warning", "299 - \"stale read: no quorum\"");
            std::future::ready(response.body(Full::new(Bytes::from(body.to_string()))))
        });
        let maps = client.all::<ConfigMap>();
        assert!(maps.get_opt("a").await.is_err() && maps.list(&Selector::all()).await.is_err());
        let maps = maps.or_stale();
        assert_eq!(maps.get("a").await.is_ok(), is_served, "{code}");
        assert_eq!(maps.list(&Selector::all()).await.is_ok(), is_served, "{code}");
    }
}

#[tokio::test]
async fn bodies_are_bounded() {
    let body = || Body::new(Full::new(Bytes::from("1234")).map_err(BoxError::from));
    assert_eq!(read_body(body(), 4).await.unwrap(), "1234");
    assert!(matches!(read_body(body(), 3).await, Err(Error::TooLarge { .. })));
}

#[tokio::test(start_paused = true)]
async fn subscribers_share_one_watch_until_the_last_is_dropped() {
    let (client, mut server) = connect();
    let mut first = client.all().watch(Watch::all());
    let stream = server.list(&[object("a", 1)], 1).await;
    assert_eq!(next(&mut first).await, "[a1]");
    stream.send("ADDED", &object("b", 2));
    assert_eq!(next(&mut first).await, "+b2");

    let (other, mut unused) = connect();
    let mut late = other.watching_through::<ConfigMap>(&client).all().watch(Watch::all());
    assert_eq!(next(&mut late).await, "[a1 b2]");
    drop(first);
    stream.send("DELETED", &object("a", 3));
    assert_eq!(next(&mut late).await, "-a3");
    assert!(server.0.try_recv().is_err() && unused.0.try_recv().is_err());
    drop(late);
    settle().await;
    assert!(stream.0.is_closed());
}

#[tokio::test(start_paused = true)]
async fn watch_resumes_after_its_end_silence_and_a_restart() {
    let group = WatchGroup::default();
    let (client, mut server) = connect();
    let mut maps = client.in_group(&group).all().watch(Watch::all());
    let stream = server.list(&[], 1).await;
    assert_eq!(next(&mut maps).await, "[]");
    stream.send("BOOKMARK", &object("", 7));
    stream.0.send(r#"{"type":"ADD"#.into()).unwrap();
    drop(stream);
    let _silent = server.resume(7).await;
    let started = Instant::now();
    let stream = server.resume(7).await;
    assert_eq!(started.elapsed().as_secs(), 295);
    stream.send("ADDED", &object("a", 8));
    assert_eq!(next(&mut maps).await, "+a8");
    group.restart();
    server.resume(8).await;
    assert_eq!(started.elapsed().as_secs(), 295);
}

#[tokio::test(start_paused = true)]
async fn errors_are_reported_and_retried_with_backoff() {
    let (client, mut server) = connect();
    let mut maps = client.all().watch(Watch::all());
    let started = Instant::now();
    for _ in 0..3 {
        let refusal = json!({"reason": "Forbidden", "message": "no"});
        server.call().await.answer(status(403), refusal);
        assert_eq!(next(&mut maps).await, "ApiError: no: Forbidden");
    }
    let mut late = client.all().watch(Watch::all());
    assert_eq!(next(&mut late).await, "ApiError: no: Forbidden");
    let _stream = server.list(&[], 1).await;
    assert!(started.elapsed() >= Duration::from_millis(800 + 1600 + 3200));
    assert_eq!(next(&mut maps).await, "[]");
    assert!(maps.next().now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn older_list_is_accepted_only_from_a_quorum() {
    let (client, mut server) = connect();
    let mut maps = client.all().watch(Watch::all());
    let stream = server.list(&[object("a", 9)], 9).await;
    assert_eq!(next(&mut maps).await, "[a9]");
    stream.expire();
    assert_eq!(next(&mut maps).await, "ApiError: too old: Expired");
    let _behind = server.list(&[], 5).await;
    assert_eq!(next(&mut maps).await, "the list is a stale read");
    server.call().await.answer(status(503), json!({}));
    let stale = server.call().await;
    assert_eq!(stale.uri(), "/api/v1/configmaps?limit=500&resourceVersion=0");
    stale.answer(status(200), page(&[], 5, ""));
    assert_eq!(next(&mut maps).await, "the list is a stale read");

    server.call().await.answer(status(200), page(&[object("b", 4)], 6, "t"));
    let second = server.call().await;
    assert_eq!(second.uri(), "/api/v1/configmaps?limit=500&continue=t");
    second.answer(status(200), page(&[object("c", 5)], 6, ""));
    assert_eq!(next(&mut maps).await, "[b4 c5]");
    server.resume(6).await;
}

#[tokio::test(start_paused = true)]
async fn slow_subscriber_gets_the_latest_states_and_every_deletion() {
    let (client, mut server) = connect();
    let mut slow = client.all().watch(Watch::all());
    let stream = server.list(&[object("a", 1), object("b", 1)], 1).await;
    assert_eq!(next(&mut slow).await, "[a1 b1]");
    let changes = [
        ("MODIFIED", "a"),
        ("MODIFIED", "b"),
        ("DELETED", "a"),
        ("ADDED", "a"),
        ("MODIFIED", "b"),
    ];
    for (version, (change, name)) in (2..).zip(changes) {
        stream.send(change, &object(name, version));
    }
    settle().await;
    for expected in ["-a4", "+b6", "+a5"] {
        assert_eq!(next(&mut slow).await, expected);
    }

    // A relist replaces the changes, but not the final state of a deleted object.
    stream.send("MODIFIED", &object("a", 7));
    stream.send("DELETED", &object("b", 8));
    stream.expire();
    let _stream = server.list(&[object("a", 9)], 9).await;
    settle().await;
    assert_eq!(next(&mut slow).await, "-b8");
    assert_eq!(next(&mut slow).await, "[a9]");
    assert!(slow.next().now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn stalled_subscriber_gets_a_list_after_too_many_deletions() {
    let (client, mut server) = connect();
    let mut stalled = client.all().watch(Watch::all());
    let stream = server.list(&[], 1).await;
    assert_eq!(next(&mut stalled).await, "[]");
    for _ in 0..4100 {
        stream.send("ADDED", &object("a", 2));
        stream.send("DELETED", &object("a", 3));
    }
    stream.send("ADDED", &object("b", 4));
    settle().await;
    for _ in 0..4096 {
        assert_eq!(next(&mut stalled).await, "-a3");
    }
    assert_eq!(next(&mut stalled).await, "[b4]");
}

#[tokio::test(start_paused = true)]
async fn undecodable_object_is_reported_and_not_taken_for_deleted() {
    let (client, mut server) = connect();
    let mut maps = client.all().watch(Watch::all());
    let stream = server.list(&[object("a", 1), undecodable("b", 1)], 1).await;
    settle().await;
    assert_eq!(next(&mut maps).await, "[a1 ?b]");
    assert_eq!(next(&mut maps).await, "undecodable b");
    stream.send("MODIFIED", &undecodable("a", 2));
    assert_eq!(next(&mut maps).await, "undecodable a");
    stream.expire();
    let stream = server.list(&[undecodable("a", 2)], 3).await;
    settle().await;
    assert_eq!(next(&mut maps).await, "[a1]");
    stream.send("DELETED", &undecodable("a", 4));
    settle().await;
    assert_eq!(next(&mut maps).await, "[]");
}

#[tokio::test(start_paused = true)]
async fn object_whose_decoder_panics_is_skipped() {
    let (client, mut server) = connect();
    let decode = |json: &[u8]| -> serde_json::Result<ConfigMap> {
        let map = ConfigMap::from_json(json)?;
        assert_ne!(map.metadata.name.as_deref(), Some("b"));
        Ok(map)
    };
    let collection = client.collection("/api/v1/configmaps".to_owned());
    let mut maps = Subscription::new(&collection, Watch::all(), decode);
    let stream = server.list(&[object("a", 1), object("b", 1)], 1).await;
    settle().await;
    assert_eq!(next(&mut maps).await, "[a1 ?b]");
    assert_eq!(next(&mut maps).await, "undecodable b");
    stream.send("MODIFIED", &object("a", 2));
    assert_eq!(next(&mut maps).await, "+a2");
}

#[tokio::test(start_paused = true)]
async fn undecodable_successor_does_not_keep_a_deleted_object() {
    let (client, mut server) = connect();
    let mut maps = client.all::<ConfigMap>().watch(Watch::all());
    let mut known = BTreeMap::new();
    let stream = server.list(&[object("a", 1)], 1).await;
    maps.next().await.apply_to(&mut known).unwrap();
    assert_eq!(known.len(), 1);
    stream.expire();
    let mut successor = undecodable("a", 2);
    successor["metadata"]["uid"] = json!("new");
    let _stream = server.list(&[successor], 2).await;
    settle().await;
    maps.next().await.apply_to(&mut known).unwrap();
    assert!(known.is_empty());
}

#[tokio::test]
async fn current_list_has_undecodable_objects() {
    let list = page(&[undecodable("a", 1)], 1, "").to_string();
    let client = Client::new(move |_| std::future::ready(status(200).body(Full::new(Bytes::from(list.clone())))));
    let found = client.all::<ConfigMap>().list_metadata(&Selector::all()).await.unwrap();
    assert_eq!(found[0].name.as_deref(), Some("a"));
}

#[tokio::test(start_paused = true)]
async fn uncached_watch_relists_when_it_needs_a_list() {
    let (client, mut server) = connect();
    let mut maps = client.all::<ConfigMap>().watch(Watch::all().uncached());
    let mut known = BTreeMap::new();
    let stream = server.list(&[object("a", 1), object("b", 1)], 1).await;
    maps.next().await.apply_to(&mut known).unwrap();
    stream.send("DELETED", &undecodable("b", 2));
    let _stream = server.list(&[undecodable("a", 3)], 3).await;
    settle().await;
    maps.next().await.apply_to(&mut known).unwrap();
    assert_eq!(Vec::from_iter(known.values().map(|map| describe(map))), ["a1"]);
}

#[tokio::test(start_paused = true)]
async fn deletion_right_after_the_first_list_keeps_its_final_state() {
    for watch in [Watch::all(), Watch::all().uncached()] {
        let (client, mut server) = connect();
        let mut maps = client.all().watch(watch);
        let stream = server.list(&[object("a", 1)], 1).await;
        stream.send("DELETED", &object("a", 2));
        settle().await;
        assert_eq!(next(&mut maps).await, "[a1]");
        assert_eq!(next(&mut maps).await, "-a2");
    }
}

#[tokio::test(start_paused = true)]
async fn paged_subscriber_does_not_get_an_earlier_streaming_list() {
    let (client, mut server) = connect();
    let mut streaming = client.all().watch(Watch::all());
    let _behind = server.list(&[object("a", 1)], 1).await;
    assert_eq!(next(&mut streaming).await, "[a1]");
    let mut paged = client.all().watch(Watch::all().paged());
    let list = server.call().await;
    assert_eq!(list.uri(), "/api/v1/configmaps?limit=500");
    assert!(paged.next().now_or_never().is_none());
    list.answer(status(200), page(&[object("a", 2)], 2, ""));
    assert_eq!(next(&mut paged).await, "[a2]");
    assert_eq!(next(&mut streaming).await, "[a2]");
    server.resume(2).await.send("MODIFIED", &object("a", 3));
    assert_eq!(next(&mut paged).await, next(&mut streaming).await);
}

#[tokio::test(start_paused = true)]
async fn streaming_subscriber_shares_an_earlier_paged_list() {
    let (client, mut server) = connect();
    let mut paged = client.all().watch(Watch::all().paged());
    let list = server.call().await;
    let mut streaming = client.all().watch(Watch::all());
    list.answer(status(200), page(&[object("a", 1)], 1, ""));
    let _stream = server.resume(1).await;
    assert_eq!(next(&mut paged).await, "[a1]");
    assert_eq!(next(&mut streaming).await, "[a1]");
}

#[tokio::test(start_paused = true)]
async fn new_undecodable_object_is_announced_by_a_list() {
    let (client, mut server) = connect();
    let mut maps = client.all().watch(Watch::all().uncached());
    let stream = server.list(&[], 1).await;
    assert_eq!(next(&mut maps).await, "[]");
    stream.send("ADDED", &undecodable("a", 2));
    assert_eq!(next(&mut maps).await, "undecodable a");
    let _stream = server.list(&[undecodable("a", 2)], 2).await;
    settle().await;
    assert_eq!(next(&mut maps).await, "[?a]");
}
