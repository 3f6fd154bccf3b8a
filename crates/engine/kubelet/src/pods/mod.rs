//! Pod workers: one task per pod that syncs the pod's sandbox and containers with its spec.
//!
//! [`PodWorkers`] admits new pods (`admission`), starts a worker for each, and passes it updates (`update`). `worker`
//! only coordinates: `plan` decides the next actions, the types in `state` own the per-pod state, and `sandbox`,
//! `start`, `kill` and `cleanup` do the work on the host and over the CRI.

mod admission;
mod cleanup;
mod containers;
mod deadline;
mod deps;
mod env_files;
mod failover;
mod gpus;
mod kill;
mod kubelet_root;
mod oversized;
pub(crate) mod plan;
mod runtime_status;
mod sandbox;
mod start;
mod state;
mod update;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engenho_podspec::status::Failure;
use engenho_podspec::{POD_TOO_LARGE, check_size, is_static};
use foundation::ordered::Order;
use foundation::task;
use futures_util::FutureExt;
use k8s_openapi::api::core::v1::{Container, Pod};
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, watch};
use tokio_util::task::TaskTracker;

pub(crate) use self::admission::Admission;
pub(crate) use self::cleanup::PodCleanup;
pub(crate) use self::deps::WorkerDeps;
pub(crate) use self::kill::{Killer, grace_within};
use self::plan::Termination;
pub(crate) use self::sandbox::SandboxCreator;
pub(crate) use self::start::ContainerStarter;
pub(crate) use self::state::{CheckpointDeps, ResizeDeps, StatusDeps};
use self::update::{PodUpdate, Wakeup};
use self::worker::PodWorker;
use crate::checkpoint::PodCheckpoint;
use crate::clock;

/// Delay before a pod worker that panicked is restarted.
const PANIC_RESTART_DELAY: Duration = Duration::from_secs(10);
/// Maximum time for which a deferred resize whose worker is busy delays those of lower priority.
const RESIZE_EVALUATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The pod workers of this node.
pub(crate) struct PodWorkers {
    deps: Arc<WorkerDeps>,
    admission: Admission,
    tasks: TaskTracker,
    /// Workers by pod UID.
    workers: Mutex<BTreeMap<String, WorkerHandle>>,
    /// Checkpoints from before the restart by pod UID, until a worker claims them.
    checkpoints: Mutex<BTreeMap<String, PodCheckpoint>>,
    /// Held while a worker is added, so that no pod gets two and admission sees the resources of earlier pods.
    adding: tokio::sync::Mutex<()>,
    defers_rejections: AtomicBool,
}

struct WorkerHandle {
    updates: watch::Sender<PodUpdate>,
    wakeup: Arc<Wakeup>,
    /// A new pod with the same UID, to start once this one is cleaned up. Only static pods reuse a UID.
    next: Option<Arc<Pod>>,
}

impl PodWorkers {
    /// Creates an empty set of workers. `checkpoints` are the pods from before the restart.
    pub(crate) fn new(
        deps: Arc<WorkerDeps>,
        admission: Admission,
        checkpoints: Vec<PodCheckpoint>,
        tasks: TaskTracker,
    ) -> Arc<Self> {
        let by_uid = |checkpoint: PodCheckpoint| (checkpoint.pod.metadata.uid.clone().unwrap_or_default(), checkpoint);
        Arc::new(Self {
            deps,
            admission,
            tasks,
            workers: Mutex::default(),
            checkpoints: Mutex::new(checkpoints.into_iter().map(by_uid).collect()),
            adding: tokio::sync::Mutex::default(),
            defers_rejections: AtomicBool::new(false),
        })
    }

    /// Starts workers for the checkpointed pods, so that they keep running, or start again after a reboot, without the
    /// API server. Static pods are restored from their manifests instead.
    pub(crate) async fn restore(self: &Arc<Self>) {
        let mut pods = Vec::new();
        for (uid, checkpoint) in &*self.checkpoints.lock() {
            // Restore all allocations first, so that no other pod gets them.
            self.deps.devices.restore(uid, &checkpoint.devices);
            if let Some(range) = checkpoint.ids() {
                self.deps.user_namespaces.restore(uid, range);
            }
            if !is_static(&checkpoint.pod) {
                pods.push(checkpoint.pod.clone());
            }
        }
        pods.order_by(|one, other| one.metadata.creation_timestamp.cmp(&other.metadata.creation_timestamp));
        for pod in pods {
            self.apply(Arc::new(pod)).await;
        }
    }

