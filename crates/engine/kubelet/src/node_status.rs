//! The kubelet's part of the Node status: readiness, pressure conditions, images, volumes in use and devices.

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::duration::format_truncated;
use engenho_cri::{Runtime, v1};
use engenho_features::{Feature, KubernetesVersion};
use engenho_mounts::{Volumes, is_in_user_namespace};
use foundation::ordered::Order;
use foundation::tick;
use k8s_openapi::api::core::v1::{ContainerImage, NodeFeatures, NodeRuntimeHandler, NodeRuntimeHandlerFeatures};
use tokio::time::{Instant, sleep_until};

use crate::clock;
use crate::devices::DeviceManager;
use crate::node_state::NodeState;
use crate::pleg::{LastRelist, RELIST_THRESHOLD_MS};

/// Interval of the runtime status check while the node is ready, and while it is not.
const PERIOD: Duration = Duration::from_secs(5);
const PERIOD_UNREADY: Duration = Duration::from_millis(500);
/// The shorter interval of an unready node during the first [`PERIOD`], in which its network usually becomes ready.
const PERIOD_STARTING: Duration = Duration::from_millis(25);
/// Interval of listing images. It is long because there may be many.
const IMAGES_EVERY: Duration = Duration::from_secs(60);
/// Maximum wait for the first PLEG relist.
const FIRST_RELIST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of images in the Node status (largest first), and of names per image.
const IMAGES_MAX: usize = 50;
const NAMES_MAX: usize = 5;
const SHUTTING_DOWN: &str = "node is shutting down";

/// Keeps the [`NodeStatusReport`](crate::node_report::NodeStatusReport) up to date.
#[derive(Clone)]
pub(crate) struct NodeStatusUpdater {
    pub runtime: Arc<dyn Runtime>,
    pub node: Arc<NodeState>,
    pub volumes: Volumes,
    pub devices: Arc<DeviceManager>,
    pub last_relist: Arc<LastRelist>,
}

impl NodeStatusUpdater {
    /// Runs until the future is dropped.
    pub(crate) async fn run(self) {
        let (mut in_use, mut devices) = (self.volumes.in_use(), self.devices.counts());
        let node = &self.node;
        let features = node.features();
        if features.version() > KubernetesVersion::V1_36 && features.enabled(Feature::KubeletInUserNamespace) {
            node.update_status(|report| &mut report.in_user_namespace, Some(is_in_user_namespace()));
        }
        let mut images_due = Instant::now();
        let _ = tokio::time::timeout(FIRST_RELIST_TIMEOUT, self.last_relist.once()).await;
        let started = Instant::now();
        loop {
            if images_due <= Instant::now()
                && let Ok(images) = self.runtime.list_images().await
            {
                images_due = Instant::now() + IMAGES_EVERY;
                node.update_status(|report| &mut report.images, largest_images(images));
            }
            let problem = self.check_readiness().await;
            let period = match problem {
                None => PERIOD,
                Some(_) if started.elapsed() < PERIOD => PERIOD_STARTING,
                Some(_) => PERIOD_UNREADY,
            };
            node.update_status(|report| &mut report.not_ready, problem);
            let next = tick::next_at(period);
            // Changes of volumes and devices are forwarded without another runtime status check.
            loop {
                let volumes = in_use.borrow_and_update().clone();
                node.update_status(|report| &mut report.volumes_in_use, volumes);
                let counts = devices.borrow_and_update().clone();
                node.update_status(|report| &mut report.devices, counts);
                tokio::select! {
                    () = sleep_until(next) => break,
                    () = node.shutdown_begun(), if !self.is_shutdown_reported() => break,
                    Ok(()) = in_use.changed() => {}
                    Ok(()) = devices.changed() => {}
                }
            }
        }
    }

    fn is_shutdown_reported(&self) -> bool {
        let report = self.node.status();
        report
            .not_ready
            .as_ref()
            .is_some_and(|problem| problem.contains(SHUTTING_DOWN))
    }

    /// Checks the runtime's status and records its features. Returns the reason why the node is not ready, if any.
    async fn check_readiness(&self) -> Option<String> {
        let node = &self.node;
        let mut problems = Vec::new();
        match self.runtime.status().await {
            Ok(status) => {
                problems.extend(unready(&status));
                let default = status.runtime_handlers.iter().find(|handler| handler.name.is_empty());
                let features = default.and_then(|handler| handler.features.as_ref());
                let recursive_read_only = features.is_some_and(|features| features.recursive_read_only_mounts);
                let features = status.features.map(|features| NodeFeatures {
                    supplemental_groups_policy: Some(features.supplemental_groups_policy),
                });
                node.update_status(|report| &mut report.recursive_read_only, recursive_read_only);
                node.update_status(|report| &mut report.features, features);
                node.update_status(
                    |report| &mut report.runtime_handlers,
                    handlers(&status.runtime_handlers),
                );
            }
            Err(_) => problems.push("container runtime is down".to_owned()),
        }
        problems.extend(pleg_problem(self.last_relist.get(), clock::now_ms()));
        problems.extend(node.is_shutting_down().then(|| SHUTTING_DOWN.to_owned()));
        match problems.len() {
            0 | 1 => problems.pop(),
            _ => Some(format!("[{}]", problems.join(", "))),
        }
    }
}

