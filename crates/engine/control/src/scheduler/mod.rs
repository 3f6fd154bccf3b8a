//! The scheduler's main loop: takes pods from the scheduling queue, runs `engenho-scheduler`, and applies the result.
//!
//! Scheduling cycles run serially and assume the pod in the snapshot immediately. Binding cycles and failure handling
//! run concurrently. If a binding fails, the assumed pod is forgotten.

mod bind;
mod claims;
mod event_handlers;
mod extended;
mod failure;
mod slots;
mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, EventRecorder, Key, Manager, TypedClient, reference,
};
use engenho_features::Features;
use engenho_scheduler::{
    Cluster, Config, Decision, ExtendedClaim, NodeVerdict, QueueStats, SchedulingQueue, awaits_claims, explain,
    schedule,
};
use foundation::task;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use self::slots::{IN_FLIGHT_MAX, Slot};

/// Event source and field manager.
const NAME: &str = "default-scheduler";
/// The user that the scheduler acts as.
const USER: &str = "system:kube-scheduler";
/// Number of scheduling cycles after which the loop yields to other tasks. Each step of every write may wait for them.
const YIELD_AFTER_CYCLES: usize = 32;
/// Longest sleep while the queue is empty.
const IDLE: Duration = Duration::from_secs(3600);

/// The scheduler of one leader term.
pub struct Scheduler {
    config: Arc<Config>,
    features: Features,
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    state: Mutex<State>,
    /// Notified when a Pod may have entered the active queue.
    wake: Notify,
    /// Incremented whenever a PersistentVolumeClaim changes.
    claims: watch::Sender<u64>,
    /// Signalled whenever a ResourceClaim changes.
    device_claims: watch::Sender<()>,
    /// The pods in PreBind, by UID. Preemption cancels their binding cycle and does not delete them.
    pre_binds: Mutex<BTreeMap<String, CancellationToken>>,
    /// Striped by UID. Pods that share a ResourceClaim reserve it one after the other, without conflicts.
    claim_locks: [tokio::sync::Mutex<()>; 32],
}

struct State {
    cluster: Cluster,
    queue: SchedulingQueue,
    placed: u64,
    refused: u64,
}

impl State {
    /// Pops the next Pod that passes PreEnqueue, and gates those that wait for a ResourceClaim.
    fn pop(&mut self, config: &Config, now_unix_ms: u64) -> Option<Arc<Pod>> {
        loop {
            let pod = self.queue.pop(now_unix_ms)?;
            let wanted = pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref());
            if !config
                .profile(wanted)
                .is_some_and(|profile| awaits_claims(&self.cluster, profile, &pod))
            {
                return Some(pod);
            }
            self.queue.gate(&engenho_scheduler::key_of(&pod));
        }
    }
}

/// Scheduler metrics for the current leader term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SchedulerStats {
    /// Number of pending Pods in each queue.
    pub waiting: QueueStats,
    /// Number of scheduling attempts that found a node.
    pub placed: u64,
    /// Number of scheduling attempts that found no node.
    pub refused: u64,
}

/// Error of [`Scheduler::explain`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExplainError {
    /// The Pod does not exist.
    #[error("pod {0} not found")]
    NoPod(String),
    /// The Pod belongs to another scheduler.
    #[error("pod {pod} has schedulerName {scheduler:?}, which matches no profile of this scheduler")]
    Elsewhere {
        /// `namespace/name`
        pod: String,
        /// The Pod's `schedulerName`.
        scheduler: String,
    },
}

impl Scheduler {
    /// Adds the scheduler to the manager.
    pub(crate) fn add(manager: &mut Manager, config: Arc<Config>) -> Arc<Self> {
        let context = manager.context().clone();
        let objects = context.client_as(NAME, USER);
        let features = objects.features();
        let scheduler = Arc::new(Self {
            objects,
            features,
            recorder: context.recorder_as(NAME, USER),
            state: Mutex::new(State {
                cluster: Cluster::new(features),
                queue: SchedulingQueue::new(&config).with_features(features),
                placed: 0,
                refused: 0,
            }),
            config,
            wake: Notify::new(),
            claims: watch::Sender::new(0),
            device_claims: watch::Sender::new(()),
            pre_binds: Mutex::default(),
            claim_locks: Default::default(),
            context: context.clone(),
        });
        event_handlers::subscribe(&scheduler, &context.cache);
        let health = context.health_registry().clone();
        health.register(NAME);
        context.cache.subscribe::<Pod>(move |change, _| {
            if change.after.is_none() {
                health.clear_stuck(NAME, &change.key);
            }
        });
        manager.add_task("scheduling loop", |stop| Arc::clone(&scheduler).run(stop));
        scheduler
    }

