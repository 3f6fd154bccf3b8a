//! Shared slot through which the member's other components reach the running kubelet.

use std::sync::Arc;

use engenho_engine::cri::Runtime as PodRuntime;
use engenho_engine::dns::Counters;
use engenho_engine::kubelet::{KubeletHandle, Server};
use engenho_engine::proxy::Proxy;
use parking_lot::RwLock;

/// Handles of the running kubelet and its companions.
#[derive(Clone)]
pub struct KubeletHandles {
    /// The kubelet.
    pub kubelet: KubeletHandle,
    /// The kubelet's HTTP API.
    pub server: Server,
    /// The container runtime.
    pub runtime: Arc<dyn PodRuntime>,
    /// Query counters of the cluster DNS, unless it is disabled.
    pub dns: Option<Arc<Counters>>,
    /// The Service proxy, which also enforces NetworkPolicies.
    pub proxy: Proxy,
}

/// Holds the [`KubeletHandles`] while the kubelet is running.
#[derive(Default)]
pub struct KubeletSlot(RwLock<Option<KubeletHandles>>);

impl KubeletSlot {
    /// Returns the handles, or `None` while the kubelet is not running.
    pub fn get(&self) -> Option<KubeletHandles> {
        self.0.read().clone()
    }

    pub(super) fn set(&self, handles: Option<KubeletHandles>) {
        *self.0.write() = handles;
    }
}
