//! Fake API server with the calls that the kubelet makes: list, watch, status patches, deletions and Events.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::broadcast;
use tokio_stream::wrappers::BroadcastStream;

type Answer = StreamBody<BoxStream<'static, Result<Frame<Bytes>, std::io::Error>>>;

#[derive(Default)]
struct State {
    /// Objects by resource and `NAMESPACE/NAME`.
    objects: BTreeMap<(String, String), Value>,
    version: u64,
    /// The key of an object that streaming lists omit.
    unlisted: Option<String>,
    /// The number of the next pod lists that omit it too, and are marked as stale.
    stale_lists: usize,
}

/// The fake API server.
pub(crate) struct Api {
    state: Mutex<State>,
    /// Resource and watch event. An empty resource closes all watches.
    events: broadcast::Sender<(String, Value)>,
    is_unavailable: AtomicBool,
}

impl Api {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            events: broadcast::channel(1024).0,
            is_unavailable: AtomicBool::new(false),
        })
    }

    pub(crate) fn client(self: &Arc<Self>) -> kube::Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let api = api.clone();
            async move { api.answer(request).await }.boxed()
        });
        kube::Client::new(service, "default")
    }

    /// Starts or ends an outage, during which all requests fail with 503.
    pub(crate) fn set_unavailable(&self, is_unavailable: bool) {
        self.is_unavailable.store(is_unavailable, Ordering::SeqCst);
        if is_unavailable {
            let _ = self.events.send((String::new(), Value::Null));
        }
    }

    /// Omits an object from streaming lists, as a replica that is behind does.
    pub(crate) fn omit_from_streaming_lists(&self, key: &str) {
        self.state.lock().unlisted = Some(key.to_owned());
    }

    /// Responds to the next pod lists as a replica of engenho 0.4.0 without a quorum does.
    pub(crate) fn serve_stale_lists(&self, count: usize) {
        self.state.lock().stale_lists = count;
    }

    fn list(&self, kind: &str) -> Response<Answer> {
        let mut items = self.all(kind);
        let mut state = self.state.lock();
        let is_stale = kind == "pods" && state.stale_lists > 0;
        items.retain(|object| !is_stale || state.unlisted != Some(key(object)));
        let list = json!({"metadata": {"resourceVersion": state.version.to_string()}, "items": items});
        let mut response = whole(StatusCode::OK, &list);
        if is_stale {
            state.stale_lists -= 1;
            let warning = r#"299 - "stale read: no quorum; this replica may be behind""#;
            response.headers_mut().insert("warning", warning.parse().unwrap());
        }
        response
    }

    /// Creates or replaces an object.
    pub(crate) fn put(&self, kind: &str, object: Value) {
        self.store(&mut self.state.lock(), kind, object);
    }

    fn store(&self, state: &mut State, kind: &str, mut object: Value) {
        let key = key(&object);
        state.version += 1;
        object["metadata"]["resourceVersion"] = json!(state.version.to_string());
        let had = state.objects.insert((kind.to_owned(), key), object.clone());
        let what = if had.is_some() { "MODIFIED" } else { "ADDED" };
        let _ = self
            .events
            .send((kind.to_owned(), json!({"type": what, "object": object})));
    }

    pub(crate) fn get(&self, kind: &str, key: &str) -> Option<Value> {
        self.state
            .lock()
            .objects
            .get(&(kind.to_owned(), key.to_owned()))
            .cloned()
    }

    pub(crate) fn all(&self, kind: &str) -> Vec<Value> {
        let state = self.state.lock();
        let those = state.objects.iter().filter(|((own, _), _)| own == kind);
        those.map(|(_, object)| object.clone()).collect()
    }

    /// Changes an object in place.
    pub(crate) fn change(&self, kind: &str, key: &str, how: impl FnOnce(&mut Value)) {
        self.update(kind, key, how).unwrap();
    }

    /// Reads and writes under one lock, so that a test and the kubelet cannot undo each other's writes.
    fn update(&self, kind: &str, key: &str, how: impl FnOnce(&mut Value)) -> Option<Value> {
        let mut state = self.state.lock();
        let mut object = state.objects.get(&(kind.to_owned(), key.to_owned()))?.clone();
        how(&mut object);
        self.store(&mut state, kind, object.clone());
        Some(object)
    }

    pub(crate) fn remove(&self, kind: &str, key: &str) -> Option<Value> {
        let mut state = self.state.lock();
        let object = state.objects.remove(&(kind.to_owned(), key.to_owned()))?;
        let _ = self
            .events
            .send((kind.to_owned(), json!({"type": "DELETED", "object": object})));
        Some(object)
    }

    async fn answer(&self, request: Request<Body>) -> Result<Response<Answer>, Infallible> {
        if self.is_unavailable.load(Ordering::SeqCst) {
            return Ok(whole(StatusCode::SERVICE_UNAVAILABLE, &failure(503, "unavailable")));
        }
        let (parts, body) = request.into_parts();
        let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        let sent: Value = serde_json::from_slice(&body).unwrap_or_default();
        let path: Vec<&str> = parts.uri.path().trim_matches('/').split('/').collect();
        let path = path.strip_prefix(&["api", "v1"]).unwrap_or(&path);
        let path = path.strip_prefix(&["apis", "resource.k8s.io", "v1"]).unwrap_or(path);
        let path = path.strip_prefix(&["apis", "node.k8s.io", "v1"]).unwrap_or(path);
        let (namespace, rest) = match path {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
            rest => ("", rest),
        };
        let query = parts.uri.query().unwrap_or_default();
        let kind = rest.first().copied().unwrap_or_default();
        let key = |name: &str| format!("{namespace}/{name}");
        let found = |object: Option<Value>| match object {
            Some(object) => whole(StatusCode::OK, &object),
            None => whole(StatusCode::NOT_FOUND, &failure(404, "not found")),
        };
        Ok(match (parts.method, rest) {
            (Method::GET, [_]) if query.contains("watch=true") => {
                self.watch(kind, query.contains("sendInitialEvents=true"))
            }
            (Method::GET, [_]) => self.list(kind),
            (Method::GET, [_, name]) => found(self.get(kind, &key(name))),
            (Method::POST, [_]) => {
                let mut object = sent;
                let uid = format!("made-{}", self.state.lock().version);
                object["metadata"]["uid"] = json!(uid);
                self.put(kind, object.clone());
                whole(StatusCode::CREATED, &object)
            }
            (Method::PATCH, [_, name, ..]) => found(self.update(kind, &key(name), |object| merge(object, &sent))),
            (Method::DELETE, [_, name]) => found(self.remove(kind, &key(name))),
            _ => whole(StatusCode::METHOD_NOT_ALLOWED, &failure(405, "method not allowed")),
        })
    }

    fn watch(&self, kind: &str, sends_all: bool) -> Response<Answer> {
        let state = self.state.lock();
        let events = BroadcastStream::new(self.events.subscribe());
        let mut first = Vec::new();
        if sends_all {
            let those = state.objects.iter().filter(|((own, _), _)| own == kind);
            let those = those.filter(|((_, key), _)| state.unlisted.as_ref() != Some(key));
            first.extend(those.map(|(_, object)| json!({"type": "ADDED", "object": object})));
            let end = json!({"apiVersion": "v1", "kind": "Any", "metadata": {
                "resourceVersion": state.version.to_string(),
                "annotations": {"k8s.io/initial-events-end": "true"},
            }});
            first.push(json!({"type": "BOOKMARK", "object": end}));
        }
        drop(state);
        let kind = kind.to_owned();
        let events = events.take_while(|event| {
            let goes_on = event.as_ref().is_ok_and(|(kind, _)| !kind.is_empty());
            async move { goes_on }
        });
        let events = events.filter_map(move |event| {
            let own = event.ok().filter(|(of, _)| *of == kind).map(|(_, event)| event);
            async move { own }
        });
        let lines = stream::iter(first)
            .chain(events)
            .map(|event| Ok(Frame::data(Bytes::from(format!("{event}\n")))));
        Response::new(StreamBody::new(lines.boxed()))
    }
}