    /// Drops the checkpoints that no worker has claimed, and returns their pod UIDs.
    pub(crate) fn take_unclaimed_checkpoints(&self) -> Vec<String> {
        std::mem::take(&mut *self.checkpoints.lock()).into_keys().collect()
    }

    /// Adds or updates a pod. A new pod goes through admission.
    pub(crate) async fn apply(self: &Arc<Self>, pod: Arc<Pod>) {
        let Some(uid) = pod.metadata.uid.clone() else { return };
        if self.update(&uid, &pod) {
            return;
        }
        let adding = self.adding.lock().await;
        if !self.update(&uid, &pod) {
            self.admit(&adding, uid, pod).await;
        }
    }

    /// Admits or rejects a pod that has no worker, and adds one.
    async fn admit(self: &Arc<Self>, adding: &MutexGuard<'_, ()>, uid: String, pod: Arc<Pod>) {
        let checkpoint = self.checkpoints.lock().remove(&uid);
        let has_run = checkpoint.is_some() || phase(&pod).is_some_and(|phase| phase != "Pending");
        let is_new = !has_run && pod.metadata.deletion_timestamp.is_none();
        // The worker of a deleted pod needs this bound too.
        let mut rejection = if has_run { None } else { check_size(&pod).err() };
        if is_new && rejection.is_none() {
            match self.admission.admit(&pod).await {
                Ok(victims) => self.preempt(&victims),
                Err(_) if self.defers_rejections.load(Ordering::Acquire) => return,
                Err(refusal) => rejection = Some(refusal),
            }
        }
        let first = PodUpdate {
            pod,
            termination: None,
            suspend_grace_s: None,
            is_removed: false,
            rejection,
        };
        self.add_worker(adding, uid, first, checkpoint);
    }

    /// Passes an update to the pod's worker. Returns false if the pod has no worker.
    fn update(&self, uid: &str, pod: &Arc<Pod>) -> bool {
        let mut workers = self.workers.lock();
        let Some(worker) = workers.get_mut(uid) else {
            return false;
        };
        if worker.updates.borrow().is_removed {
            worker.next = Some(pod.clone());
        } else {
            worker.updates.send_modify(|update| update.pod = pod.clone());
        }
        true
    }

    /// Terminates pods to make room for a critical pod.
    fn preempt(&self, victims: &[Pod]) {
        for victim in victims {
            let message = "Preempted in order to admit critical pod";
            self.deps.recorder.warning(victim, "Preempting", message);
            let termination = Termination {
                grace_s: None,
                failure: Some(Failure {
                    reason: "Preempting".to_owned(),
                    message: message.to_owned(),
                    is_disruption: true,
                }),
            };
            self.terminate(victim.metadata.uid.as_deref().unwrap_or_default(), termination);
        }
    }

    /// Adds the worker of a pod. The caller has seen under `adding` that the pod has none.
    fn add_worker(
        self: &Arc<Self>,
        _adding: &MutexGuard<'_, ()>,
        uid: String,
        first: PodUpdate,
        checkpoint: Option<PodCheckpoint>,
    ) {
        let handle = WorkerHandle {
            updates: watch::Sender::new(first),
            wakeup: Arc::default(),
            next: None,
        };
        self.workers.lock().insert(uid.clone(), handle);
        self.spawn_worker(uid, checkpoint);
    }

    /// Starts a task for the pod's handle.
    fn spawn_worker(self: &Arc<Self>, uid: String, checkpoint: Option<PodCheckpoint>) {
        let subscribe = |worker: &WorkerHandle| (worker.updates.subscribe(), worker.wakeup.clone());
        let Some((receiver, woken)) = self.workers.lock().get(&uid).map(subscribe) else {
            return;
        };
        let (deps, first) = (self.deps.clone(), receiver.borrow().clone());
        let is_live = !first.requires_termination();
        let run = match first
            .rejection
            .filter(|rejection| is_live && rejection.reason == POD_TOO_LARGE)
        {
            Some(rejection) => async move {
                if oversized::hold(&deps, receiver.clone(), &rejection).await {
                    PodWorker::new(deps, receiver, woken, checkpoint).run().await;
                }
            }
            .boxed(),
            // Created here, because the next admission must see the pod. A panic goes to the supervisor below.
            None => match catch_unwind(AssertUnwindSafe(|| PodWorker::new(deps, receiver, woken, checkpoint))) {
                Ok(worker) => worker.run().boxed(),
                Err(panic) => async move { resume_unwind(panic) }.boxed(),
            },
        };
        let workers = self.clone();
        let supervisor = async move {
            // The inner task contains a panic, so that it stops neither the pod nor the kubelet.
            match task::isolated("kubelet pod worker", run).spawn().await {
                Ok(()) => workers.worker_finished(&uid).await,
                Err(error) => workers.worker_panicked(uid, &error).await,
            }
        };
        task::isolated("kubelet pod worker supervisor", supervisor).spawn_tracked(&self.tasks);
    }

