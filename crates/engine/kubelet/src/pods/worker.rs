//! The pod worker: the sync loop of one pod (upstream's `SyncPod`, `SyncTerminatingPod` and `SyncTerminatedPod`).
//!
//! Each sync refreshes the runtime status, applies the latest pod update, publishes the pod status, and executes the
//! actions from `plan`. This file has only the order of those steps and the handling of interruptions.

mod remount;
mod restart_all;
mod suspend;
mod terminate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_cri::{RuntimeError, v1};
use engenho_features::Feature;
use engenho_podspec::{AdmissionError, NodeSettings, PodContext, check_update_features, is_sidecar, sandbox_config};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;

use super::containers::{self, PodContainer};
use super::deadline::Deadline;
use super::deps::WorkerDeps;
use super::kill::{KillRequest, pod_grace_s};
use super::plan::{self, Action, ContainerIndex, KillReason, MOUNT, RESIZE, SANDBOX, SyncInput};
use super::runtime_status::{self, ContainerInstance};
use super::sandbox::SandboxError;
use super::start::{self, ConfigInput, StartError};
use super::state::{
    CheckpointState, Inbox, InterruptOn, ProbeState, RETRY_MS_MAX, Received, ResizeState, RestartState, Retries,
    RuntimeState, StartSpan, StatusInput, StatusState, TerminationState, VolumeState,
};
use super::update::{PodUpdate, Wakeup};
use crate::checkpoint::PodCheckpoint;
use crate::clock;
use crate::images::{ImageRequest, LocalImage};

/// Maximum time between two refreshes of an idle pod's runtime status, in milliseconds.
const RESYNC_MS: u64 = 60_000;
/// Delay after the runtime status could not be read, in milliseconds.
const RUNTIME_RETRY_MS: u64 = 1_000;
/// Interval at which a pod that needs devices checks whether a removed pod has released them.
const DEVICES_POLL: Duration = Duration::from_millis(250);
/// Maximum time for which it does so.
const DEVICES_WAIT_MAX: Duration = Duration::from_secs(120);

/// Syncs one pod.
pub(super) struct PodWorker {
    deps: Arc<WorkerDeps>,
    inbox: Inbox,
    uid: String,
    /// The pod from the API server or from its manifest.
    desired: Arc<Pod>,
    /// The pod with its allocated resources. Everything except writes to the API server uses this one.
    pod: Arc<Pod>,
    runtime: RuntimeState,
    volumes: VolumeState,
    restarts: RestartState,
    retries: Retries,
    probes: ProbeState,
    resize: ResizeState,
    termination: TerminationState,
    status: StatusState,
    checkpoint: CheckpointState,
    start_span: StartSpan,
    /// IDs of the containers that were running when the pod was suspended.
    interrupted: BTreeSet<String>,
    /// The cause for which the last log was kept.
    last_log: Option<terminate::PodEnd>,
}

/// The worker's next step after a sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Sync again at once.
    Sync,
    /// Wait for an update or a wake-up, at most until this time.
    Wait(Option<u64>),
    /// The pod is cleaned up, so the worker exits.
    Exit,
}

