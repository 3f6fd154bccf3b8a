//! In-place pod resize (KEP-1287): allocates the new resources, actuates them, and reports the resize conditions.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::v1::{ContainerState, ContainerStatsFilter};
use engenho_cri::{Runtime, RuntimeError};
use engenho_features::KubernetesVersion;
use engenho_podspec::cgroups::{self, CgroupValues};
use engenho_podspec::resize::{self, Change, MemoryCheck, POD_LEVEL, ResourceAllocation};
use engenho_podspec::{NodeSettings, container_resources, status};
use foundation::ordered::Order;
use foundation::sync::try_blocking;
use k8s_openapi::api::core::v1::{Container, Node, Pod, PodCondition, PodStatus};
use k8s_openapi::jiff::Timestamp;
use tokio::sync::{Notify, watch};

use super::RuntimeState;
use crate::cgroups::Cgroups;
use crate::checkpoint::PodCheckpoint;
use crate::clock;
use crate::events::Recorder;
use crate::node_state::NodeState;
use crate::pod_cache::PodCache;
use crate::pod_view::PodView;
use crate::pods::runtime_status::RuntimeStatus;
use crate::qos::QosCgroups;

/// Longest wait before a deferred resize is evaluated again, in milliseconds.
const DEFERRED_RETRY_MS: u64 = 30_000;
/// Attempts to lower the pod's CPU quota, and the delay between them.
const LOWER_TRIES: u32 = 20;
const LOWER_RETRY: Duration = Duration::from_millis(50);
const PENDING: &str = "PodResizePending";
const IN_PROGRESS: &str = "PodResizeInProgress";

/// Dependencies of [`ResizeState`].
pub(crate) struct ResizeDeps {
    pub runtime: Arc<dyn Runtime>,
    pub node: Arc<NodeState>,
    pub node_object: watch::Receiver<Option<Arc<Node>>>,
    pub recorder: Recorder,
    pub pod_cache: Arc<PodCache>,
    pub cgroups: Cgroups,
    pub qos: Arc<QosCgroups>,
    /// Notified when a pod frees resources, to retry the deferred resizes.
    pub capacity_freed: Arc<Notify>,
}

impl ResizeDeps {
    /// Returns the allocation that results from admitting the pod's current spec.
    fn granted(&self, pod: &Pod) -> ResourceAllocation {
        resize::complete(resize::granted(pod), pod, self.node.features())
    }

    /// Returns the message of a resize Event, or `None` before Kubernetes 1.36, where each Event has its own form.
    fn event_message(&self, stage: &str, pod: &Pod, error: Option<&str>) -> Option<String> {
        (self.node.features().version() >= KubernetesVersion::V1_36).then(|| resize::event_message(stage, pod, error))
    }

    /// Returns the UIDs of the pods with a pending resize, in upstream's retry order.
    pub(crate) fn pending_pods(&self) -> Vec<String> {
        let pending = |view: &Arc<PodView>| {
            let status = view.pod.status.as_ref();
            let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
            let found = conditions.find(|one| one.type_ == PENDING)?;
            let since = found.last_transition_time.as_ref().map_or(0, |time| time.0.as_second());
            let order = resize::order(&view.pod, &self.granted(&view.allocated), since);
            Some((order, view.pod.metadata.uid.clone()?))
        };
        let mut pods: Vec<_> = self.pod_cache.all().iter().filter_map(pending).collect();
        pods.order();
        pods.into_iter().map(|(_, uid)| uid).collect()
    }
}

/// The resources of one pod on their way from desired (the spec) to allocated to actuated.
pub(crate) struct ResizeState {
    deps: Arc<ResizeDeps>,
    /// The resources that the node has admitted, by container.
    allocated: ResourceAllocation,
    /// The resources that the runtime has applied, by container.
    actuated: ResourceAllocation,
    /// The PodResizePending and PodResizeInProgress conditions.
    conditions: Vec<PodCondition>,
    /// The reason why the desired resources are not allocated.
    pending: Option<resize::Pending>,
    /// Time of the next evaluation of a pending resize, in milliseconds since the Unix epoch.
    retry_at_ms: Option<u64>,
    /// The error of the last attempt to actuate the allocated resources.
    error: Option<String>,
    /// True if the pod's cgroup may not have the limits of the allocated resources yet.
    is_cgroup_stale: bool,
}

