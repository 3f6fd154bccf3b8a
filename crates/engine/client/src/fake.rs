//! Fake API server for tests. [`FakeApi`] stores objects, and [`scripted`] responds as a function says.
//!
//! It validates nothing, ignores API groups, and knows no selector but `metadata.name`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::client::{Body, Client};

/// A request, as a script sees it.
#[derive(Debug)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// The path, without the query.
    pub path: String,
    /// The decoded parameters of the query.
    pub query: BTreeMap<String, String>,
    /// The body, or null.
    pub body: Value,
}

/// An HTTP status and a body.
pub type Reply = (u16, Value);

/// Returns a client whose requests `respond` answers.
pub fn scripted(respond: impl Fn(&Request) -> Reply + Send + Sync + 'static) -> Client {
    FakeApi::default().client_with(move |request| Some(respond(request)))
}

/// Returns a `Status` with this code.
pub fn failure(code: u16) -> Reply {
    let phrase = StatusCode::from_u16(code).ok().and_then(|code| code.canonical_reason());
    let phrase = phrase.unwrap_or_default();
    let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code,
        "reason": phrase.replace(' ', ""), "message": phrase.to_lowercase()});
    (code, status)
}

/// Objects by resource, such as `pods`, and key: `NAMESPACE/NAME`, or `/NAME` without a namespace. Clones share them.
#[derive(Clone, Default)]
pub struct FakeApi {
    state: Arc<Mutex<State>>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<(String, String), Value>,
    /// Every watch event, with its resource. The length is the resourceVersion.
    log: Vec<(String, Value)>,
    is_unavailable: bool,
    /// The key of an object that streaming lists omit.
    unlisted: Option<String>,
    /// The number of the next pod lists that omit it too, and are marked as stale.
    stale_lists: usize,
}

/// The objects that a list or a watch asks for.
struct Filter {
    resource: String,
    namespace: String,
    name: Option<String>,
}

impl Filter {
    fn matches(&self, resource: &str, object: &Value) -> bool {
        let metadata = &object["metadata"];
        resource == self.resource
            && (self.namespace.is_empty() || metadata["namespace"] == self.namespace)
            && self.name.as_ref().is_none_or(|name| metadata["name"] == *name)
    }
}

impl State {
    fn record(&mut self, resource: &str, change: &str, object: &mut Value) {
        object["metadata"]["resourceVersion"] = (self.log.len() + 1).to_string().into();
        self.log
            .push((resource.to_owned(), json!({"type": change, "object": object})));
    }

    fn store(&mut self, resource: &str, mut object: Value) -> Value {
        let id = (resource.to_owned(), key(&object));
        let change = if self.objects.contains_key(&id) {
            "MODIFIED"
        } else {
            "ADDED"
        };
        self.record(resource, change, &mut object);
        self.objects.insert(id, object.clone());
        object
    }

    fn select(&self, filter: &Filter, omits_unlisted: bool) -> Vec<&Value> {
        let selected = self.objects.iter().filter(|((resource, key), object)| {
            filter.matches(resource, object) && !(omits_unlisted && self.unlisted.as_ref() == Some(key))
        });
        selected.map(|(_, object)| object).collect()
    }
}

impl FakeApi {
    /// Returns a new client, with informers of its own.
    pub fn client(&self) -> Client {
        self.client_with(|_| None)
    }

    /// Returns a client whose requests go to `intercept` first.
    pub fn client_with(&self, intercept: impl Fn(&Request) -> Option<Reply> + Send + Sync + 'static) -> Client {
        let server = Arc::new((self.clone(), intercept));
        Client::new(move |request: http::Request<Bytes>| {
            let server = server.clone();
            async move {
                // No real response is ready at once.
                tokio::task::yield_now().await;
                let query = request.uri().query().unwrap_or_default();
                let request = Request {
                    method: request.method().clone(),
                    path: request.uri().path().to_owned(),
                    query: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
                    body: serde_json::from_slice(request.body()).unwrap_or_default(),
                };
                let (api, intercept) = &*server;
                Ok::<_, Infallible>(intercept(&request).map_or_else(|| api.serve(&request), respond))
            }
        })
    }