    /// Returns each node's filter and score results for a Pod, best first. A bound Pod is evaluated as if it were
    /// pending.
    pub fn explain(&self, key: &Key) -> Result<Vec<NodeVerdict>, ExplainError> {
        let pod = self
            .context
            .cache
            .get::<Pod>(key)
            .ok_or_else(|| ExplainError::NoPod(key.to_string()))?;
        let wanted = pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref());
        let profile = self.config.profile(wanted).ok_or_else(|| ExplainError::Elsewhere {
            pod: key.to_string(),
            scheduler: wanted.unwrap_or_default().to_owned(),
        })?;
        let mut cluster = self.state.lock().cluster.clone();
        cluster.set_time(self.context.now_unix_ms());
        cluster.remove_pod(&key.to_string());
        let mut pod = Pod::clone(&pod);
        if let Some(spec) = &mut pod.spec {
            spec.node_name = None;
        }
        Ok(explain(&mut cluster, profile, &pod))
    }

    /// Returns the queue depths and attempt counters.
    pub fn stats(&self) -> SchedulerStats {
        let state = self.state.lock();
        SchedulerStats {
            waiting: state.queue.stats(),
            placed: state.placed,
            refused: state.refused,
        }
    }

    async fn run(self: Arc<Self>, stop: CancellationToken) {
        // Dropping the future aborts in-flight bindings. Writes that were already proposed are fenced.
        let work = futures_util::future::select(
            Box::pin(event_handlers::images(&self)),
            Box::pin(Arc::clone(&self).work()),
        );
        stop.run_until_cancelled(work).await;
    }

    async fn work(self: Arc<Self>) {
        let cache = Arc::clone(&self.context.cache);
        // Wait for the cache to sync before scheduling.
        while cache.revision() == 0 || cache.wait_for_sync().await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.context.health_registry().succeeded(NAME);
        let mut in_flight = JoinSet::new();
        let slots = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        let mut decisions = 0_usize;
        loop {
            while in_flight.try_join_next().is_some() {}
            let slot = Slot::acquire(&slots).await;
            let now = self.context.now_unix_ms();
            let (pod, next_ms) = {
                let mut state = self.state.lock();
                (state.pop(&self.config, now), state.queue.next_ms())
            };
            let Some(pod) = pod else {
                drop(slot);
                let wait = next_ms.map_or(IDLE, |at| Duration::from_millis(at.saturating_sub(now).max(1)));
                let _ = tokio::time::timeout(wait.min(IDLE), self.wake.notified()).await;
                continue;
            };
            if self.context.deps.store.consensus.status().term > self.context.deps.term {
                return tracing::debug!(term = self.context.deps.term, "leader term ended; stopping scheduler");
            }
            self.schedule_one(&pod, now, slot, &mut in_flight);
            decisions += 1;
            if decisions.is_multiple_of(YIELD_AFTER_CYCLES) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Runs one scheduling cycle, then spawns the binding cycle or the failure handler.
    fn schedule_one(self: &Arc<Self>, pod: &Arc<Pod>, now_unix_ms: u64, slot: Slot, in_flight: &mut JoinSet<()>) {
        let wanted = pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref());
        let Some(profile) = self.config.profile(wanted) else {
            return;
        };
        let mut state = self.state.lock();
        let State {
            cluster,
            queue,
            placed,
            refused,
        } = &mut *state;
        let key = engenho_scheduler::key_of(pod);
        if cluster.holds(&key) {
            return;
        }
        cluster.set_time(now_unix_ms);
        let (this, pod) = (Arc::clone(self), Arc::clone(pod));
        let name = Key::of(&*pod);
        let span = engenho_controller_runtime::reconcile_span(NAME, Some(&name));
        let cycle = || span.in_scope(|| schedule(cluster, profile, &pod, seed(&pod)));
        let decision = match self
            .context
            .unless_quarantined(NAME, &name, || Some(reference(&*pod)), cycle)
        {
            Some(Ok(decision)) => decision,
            Some(Err(error)) => {
                self.record_health(&name, &Err(error));
                return queue.failed(&key, now_unix_ms);
            }
            None => return queue.failed(&key, now_unix_ms),
        };
        match decision {
            Decision::Placed(placement) => {
                span.record("outcome", "scheduled");
                *placed += 1;
                cluster.assume(&pod, &placement.node, &placement.volumes);
                cluster.devices.assume(&placement.claims);
                let cycle = bind::BindingCycle {
                    extended: ExtendedClaim::of(cluster, &pod, &placement.node, &placement.claims).map(Box::new),
                    preempted: self.enter_pre_bind(&pod, &placement),
                    binding_timeout_ms: profile.args.binding_timeout_ms,
                    placement,
                    slot,
                };
                drop(state);
                let binding = async move { this.bind(&pod, cycle).await };
                task::isolated("binding cycle", binding.instrument(span)).spawn_in(in_flight);
            }
            Decision::Unschedulable(refusal) => {
                span.record("outcome", "unschedulable");
                *refused += 1;
                queue.refused(&key, refusal.plugins.clone(), now_unix_ms);
                match &refusal.nominated {
                    engenho_scheduler::Nominated::On(room) => cluster.nominate(&pod, &room.node),
                    engenho_scheduler::Nominated::Cleared => cluster.nominate(&pod, ""),
                    engenho_scheduler::Nominated::Unchanged => {}
                }
                drop(state);
                let handler = async move {
                    this.handle_failure(&pod, refusal).await;
                    drop(slot);
                };
                task::isolated("scheduling failure handler", handler.instrument(span)).spawn_in(in_flight);
            }
        }
    }

    /// Records the result of a binding in the health registry.
    fn record_health(&self, key: &Key, result: &Result<(), ControlError>) {
        match result {
            Ok(()) => self.context.health_registry().succeeded_with(NAME, key),
            Err(error) => self.context.health_registry().failed_with(NAME, key, error, None),
        }
    }
}

/// Derives the tie-breaking seed from the Pod's UID, so that scheduling is reproducible.
fn seed(pod: &Pod) -> u64 {
    hash(pod.metadata.uid.as_deref().unwrap_or_default())
}

/// Parses `namespace/name`.
fn split(key: &str) -> Key {
    let (namespace, name) = key.split_once('/').unwrap_or(("", key));
    Key::new(namespace, name)
}

/// FNV-1a.
fn hash(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