/// Returns the "PLEG is not healthy" message if the last successful relist is too old.
pub(crate) fn pleg_problem(seen_ms: u64, now_ms: u64) -> Option<String> {
    if seen_ms == 0 {
        return Some("PLEG is not healthy: pleg has yet to be successful".to_owned());
    }
    let silent_ms = now_ms.saturating_sub(seen_ms);
    (silent_ms > RELIST_THRESHOLD_MS).then(|| {
        let elapsed = format_truncated(Duration::from_millis(silent_ms), Duration::from_secs(1));
        format!("PLEG is not healthy: pleg was last seen active {elapsed} ago; threshold is 3m0s")
    })
}

fn unready(status: &v1::StatusResponse) -> Vec<String> {
    let conditions = status
        .status
        .as_ref()
        .map(|status| status.conditions.as_slice())
        .unwrap_or_default();
    let problem = |name: &str, what: &str| {
        let condition = conditions.iter().find(|condition| condition.r#type == name);
        let (is_true, reason, message) = condition.map_or((false, "", ""), |condition| {
            (condition.status, condition.reason.as_str(), condition.message.as_str())
        });
        (!is_true).then(|| format!("container runtime {what}not ready: {name}=false reason:{reason} message:{message}"))
    };
    let problems = [problem("NetworkReady", "network "), problem("RuntimeReady", "")];
    problems.into_iter().flatten().collect()
}

fn handlers(handlers: &[v1::RuntimeHandler]) -> Vec<NodeRuntimeHandler> {
    let handler = |handler: &v1::RuntimeHandler| NodeRuntimeHandler {
        name: Some(handler.name.clone()),
        features: handler.features.as_ref().map(|features| NodeRuntimeHandlerFeatures {
            recursive_read_only_mounts: Some(features.recursive_read_only_mounts),
            user_namespaces: Some(features.user_namespaces),
        }),
    };
    handlers.iter().map(handler).collect()
}

fn largest_images(mut images: Vec<v1::Image>) -> Vec<ContainerImage> {
    images.order_by_key(|image| std::cmp::Reverse(image.size));
    let image = |image: v1::Image| {
        let mut names: Vec<String> = image.repo_digests;
        names.extend(image.repo_tags);
        names.truncate(NAMES_MAX);
        ContainerImage {
            names: Some(names),
            size_bytes: i64::try_from(image.size).ok(),
        }
    };
    images.into_iter().take(IMAGES_MAX).map(image).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditions(of: &[(&str, bool)]) -> v1::StatusResponse {
        let conditions = of.iter().map(|(name, status)| v1::RuntimeCondition {
            r#type: (*name).to_owned(),
            status: *status,
            reason: "Why".to_owned(),
            message: "because".to_owned(),
        });
        v1::StatusResponse {
            status: Some(v1::RuntimeStatus {
                conditions: conditions.collect(),
            }),
            ..v1::StatusResponse::default()
        }
    }

    #[test]
    fn readiness_requires_runtime_network_and_pleg() {
        assert_eq!(
            unready(&conditions(&[("NetworkReady", true), ("RuntimeReady", true)])),
            [""; 0]
        );
        let expected = "container runtime network not ready: NetworkReady=false reason:Why message:because";
        assert_eq!(
            unready(&conditions(&[("NetworkReady", false), ("RuntimeReady", true)])),
            [expected]
        );
        assert_eq!(unready(&v1::StatusResponse::default()).len(), 2);
        assert_eq!(pleg_problem(1_000, 1_000 + RELIST_THRESHOLD_MS), None);
        assert!(pleg_problem(1_000, 242_000).unwrap().contains("4m1s ago"));
    }

    #[test]
    fn node_status_lists_the_largest_images() {
        let images = (0..60).map(|size| v1::Image {
            size,
            repo_tags: vec!["t".to_owned(); 9],
            ..v1::Image::default()
        });
        let listed = largest_images(images.collect());
        assert_eq!((listed.len(), listed[0].size_bytes), (IMAGES_MAX, Some(59)));
        assert_eq!(listed[0].names.as_ref().map(Vec::len), Some(NAMES_MAX));
    }
}