    /// Creates or replaces an object.
    pub fn put(&self, resource: &str, object: Value) {
        self.write(|state| state.store(resource, object));
    }

    /// Creates or replaces objects in one step. The `kind` of each gives its resource.
    pub fn put_all(&self, objects: impl IntoIterator<Item = Value>) {
        self.write(|state| {
            for object in objects {
                let kind = object["kind"].as_str().expect("a kind").to_lowercase();
                let stem = kind
                    .strip_suffix('y')
                    .map_or_else(|| kind.clone(), |stem| format!("{stem}ie"));
                state.store(&format!("{stem}s"), object);
            }
        });
    }

    /// Returns an object.
    pub fn get(&self, resource: &str, key: &str) -> Option<Value> {
        let state = self.state.lock();
        state.objects.get(&(resource.to_owned(), key.to_owned())).cloned()
    }

    /// Returns the objects of a resource.
    pub fn all(&self, resource: &str) -> Vec<Value> {
        let state = self.state.lock();
        let selected = state.objects.iter().filter(|((own, _), _)| own == resource);
        selected.map(|(_, object)| object.clone()).collect()
    }

    /// Changes an object, which must exist. No other write comes between the read and the write.
    pub fn change(&self, resource: &str, key: &str, how: impl FnOnce(&mut Value)) {
        self.update(resource, key, how).expect("the object exists");
    }

    /// Deletes an object, and returns it.
    pub fn remove(&self, resource: &str, key: &str) -> Option<Value> {
        self.write(|state| {
            let mut object = state.objects.remove(&(resource.to_owned(), key.to_owned()))?;
            state.record(resource, "DELETED", &mut object);
            Some(object)
        })
    }

    /// Starts or ends an outage, in which watches end and requests fail with 503.
    pub fn set_unavailable(&self, is_unavailable: bool) {
        self.write(|state| state.is_unavailable = is_unavailable);
    }

    /// Omits an object from streaming lists, as a replica that is behind does.
    pub fn omit_from_streaming_lists(&self, key: &str) {
        self.state.lock().unlisted = Some(key.to_owned());
    }

    /// Responds to the next pod lists as a replica of engenho 0.4.0 without a quorum does.
    pub fn serve_stale_lists(&self, count: usize) {
        self.state.lock().stale_lists = count;
    }

