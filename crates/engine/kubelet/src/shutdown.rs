//! Graceful node shutdown: terminates the node's pods before it powers off, critical pods last.

use std::sync::Arc;
use std::time::Duration;

use engenho_podspec::is_critical;
use engenho_podspec::status::Failure;
use tokio::time::Instant;

use crate::node_state::NodeState;
use crate::pod_cache::PodCache;
use crate::pod_view::PodView;
use crate::pods::plan::Termination;
use crate::pods::{PodWorkers, grace_within};
use crate::status_manager::StatusManager;

/// Interval at which the pods are checked for having terminated.
const POLL: Duration = Duration::from_millis(200);
/// Maximum wait for the final pod statuses to reach the API server.
const STATUS_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Grace periods for graceful node shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShutdownGrace {
    /// Time for all pods (`shutdownGracePeriod`). Zero disables graceful node shutdown.
    pub total: Duration,
    /// The last part of `total`, reserved for critical pods (`shutdownGracePeriodCriticalPods`).
    pub for_critical: Duration,
}

impl Default for ShutdownGrace {
    /// Well within systemd's default stop timeout of 90 s.
    fn default() -> Self {
        Self {
            total: Duration::from_secs(30),
            for_critical: Duration::from_secs(10),
        }
    }
}

/// Runs a graceful node shutdown.
pub(crate) struct ShutdownManager {
    pub workers: Arc<PodWorkers>,
    pub pod_cache: Arc<PodCache>,
    pub node: Arc<NodeState>,
    pub status_manager: Arc<StatusManager>,
    pub grace: ShutdownGrace,
}

impl ShutdownManager {
    /// Terminates the regular pods, then the critical ones. Returns when all have terminated or the time is up.
    pub async fn run(&self) {
        let ShutdownGrace { total, for_critical } = self.grace;
        if total.is_zero() {
            return;
        }
        let began = Instant::now();
        self.node.begin_shutdown();
        self.terminate_pods(began + total.saturating_sub(for_critical), false)
            .await;
        self.terminate_pods(began + total, true).await;
        let deadline = (Instant::now() + STATUS_FLUSH_TIMEOUT).min(began + total);
        while Instant::now() < deadline && !self.status_manager.is_idle() {
            tokio::time::sleep(POLL).await;
        }
    }

    async fn terminate_pods(&self, deadline: Instant, includes_critical: bool) {
        let left_s = deadline.saturating_duration_since(Instant::now()).as_secs();
        for view in self.active_pods(includes_critical) {
            let termination = Termination {
                grace_s: Some(grace_within(&view.pod, left_s)),
                failure: Some(Failure {
                    reason: "Terminated".to_owned(),
                    message: "Pod was terminated in response to imminent node shutdown.".to_owned(),
                    is_disruption: true,
                }),
            };
            self.workers
                .terminate(view.pod.metadata.uid.as_deref().unwrap_or_default(), termination);
        }
        while Instant::now() < deadline && !self.active_pods(includes_critical).is_empty() {
            tokio::time::sleep(POLL).await;
        }
    }

    fn active_pods(&self, includes_critical: bool) -> Vec<Arc<PodView>> {
        let mut views = self.pod_cache.active();
        views.retain(|view| includes_critical || !is_critical(&view.pod));
        views
    }
}