impl PodWorker {
    /// Creates a worker and publishes the pod at once, so that the admission of the next pod counts its resources.
    pub(crate) fn new(
        deps: Arc<WorkerDeps>,
        mut updates: watch::Receiver<PodUpdate>,
        wakeup: Arc<Wakeup>,
        checkpoint: Option<PodCheckpoint>,
    ) -> Self {
        let first = updates.borrow_and_update().clone();
        let desired = first.pod;
        let start_span = StartSpan::new(&desired, first.is_removed);
        let status = StatusState::new(deps.status.clone(), &desired);
        // A static pod comes without a status, so only its checkpoint has the probe results.
        let keeps_status = !deps
            .node
            .features()
            .enabled(Feature::ChangeContainerStatusOnKubeletRestart);
        let saved = checkpoint.as_ref().filter(|_| keeps_status && desired.status.is_none());
        let probed = saved
            .and_then(|saved| saved.pod.status.as_ref())
            .unwrap_or(status.current());
        let mut worker = Self {
            uid: desired.metadata.uid.clone().unwrap_or_default(),
            pod: desired.clone(),
            runtime: RuntimeState::new(deps.runtime.clone()),
            volumes: VolumeState::new(deps.volumes.clone(), deps.metrics.clone()),
            restarts: RestartState::new(deps.restart_delay_max),
            retries: Retries::default(),
            probes: ProbeState::new(deps.prober.clone(), wakeup.notify.clone(), probed),
            resize: ResizeState::new(deps.resize.clone(), &desired, checkpoint.as_ref()),
            termination: TerminationState::default(),
            checkpoint: CheckpointState::new(deps.checkpoint.clone(), checkpoint.as_ref()),
            inbox: Inbox::new(updates, wakeup, deps.stop.clone()),
            status,
            start_span,
            interrupted: BTreeSet::new(),
            last_log: None,
            desired,
            deps,
        };
        worker.apply_update(true);
        worker.publish();
        worker
    }

    /// Syncs the pod until it is cleaned up or the kubelet stops.
    pub(crate) async fn run(mut self) {
        self.allocate_devices().await;
        while !self.deps.stop.is_cancelled() {
            let timer = self
                .deps
                .metrics
                .worker_seconds
                .with_label_values(&["sync"])
                .start_timer();
            let synced = self.sync().await;
            timer.observe_duration();
            let next = match synced {
                Ok(next) => next,
                Err(error) => {
                    tracing::debug!(uid = self.uid, %error, "failed to get pod status from the container runtime");
                    self.runtime.invalidate();
                    Next::Wait(Some(clock::now_ms() + RUNTIME_RETRY_MS))
                }
            };
            match next {
                Next::Sync => {}
                Next::Wait(until_ms) => self.wait(until_ms).await,
                Next::Exit => return,
            }
        }
    }

    async fn sync(&mut self) -> Result<Next, RuntimeError> {
        if self.inbox.wakeup().take_runtime_changed() {
            self.runtime.invalidate();
        }
        let is_capacity_freed = self.inbox.wakeup().take_capacity_freed();
        if is_capacity_freed {
            self.resize.retry_now();
        }
        if self.runtime.is_stale() {
            self.refresh().await?;
        }
        self.restarts.end_restarts();
        if self.inbox.has_update() {
            self.apply_update(false);
        }
        if let Some(grace_s) = self.inbox.suspend_grace_s()
            && !self.termination.is_terminating()
        {
            return Box::pin(self.suspend(grace_s)).await;
        }
        if let Some(driver) = self.inbox.wakeup().remount()
            && !self.termination.is_terminating()
        {
            return Ok(Box::pin(self.remount(&driver)).await);
        }
        self.refresh_volumes().await;
        self.sync_resize();
        self.publish();
        if is_capacity_freed {
            self.inbox.wakeup().resize_evaluated.notify_waiters();
        }
        // A restarted kubelet must neither take the removed containers for lost, nor remove their successors.
        if self.status.is_restarting_all() != self.checkpoint.is_restarting_all() {
            self.save_checkpoint().await;
        }
        let actions = self.plan();
        Ok(self.execute(actions).await)
    }

    /// Refreshes the runtime status, and probes the containers that are running now.
    async fn refresh(&mut self) -> Result<(), RuntimeError> {
        self.runtime.refresh(&self.uid).await?;
        self.probes
            .sync(&self.pod, self.runtime.status(), &self.deps.node.settings());
        if self.termination.is_terminating() {
            self.probes.stop_startup_and_liveness();
        }
        Ok(())
    }

