//! Generates a pod's API status, and publishes it to the status manager and the pod cache.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use engenho_features::Feature;
use engenho_podspec::AdmissionError;
use engenho_podspec::status::{self, pod_status};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::jiff::Timestamp;

use super::{Inbox, ProbeState, ResizeState, RestartState, RuntimeState, TerminationState};
use crate::clock;
use crate::devices::DeviceManager;
use crate::dra::Dra;
use crate::metrics::Metrics;
use crate::node_state::NodeState;
use crate::pod_cache::{PodCache, is_terminal};
use crate::pod_view::{ContainerView, PodView};
use crate::pods::runtime_status::ContainerInstance;
use crate::prober::{Health, ProbeResult};
use crate::status_manager::StatusManager;

/// After the kubelet restarts a container, statuses are coalesced for this long, in milliseconds. It is upstream's
/// relist period: a client that changes a pod and reads it back sees the status from before the restart.
const RESTART_COALESCE_MS: u64 = 1_000;

/// Dependencies of [`StatusState`].
pub(crate) struct StatusDeps {
    pub node: Arc<NodeState>,
    pub metrics: Arc<Metrics>,
    pub manager: Arc<StatusManager>,
    pub pod_cache: Arc<PodCache>,
    pub dra: Arc<Dra>,
    pub devices: Arc<DeviceManager>,
}

/// The state from which a pod status is generated.
pub(crate) struct StatusInput<'a> {
    pub uid: &'a str,
    /// The pod from its source.
    pub desired: &'a Arc<Pod>,
    /// The pod with its allocated resources.
    pub pod: &'a Arc<Pod>,
    pub inbox: &'a Inbox,
    pub runtime: &'a RuntimeState,
    pub restarts: &'a RestartState,
    pub probes: &'a ProbeState,
    pub resize: &'a ResizeState,
    pub termination: &'a TerminationState,
}

/// The API status of one pod.
pub(crate) struct StatusState {
    deps: Arc<StatusDeps>,
    /// The status that was generated last.
    current: PodStatus,
    /// True if the status is terminal and is no longer regenerated.
    is_final: bool,
    /// Statuses are coalesced until this time, in milliseconds since the Unix epoch.
    coalesce_until_ms: u64,
    first_seen: Instant,
    /// True once the deletion of the pod from the API server has been queued.
    is_deletion_queued: bool,
}

impl StatusState {
    /// Starts from the status that the pod already has.
    pub(crate) fn new(deps: Arc<StatusDeps>, pod: &Pod) -> Self {
        Self {
            deps,
            current: pod.status.clone().unwrap_or_default(),
            is_final: is_terminal(pod),
            coalesce_until_ms: 0,
            first_seen: Instant::now(),
            is_deletion_queued: false,
        }
    }

    /// Returns the status that was generated last.
    pub(crate) fn current(&self) -> &PodStatus {
        &self.current
    }

    /// Returns `status.startTime`, in milliseconds since the Unix epoch.
    pub(crate) fn start_time_ms(&self) -> Option<u64> {
        self.current.start_time.as_ref().map(clock::unix_ms)
    }

    /// Returns true while the containers have to be removed for `RestartAllContainers`.
    pub(crate) fn is_restarting_all(&self) -> bool {
        !self.is_final && status::is_restarting_all(&self.current)
    }

    /// Returns the restart count of a container that `RestartAllContainers` has removed, and 0 for any other.
    pub(crate) fn removed_restart_count(&self, name: &str) -> u32 {
        let lists = [&self.current.container_statuses, &self.current.init_container_statuses];
        let mut all = lists.into_iter().flatten().flatten();
        let found = all.find(|one| one.name == name && status::was_removed_for_restart(one));
        found
            .and_then(|one| u32::try_from(one.restart_count).ok())
            .unwrap_or_default()
    }

    /// Returns true if the final status is that of an evicted pod.
    pub(crate) fn is_evicted(&self) -> bool {
        self.is_final && self.current.reason.as_deref() == Some("Evicted")
    }

    /// Regenerates the status, queues it for the API server if it changed, and updates the pod cache.
    pub(crate) fn publish(&mut self, input: &StatusInput<'_>) {
        // After a kubelet restart, keep the old status until the runtime has been read: its containers are not gone.
        let is_unobserved = !input.runtime.is_known() && self.current.container_statuses.is_some();
        let status = if self.is_final || is_unobserved {
            self.current.clone()
        } else {
            self.delay_terminal_phase(input.uid, self.with_device_health(input, self.generate(input)))
        };
        let is_changed = status != self.current;
        if is_changed {
            self.deps.metrics.count_terminations(&self.current, &status);
            let is_running = |status: &PodStatus| status.phase.as_deref() == Some("Running");
            if is_running(&status) && !is_running(&self.current) && !input.probes.was_running() {
                self.deps.metrics.started_in(self.first_seen.elapsed());
            }
            // The name of a deleted pod may already belong to its successor.
            if !input.inbox.is_removed() {
                let not_before_ms = if input.termination.is_terminating() {
                    0
                } else {
                    self.coalesce_until_ms
                };
                self.deps
                    .manager
                    .set_after(input.desired, status.clone(), not_before_ms);
            }
            self.current = status;
        }
        self.update_pod_cache(input, is_changed);
    }