impl ResizeState {
    /// Restores the state from a checkpoint. Without one, the desired resources count as allocated and actuated.
    pub(crate) fn new(deps: Arc<ResizeDeps>, desired: &Pod, checkpoint: Option<&PodCheckpoint>) -> Self {
        let [allocated, actuated] = match checkpoint {
            Some(saved) => [&saved.granted, &saved.given]
                .map(|resources| resize::complete(resources.clone(), &saved.pod, deps.node.features())),
            None => [deps.granted(desired), deps.granted(desired)],
        };
        let mut conditions = desired
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        let is_cgroup_stale = actuated != allocated || conditions.any(|one| one.type_ == IN_PROGRESS);
        Self {
            deps,
            allocated,
            actuated,
            conditions: Vec::new(),
            pending: None,
            retry_at_ms: None,
            error: None,
            is_cgroup_stale,
        }
    }

    pub(crate) fn allocated(&self) -> &ResourceAllocation {
        &self.allocated
    }

    pub(crate) fn actuated(&self) -> &ResourceAllocation {
        &self.actuated
    }

    pub(crate) fn conditions(&self) -> &[PodCondition] {
        &self.conditions
    }

    pub(crate) fn retry_at_ms(&self) -> Option<u64> {
        self.retry_at_ms
    }

    pub(crate) fn is_cgroup_stale(&self) -> bool {
        self.is_cgroup_stale
    }

    /// Makes the next sync evaluate a pending resize again.
    pub(crate) fn retry_now(&mut self) {
        self.retry_at_ms = None;
    }

    /// Returns `desired` with the allocated resources in place of its own.
    pub(crate) fn allocated_pod(&self, desired: &Arc<Pod>) -> Arc<Pod> {
        resize::allocated(desired, &self.allocated).map_or_else(|| desired.clone(), Arc::new)
    }

    /// Records that the runtime has applied a container's resources.
    pub(crate) fn set_actuated(&mut self, pod: &Pod, container: &Container) {
        resize::set_actuated(&mut self.actuated, pod, container);
    }

    /// Allocates the desired resources if they fit on the node. Returns true if the allocation changed.
    pub(crate) fn allocate(&mut self, desired: &Pod, is_terminating: bool) -> bool {
        if is_terminating || resize::allocated(desired, &self.allocated).is_none() {
            (self.retry_at_ms, self.pending) = (None, None);
            return false;
        }
        if self.retry_at_ms.is_some_and(|until| until > clock::now_ms()) {
            return false;
        }
        let views = self.deps.pod_cache.active();
        let others: Vec<&Pod> = views.iter().map(|view| &*view.allocated).collect();
        let node = self.deps.node_object.borrow().clone().unwrap_or_default();
        if let Err(pending) = resize::decide(desired, &others, &node, &self.deps.node.settings()) {
            if self.pending.as_ref() != Some(&pending) {
                let message = self.deps.event_message(pending.reason, desired, Some(&pending.message));
                let message = message.unwrap_or_else(|| format!("Pod resize {}: {}", pending.reason, pending.message));
                let reason = format!("Resize{}", pending.reason);
                self.deps.recorder.warning(desired, reason, message);
            }
            self.retry_at_ms = Some(clock::now_ms() + DEFERRED_RETRY_MS);
            self.pending = Some(pending);
            return false;
        }
        (self.retry_at_ms, self.pending, self.error) = (None, None, None);
        self.allocated = self.deps.granted(desired);
        if let Some(message) = self.deps.event_message("started", desired, None) {
            self.deps.recorder.normal(desired, "ResizeStarted", message);
        }
        self.is_cgroup_stale = true;
        true
    }