    /// Adopts the latest pod update.
    fn apply_update(&mut self, is_first: bool) {
        let update = self.inbox.take_update();
        if is_first || !Arc::ptr_eq(&update.pod, &self.desired) {
            if update.pod.metadata.generation != self.desired.metadata.generation {
                // Steps that failed may succeed with the new spec.
                self.retries.retry_now();
                self.resize.retry_now();
                self.deps.starter.images.forget(&self.uid);
                if let Some(event) = check_update_features(&self.desired, &update.pod, self.deps.node.features()) {
                    self.deps.recorder.warning(&update.pod, event.reason, event.message);
                }
            }
            self.desired = update.pod.clone();
            self.update_allocated_pod();
            if !is_first && !update.is_removed {
                self.status.reconcile(&self.desired);
            }
        }
        if let Some(rejection) = &update.rejection
            && !self.termination.is_terminating()
        {
            self.reject(rejection);
        }
        if update.requires_termination() {
            self.terminate(update.termination.unwrap_or_default());
        }
    }

    /// Recomputes the pod with its allocated resources. A container with a new image or new resources loses its
    /// back-off.
    fn update_allocated_pod(&mut self) {
        let pod = self.resize.allocated_pod(&self.desired);
        self.restarts.reset_changed(&self.pod, &pod);
        self.pod = pod;
    }

    /// Allocates the resources in the pod's spec if they fit on the node, and updates the resize conditions.
    fn sync_resize(&mut self) {
        let is_terminating = self.termination.is_terminating();
        let is_newly_allocated = self.resize.allocate(&self.desired, is_terminating);
        if is_newly_allocated {
            self.update_allocated_pod();
            self.retries.reset(RESIZE);
        }
        self.resize.update_conditions(
            &self.desired,
            &self.pod,
            self.status.current(),
            self.runtime.status(),
            is_newly_allocated,
            is_terminating,
        );
    }

    /// Generates and publishes the pod status.
    fn publish(&mut self) {
        self.status.publish(&StatusInput {
            uid: &self.uid,
            desired: &self.desired,
            pod: &self.pod,
            inbox: &self.inbox,
            runtime: &self.runtime,
            restarts: &self.restarts,
            probes: &self.probes,
            resize: &self.resize,
            termination: &self.termination,
        });
        self.start_span
            .update(self.status.current(), self.termination.is_terminating());
    }

    async fn save_checkpoint(&mut self) {
        self.checkpoint
            .save(&self.uid, &self.desired, self.status.current(), &self.resize)
            .await;
    }

    fn plan(&self) -> Vec<Action> {
        let resized = self.resize.changes(&self.pod, self.runtime.status()).into_iter();
        let resized = resized
            .map(|(container, change)| (container.name.clone(), change))
            .collect();
        plan::plan(&SyncInput {
            pod: &self.pod,
            features: self.deps.node.features(),
            is_restarting_all: self.status.is_restarting_all(),
            runtime: self.runtime.status(),
            is_mounted: self.volumes.mounted().is_some(),
            is_stopped: self.termination.is_stopped(),
            holds_resources: !self.termination.is_released(),
            termination: self.termination.get(),
            started_ms: self.status.start_time_ms(),
            health: &self.probes.health(),
            changed: &self.runtime.changed_containers(&self.pod),
            resized: &resized,
            is_cgroup_stale: self.resize.is_cgroup_stale(),
            backoff: self.restarts.backoff(),
            retry_at_ms: self.retries.retry_at_ms(),
            now_ms: clock::now_ms(),
        })
    }