    fn generate(&self, input: &StatusInput<'_>) -> PodStatus {
        let node = &self.deps.node;
        let settings = node.settings();
        let health = input.probes.health();
        let results = |of: fn(&Health) -> Option<ProbeResult>| -> BTreeMap<String, bool> {
            let known = health.iter().filter_map(|(id, health)| Some((id.clone(), of(health)?)));
            known.map(|(id, result)| (id, result == ProbeResult::Success)).collect()
        };
        let observed = input.runtime.status();
        // A container whose postStart hook is running has not started yet.
        let instances = observed.containers.iter();
        let instances = instances.filter(|instance| !input.probes.is_in_post_start(instance));
        let mut instances: Vec<&ContainerInstance> = instances.collect();
        input.restarts.mask_restarts(&mut instances);
        let instances = instances.into_iter();
        let termination = input.termination.get();
        pod_status(&status::Observed {
            pod: input.pod,
            node: &settings,
            runtime: node.container_id_scheme(),
            sandboxes: &observed.sandboxes,
            containers: instances
                .map(|instance| (instance.sandbox.as_str(), &instance.status))
                .collect(),
            messages: input.runtime.termination_messages(),
            failures: input.restarts.waiting(),
            started: &results(|health| health.startup),
            ready: &results(|health| health.readiness),
            given: input.resize.actuated(),
            recursive_read_only: node.status().recursive_read_only,
            previous: Some(&self.current),
            failure: termination.and_then(|termination| termination.failure.as_ref()),
            resize: input.resize.conditions(),
            is_finished: termination.is_some() && !observed.is_alive(),
            now: Timestamp::now(),
        })
    }

    /// Sets `allocatedResourcesStatus`. The last health stays after the devices are released, since it may explain why
    /// the pod failed.
    fn with_device_health(&self, input: &StatusInput<'_>, mut status: PodStatus) -> PodStatus {
        if !self.deps.node.features().enabled(Feature::ResourceHealthStatus) {
            return status;
        }
        for own in status.container_statuses.iter_mut().flatten() {
            let mut health = self.deps.devices.health(input.uid, &own.name);
            let mut containers = input.pod.spec.iter().flat_map(|spec| &spec.containers);
            if let Some(container) = containers.find(|container| container.name == own.name) {
                health.extend(self.deps.dra.health(input.uid, container));
            }
            own.allocated_resources_status = if health.is_empty() {
                let mut previous = self.current.container_statuses.iter().flatten();
                previous
                    .find(|old| old.name == own.name)
                    .and_then(|old| old.allocated_resources_status.clone())
            } else {
                Some(health)
            };
        }
        status
    }

    /// Holds back a terminal phase until the pod's claims are unprepared. The claim controller deallocates the claims
    /// of a terminal pod, and the scheduler would give their devices to another one.
    fn delay_terminal_phase(&self, uid: &str, mut status: PodStatus) -> PodStatus {
        let is_terminal = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        if is_terminal && self.deps.dra.has_claims(uid) {
            status.phase = Some(self.current.phase.clone().unwrap_or_else(|| "Pending".to_owned()));
            status.reason.clone_from(&self.current.reason);
            status.message.clone_from(&self.current.message);
        }
        status
    }

    fn update_pod_cache(&self, input: &StatusInput<'_>, is_status_changed: bool) {
        let observed = input.runtime.status();
        let containers: Vec<ContainerView> = observed.containers.iter().map(container_view).collect();
        let is_terminating = input.termination.is_terminating();
        let is_cached = self.deps.pod_cache.get(input.uid).is_some_and(|view| {
            view.containers == containers
                && Arc::ptr_eq(&view.allocated, input.pod)
                && view.is_terminating == is_terminating
        });
        if is_cached && !is_status_changed {
            return;
        }
        let mut pod = Pod::clone(input.desired);
        pod.status = Some(self.current.clone());
        let view = PodView {
            pod: Arc::new(pod),
            sandbox: observed.ready().map(|sandbox| sandbox.id.clone()),
            containers,
            allocated: input.pod.clone(),
            is_terminating,
        };
        self.deps.pod_cache.set(input.uid, view);
    }

    /// Sets and queues the final status of a pod that failed admission.
    pub(crate) fn reject(&mut self, desired: &Arc<Pod>, pod: &Pod, rejection: &AdmissionError) {
        let status = status::refused(pod, rejection, Timestamp::now());
        self.deps.manager.set(desired, status.clone());
        self.current = status;
        self.is_final = true;
    }

    /// Queues the current status again if another writer has changed it in `desired`.
    pub(crate) fn reconcile(&self, desired: &Arc<Pod>) {
        self.deps.manager.compare(desired, desired, &self.current);
    }

    /// Delays the next status writes, after the kubelet has restarted a container.
    pub(crate) fn coalesce_after_restart(&mut self) {
        self.coalesce_until_ms = clock::now_ms() + RESTART_COALESCE_MS;
    }

    /// Makes the current status the final one.
    pub(crate) fn finalize(&mut self) {
        self.is_final = true;
    }

    /// Queues the deletion of the terminated pod from the API server, once.
    pub(crate) fn delete_pod(&mut self, desired: &Arc<Pod>) {
        if !self.is_deletion_queued {
            self.is_deletion_queued = true;
            self.deps.manager.delete(desired);
        }
    }

    /// Removes the pod from the status manager and the pod cache.
    pub(crate) fn forget(&self, uid: &str) {
        self.deps.manager.forget(uid);
        self.deps.pod_cache.remove(uid);
    }
}

fn container_view(instance: &ContainerInstance) -> ContainerView {
    ContainerView {
        name: instance.name().to_owned(),
        id: instance.status.id.clone(),
        attempt: instance.attempt(),
        state: instance.state(),
        log: PathBuf::from(&instance.status.log_path),
    }
}
