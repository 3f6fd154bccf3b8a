//! A fake control plane and kubelet for one node and one Volume, with the real planner.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use engenho_client::Client;
use engenho_replication::{NodeFacts, Peer, Wish, plan};
use engenho_volume_agent::Host;
use engenho_volume_api::{NodeStorage, Volume};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::{Method, Request, Response};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

pub(crate) const NODE: &str = "n1";

#[derive(Default)]
pub(crate) struct Cluster {
    pub volume: watch::Sender<Volume>,
    pub node: Mutex<Node>,
    /// Number of pods that have the volume mounted.
    pub pods: AtomicUsize,
    /// Number of pod restarts that the agent has asked for.
    pub restarts: AtomicUsize,
}

impl Cluster {
    /// Changes the Volume, and plans until its record is stable.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Volume)) {
        let offer = NodeStorage::of(&self.node.lock()).unwrap_or_default();
        let peer = Peer {
            key: offer.key.unwrap_or_default(),
            address: offer.address.map(|at| at.to_string()).unwrap_or_default(),
        };
        let facts = NodeFacts {
            alive: true,
            eligible: true,
            free_bytes: offer.free_bytes,
            peer,
            ..NodeFacts::default()
        };
        let cluster = engenho_replication::Cluster {
            incarnation: "1".into(),
            nodes: [(NODE.into(), facts)].into(),
            ..Default::default()
        };
        self.volume.send_modify(|volume| {
            change(volume);
            let (spec, nodes) = (&mut volume.spec, volume.status.nodes.clone().into_iter());
            let reports = nodes.filter_map(|(node, own)| Some((node, own.report?))).collect();
            let wish = Wish {
                size_bytes: spec.size_bytes,
                replicas: 1,
                attached: spec.attached_node.clone(),
                preferred: Some(NODE.into()),
                snapshots: spec.snapshots.keys().cloned().collect(),
                ..Wish::default()
            };
            loop {
                let next = plan(spec.record.get_or_insert_default(), &reports, &wish, &cluster).record;
                if spec.record.replace(next) == spec.record {
                    break;
                }
            }
            let version = volume.metadata.resource_version.get_or_insert_default();
            *version = (version.parse().unwrap_or(0) + 1).to_string();
        });
    }

    pub(crate) fn client(self: Arc<Self>) -> Client {
        Client::new(move |request: Request<Bytes>| {
            let cluster = self.clone();
            async move {
                let (head, body) = request.into_parts();
                let (code, values) = cluster.answer(&head, &body);
                let frames =
                    values.map(|value| Ok::<_, Infallible>(http_body::Frame::data(Bytes::from(format!("{value}\n")))));
                Response::builder()
                    .status(code)
                    .body(http_body_util::StreamBody::new(frames))
            }
        })
    }

    fn answer(&self, head: &http::request::Parts, body: &[u8]) -> (u16, BoxStream<'static, Value>) {
        let current = self.volume.borrow().clone();
        let (code, value) = match head.method {
            Method::PATCH => {
                *self.node.lock() = serde_json::from_slice(body).unwrap();
                self.change(|_| ());
                (200, json!({"metadata": {}}))
            }
            Method::PUT => match serde_json::from_slice::<Volume>(body).unwrap() {
                new if new.metadata == current.metadata => {
                    self.change(|volume| volume.status = new.status);
                    (200, json!(*self.volume.borrow()))
                }
                _ => (409, json!({"status": "Failure", "reason": "Conflict", "code": 409})),
            },
            _ if head.uri.to_string().contains("watch=true") => {
                let versions = WatchStream::new(self.volume.subscribe());
                return (
                    200,
                    versions
                        .map(|volume| json!({"type": "MODIFIED", "object": volume}))
                        .boxed(),
                );
            }
            _ if head.uri.path().ends_with("/volumes") => {
                (200, json!({"metadata": {"resourceVersion": "1"}, "items": [current]}))
            }
            _ => (200, json!(current)),
        };
        (code, stream::iter([value]).boxed())
    }
}

#[async_trait::async_trait]
impl Host for Cluster {
    fn address(&self) -> Option<IpAddr> {
        Some([127, 0, 0, 1].into())
    }

    fn node(&self) -> Option<Arc<Node>> {
        Some(Arc::new(self.node.lock().clone()))
    }

    async fn restart_pods(&self, _: &str) -> anyhow::Result<usize> {
        let pods = self.pods.load(Ordering::SeqCst);
        self.restarts.fetch_add(pods, Ordering::SeqCst);
        Ok(pods)
    }
}
