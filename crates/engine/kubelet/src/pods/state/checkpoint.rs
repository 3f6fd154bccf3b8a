//! Writes a pod's checkpoint whenever state that must survive a kubelet restart has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_podspec::resize::ResourceAllocation;
use engenho_podspec::status::is_restarting_all;
use k8s_openapi::api::core::v1::{Pod, PodStatus};

use super::probes::health_from_status;
use super::resize::ResizeState;
use crate::blocking;
use crate::checkpoint::{CheckpointStore, PodCheckpoint};
use crate::devices::{DeviceManager, PodDevices};
use crate::prober::Health;
use crate::user_namespaces::UserNamespaces;

/// Dependencies of [`CheckpointState`].
pub(crate) struct CheckpointDeps {
    pub store: CheckpointStore,
    pub user_namespaces: Arc<UserNamespaces>,
    pub devices: Arc<DeviceManager>,
}

/// Tracks the content of one pod's checkpoint file.
pub(crate) struct CheckpointState {
    deps: Arc<CheckpointDeps>,
    /// `None` until the pod has a checkpoint.
    saved: Option<Fingerprint>,
}

/// The parts of a checkpoint whose change triggers a write.
#[derive(PartialEq)]
struct Fingerprint {
    generation: Option<i64>,
    is_deleted: bool,
    is_restarting_all: bool,
    terminal_phase: Option<String>,
    health: BTreeMap<String, Health>,
    allocated: ResourceAllocation,
    actuated: ResourceAllocation,
    ids: Option<(u32, u32)>,
    devices: PodDevices,
}

impl CheckpointState {
    pub(crate) fn new(deps: Arc<CheckpointDeps>, restored: Option<&PodCheckpoint>) -> Self {
        let saved = restored.map(|checkpoint| {
            let status = checkpoint.pod.status.clone().unwrap_or_default();
            Fingerprint {
                generation: checkpoint.pod.metadata.generation,
                is_deleted: checkpoint.pod.metadata.deletion_timestamp.is_some(),
                is_restarting_all: is_restarting_all(&status),
                terminal_phase: terminal_phase(&status),
                health: health_from_status(&status),
                allocated: checkpoint.granted.clone(),
                actuated: checkpoint.given.clone(),
                ids: checkpoint.ids,
                devices: checkpoint.devices.clone(),
            }
        });
        Self { deps, saved }
    }

    /// Returns true if the saved status has the condition `AllContainersRestarting`.
    pub(crate) fn is_restarting_all(&self) -> bool {
        self.saved.as_ref().is_some_and(|saved| saved.is_restarting_all)
    }

    /// Writes the checkpoint unless it is up to date. A failure is logged, and the next call tries again.
    pub(crate) async fn save(&mut self, uid: &str, desired: &Pod, status: &PodStatus, resize: &ResizeState) {
        let current = Fingerprint {
            generation: desired.metadata.generation,
            is_deleted: desired.metadata.deletion_timestamp.is_some(),
            is_restarting_all: is_restarting_all(status),
            terminal_phase: terminal_phase(status),
            health: health_from_status(status),
            allocated: resize.allocated().clone(),
            actuated: resize.actuated().clone(),
            ids: self
                .deps
                .user_namespaces
                .get(uid)
                .map(|range| (range.first, range.length)),
            devices: self.deps.devices.held(uid),
        };
        if self.saved.as_ref() == Some(&current) {
            return;
        }
        let mut pod = desired.clone();
        pod.status = Some(status.clone());
        let checkpoint = PodCheckpoint {
            pod,
            granted: current.allocated.clone(),
            given: current.actuated.clone(),
            ids: current.ids,
            devices: current.devices.clone(),
        };
        let (store, pod_uid) = (self.deps.store.clone(), uid.to_owned());
        match blocking::run("pod checkpoint write", move || store.save(&pod_uid, &checkpoint)).await {
            Some(Ok(())) => self.saved = Some(current),
            Some(Err(error)) => tracing::warn!(uid, %error, "failed to write pod checkpoint"),
            None => {}
        }
    }
}

fn terminal_phase(status: &PodStatus) -> Option<String> {
    let phase = status.phase.clone();
    phase.filter(|phase| phase == "Succeeded" || phase == "Failed")
}
