//! Fake API server with the operations that volumes need: get, list, watch, create, update, patch and delete.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use engenho_client::Client;
use futures_util::stream;
use http::{Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

type Reply = Response<UnsyncBoxBody<Bytes, Infallible>>;

#[derive(Default)]
struct State {
    /// Objects by path.
    objects: BTreeMap<String, Value>,
    /// Change log: event type, path and object.
    log: Vec<(&'static str, String, Value)>,
    tokens: u64,
    watches: usize,
}

impl State {
    fn select(&self, collection: &str, name: Option<&str>) -> Vec<Value> {
        let selected = self
            .objects
            .iter()
            .filter(|(path, _)| is_selected(path, collection, name));
        selected.map(|(_, object)| object.clone()).collect()
    }
}

/// Returns whether the object at `path` is in a collection, which may span namespaces, and has the name, if one is given.
fn is_selected(path: &str, collection: &str, name: Option<&str>) -> bool {
    let (parent, own_name) = path.rsplit_once('/').unwrap();
    (parent == collection || parent.replace("/namespaces/ns", "") == collection)
        && name.is_none_or(|name| name == own_name)
}

/// A handle to the server.
#[derive(Clone)]
pub(crate) struct FakeApi {
    state: Arc<Mutex<State>>,
    changes: Arc<watch::Sender<usize>>,
}

impl Default for FakeApi {
    fn default() -> Self {
        Self {
            state: Arc::default(),
            changes: Arc::new(watch::Sender::new(0)),
        }
    }
}

impl FakeApi {
    pub(crate) fn client(&self) -> Client {
        let api = self.clone();
        Client::new(move |request| {
            let api = api.clone();
            async move { Ok::<_, Infallible>(api.answer(request).await) }
        })
    }

    /// Writes an object. Its name is the last part of the path.
    pub(crate) fn put(&self, path: &str, mut object: Value) -> Value {
        let mut state = self.state.lock();
        let version = state.log.len() + 1;
        object["metadata"]["name"] = path.rsplit('/').next().unwrap().into();
        object["metadata"]["resourceVersion"] = version.to_string().into();
        let before = state.objects.insert(path.to_owned(), object.clone());
        let change = if before.is_some() { "MODIFIED" } else { "ADDED" };
        state.log.push((change, path.to_owned(), object.clone()));
        self.changes.send_replace(version);
        object
    }

    pub(crate) fn delete(&self, path: &str) {
        let mut state = self.state.lock();
        let mut object = state.objects.remove(path).expect("the object to delete exists");
        object["metadata"]["resourceVersion"] = (state.log.len() + 1).to_string().into();
        state.log.push(("DELETED", path.to_owned(), object));
        self.changes.send_replace(state.log.len());
    }

    pub(crate) fn get(&self, path: &str) -> Option<Value> {
        self.state.lock().objects.get(path).cloned()
    }

    /// Returns the objects of a collection.
    pub(crate) fn list(&self, collection: &str) -> Vec<Value> {
        self.state.lock().select(collection, None)
    }

    /// Returns the number of open watches.
    pub(crate) fn watches(&self) -> usize {
        self.state.lock().watches
    }

    async fn answer(&self, request: Request<Bytes>) -> Reply {
        // No real response is ready at once.
        tokio::task::yield_now().await;
        let (parts, body) = request.into_parts();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let (path, query) = (
            parts.uri.path().to_owned(),
            parts.uri.query().unwrap_or_default().to_owned(),
        );
        let object = path.strip_suffix("/status").unwrap_or(&path).to_owned();
        match parts.method {
            Method::GET if query.contains("watch=true") => self.watch(&path, &query),
            Method::GET if path.ends_with("/clustertrustbundles") => {
                let state = self.state.lock();
                let metadata = json!({"resourceVersion": state.log.len().to_string()});
                respond(200, &json!({"metadata": metadata, "items": state.select(&path, None)}))
            }
            Method::GET => match self.get(&object) {
                Some(found) => respond(200, &found),
                None => missing(&object),
            },
            Method::POST if path.ends_with("/token") => respond(201, &self.token(body)),
            Method::POST => {
                let mut body = body;
                if let Some(prefix) = body["metadata"]["generateName"].as_str() {
                    let name = format!("{prefix}{}", self.state.lock().log.len());
                    body["metadata"]["uid"] = name.as_str().into();
                    body["metadata"]["name"] = name.into();
                }
                let name = body["metadata"]["name"].as_str().unwrap_or_default().to_owned();
                respond(201, &self.put(&format!("{path}/{name}"), body))
            }
            Method::PUT => respond(200, &self.put(&object, body)),
            Method::PATCH => match self.get(&object) {
                Some(mut found) => {
                    merge(&mut found, body);
                    respond(200, &self.put(&object, found))
                }
                None => missing(&object),
            },
            Method::DELETE => {
                let found = self.get(&object).expect("the object to delete exists");
                self.delete(&object);
                respond(200, &found)
            }
            other => panic!("unexpected request {other} {path}"),
        }
    }

    fn token(&self, mut request: Value) -> Value {
        let mut state = self.state.lock();
        state.tokens += 1;
        let seconds = request["spec"]["expirationSeconds"].as_i64().unwrap();
        let end = Timestamp::now()
            .checked_add(SignedDuration::from_secs(seconds))
            .unwrap();
        let uid = request["spec"]["boundObjectRef"]["uid"].as_str().unwrap().to_owned();
        request["status"] =
            json!({"token": format!("token-{}-of-{uid}", state.tokens), "expirationTimestamp": end.to_string()});
        request
    }

    /// Serves a watch: the current state and a bookmark, unless it resumes after a list, and then the changes.
    fn watch(&self, collection: &str, query: &str) -> Reply {
        let term = |prefix: &str| query.split('&').find_map(|term| term.strip_prefix(prefix));
        let name = term("fieldSelector=metadata.name");
        let name = name.map(|name| name.trim_start_matches("%3D").trim_start_matches('='));
        let path = (collection.to_owned(), name.map(str::to_owned));
        let mut state = self.state.lock();
        state.watches += 1;
        let mut from = state.log.len();
        let mut first = Vec::new();
        if term("sendInitialEvents").is_some() {
            let objects = state.select(collection, name).into_iter();
            first.extend(objects.map(|object| json!({"type": "ADDED", "object": object})));
            let mark =
                json!({"annotations": {"k8s.io/initial-events-end": "true"}, "resourceVersion": from.to_string()});
            first.push(json!({"type": "BOOKMARK", "object": {"apiVersion": "v1", "kind": "Any", "metadata": mark}}));
        } else {
            from = term("resourceVersion=").unwrap().parse().unwrap();
        }
        let open = Open(self.clone());
        let changes = self.changes.subscribe();
        let events = stream::unfold(
            (first, from, changes, open, path),
            |(mut ready, mut at, mut changes, open, path)| async move {
                while ready.is_empty() {
                    let new = open.0.state.lock().log[at..].to_vec();
                    at += new.len();
                    let own = new
                        .into_iter()
                        .filter(|(_, changed, _)| is_selected(changed, &path.0, path.1.as_deref()));
                    ready.extend(own.map(|(change, _, object)| json!({"type": change, "object": object})));
                    if ready.is_empty() {
                        changes.wait_for(|length| *length > at).await.ok()?;
                    }
                }
                let lines: String = ready.drain(..).map(|event| format!("{event}\n")).collect();
                let frame = Ok::<_, Infallible>(http_body::Frame::data(Bytes::from(lines)));
                Some((frame, (ready, at, changes, open, path)))
            },
        );
        Response::new(BodyExt::boxed_unsync(StreamBody::new(events)))
    }
}

/// An open watch.
struct Open(FakeApi);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.state.lock().watches -= 1;
    }
}

fn respond(code: u16, body: &Value) -> Reply {
    let body = Full::new(Bytes::from(body.to_string()));
    Response::builder().status(code).body(body.boxed_unsync()).unwrap()
}

fn missing(path: &str) -> Reply {
    let mut parts = path.rsplit('/');
    let (name, resource) = (parts.next().unwrap(), parts.next().unwrap());
    let message = format!("{resource} {name:?} not found");
    let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404,
        "message": message});
    respond(404, &status)
}

/// Applies a JSON merge patch (RFC 7386).
fn merge(target: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else {
        *target = patch;
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (key, value) in patch {
        match value {
            Value::Null => drop(target.as_object_mut().unwrap().remove(&key)),
            value => merge(&mut target[&key], value),
        }
    }
}