    /// Replaces a worker that panicked. The pod keeps running meanwhile.
    async fn worker_panicked(self: &Arc<Self>, uid: String, error: &tokio::task::JoinError) {
        tracing::error!(uid, %error, "pod worker panicked; restarting it");
        let delay = tokio::time::sleep(PANIC_RESTART_DELAY);
        if self.deps.stop.run_until_cancelled(delay).await.is_some() {
            self.spawn_worker(uid, None);
        }
    }

    /// Forgets a worker that has cleaned up its pod, and starts the pod's successor if there is one.
    async fn worker_finished(self: &Arc<Self>, uid: &str) {
        if self.deps.stop.is_cancelled() {
            return;
        }
        // Locked first, so that a newer version of the successor is applied after this one.
        let adding = self.adding.lock().await;
        let next = self.workers.lock().remove(uid).and_then(|worker| worker.next);
        if let Some(next) = next {
            // Boxed, so that the task of every pod does not hold room for an admission.
            Box::pin(self.admit(&adding, uid.to_owned(), next)).await;
        }
    }

    /// Retries the deferred resizes in upstream's order whenever a pod frees resources, until the future is dropped.
    pub(crate) async fn retry_deferred_resizes(self: Arc<Self>) {
        loop {
            self.deps.resize.capacity_freed.notified().await;
            for uid in self.deps.resize.pending_pods() {
                let wakeup = self.workers.lock().get(&uid).map(|worker| worker.wakeup.clone());
                let Some(wakeup) = wakeup else { continue };
                let evaluated = wakeup.resize_evaluated.notified();
                wakeup.capacity_freed();
                let _ = tokio::time::timeout(RESIZE_EVALUATION_TIMEOUT, evaluated).await;
            }
        }
    }

    /// Wakes the workers of pods with devices whenever the health of a device may have changed.
    pub(crate) async fn follow_device_health(self: Arc<Self>) {
        let (devices, dra) = (&self.deps.devices, &self.deps.status.dra);
        let mut counts = devices.counts();
        loop {
            for (uid, worker) in self.workers.lock().iter() {
                if dra.has_claims(uid) || !devices.held(uid).is_empty() {
                    worker.wakeup.notify.notify_one();
                }
            }
            tokio::select! {
                Ok(()) = counts.changed() => {}
                () = dra.health_changed() => {}
            }
        }
    }

    /// Handles the removal of a pod from its source. `last` is its final state, if that is known.
    ///
    /// A static pod gets its grace period. A pod that is gone from the API has none left, whatever its last known state
    /// says: the API server removes a pod only then, and the pod's replacement may already be running.
    pub(crate) fn remove(&self, uid: &str, last: Option<Arc<Pod>>) {
        if let Some(worker) = self.workers.lock().get_mut(uid) {
            worker.next = None;
            self.deps.status.pod_cache.mark_removed(uid);
            worker.updates.send_modify(|update| {
                update.is_removed = true;
                if last.is_none() && !is_static(&update.pod) && update.pod.metadata.deletion_timestamp.is_none() {
                    failover::mark_vanished(Arc::make_mut(&mut update.pod));
                }
                update.pod = last.unwrap_or_else(|| update.pod.clone());
                if !is_static(&update.pod) {
                    end_grace_period(Arc::make_mut(&mut update.pod));
                }
            });
        }
        // The containers may still run, but the node has no access to the pod or to its volume sources any more.
        self.deps.status.manager.forget(uid);
        self.deps.volumes.stop_refreshing(uid);
    }

    /// Terminates and cleans up a pod that was found in the runtime or on disk, unless it has a worker. As upstream, it
    /// gets no grace period.
    pub(crate) async fn terminate_if_orphaned(self: &Arc<Self>, mut pod: Pod) {
        let Some(uid) = pod.metadata.uid.clone() else { return };
        let has_worker = || self.workers.lock().contains_key(&uid);
        // Most pods have one, and must not make the caller wait for another pod's admission.
        if has_worker() {
            return;
        }
        let adding = self.adding.lock().await;
        if has_worker() {
            return;
        }
        tracing::info!(uid, name = pod.metadata.name, "cleaning up orphaned pod");
        end_grace_period(&mut pod);
        let first = PodUpdate {
            pod: Arc::new(pod),
            termination: None,
            suspend_grace_s: None,
            is_removed: true,
            rejection: None,
        };
        self.add_worker(&adding, uid, first, None);
    }

