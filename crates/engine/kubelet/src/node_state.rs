//! Node-wide state: the node settings, the runtime's name, the Node status report and the shutdown flag.

use std::sync::{Arc, OnceLock};

use engenho_cri::v1::DnsConfig;
use engenho_features::Features;
use engenho_podspec::NodeSettings;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::node_report::NodeStatusReport;

/// The current state of this node.
pub(crate) struct NodeState {
    settings: RwLock<Arc<NodeSettings>>,
    /// Prefix of the container IDs in pod statuses. Set before the first pod worker starts.
    runtime_name: OnceLock<String>,
    status: watch::Sender<Arc<NodeStatusReport>>,
    /// Cancelled when a graceful node shutdown begins.
    shutdown: CancellationToken,
}

impl NodeState {
    pub(crate) fn new(settings: NodeSettings) -> Self {
        Self {
            settings: RwLock::new(Arc::new(settings)),
            runtime_name: OnceLock::new(),
            status: watch::channel(Arc::new(NodeStatusReport::initial())).0,
            shutdown: CancellationToken::new(),
        }
    }

    /// Returns the current node settings.
    pub(crate) fn settings(&self) -> Arc<NodeSettings> {
        Arc::clone(&self.settings.read())
    }

    /// Returns the cluster's Kubernetes version and feature gates.
    pub(crate) fn features(&self) -> Features {
        self.settings.read().features
    }

    /// Returns the name of the Node.
    pub(crate) fn name(&self) -> String {
        self.settings().name.clone()
    }

    /// Replaces the host's resolvers and search domains.
    pub(crate) fn set_host_dns(&self, dns: DnsConfig) {
        Arc::make_mut(&mut self.settings.write()).host_dns = Some(dns);
    }

    /// Returns the name that the container runtime reports, such as `containerd`.
    pub(crate) fn runtime_name(&self) -> &str {
        self.runtime_name.get().map_or("", String::as_str)
    }

    pub(crate) fn is_embedded_runtime(&self) -> bool {
        self.runtime_name() == "engenho"
    }

    /// Returns the scheme of new `containerID`s. Log collectors choose their parser by it, and know only Docker,
    /// containerd and CRI-O. The embedded runtime has containerd's IDs, log format and cgroup names.
    pub(crate) fn container_id_scheme(&self) -> &str {
        match self.is_embedded_runtime() {
            true => "containerd",
            false => self.runtime_name(),
        }
    }

    /// Records the name and version of the container runtime.
    pub(crate) fn set_runtime(&self, name: String, version: &str) {
        self.update_status(|status| &mut status.runtime_version, format!("{name}://{version}"));
        let _ = self.runtime_name.set(name);
    }

    /// Returns the current Node status report.
    pub(crate) fn status(&self) -> Arc<NodeStatusReport> {
        Arc::clone(&self.status.borrow())
    }

    /// Watches the Node status report.
    pub(crate) fn watch_status(&self) -> watch::Receiver<Arc<NodeStatusReport>> {
        self.status.subscribe()
    }

    /// Sets one field of the Node status report, and notifies watchers if its value changed.
    pub(crate) fn update_status<T: PartialEq>(&self, field: fn(&mut NodeStatusReport) -> &mut T, value: T) {
        self.status.send_if_modified(|status| {
            let current = field(Arc::make_mut(status));
            let is_changed = *current != value;
            *current = value;
            is_changed
        });
    }

    /// Marks the node as shutting down. New pods are rejected from now on.
    pub(crate) fn begin_shutdown(&self) {
        self.shutdown.cancel();
    }

    /// Returns true once a graceful node shutdown has begun.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutdown.is_cancelled()
    }

    /// Waits until a graceful node shutdown begins.
    pub(crate) async fn shutdown_begun(&self) {
        self.shutdown.cancelled().await;
    }
}
