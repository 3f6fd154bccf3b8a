//! Fake API server that serves only Nodes.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use serde_json::{Value, json};
use tokio::sync::watch;

/// The Nodes, each with pod CIDRs and addresses.
#[derive(Clone)]
pub(crate) struct Nodes {
    state: Arc<Mutex<Vec<Value>>>,
    changed: watch::Sender<u64>,
}

impl Nodes {
    /// Creates Nodes from rows of `(name, "cidr cidr", "address address")`.
    pub(crate) fn new(table: &[(&str, &str, &str)]) -> Self {
        let nodes = Self {
            state: Arc::default(),
            changed: watch::Sender::new(1),
        };
        nodes.set(table);
        nodes
    }

    /// Replaces all Nodes.
    pub(crate) fn set(&self, table: &[(&str, &str, &str)]) {
        let node = |(name, ranges, addresses): &(&str, &str, &str)| {
            let ranges: Vec<&str> = ranges.split_whitespace().collect();
            let address = |address: &str| json!({"type": "InternalIP", "address": address});
            let addresses: Vec<Value> = addresses.split_whitespace().map(address).collect();
            json!({
                "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "uid": name, "resourceVersion": "1"},
                "spec": {"podCIDRs": ranges}, "status": {"addresses": addresses},
            })
        };
        *self.state.lock().unwrap() = table.iter().map(node).collect();
        self.changed.send_modify(|version| *version += 1);
    }

    /// Returns a client of this server.
    pub(crate) fn client(&self) -> kube::Client {
        let nodes = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let nodes = nodes.clone();
            async move { Ok::<_, Infallible>(nodes.answer(&request)) }
        });
        kube::Client::new(service, "default")
    }

    fn answer(&self, request: &Request<kube::client::Body>) -> Response<StreamBody<BoxedFrames>> {
        let query = request.uri().query().unwrap_or_default();
        let frames: BoxedFrames = if query.contains("watch=true") {
            Box::pin(self.events())
        } else {
            let list = json!({
                "apiVersion": "v1", "kind": "NodeList", "metadata": {"resourceVersion": "1"},
                "items": *self.state.lock().unwrap(),
            });
            Box::pin(stream::iter([list.to_string()]).map(frame))
        };
        Response::new(StreamBody::new(frames))
    }

    /// Streams a watch: the existing Nodes, then changes.
    fn events(&self) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> + Send + use<> {
        let (state, changed) = (self.state.clone(), self.changed.subscribe());
        let known: Vec<Value> = Vec::new();
        let batches = stream::unfold(
            (state, changed, known, true),
            |(state, mut changed, known, first)| async move {
                if !first {
                    changed.changed().await.ok()?;
                }
                let now = state.lock().unwrap().clone();
                let event = |kind: &str, node: &Value| format!("{}\n", json!({"type": kind, "object": node}));
                let is_there = |node: &&Value| {
                    now.iter()
                        .any(|other| other["metadata"]["name"] == node["metadata"]["name"])
                };
                let mut text: String = known
                    .iter()
                    .filter(|node| !is_there(node))
                    .map(|node| event("DELETED", node))
                    .collect();
                text.extend(now.iter().map(|node| event("MODIFIED", node)));
                Some((text, (state, changed, now, false)))
            },
        );
        batches.map(frame)
    }
}

type BoxedFrames = std::pin::Pin<Box<dyn Stream<Item = Result<Frame<Bytes>, Infallible>> + Send>>;

fn frame(text: String) -> Result<Frame<Bytes>, Infallible> {
    Ok(Frame::data(Bytes::from(text)))
}