    fn write<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let result = work(&mut self.state.lock());
        self.changed.send_replace(());
        result
    }

    fn update(&self, resource: &str, key: &str, how: impl FnOnce(&mut Value)) -> Option<Value> {
        self.write(|state| {
            let mut object = state.objects.get(&(resource.to_owned(), key.to_owned()))?.clone();
            how(&mut object);
            Some(state.store(resource, object))
        })
    }

    fn serve(&self, request: &Request) -> Response<Body> {
        if self.state.lock().is_unavailable {
            return respond(failure(503));
        }
        let segments = Vec::from_iter(request.path.trim_matches('/').split('/'));
        let (["api", _, below @ ..] | ["apis", _, _, below @ ..] | below) = segments.as_slice();
        let (namespace, below) = match below {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
            rest => ("", rest),
        };
        let key = |name: &str| format!("{namespace}/{name}");
        let found = |object: Option<Value>| respond(object.map_or_else(|| failure(404), |object| (200, object)));
        match (request.method.as_str(), below) {
            ("GET", [resource]) => {
                let fields = request.query.get("fieldSelector");
                let name = fields.and_then(|fields| fields.strip_prefix("metadata.name="));
                let filter = Filter {
                    resource: (*resource).to_owned(),
                    namespace: namespace.to_owned(),
                    name: name.map(str::to_owned),
                };
                match request.query.contains_key("watch") {
                    true => self.watch(filter, request),
                    false => self.list(&filter),
                }
            }
            ("GET", [resource, name]) => found(self.get(resource, &key(name))),
            ("POST", [resource]) => self.write(|state| {
                let mut object = request.body.clone();
                object["metadata"]["uid"] = format!("made-{}", state.log.len()).into();
                respond((201, state.store(resource, object)))
            }),
            ("PATCH", [resource, name, ..]) => {
                found(self.update(resource, &key(name), |object| merge(object, &request.body)))
            }
            ("DELETE", [resource, name]) => found(self.remove(resource, &key(name))),
            _ => respond(failure(405)),
        }
    }

    fn list(&self, filter: &Filter) -> Response<Body> {
        let mut state = self.state.lock();
        let is_stale = filter.resource == "pods" && state.stale_lists > 0;
        let metadata = json!({"resourceVersion": state.log.len().to_string()});
        let mut response = respond((
            200,
            json!({"metadata": metadata, "items": state.select(filter, is_stale)}),
        ));
        if is_stale {
            state.stale_lists -= 1;
            let warning = HeaderValue::from_static(r#"299 - "stale read: no quorum; this replica may be behind""#);
            response.headers_mut().insert(header::WARNING, warning);
        }
        response
    }

    /// Streams a list and later changes, or the changes since the request's resourceVersion.
    fn watch(&self, filter: Filter, request: &Request) -> Response<Body> {
        let changed = self.changed.subscribe();
        let state = self.state.lock();
        let mut listed = String::new();
        let mut seen = state.log.len();
        if request.query.contains_key("sendInitialEvents") {
            let added = state.select(&filter, true).into_iter();
            listed.extend(added.map(|object| line(&json!({"type": "ADDED", "object": object}))));
            let end = json!({"k8s.io/initial-events-end": "true"});
            let metadata = json!({"resourceVersion": seen.to_string(), "annotations": end});
            listed += &line(&json!({"type": "BOOKMARK", "object": {"metadata": metadata}}));
        } else if let Some(version) = request.query.get("resourceVersion") {
            seen = version.parse().expect("a resourceVersion of this server");
        }
        let start = (self.clone(), changed, filter, seen);
        let changes = stream::unfold(start, |(api, mut changed, filter, mut seen)| async move {
            loop {
                let events = api.events_since(&mut seen, &filter)?;
                if !events.is_empty() {
                    return Some((events, (api, changed, filter, seen)));
                }
                changed.changed().await.ok()?;
            }
        });
        Response::new(body(stream::iter([listed]).chain(changes)))
    }

    /// Returns the lines of the events after `seen`, which it advances. Returns `None` in an outage.
    fn events_since(&self, seen: &mut usize, filter: &Filter) -> Option<String> {
        let state = self.state.lock();
        let events = state.log.iter().skip(std::mem::replace(seen, state.log.len()));
        let events = events.filter(|(resource, event)| filter.matches(resource, &event["object"]));
        (!state.is_unavailable).then(|| events.map(|(_, event)| line(event)).collect())
    }
}

/// Applies a merge patch, with the part of strategic merge patch that pod statuses need.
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
                let all = all.as_array_mut().expect("conditions are a list");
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
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    format!("{}/{}", text("namespace"), text("name"))
}

fn line(event: &Value) -> String {
    format!("{event}\n")
}

fn respond((code, value): Reply) -> Response<Body> {
    let mut response = Response::new(body(stream::iter([value.to_string()])));
    *response.status_mut() = StatusCode::from_u16(code).expect("an HTTP status");
    response
}

fn body(chunks: impl Stream<Item = String> + Send + 'static) -> Body {
    Body::new(StreamBody::new(chunks.map(|chunk| Ok(Frame::data(Bytes::from(chunk))))))
}
