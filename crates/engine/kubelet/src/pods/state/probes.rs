//! Selects the containers of a pod to probe, and carries probe results over a kubelet restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_cri::v1::ContainerState;
use engenho_podspec::NodeSettings;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tokio::sync::Notify;

use crate::pods::containers;
use crate::pods::runtime_status::{ContainerInstance, RuntimeStatus};
use crate::prober::{Context, Health, ProbeResult, ProbedContainer, Prober};

/// The probes of one pod.
pub(crate) struct ProbeState {
    prober: Prober,
    /// Results for the containers that were running when the worker started, by container ID.
    restored: BTreeMap<String, Health>,
    /// ID of the container whose postStart hook is running. It is neither probed nor reported as running yet.
    in_post_start: Option<String>,
}

impl ProbeState {
    /// Restores the results from the pod's last `status`. `wake` is notified when a result changes.
    pub(crate) fn new(context: Arc<Context>, wake: Arc<Notify>, status: &PodStatus) -> Self {
        Self {
            prober: Prober::new(context, wake),
            restored: health_from_status(status),
            in_post_start: None,
        }
    }

    /// Returns the probe results by container ID.
    pub(crate) fn health(&self) -> BTreeMap<String, Health> {
        self.prober.health()
    }

    /// Returns true if the pod already had running containers when the worker started.
    pub(crate) fn was_running(&self) -> bool {
        !self.restored.is_empty()
    }

    /// Sets or clears the ID of the container whose postStart hook is running.
    pub(crate) fn set_in_post_start(&mut self, id: Option<String>) {
        self.in_post_start = id;
    }

    /// Returns true while the container's postStart hook is running.
    pub(crate) fn is_in_post_start(&self, instance: &ContainerInstance) -> bool {
        self.in_post_start.as_ref() == Some(&instance.status.id)
    }

    /// Starts probing the running containers, and stops probing all others.
    pub(crate) fn sync(&mut self, pod: &Arc<Pod>, status: &RuntimeStatus, settings: &NodeSettings) {
        let running = status.containers.iter().filter(|instance| {
            instance.state() == ContainerState::ContainerRunning && !self.is_in_post_start(instance)
        });
        let probed = running.filter_map(|instance| {
            let found = containers::find(pod, instance.name())?;
            let container = &found.container;
            let has_probes = container.startup_probe.is_some()
                || container.liveness_probe.is_some()
                || container.readiness_probe.is_some();
            has_probes.then(|| ProbedContainer {
                id: instance.status.id.clone(),
                container: found.container.clone(),
                path: found.path,
                started_ms: u64::try_from(instance.status.started_at / 1_000_000).unwrap_or_default(),
                before: self.restored.get(&instance.status.id).copied(),
            })
        });
        let probed: Vec<ProbedContainer> = probed.collect();
        let own = status.addresses();
        let own = own.iter().filter_map(|ip| ip.parse().ok()).collect::<Vec<_>>();
        let address = settings.sorted(&own).first().or(settings.addresses.first()).copied();
        self.prober.set_containers(pod, address, probed);
    }

    /// Stops the startup and liveness probes of a terminating pod.
    pub(crate) fn stop_startup_and_liveness(&mut self) {
        self.prober.stop_startup_and_liveness();
    }
}

/// Derives the probe results of the running containers from a pod status, by container ID.
pub(super) fn health_from_status(status: &PodStatus) -> BTreeMap<String, Health> {
    let lists = [&status.container_statuses, &status.init_container_statuses];
    let running = lists.into_iter().flatten().flatten().filter(|one| {
        let state = one.state.as_ref();
        state.is_some_and(|state| state.running.is_some())
    });
    let health = running.filter_map(|one| {
        let id = one.container_id.as_ref()?.rsplit('/').next()?.to_owned();
        let readiness = if one.ready {
            ProbeResult::Success
        } else {
            ProbeResult::Failure
        };
        let health = Health {
            startup: (one.started == Some(true)).then_some(ProbeResult::Success),
            liveness: None,
            readiness: Some(readiness),
        };
        Some((id, health))
    });
    health.collect()
}
