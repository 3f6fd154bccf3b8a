//! Pod cleanup: releases the node resources of a terminated pod, and deletes the files of a removed one.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use engenho_mounts::Volumes;
use engenho_podspec::{POD_NAME, POD_NAMESPACE, cgroups};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::Notify;

use super::runtime_status::RuntimeStatus;
use crate::api_objects::ApiObjects;
use crate::cgroups::Cgroups;
use crate::checkpoint::CheckpointStore;
use crate::devices::DeviceManager;
use crate::dra::Dra;
use crate::images::ImageManager;
use crate::logs::last::{self, KeptPod, LastLogs, Run};
use crate::metrics::Metrics;
use crate::node_state::NodeState;
use crate::qos::QosCgroups;
use crate::user_namespaces::UserNamespaces;
use crate::{blocking, clock};

/// The steps of cleaning up a pod. Each can be repeated after a failure.
pub(crate) struct PodCleanup {
    pub node: Arc<NodeState>,
    pub metrics: Arc<Metrics>,
    pub volumes: Volumes,
    pub devices: Arc<DeviceManager>,
    pub dra: Arc<Dra>,
    pub cgroups: Cgroups,
    pub qos: Arc<QosCgroups>,
    /// Notified to retry the deferred resizes of other pods.
    pub capacity_freed: Arc<Notify>,
    pub images: Arc<ImageManager>,
    pub user_namespaces: Arc<UserNamespaces>,
    pub checkpoints: CheckpointStore,
    /// The directory that has one subdirectory per pod UID.
    pub pods_dir: PathBuf,
    /// Directory of the container log symlinks.
    pub log_links: Option<PathBuf>,
    pub last_logs: Arc<LastLogs>,
    pub objects: Arc<ApiObjects>,
}

impl PodCleanup {
    /// Releases a stopped pod's ResourceClaims, volumes, cgroup and devices, in that order. Cancel-safe.
    pub(super) async fn release(&self, uid: &str) -> Result<(), String> {
        // The QoS class of an orphaned pod is unknown, so try the cgroup of each class.
        let names = cgroups::possible_cgroups(uid, &self.node.settings());
        self.dra.unprepare(uid).await.map_err(|error| error.to_string())?;
        let began = Instant::now();
        let unmounted = self.volumes.tear_down(uid).await;
        self.metrics.storage_called("volume_unmount", began, unmounted.is_ok());
        unmounted.map_err(|error| error.to_string())?;
        let timer = self
            .metrics
            .cgroup_seconds
            .with_label_values(&["destroy"])
            .start_timer();
        let groups = self.cgroups.clone();
        let remove = move || names.iter().try_for_each(|name| groups.remove(name));
        let removed = blocking::run("pod cgroup removal", remove).await;
        timer.observe_duration();
        removed.unwrap_or(Ok(())).map_err(|error| error.to_string())?;
        self.devices.release(uid);
        self.capacity_freed.notify_one();
        self.qos.request_update();
        Ok(())
    }

    /// Keeps the end of a stopped pod's logs. A failure is only logged, because it must not hold up the pod's removal.
    pub(super) async fn keep_last_log(&self, pod: &Pod, status: &RuntimeStatus) {
        let runs = Vec::from_iter(status.containers.iter().map(|instance| Run {
            container: instance.name().to_owned(),
            restart_count: instance.attempt(),
            exit_code: instance.status.exit_code,
            reason: instance.status.reason.clone(),
            log: PathBuf::from(&instance.status.log_path),
        }));
        let Some(first) = status.containers.first() else { return };
        let text = blocking::run("last log read", move || last::collect(&runs)).await;
        let Some(text) = text.filter(|text| !text.is_empty()) else {
            return;
        };
        // The object of an orphaned pod may have only a UID.
        let label = |key: &str| first.status.labels.get(key).cloned();
        let metadata = pod.metadata.clone();
        let kept = KeptPod {
            namespace: metadata.namespace.or_else(|| label(POD_NAMESPACE)).unwrap_or_default(),
            namespace_uid: self.objects.namespace_uid(pod).await,
            name: metadata.name.or_else(|| label(POD_NAME)).unwrap_or_default(),
            uid: metadata.uid.unwrap_or_default(),
            kept_ms: clock::now_ms(),
        };
        let last_logs = self.last_logs.clone();
        if let Some(Err(error)) = blocking::run("last log write", move || last_logs.keep(kept, &text)).await {
            tracing::warn!(uid = pod.metadata.uid, %error, "failed to keep the last log of a pod");
        }
    }

    /// Deletes a removed pod's logs, checkpoint and directory, then its image pull back-off and user namespace range.
    pub(super) async fn remove(&self, uid: &str, log_dir: PathBuf) -> Result<(), String> {
        // These directories belong to the pod alone and contain no volumes.
        let dirs = [log_dir, self.pods_dir.join(uid).join("containers")];
        let (checkpoints, pod_uid) = (self.checkpoints.clone(), uid.to_owned());
        let links = self.log_links.clone();
        let removing = tokio::task::spawn_blocking(move || {
            for path in dirs {
                match std::fs::remove_dir_all(&path) {
                    Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                        return Err(format!("{}: {error}", path.display()));
                    }
                    _ => {}
                }
            }
            // Housekeeping repeats this, and logs a failure.
            let _ = links.as_deref().map(crate::logs::remove_dead_links);
            checkpoints.remove(&pod_uid).map_err(|error| error.to_string())
        });
        removing.await.map_err(|error| error.to_string())??;
        self.volumes
            .remove_pod_dir(uid)
            .await
            .map_err(|error| error.to_string())?;
        self.images.forget(uid);
        self.user_namespaces.release(uid);
        Ok(())
    }
}