    /// Terminates a pod for eviction, preemption or node shutdown. Returns false if the pod has no worker.
    pub(crate) fn terminate(&self, uid: &str, termination: Termination) -> bool {
        let workers = self.workers.lock();
        let Some(worker) = workers.get(uid) else {
            return false;
        };
        worker
            .updates
            .send_modify(|update| update.termination = Some(termination));
        true
    }

    /// Stops a pod's containers until the kubelet starts again.
    pub(crate) fn suspend(&self, uid: &str, grace_s: u32) {
        if let Some(worker) = self.workers.lock().get(uid) {
            worker
                .updates
                .send_modify(|update| update.suspend_grace_s = Some(grace_s));
        }
    }

    /// Restarts a pod on new mounts of a CSI driver's volumes.
    pub(crate) fn remount(&self, uid: &str, driver: &str) {
        if let Some(worker) = self.workers.lock().get(uid) {
            worker.wakeup.set_remount(Some(driver));
        }
    }

    /// Returns true once [`PodWorkers::suspend`] has taken effect.
    pub(crate) fn is_suspended(&self, uid: &str) -> bool {
        self.workers
            .lock()
            .get(uid)
            .is_some_and(|worker| worker.wakeup.is_suspended())
    }

    /// From now on, a pod that fails admission stays `Pending`, and is admitted anew when the kubelet starts again.
    pub(crate) fn defer_rejections(&self) {
        self.defers_rejections.store(true, Ordering::Release);
    }

    /// Wakes the pod's worker, if it has one, because its sandboxes or containers changed.
    pub(crate) fn runtime_changed(&self, uid: &str) {
        if let Some(worker) = self.workers.lock().get(uid) {
            worker.wakeup.runtime_changed();
        }
    }

    /// Returns the pods that have a worker and are still in their source, by UID.
    pub(crate) fn desired_pods(&self) -> BTreeMap<String, Arc<Pod>> {
        let workers = self.workers.lock();
        let desired = workers.iter().filter_map(|(uid, worker)| {
            let update = worker.updates.borrow();
            (!update.is_removed).then(|| (uid.clone(), update.pod.clone()))
        });
        desired.collect()
    }

    /// Returns true if another pod with the same namespace and name is still terminating.
    pub(crate) fn has_predecessor(&self, pod: &Pod) -> bool {
        self.deps.status.pod_cache.active().iter().any(|view| {
            let (own, other) = (&pod.metadata, &view.pod.metadata);
            let is_namesake = (&own.namespace, &own.name) == (&other.namespace, &other.name) && own.uid != other.uid;
            is_namesake
                && self
                    .deps
                    .status
                    .pod_cache
                    .removed()
                    .iter()
                    .any(|uid| Some(uid) == other.uid.as_ref())
        })
    }

    /// Removes all pods of one source except those in `uids`.
    pub(crate) fn retain(&self, uids: &BTreeSet<String>, is_from_source: impl Fn(&Pod) -> bool) {
        for (uid, pod) in self.desired_pods() {
            if is_from_source(&pod) && !uids.contains(&uid) {
                self.remove(&uid, None);
            }
        }
    }
}

/// Returns the spec of a pod's container.
pub(crate) fn container(pod: &Pod, name: &str) -> Option<Arc<Container>> {
    containers::find(pod, name).map(|found| found.container)
}

/// Marks a pod as a forced deletion does.
fn end_grace_period(pod: &mut Pod) {
    let metadata = &mut pod.metadata;
    metadata
        .deletion_timestamp
        .get_or_insert_with(|| clock::time(clock::now_ms()));
    metadata.deletion_grace_period_seconds = Some(0);
}

fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

/// Formats a pod as upstream's messages do: `NAME_NAMESPACE(UID)`.
fn format_pod(pod: &Pod) -> String {
    let metadata = &pod.metadata;
    let [name, namespace, uid] =
        [&metadata.name, &metadata.namespace, &metadata.uid].map(|part| part.as_deref().unwrap_or_default());
    format!("{name}_{namespace}({uid})")
}
