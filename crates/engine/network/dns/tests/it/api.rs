//! Fake API server that serves lists and streaming-list watches.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use serde_json::{Value, json};
use tokio::sync::watch;

type Frames = Pin<Box<dyn Stream<Item = Result<Frame<Bytes>, Infallible>> + Send>>;

/// Objects by resource.
#[derive(Clone)]
pub(crate) struct Api {
    state: Arc<Mutex<State>>,
    /// Number of events so far.
    news: watch::Sender<usize>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<(&'static str, String), Value>,
    events: Vec<(&'static str, Value)>,
    /// Simulates an outage: requests fail and watches end.
    away: bool,
}

impl Api {
    /// Creates a server with the namespace `default`.
    pub(crate) fn new() -> Self {
        let api = Self {
            state: Arc::default(),
            news: watch::Sender::new(0),
        };
        api.put("namespaces", json!({"metadata": {"name": "default"}}));
        api
    }

    /// Creates or updates an object.
    pub(crate) fn put(&self, resource: &'static str, mut object: Value) {
        let (version, kind) = match resource {
            "services" => ("v1", "Service"),
            "configmaps" => ("v1", "ConfigMap"),
            "namespaces" => ("v1", "Namespace"),
            _ => ("discovery.k8s.io/v1", "EndpointSlice"),
        };
        (object["apiVersion"], object["kind"]) = (version.into(), kind.into());
        let key = (resource, object["metadata"]["name"].as_str().unwrap().to_owned());
        let mut state = self.state.lock().unwrap();
        object["metadata"]["resourceVersion"] = (state.events.len() + 1).to_string().into();
        let known = state.objects.insert(key, object.clone()).is_some();
        let what = if known { "MODIFIED" } else { "ADDED" };
        state.events.push((resource, json!({"type": what, "object": object})));
        self.news.send_replace(state.events.len());
    }

    pub(crate) fn remove(&self, resource: &'static str, name: &str) {
        let mut state = self.state.lock().unwrap();
        let object = state.objects.remove(&(resource, name.to_owned())).unwrap();
        state
            .events
            .push((resource, json!({"type": "DELETED", "object": object})));
        self.news.send_replace(state.events.len());
    }

    /// Starts or ends an outage.
    pub(crate) fn away(&self, away: bool) {
        self.state.lock().unwrap().away = away;
        self.news.send_modify(|_| {});
    }

    pub(crate) fn client(&self) -> kube::Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let api = api.clone();
            async move { Ok::<_, Infallible>(api.answer(&request)) }
        });
        kube::Client::new(service, "default")
    }

    fn answer(&self, request: &Request<kube::client::Body>) -> Response<StreamBody<Frames>> {
        let resource = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        // A separate statement, because `events` also locks the state.
        let away = self.state.lock().unwrap().away;
        let frames: Frames = match away {
            true => {
                let status =
                    json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 503, "message": "away"});
                Box::pin(stream::iter([frame(status.to_string())]))
            }
            false if !request.uri().to_string().contains("watch=") => {
                Box::pin(stream::iter([frame(self.list(&resource).to_string())]))
            }
            false => Box::pin(self.clone().events(resource)),
        };
        let mut response = Response::new(StreamBody::new(frames));
        if away {
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        }
        response
    }

    fn list(&self, resource: &str) -> Value {
        let state = self.state.lock().unwrap();
        let there = state.objects.iter().filter(|((own, _), _)| *own == resource);
        let items = Vec::from_iter(there.map(|(_, object)| object));
        json!({"metadata": {"resourceVersion": state.events.len().to_string()}, "items": items})
    }

    /// Streams the existing objects, a bookmark, and then changes.
    fn events(self, resource: String) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> + Send {
        let changed = self.news.subscribe();
        let (first, seen) = {
            let state = self.state.lock().unwrap();
            let there = state.objects.iter().filter(|((own, _), _)| *own == resource);
            let mut first: Vec<Value> = there
                .map(|(_, object)| json!({"type": "ADDED", "object": object}))
                .collect();
            let kind = first
                .first()
                .map_or(json!("Any"), |event| event["object"]["kind"].clone());
            let end = json!({"k8s.io/initial-events-end": "true"});
            let metadata = json!({"resourceVersion": state.events.len().to_string(), "annotations": end});
            first.push(json!({"type": "BOOKMARK", "object": {"apiVersion": "v1", "kind": kind, "metadata": metadata}}));
            (first, state.events.len())
        };
        let later = stream::unfold((self, changed, seen), move |(api, mut changed, seen)| {
            let resource = resource.clone();
            async move {
                loop {
                    {
                        let state = api.state.lock().unwrap();
                        if state.away {
                            return None;
                        }
                        let next = state.events.iter().enumerate().skip(seen);
                        let mut next = next.filter(|(_, (own, _))| *own == resource);
                        if let Some((at, (_, event))) = next.next() {
                            let event = event.clone();
                            drop(state);
                            return Some((event, (api, changed, at + 1)));
                        }
                    }
                    changed.changed().await.ok()?;
                }
            }
        });
        stream::iter(first)
            .chain(later)
            .map(|event| frame(format!("{event}\n")))
    }
}

fn frame(text: String) -> Result<Frame<Bytes>, Infallible> {
    Ok(Frame::data(Bytes::from(text)))
}