    /// Executes a plan in order. A failed step sets its retry time, which the next plan respects.
    async fn execute(&mut self, actions: Vec<Action>) -> Next {
        let mut until_ms: Option<u64> = None;
        let mut has_acted = false;
        let starts = actions.iter().filter_map(|action| match action {
            Action::Start { part, .. } => Some(*part),
            _ => None,
        });
        let starts: BTreeSet<ContainerIndex> = starts.collect();
        // Containers that were killed and are not started again yet.
        let mut restarting = BTreeSet::new();
        for action in actions {
            let wait = match action {
                Action::Wait { until_ms } => Some(until_ms),
                Action::BackOff { part, until_ms } => {
                    self.report_back_off(part, until_ms);
                    Some(until_ms)
                }
                _ => None,
            };
            if let Some(wait) = wait {
                until_ms = Some(until_ms.map_or(wait, |until| until.min(wait)));
                continue;
            }
            has_acted = true;
            let continues = match action {
                Action::Mount => self.mount_volumes().await,
                Action::Sandbox { attempt, is_change } => self.create_sandbox(attempt, is_change).await,
                Action::Kill {
                    id,
                    part,
                    reason,
                    message,
                } => {
                    if starts.contains(&part) {
                        restarting.insert(part);
                        if let Some(instance) = self.runtime.instance(&id) {
                            self.restarts.begin_restart(instance.clone());
                        }
                    }
                    self.kill_container(&id, part, reason, message).await
                }
                Action::Start { .. } if !Box::pin(self.confirm_volumes()).await => false,
                Action::Start {
                    part,
                    attempt,
                    ended_ms,
                } => {
                    let continues = self.start_container(part, attempt, ended_ms).await;
                    if restarting.remove(&part) {
                        self.status.coalesce_after_restart();
                    }
                    continues
                }
                Action::Resize => {
                    if self.resize.actuate(&self.pod, &mut self.runtime).await {
                        self.retries.reset(RESIZE);
                    } else {
                        self.retries.failed(RESIZE);
                    }
                    true
                }
                Action::RestartAll(ids) => {
                    Box::pin(self.restart_all(&ids)).await;
                    false
                }
                Action::Terminate(termination) => {
                    self.terminate(termination);
                    false
                }
                Action::Stop => {
                    self.kill_pod().await;
                    false
                }
                Action::Release => {
                    self.release().await;
                    false
                }
                Action::Finish => return self.finish().await,
                Action::Wait { .. } | Action::BackOff { .. } => true,
            };
            // A pod update does not split a restart: the next plan would apply the restart policy to the killed
            // container.
            let is_outdated =
                self.inbox.has_update() && (restarting.is_empty() || self.is_interrupted(InterruptOn::Termination));
            if !continues || is_outdated {
                return Next::Sync;
            }
        }
        if has_acted {
            return Next::Sync;
        }
        self.save_checkpoint().await;
        self.runtime.collect_garbage(self.status.is_evicted()).await;
        Next::Wait(until_ms.into_iter().chain(self.resize.retry_at_ms()).min())
    }

    /// Waits for a pod update, a wake-up, `until_ms`, the active deadline or the periodic resync.
    async fn wait(&mut self, until_ms: Option<u64>) {
        let deadline = plan::deadline_ms(&self.pod, self.status.start_time_ms());
        let deadline = deadline.filter(|_| !self.termination.is_terminating() && !self.inbox.wakeup().is_suspended());
        let resync = clock::now_ms() + RESYNC_MS;
        let next = [until_ms, deadline].into_iter().flatten().fold(resync, u64::min);
        if self.inbox.wait(next).await && next == resync {
            self.runtime.invalidate();
        }
    }

    /// Awaits a long operation, and keeps the status of the pod's other containers up to date meanwhile. Returns `None`
    /// if a pod update or the kubelet's stop interrupts it.
    async fn interruptible<T: Send>(
        &mut self,
        on: InterruptOn,
        operation: impl Future<Output = T> + Send,
    ) -> Option<T> {
        let mut operation = Box::pin(operation);
        let mut has_update = false;
        let done = loop {
            let received = tokio::select! {
                biased;
                done = &mut operation => break Some(done),
                received = self.inbox.receive() => received,
            };
            match received {
                Received::Stop => break None,
                Received::Update => {
                    has_update = true;
                    if self.is_interrupted(on) {
                        break None;
                    }
                }
                Received::Wakeup => {
                    if self.inbox.wakeup().take_runtime_changed() && self.refresh().await.is_err() {
                        self.runtime.invalidate();
                    }
                    self.publish();
                }
            }
        };
        if has_update {
            // The update was only inspected, so the next sync still has to apply it.
            self.inbox.mark_unread();
        }
        done
    }