/// Applies the subset of strategic merge patch that pod statuses need.
fn merge(object: &mut Value, patch: &Value) {
    let (Some(fields), Some(patch)) = (object.as_object_mut(), patch.as_object()) else {
        *object = patch.clone();
        return;
    };
    for (name, new) in patch {
        match new {
            Value::Null => drop(fields.remove(name)),
            Value::Object(_) => merge(fields.entry(name).or_insert_with(|| json!({})), new),
            Value::Array(items) if name == "conditions" => {
                let all = fields.entry(name).or_insert_with(|| json!([]));
                let all = all.as_array_mut().unwrap();
                for item in items {
                    all.retain(|one| one["type"] != item["type"]);
                    if item.get("$patch").is_none() {
                        all.push(item.clone());
                    }
                }
            }
            Value::Array(items) => {
                let items = items.iter().filter(|item| item.get("$patch").is_none());
                fields.insert(name.clone(), items.cloned().collect());
            }
            _ => drop(fields.insert(name.clone(), new.clone())),
        }
    }
}

fn key(object: &Value) -> String {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    format!("{}/{}", text("namespace"), text("name"))
}

fn failure(code: u16, message: &str) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "message": message, "reason": ""})
}

fn whole(status: StatusCode, value: &Value) -> Response<Answer> {
    let frame = Frame::data(Bytes::from(value.to_string()));
    let mut response = Response::new(StreamBody::new(stream::iter([Ok(frame)]).boxed()));
    *response.status_mut() = status;
    response
}
