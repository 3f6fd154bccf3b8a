//! The mounted volumes of one pod, and the decision to set them up again after a pod update.

use std::sync::Arc;
use std::time::Instant;

use engenho_mounts::{PodVolumes, SetUpError, Volumes};
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;

use crate::clock;
use crate::metrics::Metrics;

/// The volume state of one pod.
pub(crate) struct VolumeState {
    manager: Volumes,
    metrics: Arc<Metrics>,
    /// The mounted volumes, and the version of the pod that they were set up for.
    mounted: Option<(Arc<PodVolumes>, Arc<Pod>)>,
    /// Earliest time of the next refresh after a failed one, in milliseconds since the Unix epoch.
    refresh_at_ms: u64,
}

impl VolumeState {
    pub(crate) fn new(manager: Volumes, metrics: Arc<Metrics>) -> Self {
        Self {
            manager,
            metrics,
            mounted: None,
            refresh_at_ms: 0,
        }
    }

    /// Returns the volumes, if they are mounted.
    pub(crate) fn mounted(&self) -> Option<&PodVolumes> {
        self.mounted.as_ref().map(|(volumes, _)| &**volumes)
    }

    /// Returns the supplemental groups that the volumes require.
    pub(crate) fn supplemental_groups(&self) -> &[i64] {
        match self.mounted() {
            Some(volumes) => &volumes.supplemental_groups,
            None => &[],
        }
    }

    /// Returns one attempt to set up the pod's volumes. Pass its result to [`VolumeState::set_mounted`]. Cancel-safe.
    pub(crate) fn set_up(&self, pod: Arc<Pod>) -> BoxFuture<'static, Result<Arc<PodVolumes>, SetUpError>> {
        let (manager, metrics) = (self.manager.clone(), self.metrics.clone());
        Box::pin(async move {
            let began = Instant::now();
            let mounted = manager.set_up(&pod).await;
            metrics.storage_called("volume_mount", began, mounted.is_ok());
            mounted
        })
    }

    /// Records the volumes that were set up for this version of the pod.
    pub(crate) fn set_mounted(&mut self, volumes: Arc<PodVolumes>, pod: Arc<Pod>) {
        self.mounted = Some((volumes, pod));
    }

    /// Records that the volumes were torn down.
    pub(crate) fn set_unmounted(&mut self) {
        self.mounted = None;
    }

    /// Returns true if the mounted volumes must be set up again for this version of the pod: downward API files show
    /// its labels and annotations, and new ephemeral containers may use further volumes.
    pub(crate) fn needs_refresh(&self, pod: &Arc<Pod>) -> bool {
        let Some((_, mounted_for)) = &self.mounted else {
            return false;
        };
        let (old, new) = (&mounted_for.metadata, &pod.metadata);
        let is_same = Arc::ptr_eq(mounted_for, pod)
            || (old.generation, &old.labels, &old.annotations) == (new.generation, &new.labels, &new.annotations);
        !is_same && self.refresh_at_ms <= clock::now_ms()
    }

    /// Postpones the next refresh after a failed one.
    pub(crate) fn delay_refresh(&mut self, delay_ms: u64) {
        self.refresh_at_ms = clock::now_ms() + delay_ms;
    }
}
