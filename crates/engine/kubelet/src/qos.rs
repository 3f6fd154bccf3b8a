//! QoS cgroups: the parents of the pod cgroups, whose limits follow the requests of the active pods.

use std::sync::Arc;
use std::time::Duration;

use engenho_podspec::cgroups;
use tokio::sync::Notify;

use crate::blocking;
use crate::cgroups::Cgroups;
use crate::node_state::NodeState;
use crate::pod_cache::PodCache;

/// Minimum interval between updates, because many pods may arrive at once.
const UPDATE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Maintains the `kubepods` cgroup and the cgroups of the QoS classes.
pub(crate) struct QosCgroups {
    cgroups: Cgroups,
    node: Arc<NodeState>,
    pod_cache: Arc<PodCache>,
    is_stale: Notify,
}

impl QosCgroups {
    pub fn new(cgroups: Cgroups, node: Arc<NodeState>, pod_cache: Arc<PodCache>) -> Self {
        Self {
            cgroups,
            node,
            pod_cache,
            is_stale: Notify::new(),
        }
    }

    /// Schedules an update, after a pod was added, resized or released.
    pub fn request_update(&self) {
        self.is_stale.notify_one();
    }

    /// Runs the requested updates until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.is_stale.notified().await;
            self.update().await;
            tokio::time::sleep(UPDATE_INTERVAL_MIN).await;
        }
    }

    /// Creates or updates the cgroups now.
    pub async fn update(&self) {
        let settings = self.node.settings();
        let views = self.pod_cache.active();
        let tiers = cgroups::tiers(views.iter().map(|view| &*view.allocated), &settings);
        let groups = self.cgroups.clone();
        let write = move || tiers.iter().try_for_each(|(name, values)| groups.make(name, values));
        if let Some(Err(error)) = blocking::run("QoS cgroup update", write).await {
            tracing::warn!(%error, "failed to update the QoS cgroups");
        }
    }
}
