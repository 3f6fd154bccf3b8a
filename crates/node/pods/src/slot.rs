//! The parts of the node agent that others on this member ask, while it runs.

use std::sync::Arc;

use engenho_engine::cri::Runtime as PodRuntime;
use engenho_engine::dns::Counters;
use engenho_engine::kubelet::{AgentHandle, Server};
use engenho_engine::proxy::Proxy;
use parking_lot::RwLock;

/// What can be asked.
#[derive(Clone)]
pub struct KubeletHandles {
    /// The agent itself.
    pub kubelet: AgentHandle,
    /// Its HTTP API.
    pub server: Server,
    /// What runs the containers.
    pub runtime: Arc<dyn PodRuntime>,
    /// What its name server counts, unless that is disabled.
    pub dns: Option<Arc<Counters>>,
    /// Its rules for Services and network policies.
    pub proxy: Proxy,
}

/// The agent, once it runs.
#[derive(Default)]
pub struct KubeletSlot(RwLock<Option<KubeletHandles>>);

impl KubeletSlot {
    /// Its parts; `None` while it doesn't run.
    pub fn get(&self) -> Option<KubeletHandles> {
        self.0.read().clone()
    }

    pub(super) fn set(&self, parts: Option<KubeletHandles>) {
        *self.0.write() = parts;
    }
}
