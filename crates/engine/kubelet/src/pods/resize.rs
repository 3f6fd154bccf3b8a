//! In-place pod resize (KEP-1287): allocates the new resources, actuates them, and reports the resize conditions.

use std::io;
use std::time::Duration;

use engenho_cri::RuntimeError;
use engenho_cri::v1::{ContainerState, ContainerStatsFilter};
use engenho_podspec::cgroups::{self, CgroupValues};
use engenho_podspec::resize::{self, Change, MemoryCheck};
use engenho_podspec::{NodeSettings, container_resources, status};
use engenho_sync::try_blocking;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::jiff::Timestamp;

use super::plan::RESIZE;
use super::worker::Worker;
use crate::cgroups::Cgroups;
use crate::clock;

/// Longest wait before a deferred resize is evaluated again, milliseconds.
const DEFERRED_RETRY_MS: u64 = 30_000;
/// Attempts to lower the pod's CPU quota, and the delay between them.
const LOWER_TRIES: u32 = 20;
const LOWER_RETRY: Duration = Duration::from_millis(50);
const PENDING: &str = "PodResizePending";
const IN_PROGRESS: &str = "PodResizeInProgress";

impl Worker {
    /// Allocates the resources in the pod's spec if the node has room, and updates the resize conditions.
    pub(super) fn follow_resize(&mut self) {
        let is_allocated = self.allocate();
        let now = Timestamp::now();
        let before = |kind: &str| {
            let mut conditions = self.status.conditions.iter().flatten();
            conditions.find(|condition| condition.type_ == kind)
        };
        let mut conditions = Vec::new();
        if let Some(pending) = &self.resize_pending {
            conditions.push(status::resize_pending(&self.wanted, pending, before(PENDING), now));
        }
        let is_in_progress = is_allocated || self.resize_error.is_some() || !self.resizes().is_empty();
        if self.end.is_none() && is_in_progress {
            let error = self.resize_error.as_deref().map(|error| ("Error", error));
            let before = before(IN_PROGRESS).filter(|_| !is_allocated);
            conditions.push(status::resize_in_progress(&self.wanted, error, before, now));
        } else if self.end.is_none() && before(IN_PROGRESS).is_some() {
            let message = format!("Pod resize completed: {}", resize::summary(&self.pod));
            self.shared.recorder.normal(&self.pod, "ResizeCompleted", message);
        }
        self.resize = conditions;
    }

    /// Returns whether new resources were allocated.
    fn allocate(&mut self) -> bool {
        if self.end.is_some() || resize::allocated(&self.wanted, &self.granted).is_none() {
            (self.resize_until_ms, self.resize_pending) = (None, None);
            return false;
        }
        if self.resize_until_ms.is_some_and(|until| until > clock::now_ms()) {
            return false;
        }
        let shared = self.shared.clone();
        let views = shared.table.active();
        let others: Vec<&Pod> = views.iter().map(|view| &*view.granted).collect();
        let node = shared.objects.node().borrow().clone().unwrap_or_default();
        if let Err(pending) = resize::decide(&self.wanted, &others, &node, &shared.settings()) {
            if self.resize_pending.as_ref() != Some(&pending) {
                let message = format!("Pod resize {}: {}", pending.reason, pending.message);
                let reason = format!("Resize{}", pending.reason);
                shared.recorder.warning(&self.pod, reason, message);
            }
            self.resize_until_ms = Some(clock::now_ms() + DEFERRED_RETRY_MS);
            self.resize_pending = Some(pending);
            return false;
        }
        (self.resize_until_ms, self.resize_pending, self.resize_error) = (None, None, None);
        self.granted = resize::granted(&self.wanted);
        self.update_allocated();
        self.is_cgroup_stale = true;
        self.went_well(RESIZE);
        true
    }

    /// Returns the running containers whose allocated resources are not actuated yet. The others get theirs when they start.
    pub(super) fn resizes(&self) -> Vec<(&Container, Change)> {
        let mut changes = resize::changes(&self.pod, &self.given);
        changes.retain(|(container, _)| {
            let run = self.observed.last(&container.name);
            run.is_some_and(|run| run.state() == ContainerState::ContainerRunning)
        });
        changes
    }

