//! Shared slot through which the member's other components reach the running kubelet.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use engenho_client::WatchGroup;
use engenho_cni::PodRoutes;
use engenho_cri::Runtime as PodRuntime;
use engenho_dns::Counters;
use engenho_kubelet::{KubeletHandle, Server};
use engenho_proxy::{Avoided, Proxy, Reserved};
use engenho_volume_agent::Agent;
use ipnet::IpNet;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::{ComponentMetrics, EncryptionSetting};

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

/// The cluster's addresses, which are known once the kubelet starts.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterNetwork {
    /// The cluster DNS address, if this node serves it.
    pub dns: Option<IpAddr>,
    /// The Service CIDRs.
    pub services: Vec<IpNet>,
}

/// Holds the [`KubeletHandles`] while the kubelet is running, and the state that outlives its restarts.
#[derive(Default)]
pub struct KubeletSlot {
    handles: RwLock<Option<KubeletHandles>>,
    /// The lock on this host's network namespace, once it is taken.
    claim: Mutex<Option<UnixDatagram>>,
    network: Mutex<ClusterNetwork>,
    reserved: watch::Sender<Arc<Reserved>>,
    volume_agent: Mutex<Weak<Agent>>,
    component_metrics: Mutex<Option<Weak<dyn ComponentMetrics>>>,
    is_separated: Mutex<Option<bool>>,
    pub(super) no_quorum: crate::no_quorum::State,
    watches: WatchGroup,
    avoided: watch::Sender<Arc<Avoided>>,
    routes: Mutex<Arc<PodRoutes>>,
    is_container: AtomicBool,
    pub(super) encryption: watch::Sender<EncryptionSetting>,
    /// The pod CIDRs to which the path probes are being lost.
    pub(super) suspects: watch::Sender<BTreeSet<IpNet>>,
}

impl KubeletSlot {
    /// Returns the handles, or `None` while the kubelet is not running.
    pub fn get(&self) -> Option<KubeletHandles> {
        self.handles.read().clone()
    }

    pub(super) fn set(&self, handles: Option<KubeletHandles>) {
        *self.handles.write() = handles;
    }

    /// Sets whether the member is a container's main process. Call it before the volume agent starts.
    pub fn set_container(&self, is_container: bool) {
        self.is_container.store(is_container, Ordering::Relaxed);
    }

    /// Sets the value of `--pod-encryption`. Call it before the kubelet starts, and at each change.
    pub fn set_encryption(&self, setting: EncryptionSetting) {
        self.encryption
            .send_if_modified(|before| std::mem::replace(before, setting) != setting);
    }

    pub(super) fn is_container(&self) -> bool {
        self.is_container.load(Ordering::Relaxed)
    }

    /// Sets the source of the components' metrics. Call it before the kubelet starts.
    pub fn set_component_metrics(&self, source: Weak<dyn ComponentMetrics>) {
        *self.component_metrics.lock() = Some(source);
    }

    pub(super) fn component_metrics(&self) -> Option<Arc<dyn ComponentMetrics>> {
        self.component_metrics.lock().as_ref()?.upgrade()
    }

    /// Subscribes to the correction of EndpointSlices, which exists while the pods' readiness cannot be recorded.
    pub fn slice_amendment(&self) -> watch::Receiver<engenho_dns::SliceAmendment> {
        self.no_quorum.amendment.subscribe()
    }

    /// Returns the group of this member's API watches.
    pub fn watches(&self) -> &WatchGroup {
        &self.watches
    }

    /// Subscribes to the addresses that this node's Service rules and gateway avoid.
    pub fn avoided(&self) -> watch::Receiver<Arc<Avoided>> {
        self.avoided.subscribe()
    }

    pub(super) fn set_avoided(&self, avoided: Avoided) {
        if **self.avoided.borrow() != avoided {
            self.avoided.send_replace(Arc::new(avoided));
        }
    }

    /// Returns the pod network's last known routes. They stay in the kernel while the kubelet restarts.
    pub(super) fn routes(&self) -> Arc<PodRoutes> {
        Arc::clone(&self.routes.lock())
    }

    pub(super) fn set_routes(&self, routes: Arc<PodRoutes>) {
        *self.routes.lock() = routes;
    }

    /// Returns the volume agent, while it is running.
    pub fn volume_agent(&self) -> Option<Arc<Agent>> {
        self.volume_agent.lock().upgrade()
    }

    pub(super) fn set_volume_agent(&self, agent: &Arc<Agent>) {
        *self.volume_agent.lock() = Arc::downgrade(agent);
    }

    /// Makes this member the only one that runs pods in its network namespace, unless it already is.
    pub(super) fn claim(&self) -> anyhow::Result<()> {
        let mut claim = self.claim.lock();
        if claim.is_none() {
            *claim = Some(crate::node_settings::claim()?);
        }
        Ok(())
    }

    pub(super) fn cluster_network(&self) -> ClusterNetwork {
        self.network.lock().clone()
    }

    pub(super) fn set_cluster_network(&self, network: ClusterNetwork) {
        *self.network.lock() = network;
    }

    /// Returns whether NAT or a firewall separates this node from another member, or `None` until that is known.
    pub(super) fn is_separated(&self) -> Option<bool> {
        *self.is_separated.lock()
    }

    pub(super) fn set_separated(&self, is_separated: bool) {
        *self.is_separated.lock() = Some(is_separated);
    }

    pub(super) fn reserved(&self) -> watch::Receiver<Arc<Reserved>> {
        self.reserved.subscribe()
    }

    /// Publishes the reserved ports. Returns whether they have changed.
    pub(super) fn set_reserved(&self, reserved: Reserved) -> bool {
        let is_changed = **self.reserved.borrow() != reserved;
        if is_changed {
            self.reserved.send_replace(Arc::new(reserved));
        }
        is_changed
    }
}