    fn is_interrupted(&self, on: InterruptOn) -> bool {
        self.inbox.interrupts(on, &self.desired, &self.termination)
    }

    /// Returns the pod together with the node settings, its user namespace and the groups of its volumes.
    fn context<'a>(&'a self, settings: &'a NodeSettings) -> PodContext<'a> {
        PodContext {
            pod: &self.pod,
            node: settings,
            ids: self.deps.user_namespaces.allocate(&self.pod),
            groups: self.volumes.supplemental_groups(),
            passes_cdi_annotations: false,
        }
    }
}

// Starting the pod. A step that returns `bool` returns true if the rest of the plan can be executed.
impl PodWorker {
    /// Allocates the pod's device plugin devices, before anything of it starts.
    async fn allocate_devices(&mut self) {
        if self.termination.is_terminating() {
            return;
        }
        let (deps, pod) = (self.deps.clone(), self.pod.clone());
        let allocating = async {
            let began = Instant::now();
            loop {
                // The scheduler counts the devices of a pod as free once that pod is gone from the API.
                let removed = deps.status.pod_cache.removed();
                let is_releasing = removed.iter().any(|uid| !deps.devices.held(uid).is_empty());
                match deps.devices.allocate(&pod).await {
                    Err(_) if is_releasing && began.elapsed() < DEVICES_WAIT_MAX => {
                        tokio::time::sleep(DEVICES_POLL).await
                    }
                    allocated => return allocated,
                }
            }
        };
        match self.interruptible(InterruptOn::Termination, allocating).await {
            // A restarted kubelet must not give the devices to another pod.
            Some(Ok(true)) => self.save_checkpoint().await,
            Some(Ok(false)) | None => {}
            Some(Err(problem)) => self.reject(&AdmissionError {
                reason: "UnexpectedAdmissionError".to_owned(),
                message: format!("Allocate failed due to {problem}, which is unexpected"),
                shortages: Vec::new(),
            }),
        }
    }

    async fn mount_volumes(&mut self) -> bool {
        let setting_up = self.volumes.set_up(self.pod.clone());
        match self.interruptible(InterruptOn::Termination, setting_up).await {
            None => false,
            Some(Ok(volumes)) => {
                self.volumes.set_mounted(volumes, self.pod.clone());
                self.retries.reset(MOUNT);
                true
            }
            Some(Err(error)) => {
                for failure in error.failures {
                    if failure.rejects_pod() && !self.runtime.status().is_alive() {
                        self.reject(&AdmissionError {
                            reason: failure.reason.to_owned(),
                            message: failure.message,
                            shortages: Vec::new(),
                        });
                        return false;
                    }
                    self.deps.recorder.warning(&self.pod, failure.reason, failure.message);
                }
                self.retries.failed(MOUNT);
                false
            }
        }
    }

    /// Sets up the mounted volumes again after a pod update.
    async fn refresh_volumes(&mut self) {
        if self.termination.is_terminating() || !self.volumes.needs_refresh(&self.pod) {
            return;
        }
        if !self.mount_volumes().await {
            self.retries.reset(MOUNT);
            self.volumes.delay_refresh(RETRY_MS_MAX);
        }
    }

    async fn create_sandbox(&mut self, attempt: u32, is_change: bool) -> bool {
        match Box::pin(self.try_create_sandbox(attempt, is_change)).await {
            Ok(Some(())) => {
                self.retries.reset(SANDBOX);
                true
            }
            Ok(None) => false,
            Err(error) => {
                self.deps.recorder.warning(&self.pod, error.reason, error.message);
                self.retries.failed(SANDBOX);
                false
            }
        }
    }

