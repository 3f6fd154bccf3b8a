//! Graceful node shutdown: stops the node's pods before it powers off, the most important ones last.
//!
//! By default they are suspended, and run again after the next boot. With configured periods they fail, as upstream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_podspec::is_critical;
use k8s_openapi::api::core::v1::Pod;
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
/// The same under a time limit, which the volumes need more.
const LIMITED_STATUS_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Grace periods for graceful node shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShutdownGrace {
    /// Time for all pods (`shutdownGracePeriod`). Zero disables graceful node shutdown.
    pub total: Duration,
    /// The last part of `total`, reserved for critical pods (`shutdownGracePeriodCriticalPods`).
    pub for_critical: Duration,
}

impl ShutdownGrace {
    /// Returns the time for all pods. Periods by priority replace this one.
    pub(crate) fn total_with(self, by_priority: &BTreeMap<i32, Duration>) -> Duration {
        match by_priority.is_empty() {
            true => self.total,
            false => by_priority.values().sum(),
        }
    }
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

/// The pods that are terminated together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Group {
    NotCritical,
    All,
    /// Pods with a priority in this inclusive range.
    Priorities(i32, i32),
}

impl Group {
    fn contains(self, pod: &Pod) -> bool {
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or_default();
        match self {
            Self::NotCritical => !is_critical(pod),
            Self::All => true,
            Self::Priorities(lowest, highest) => (lowest..=highest).contains(&priority),
        }
    }
}

/// Returns the groups in the order of their termination. The first one also has the pods below its priority.
fn priority_groups(periods: &BTreeMap<i32, Duration>) -> Vec<(Group, Duration)> {
    let bounds = periods.keys().skip(1).copied();
    let lowest = std::iter::once(i32::MIN).chain(bounds.clone());
    let highest = bounds.map(|next| next - 1).chain([i32::MAX]);
    let groups = lowest
        .zip(highest)
        .map(|(lowest, highest)| Group::Priorities(lowest, highest));
    groups.zip(periods.values().copied()).collect()
}

/// Runs a graceful node shutdown.
pub(crate) struct ShutdownManager {
    pub workers: Arc<PodWorkers>,
    pub pod_cache: Arc<PodCache>,
    pub node: Arc<NodeState>,
    pub status_manager: Arc<StatusManager>,
    pub grace: ShutdownGrace,
    /// Grace periods by lowest pod priority. If not empty, they replace `grace`.
    pub by_priority: BTreeMap<i32, Duration>,
    /// True if pods fail instead of being suspended. `by_priority` implies it.
    pub fails_pods: bool,
}

impl ShutdownManager {
    /// Terminates the pods group by group. Returns when all have terminated or the time is up.
    ///
    /// `limit` replaces the default time, and shortens configured periods in proportion.
    pub(crate) async fn run(&self, limit: Option<Duration>) {
        let configured = self.grace.total_with(&self.by_priority);
        if configured.is_zero() {
            return;
        }
        let total = match limit {
            Some(limit) if self.suspends() => limit,
            limit => limit.map_or(configured, |limit| limit.min(configured)),
        };
        let scaled = |period: Duration| period.mul_f64(total.div_duration_f64(configured));
        let began = Instant::now();
        if self.suspends() {
            self.workers.defer_rejections();
        }
        self.node.begin_shutdown();
        if self.by_priority.is_empty() {
            let has_critical = self.active_pods(Group::All).iter().any(|view| is_critical(&view.pod));
            let for_regular = match limit {
                Some(_) if !has_critical => total,
                _ => total.saturating_sub(scaled(self.grace.for_critical)),
            };
            self.terminate_pods(for_regular.saturating_sub(began.elapsed()), Group::NotCritical)
                .await;
            self.terminate_pods(total.saturating_sub(began.elapsed()), Group::All)
                .await;
        }
        for (group, period) in priority_groups(&self.by_priority) {
            self.terminate_pods(scaled(period), group).await;
        }
        let flush_timeout = limit.map_or(STATUS_FLUSH_TIMEOUT, |_| LIMITED_STATUS_FLUSH_TIMEOUT);
        let deadline = (Instant::now() + flush_timeout).min(began + total);
        while Instant::now() < deadline && !self.status_manager.is_idle() {
            tokio::time::sleep(POLL).await;
        }
    }

    fn suspends(&self) -> bool {
        !self.fails_pods && self.by_priority.is_empty()
    }

    async fn terminate_pods(&self, period: Duration, group: Group) {
        let (deadline, left_s) = (Instant::now() + period, period.as_secs());
        for view in self.active_pods(group) {
            let (uid, grace_s) = (view.uid(), grace_within(&view.pod, left_s));
            if !self.suspends() {
                self.workers.terminate(uid, Termination::for_shutdown(grace_s));
            } else if view.is_terminating {
                let sooner = Termination {
                    grace_s: Some(grace_s),
                    failure: None,
                };
                self.workers.terminate(uid, sooner);
            } else {
                self.workers.suspend(uid, grace_s);
            }
        }
        while Instant::now() < deadline && !self.active_pods(group).is_empty() {
            tokio::time::sleep(POLL).await;
        }
    }

    fn active_pods(&self, group: Group) -> Vec<Arc<PodView>> {
        let mut views = self.pod_cache.active();
        views.retain(|view| group.contains(&view.pod) && !self.workers.is_suspended(view.uid()));
        views
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_groups_cover_every_priority_lowest_first() {
        let [low, middle, high] = [30, 20, 10].map(Duration::from_secs);
        assert_eq!(
            priority_groups(&BTreeMap::from([(1000, high), (0, low), (10, middle)])),
            [
                (Group::Priorities(i32::MIN, 9), low),
                (Group::Priorities(10, 999), middle),
                (Group::Priorities(1000, i32::MAX), high)
            ]
        );
        assert!(priority_groups(&BTreeMap::new()).is_empty());
    }
}