    /// Recomputes the resize conditions. `pod` has the allocated resources, and `is_newly_allocated` is the result of
    /// [`ResizeState::allocate`] in this sync.
    pub(crate) fn update_conditions(
        &mut self,
        desired: &Pod,
        pod: &Pod,
        previous: &PodStatus,
        runtime: &RuntimeStatus,
        is_newly_allocated: bool,
        is_terminating: bool,
    ) {
        let now = Timestamp::now();
        let before = |kind: &str| {
            let mut conditions = previous.conditions.iter().flatten();
            conditions.find(|condition| condition.type_ == kind)
        };
        let mut conditions = Vec::new();
        if let Some(pending) = &self.pending {
            conditions.push(status::resize_pending(desired, pending, before(PENDING), now));
        }
        let is_pod_level_stale = self.is_cgroup_stale && self.allocated.get(POD_LEVEL) != self.actuated.get(POD_LEVEL);
        let is_in_progress =
            is_newly_allocated || is_pod_level_stale || self.error.is_some() || !self.changes(pod, runtime).is_empty();
        if !is_terminating && is_in_progress {
            let error = self.error.as_deref().map(|error| ("Error", error));
            let before = before(IN_PROGRESS).filter(|_| !is_newly_allocated);
            conditions.push(status::resize_in_progress(desired, error, before, now));
        } else if !is_terminating && before(IN_PROGRESS).is_some() {
            let message = self.deps.event_message("completed", pod, None);
            let message = message.unwrap_or_else(|| format!("Pod resize completed: {}", resize::summary(pod)));
            self.deps.recorder.normal(pod, "ResizeCompleted", message);
        }
        self.conditions = conditions;
    }