    /// Returns `None` if interrupted.
    async fn try_create_sandbox(&mut self, attempt: u32, is_change: bool) -> Result<Option<()>, SandboxError> {
        let (deps, pod) = (self.deps.clone(), self.pod.clone());
        if is_change {
            let message = "Pod sandbox changed, it will be killed and re-created.";
            deps.recorder.normal(&pod, "SandboxChanged", message);
            let killing = deps.killer.kill_pod(
                pod.clone(),
                self.runtime.status().clone(),
                Deadline::after(pod_grace_s(&pod)),
            );
            self.runtime.invalidate();
            let Some(killed) = self.interruptible(InterruptOn::Termination, killing).await else {
                return Ok(None);
            };
            killed.map_err(|error| SandboxError {
                reason: "FailedKillPod",
                message: format!("error killing pod: {error}"),
            })?;
        }
        let preparing = deps.sandboxes.prepare_claims(&pod);
        let Some(prepared) = self.interruptible(InterruptOn::Termination, preparing).await else {
            return Ok(None);
        };
        prepared?;
        let settings = deps.node.settings();
        let handler = deps.sandboxes.runtime_handler(&pod).await?;
        let passes_cdi_annotations = deps.sandboxes.passes_cdi_annotations(&pod).await;
        let context = PodContext {
            passes_cdi_annotations: passes_cdi_annotations
                .map_err(|error| SandboxError::create_failed(error.to_string()))?,
            ..self.context(&settings)
        };
        let config = deps.sandboxes.prepare(context, attempt).await?;
        if deps.user_namespaces.allocate(&pod).is_some() {
            // Checkpoint the ID range before it is in use, or a restarted kubelet could give it to another pod.
            self.save_checkpoint().await;
        }
        // Even a failed call may leave a sandbox behind.
        self.runtime.invalidate();
        deps.sandboxes.run(config, &handler).await.map(Some)
    }

    /// Starts a container. The plan continues after a failure, unless a regular init container failed.
    async fn start_container(&mut self, part: ContainerIndex, attempt: Option<u32>, ended_ms: Option<u64>) -> bool {
        let Some(spec) = containers::at(&self.pod, part) else {
            return false;
        };
        let name = &spec.container.name;
        let kind = part.metric_label();
        self.deps.metrics.started_containers.with_label_values(&[kind]).inc();
        match Box::pin(self.try_start_container(&spec, attempt, ended_ms)).await {
            Ok(Some(())) => {
                self.restarts.started(name);
                self.retries.reset(name);
                true
            }
            Ok(None) => false,
            Err(error) => {
                let labels = [kind, error.reason];
                self.deps.metrics.failed_containers.with_label_values(&labels).inc();
                self.retries.container_failed(name, error.until_ms);
                self.restarts.start_failed(name, error.reason, error.message);
                self.publish();
                !matches!(part, ContainerIndex::Init(_)) || is_sidecar(&spec.container)
            }
        }
    }

    /// Returns `None` if interrupted.
    async fn try_start_container(
        &mut self,
        spec: &PodContainer,
        attempt: Option<u32>,
        ended_ms: Option<u64>,
    ) -> Result<Option<()>, StartError> {
        let Some(ready) = self.runtime.status().ready() else {
            return Ok(None);
        };
        let (sandbox_id, sandbox_attempt) = (ready.id.clone(), runtime_status::attempt(ready));
        let (deps, container) = (self.deps.clone(), &*spec.container);
        let settings = deps.node.settings();
        let passes_cdi_annotations = deps.sandboxes.passes_cdi_annotations(&self.pod).await;
        let context = PodContext {
            passes_cdi_annotations: passes_cdi_annotations.map_err(StartError::config)?,
            ..self.context(&settings)
        };
        let sandbox = sandbox_config(&context, sandbox_attempt)
            .map_err(StartError::config)?
            .config;
        let (name, policy) = (container.image.as_deref(), container.image_pull_policy.as_deref());
        let Some(image) = self.ensure_image(spec, &sandbox, name, policy).await? else {
            return Ok(None);
        };
        let mut image_volumes = BTreeMap::new();
        let sources = start::image_volumes(&self.pod, spec, self.volumes.mounted());
        for (volume, source) in sources {
            let (name, policy) = (source.reference.as_deref(), source.pull_policy.as_deref());
            let Some(image) = self.ensure_image(spec, &sandbox, name, policy).await? else {
                return Ok(None);
            };
            image_volumes.insert(volume, image.reference);
        }
        let input = ConfigInput {
            context: self.context(&settings),
            spec,
            attempt,
            image,
            attempt_min: self.status.removed_restart_count(&container.name),
            image_volumes,
            sandbox: &sandbox,
            runtime_status: self.runtime.status(),
            volumes: self.volumes.mounted(),
        };
        let config = deps.starter.configure(input).await?;
        if let Some(ended_ms) = ended_ms {
            self.restarts.advance_backoff(&container.name, ended_ms);
        }
        self.runtime.invalidate();
        let id = deps
            .starter
            .create_and_start(&self.pod, spec, &sandbox_id, sandbox, config)
            .await?;
        self.resize.set_actuated(&self.pod, container);
        self.run_post_start(spec, id).await
    }

