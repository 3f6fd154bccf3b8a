//! The scheduler of the leader: reads the shared objects, decides with `engenho-scheduler`, and does what was decided.
//!
//! Decisions are made one after the other and take effect in the snapshot at once; binding, and telling why a Pod has
//! no node, go on beside them. A binding that fails is taken back.

mod bind;
mod claims;
mod feed;
mod refuse;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Frame, Key, Objects, Recorder, Starter};
use engenho_scheduler::{
    Cluster, Config, Decision, Figures as Waiting, NodeVerdict, Queue, awaits_claims, explain, schedule,
};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Name in events and as field manager.
const NAME: &str = "default-scheduler";
/// The user whose rights it has.
const USER: &str = "system:kube-scheduler";
/// Bindings and refusals under way at most; more would only wait for the log.
const UNDER_WAY_MAX: usize = 256;
/// After so many decisions other tasks have their turn.
const TURN_DECISIONS: usize = 32;
/// How long nothing is waited for at most.
const IDLE: Duration = Duration::from_secs(3600);

/// The scheduler of one term.
pub struct Scheduler {
    config: Arc<Config>,
    frame: Frame,
    objects: Objects,
    recorder: Recorder,
    state: Mutex<State>,
    /// Told when a Pod may have its turn.
    wake: Notify,
    /// Moves when a claim changes.
    claims: watch::Sender<u64>,
    /// Striped by UID. Pods that share a ResourceClaim reserve it one after the other, without conflicts.
    claim_locks: [tokio::sync::Mutex<()>; 32],
}

struct State {
    cluster: Cluster,
    queue: Queue,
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

/// How much the scheduler has to do, and has done in this term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SchedulerFigures {
    /// Pods that wait, and where.
    pub waiting: Waiting,
    /// Decisions that found a node.
    pub placed: u64,
    /// Decisions that found none.
    pub refused: u64,
}

/// Why a Pod's place cannot be explained.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExplainError {
    /// There is no such Pod.
    #[error("there is no pod {0}")]
    NoPod(String),
    /// Another scheduler cares for it.
    #[error("pod {pod} is for the scheduler {scheduler:?}, which is not this one")]
    Elsewhere {
        /// `namespace/name`
        pod: String,
        /// Its `schedulerName`.
        scheduler: String,
    },
}

impl Scheduler {
    /// Adds the scheduler to what is to be started.
    pub(crate) fn add(starter: &mut Starter, config: Arc<Config>) -> Arc<Self> {
        let frame = starter.frame().clone();
        let scheduler = Arc::new(Self {
            objects: frame.objects_as(NAME, USER),
            recorder: frame.recorder_as(NAME, USER),
            state: Mutex::new(State {
                cluster: Cluster::default(),
                queue: Queue::new(&config),
                placed: 0,
                refused: 0,
            }),
            config,
            wake: Notify::new(),
            claims: watch::Sender::new(0),
            claim_locks: Default::default(),
            frame: frame.clone(),
        });
        feed::subscribe(&scheduler, &frame.cache);
        frame.board().register(NAME);
        starter.task(|stop| Arc::clone(&scheduler).run(stop));
        scheduler
    }

    /// What a decision would make of every node for a Pod, the best first. A Pod that has a node is looked at as if it
    /// had none yet.
    pub fn explain(&self, key: &Key) -> Result<Vec<NodeVerdict>, ExplainError> {
        let pod = self
            .frame
            .cache
            .get::<Pod>(key)
            .ok_or_else(|| ExplainError::NoPod(key.to_string()))?;
        let wanted = pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref());
        let profile = self.config.profile(wanted).ok_or_else(|| ExplainError::Elsewhere {
            pod: key.to_string(),
            scheduler: wanted.unwrap_or_default().to_owned(),
        })?;
        let mut cluster = self.state.lock().cluster.clone();
        cluster.remove_pod(&key.to_string());
        let mut pod = Pod::clone(&pod);
        if let Some(spec) = &mut pod.spec {
            spec.node_name = None;
        }
        Ok(explain(&mut cluster, profile, &pod))
    }

    /// How much it has to do.
    pub fn figures(&self) -> SchedulerFigures {
        let state = self.state.lock();
        SchedulerFigures {
            waiting: state.queue.figures(),
            placed: state.placed,
            refused: state.refused,
        }
    }

    async fn run(self: Arc<Self>, stop: CancellationToken) {
        // Dropping the work ends what is under way: what was proposed already is fenced.
        let work = futures_util::future::select(Box::pin(feed::images(&self)), Box::pin(Arc::clone(&self).work()));
        stop.run_until_cancelled(work).await;
    }

    async fn work(self: Arc<Self>) {
        let cache = Arc::clone(&self.frame.cache);
        // Nothing is decided before everything was read.
        while cache.revision() == 0 || cache.current().await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.frame.board().succeeded(NAME);
        let mut under_way = JoinSet::new();
        let mut decisions = 0_usize;
        loop {
            while under_way.try_join_next().is_some() {}
            if under_way.len() >= UNDER_WAY_MAX {
                under_way.join_next().await;
                continue;
            }
            let now = self.frame.now_unix_ms();
            let (pod, next_ms) = {
                let mut state = self.state.lock();
                (state.pop(&self.config, now), state.queue.next_ms())
            };
            let Some(pod) = pod else {
                let wait = next_ms.map_or(IDLE, |at| Duration::from_millis(at.saturating_sub(now).max(1)));
                let _ = tokio::time::timeout(wait.min(IDLE), self.wake.notified()).await;
                continue;
            };
            if self.frame.deps.store.consensus.status().term > self.frame.deps.term {
                return tracing::debug!(term = self.frame.deps.term, "the term is over for the scheduler");
            }
            self.decide(&pod, now, &mut under_way);
            decisions += 1;
            if decisions.is_multiple_of(TURN_DECISIONS) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Decides about one Pod, and begins to do it.
    fn decide(self: &Arc<Self>, pod: &Arc<Pod>, now_unix_ms: u64, under_way: &mut JoinSet<()>) {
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
        let (this, pod) = (Arc::clone(self), Arc::clone(pod));
        match schedule(cluster, profile, &pod, seed(&pod)) {
            Decision::Placed(placement) => {
                *placed += 1;
                cluster.assume(&pod, &placement.node, &placement.volumes);
                cluster.devices.assume(&placement.claims);
                drop(state);
                under_way.spawn(async move { this.bind(&pod, &placement).await });
            }
            Decision::Unschedulable(refusal) => {
                *refused += 1;
                queue.refused(&key, refusal.plugins.clone(), now_unix_ms);
                match &refusal.nominated {
                    engenho_scheduler::Nominated::On(room) => cluster.nominate(&pod, &room.node),
                    engenho_scheduler::Nominated::Cleared => cluster.nominate(&pod, ""),
                    engenho_scheduler::Nominated::Unchanged => {}
                }
                drop(state);
                under_way.spawn(async move { this.refuse(&pod, refusal).await });
            }
        }
    }

    /// Notes how something ended that was done for a Pod.
    fn note(&self, key: &Key, result: &Result<(), ControlError>) {
        match result {
            Ok(()) => self.frame.board().succeeded_with(NAME, key),
            Err(error) => self.frame.board().failed_with(NAME, key, error, None),
        }
    }
}

/// A number that follows from the Pod, so that a decision can be made again.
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
