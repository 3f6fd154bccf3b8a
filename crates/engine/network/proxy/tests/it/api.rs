//! Fake API server that serves streaming-list watches of the resources that the proxy uses.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use serde_json::{Value, json};
use tokio::sync::watch;

type Frames = Pin<Box<dyn Stream<Item = Result<Frame<Bytes>, Infallible>> + Send>>;

/// Objects by resource and name.
#[derive(Clone)]
pub(crate) struct Api {
    state: Arc<Mutex<State>>,
    changed: watch::Sender<usize>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<(&'static str, String), Value>,
    /// Watch events so far, each with its resource.
    events: Vec<(&'static str, Value)>,
    /// Simulates an outage: requests fail.
    away: bool,
}

impl Api {
    pub(crate) fn new() -> Self {
        Self {
            state: Arc::default(),
            changed: watch::Sender::new(0),
        }
    }

    /// Creates or updates objects. Their `kind` selects the resource.
    pub(crate) fn put(&self, objects: impl IntoIterator<Item = Value>) {
        let mut state = self.state.lock().unwrap();
        for mut object in objects {
            let (resource, version) = resource(object["kind"].as_str().unwrap());
            object["apiVersion"] = json!(version);
            object["metadata"]["resourceVersion"] = json!((state.events.len() + 1).to_string());
            state.objects.insert((resource, name_of(&object)), object.clone());
            state
                .events
                .push((resource, json!({"type": "MODIFIED", "object": object})));
        }
        self.changed.send_replace(state.events.len());
    }

    /// Deletes an object by kind and `namespace/name`.
    pub(crate) fn remove(&self, kind: &str, name: &str) {
        let mut state = self.state.lock().unwrap();
        let (resource, _) = resource(kind);
        let object = state
            .objects
            .remove(&(resource, name.to_owned()))
            .expect("the object exists");
        state
            .events
            .push((resource, json!({"type": "DELETED", "object": object})));
        self.changed.send_replace(state.events.len());
    }

    /// Starts or ends an outage for new requests.
    pub(crate) fn away(&self, away: bool) {
        self.state.lock().unwrap().away = away;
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
        let state = self.state.lock().unwrap();
        if state.away {
            let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 503, "reason": "ServiceUnavailable",
                "message": "away"});
            let mut response = Response::new(StreamBody::new(frames(stream::iter([status.to_string()]))));
            *response.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
            return response;
        }
        let asked = request.uri().path().rsplit('/').next().unwrap().to_owned();
        let query = request.uri().query().unwrap_or_default();
        assert!(query.contains("watch=true"), "{}", request.uri());
        let at = state.events.len();
        let mut first = String::new();
        if query.contains("sendInitialEvents=true") {
            let objects = state.objects.iter().filter(|((resource, _), _)| **resource == asked);
            objects.for_each(|(_, object)| first += &line(&json!({"type": "ADDED", "object": object})));
            let metadata =
                json!({"resourceVersion": at.to_string(), "annotations": {"k8s.io/initial-events-end": "true"}});
            let end = json!({"kind": "Bookmark", "apiVersion": "v1", "metadata": metadata});
            first += &line(&json!({"type": "BOOKMARK", "object": end}));
        }
        let later = stream::unfold(
            (self.clone(), self.changed.subscribe(), at, asked),
            |(api, mut changed, at, asked)| async move {
                changed.wait_for(|count| *count > at).await.ok()?;
                let (text, count) = {
                    let state = api.state.lock().unwrap();
                    let events = state.events[at..].iter().filter(|(resource, _)| *resource == asked);
                    (
                        events.map(|(_, event)| line(event)).collect::<String>(),
                        state.events.len(),
                    )
                };
                Some((text, (api, changed, count, asked)))
            },
        );
        Response::new(StreamBody::new(frames(stream::iter([first]).chain(later))))
    }
}

fn frames(text: impl Stream<Item = String> + Send + 'static) -> Frames {
    Box::pin(
        text.filter(|text| std::future::ready(!text.is_empty()))
            .map(|text| Ok(Frame::data(Bytes::from(text)))),
    )
}

fn line(event: &Value) -> String {
    format!("{event}\n")
}

fn name_of(object: &Value) -> String {
    let metadata = &object["metadata"];
    let name = metadata["name"].as_str().unwrap();
    metadata["namespace"]
        .as_str()
        .map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}"))
}

fn resource(kind: &str) -> (&'static str, &'static str) {
    match kind {
        "Service" => ("services", "v1"),
        "Node" => ("nodes", "v1"),
        "Pod" => ("pods", "v1"),
        "Namespace" => ("namespaces", "v1"),
        "EndpointSlice" => ("endpointslices", "discovery.k8s.io/v1"),
        "NetworkPolicy" => ("networkpolicies", "networking.k8s.io/v1"),
        other => panic!("{other}"),
    }
}