    /// Actuates the allocated resources. A failure is reported in `PodResizeInProgress` and retried with backoff.
    pub(super) async fn actuate_resize(&mut self) {
        self.is_stale = true;
        match self.try_actuate().await {
            Ok(()) => {
                (self.is_cgroup_stale, self.resize_error) = (false, None);
                self.went_well(RESIZE);
                // The pod may have released resources that a deferred resize needs.
                self.shared.room.notify_one();
                self.shared.tiers.notify_one();
            }
            Err(error) => {
                if self.resize_error.is_none() {
                    self.shared.recorder.warning(&self.pod, "ResizeError", error.clone());
                }
                (self.is_cgroup_stale, self.resize_error) = (true, Some(error));
                self.hold(RESIZE);
            }
        }
    }

    /// The pod's cgroup limits must cover those of its containers at all times: they are raised first and lowered last.
    /// Raising comes before any check that can fail, so that a container that restarts for the resize can start.
    async fn try_actuate(&mut self) -> Result<(), String> {
        let settings = self.shared.settings();
        let name = cgroups::pod_cgroup(&self.pod, &settings);
        let desired = cgroups::pod_values(&self.pod, &settings);
        let (cgroup, values) = (name.clone(), desired.clone());
        let raise = move |groups: &Cgroups| {
            let current = groups.limits(&cgroup)?;
            groups.make(&cgroup, &values.raised_over(&current))?;
            Ok((current, groups.memory_usage(&cgroup)?))
        };
        let (current, usage) = self.with_cgroups(raise).await?;
        let mut in_place = self.resizes();
        in_place.retain(|(_, change)| *change == Change::Update);
        let in_place: Vec<Container> = in_place.into_iter().map(|(container, _)| container.clone()).collect();
        let mut checks = self.container_memory_checks(&in_place).await?;
        checks.splice(0..0, pod_memory_check(&current, &desired, usage));
        resize::check_memory(&checks)?;
        for container in in_place {
            let updated = self.update_container(&container, &settings).await;
            updated.map_err(|error| format!("failed to resize container {:?}: {error}", container.name))?;
        }
        self.with_cgroups(move |groups| lower(groups, &name, &desired)).await
    }

    /// Returns the memory usage of each container whose memory limit is lowered or added.
    async fn container_memory_checks(&self, containers: &[Container]) -> Result<Vec<MemoryCheck>, String> {
        let mut checks = Vec::new();
        for container in containers {
            let limit = resize::lowered_memory_limit(container, &self.given);
            let (Some(limit), Some(run)) = (limit, self.observed.last(&container.name)) else {
                continue;
            };
            let filter = ContainerStatsFilter {
                id: run.status.id.clone(),
                ..ContainerStatsFilter::default()
            };
            let stats = self.shared.runtime.container_stats(Some(filter)).await;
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

    async fn update_container(&mut self, container: &Container, settings: &NodeSettings) -> Result<(), RuntimeError> {
        let resources = container_resources(&self.pod, container, settings);
        let mut runs = self.observed.containers.iter_mut();
        let Some(run) = runs.find(|run| run.name() == container.name) else {
            return Ok(());
        };
        let runtime = &self.shared.runtime;
        runtime.update_container_resources(&run.status.id, resources).await?;
        // `observe` keeps the cached status of a container whose state is unchanged.
        run.status = runtime.container_status(&run.status.id).await?;
        let actuated = container.resources.clone().unwrap_or_default();
        self.given.insert(container.name.clone(), actuated);
        Ok(())
    }

    async fn with_cgroups<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Cgroups) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let groups = self.shared.cgroups.clone();
        let done = try_blocking(move || work(&groups), io::Error::other).await;
        done.map_err(|error| format!("failed to resize the pod cgroup: {error}"))
    }
}

/// Writes the pod's final limits. cgroup v1 refuses a CPU quota below that of a child, and the cgroup of a container that was
/// just killed takes a moment to disappear. Blocks meanwhile.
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
