//! The Node authorizer's graph of the objects that each node may read. It is built and updated lazily, when a kubelet's
//! request needs it.

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_authz::NodeGraph;
use engenho_authz::graph::Vertex;
use engenho_store::{Event, EventKind, KeyRange, RangeRequest, Store, Watcher};
use parking_lot::Mutex;
use serde_json::Value;

use crate::base::object::without_managed_fields;

/// The graph's source resources and their key prefixes.
const PARTS: [(Vertex, &str); 5] = [
    (Vertex::Pod, storage_key::PODS),
    (Vertex::Volume, storage_key::PERSISTENT_VOLUMES),
    (Vertex::VolumeAttachment, storage_key::VOLUME_ATTACHMENTS),
    (Vertex::ResourceSlice, storage_key::RESOURCE_SLICES),
    (Vertex::PodCertificateRequest, storage_key::POD_CERTIFICATE_REQUESTS),
];

/// A node graph that catches up with the store before each query.
#[derive(Default)]
pub(super) struct NodeGraphCache {
    state: Mutex<Option<State>>,
}

struct State {
    graph: NodeGraph,
    watchers: Vec<(Vertex, &'static str, Watcher)>,
}

impl NodeGraphCache {
    /// Returns whether the graph has a path from an object to a node.
    pub(crate) fn leads(&self, store: &Arc<Store>, node: &str, from: Vertex, namespace: &str, name: &str) -> bool {
        let mut state = self.state.lock();
        let followed = state.as_mut().is_some_and(|state| state.follow(store));
        if !followed {
            *state = State::read(store);
        }
        state
            .as_ref()
            .is_some_and(|state| state.graph.has_path(node, from, namespace, name))
    }
}

impl State {
    fn read(store: &Arc<Store>) -> Option<Self> {
        let mut state = Self {
            graph: NodeGraph::default(),
            watchers: Vec::new(),
        };
        for (vertex, prefix) in PARTS {
            let read = match store.range(&RangeRequest::new(KeyRange::prefix(prefix))) {
                Ok(read) => read,
                Err(error) => {
                    tracing::error!(%error, prefix, "failed to build Node authorizer graph; denying kubelets access to pod-related objects");
                    return None;
                }
            };
            for kv in &read.kvs {
                set(&mut state.graph, vertex, prefix, &kv.key, Some(&kv.value));
            }
            let watcher = store.watch(KeyRange::prefix(prefix), read.revision).ok()?;
            state.watchers.push((vertex, prefix, watcher));
        }
        Some(state)
    }

    /// Applies new watch events. Returns false if the graph has to be rebuilt.
    fn follow(&mut self, store: &Store) -> bool {
        for (vertex, prefix, watcher) in &mut self.watchers {
            let upto = store.published();
            loop {
                let Ok(batch) = watcher.progress() else { return false };
                for event in &batch.events {
                    take(&mut self.graph, *vertex, prefix, event);
                }
                if batch.revision >= upto {
                    break;
                }
                // The watcher has fallen behind the in-memory history.
                if batch.events.is_empty() {
                    return false;
                }
            }
        }
        true
    }
}

fn take(graph: &mut NodeGraph, vertex: Vertex, prefix: &str, event: &Event) {
    let value = (event.kind == EventKind::Put).then_some(&event.value[..]);
    set(graph, vertex, prefix, &event.key, value);
}

fn set(graph: &mut NodeGraph, vertex: Vertex, prefix: &str, key: &[u8], value: Option<&[u8]>) {
    let Some(rest) = key.strip_prefix(prefix.as_bytes()) else {
        return;
    };
    let rest = String::from_utf8_lossy(rest);
    let (namespace, name) = rest.split_once('/').unwrap_or(("", &rest));
    // An unreadable object has no edges.
    let object: Option<Value> = value.and_then(|value| serde_json::from_slice(&without_managed_fields(value)).ok());
    graph.set(vertex, namespace, name, object.as_ref());
}