    /// Ensures that the image of a container or of one of its image volumes is present. Returns `None` if interrupted.
    async fn ensure_image(
        &mut self,
        spec: &PodContainer,
        sandbox: &v1::PodSandboxConfig,
        image: Option<&str>,
        policy: Option<&str>,
    ) -> Result<Option<LocalImage>, StartError> {
        let (deps, pod) = (self.deps.clone(), self.pod.clone());
        let handler = deps.sandboxes.runtime_handler(&pod).await;
        let handler = handler.map_err(|error| StartError::config(error.message))?;
        let request = ImageRequest {
            pod: &pod,
            path: &spec.path,
            image: image.unwrap_or_default(),
            policy,
            handler: &handler,
            sandbox,
        };
        let ensuring = Box::pin(deps.starter.ensure_image(&request));
        self.interruptible(InterruptOn::SpecChange, ensuring).await.transpose()
    }

    /// Runs a started container's postStart hook, and kills the container if the hook fails. Returns `None` if
    /// interrupted.
    async fn run_post_start(&mut self, spec: &PodContainer, id: String) -> Result<Option<()>, StartError> {
        let lifecycle = spec.container.lifecycle.as_ref();
        let Some(hook) = lifecycle.and_then(|lifecycle| lifecycle.post_start.as_ref()) else {
            return Ok(Some(()));
        };
        let (deps, pod) = (self.deps.clone(), self.pod.clone());
        let address = start::pod_ips(&pod, self.runtime.status(), &deps.node.settings())
            .first()
            .copied();
        self.probes.set_in_post_start(Some(id.clone()));
        let running = Box::pin(deps.starter.run_post_start(&pod, spec, &id, address, hook));
        let ran = self.interruptible(InterruptOn::Termination, running).await;
        self.probes.set_in_post_start(None);
        self.runtime.invalidate();
        let failure = match ran {
            None => return Ok(None),
            Some(Ok(())) => return Ok(Some(())),
            Some(Err(failure)) => failure,
        };
        let name = &spec.container.name;
        let instance = ContainerInstance::unobserved(id, name.clone());
        let message = "FailedPostStartHook".to_owned();
        let request = KillRequest::new(&pod, &spec.container, instance, KillReason::Other, message);
        let killing = Box::pin(deps.killer.kill_container(request));
        if let Some(Err(error)) = self.interruptible(InterruptOn::Termination, killing).await {
            tracing::info!(container = name, %error, "failed to kill container after its postStart hook failed");
        }
        Err(failure)
    }

    fn report_back_off(&mut self, part: ContainerIndex, until_ms: u64) {
        if let Some(spec) = containers::at(&self.pod, part)
            && self
                .restarts
                .report_back_off(&self.deps.recorder, &self.pod, &spec, until_ms)
        {
            self.publish();
        }
    }
}