    /// Returns the running containers whose allocated resources are not actuated yet. The others get theirs when they
    /// start.
    pub(crate) fn changes<'p>(&self, pod: &'p Pod, runtime: &RuntimeStatus) -> Vec<(&'p Container, Change)> {
        let mut changes = resize::changes(pod, &self.actuated);
        changes.retain(|(container, _)| {
            let instance = runtime.last(&container.name);
            instance.is_some_and(|instance| instance.state() == ContainerState::ContainerRunning)
        });
        changes
    }

    /// Actuates the allocated resources. Returns false after a failure, which `PodResizeInProgress` then reports.
    pub(crate) async fn actuate(&mut self, pod: &Pod, runtime: &mut RuntimeState) -> bool {
        runtime.invalidate();
        match self.try_actuate(pod, runtime).await {
            Ok(()) => {
                (self.is_cgroup_stale, self.error) = (false, None);
                if let Some(resources) = self.allocated.get(POD_LEVEL) {
                    self.actuated.insert(POD_LEVEL.to_owned(), resources.clone());
                }
                // The pod may have released resources that a deferred resize needs.
                self.deps.capacity_freed.notify_one();
                self.deps.qos.request_update();
                true
            }
            Err(error) => {
                if self.error.is_none() {
                    let message = self.deps.event_message("error", pod, Some(&error));
                    self.deps
                        .recorder
                        .warning(pod, "ResizeError", message.unwrap_or_else(|| error.clone()));
                }
                (self.is_cgroup_stale, self.error) = (true, Some(error));
                false
            }
        }
    }

    /// The pod's cgroup limits must cover those of its containers at all times: they are raised first and lowered last.
    /// Raising comes before any check that can fail, so that a container that restarts for the resize can start.
    async fn try_actuate(&mut self, pod: &Pod, runtime: &mut RuntimeState) -> Result<(), String> {
        let settings = self.deps.node.settings();
        let name = cgroups::pod_cgroup(pod, &settings);
        let desired = cgroups::pod_values(pod, &settings);
        let (cgroup, values) = (name.clone(), desired.clone());
        let required = cgroups::required_controllers(pod, &settings);
        let raise = move |groups: &Cgroups| {
            let current = groups.limits(&cgroup)?;
            groups.make(&cgroup, &values.raised_over(&current))?;
            groups.require(&cgroup, &required)?;
            Ok((current, groups.memory_usage(&cgroup)?))
        };
        let (current, usage) = self.with_cgroups(raise).await?;
        let mut in_place = self.changes(pod, runtime.status());
        in_place.retain(|(_, change)| *change == Change::Update);
        let in_place: Vec<Container> = in_place.into_iter().map(|(container, _)| container.clone()).collect();
        let mut checks = self.container_memory_checks(&in_place, runtime.status()).await?;
        checks.splice(0..0, pod_memory_check(&current, &desired, usage));
        resize::check_memory(&checks)?;
        for container in in_place {
            let updated = self.update_container(pod, &container, &settings, runtime).await;
            updated.map_err(|error| format!("failed to resize container {:?}: {error}", container.name))?;
        }
        self.with_cgroups(move |groups| lower(groups, &name, &desired)).await
    }

    /// Returns the memory usage of each container whose memory limit is lowered or added.
    async fn container_memory_checks(
        &self,
        containers: &[Container],
        runtime: &RuntimeStatus,
    ) -> Result<Vec<MemoryCheck>, String> {
        let mut checks = Vec::new();
        for container in containers {
            let limit = resize::lowered_memory_limit(container, &self.actuated);
            let (Some(limit), Some(instance)) = (limit, runtime.last(&container.name)) else {
                continue;
            };
            let filter = ContainerStatsFilter {
                id: instance.status.id.clone(),
                ..ContainerStatsFilter::default()
            };
            let stats = self.deps.runtime.container_stats(Some(filter)).await;
            let unreadable = |error| format!("failed to read memory usage of container {:?}: {error}", container.name);
            let usage = stats.map_err(unreadable)?.into_iter().find_map(|stats| {
                let memory = stats.memory?;
                Some(memory.usage_bytes.or(memory.working_set_bytes)?.value)
            });
            checks.push(MemoryCheck {
                container: Some(container.name.clone()),
                limit_bytes: limit,
                usage_bytes: usage,
            });
        }
        Ok(checks)
    }

    async fn update_container(
        &mut self,
        pod: &Pod,
        container: &Container,
        settings: &NodeSettings,
        runtime: &mut RuntimeState,
    ) -> Result<(), RuntimeError> {
        let resources = container_resources(pod, container, settings);
        let Some(instance) = runtime.status().last(&container.name) else {
            return Ok(());
        };
        let id = instance.status.id.clone();
        self.deps.runtime.update_container_resources(&id, resources).await?;
        runtime.refresh_container(&id).await?;
        self.set_actuated(pod, container);
        Ok(())
    }

    async fn with_cgroups<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Cgroups) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let groups = self.deps.cgroups.clone();
        let done = try_blocking(move || work(&groups), io::Error::other).await;
        done.map_err(|error| format!("failed to resize the pod cgroup: {error}"))
    }
}

/// Writes the pod's final limits. cgroup v1 refuses a CPU quota below that of a child, and the cgroup of a container
/// that was just killed takes a moment to disappear. Blocks meanwhile.
fn lower(groups: &Cgroups, name: &str, values: &CgroupValues) -> io::Result<()> {
    for _ in 1..LOWER_TRIES {
        match groups.make(name, values) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => std::thread::sleep(LOWER_RETRY),
            result => return result,
        }
    }
    groups.make(name, values)
}

/// Returns the check for the pod's own memory limit, if that is lowered or added.
fn pod_memory_check(current: &CgroupValues, desired: &CgroupValues, usage_bytes: Option<u64>) -> Option<MemoryCheck> {
    let (before, limit_bytes) = (current.memory_bytes?, desired.memory_bytes?);
    (before < 0 || limit_bytes < before).then_some(MemoryCheck {
        container: None,
        limit_bytes,
        usage_bytes,
    })
}
