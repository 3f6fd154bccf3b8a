//! Runs one pod: looks at what there is, asks `plan.rs` what to do, does it, and tells how the pod is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use engenho_cri::RuntimeError;
use engenho_cri::v1::ContainerState;
use engenho_mounts::PodVolumes;
use engenho_podspec::resize::{self, Granted};
use engenho_podspec::status::Waiting;
use engenho_podspec::{ContainerRecord, PodContext, container_hash};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use tokio::sync::watch;

use super::backoff::Backoff;
use super::observed::{Observed, Run};
use super::order::{Order, Signal};
use super::parts;
use super::plan::{self, End, View};
use super::publish::Saved;
use crate::clock;
use crate::known::Record;
use crate::probes::{Health, Probes};
use crate::shared::Shared;
use crate::table::is_over;

/// Looks at the runtime again at the latest after so long, milliseconds.
const LOOK_MS: u64 = 60_000;
/// Delay after the runtime could not be asked, milliseconds.
const RUNTIME_AWAY_MS: u64 = 1_000;

/// Runs one pod.
pub(super) struct Worker {
    pub shared: Arc<Shared>,
    pub order: watch::Receiver<Order>,
    pub signal: Arc<Signal>,
    pub uid: String,
    /// As the API or the manifest has it.
    pub wanted: Arc<Pod>,
    /// With the resources that the node granted: what all but the API works with.
    pub pod: Arc<Pod>,
    pub observed: Observed,
    /// Whether the runtime was ever asked.
    pub is_observed: bool,
    pub is_stale: bool,
    pub volumes: Option<Arc<PodVolumes>>,
    /// The pod that its volumes were set up for, and when it is tried again for a newer one.
    pub mounted_for: Option<Arc<Pod>>,
    pub refresh_ms: u64,
    pub end: Option<End>,
    pub is_stopped: bool,
    pub is_held: bool,
    pub backoff: Backoff,
    /// Times before which something isn't tried again, by the names that `plan` has for it.
    pub holds: BTreeMap<String, u64>,
    /// Failures in a row of what isn't a container.
    pub tries: BTreeMap<&'static str, u32>,
    /// Why containers wait.
    pub failures: BTreeMap<String, Waiting>,
    /// Last words of containers by id.
    pub messages: BTreeMap<String, String>,
    /// Back-offs that users were told of: until when, by container.
    pub told: BTreeMap<String, u64>,
    pub probes: Probes,
    /// What was known of running containers before the agent was started, by id.
    pub before: BTreeMap<String, Health>,
    /// A container whose postStart hook runs: it doesn't count as running yet.
    pub hooked: Option<String>,
    pub granted: Granted,
    pub given: Granted,
    /// Conditions of a resize.
    pub resize: Vec<PodCondition>,
    /// Why the pod doesn't get what it asks for, and when it is tried again.
    pub resize_pending: Option<resize::Pending>,
    pub resize_until_ms: Option<u64>,
    /// The error of the last attempt to actuate the allocated resources.
    pub resize_error: Option<String>,
    /// True if the pod's cgroup may not have the limits of the allocated resources yet.
    pub is_cgroup_stale: bool,
    /// Containers that are being restarted, as they were before the kill. Like upstream's kubelet, the status goes from the
    /// old container to the new one without a state in between.
    pub restarting: Vec<Run>,
    /// Statuses are coalesced until this time, milliseconds since the Unix epoch.
    pub coalesce_until_ms: u64,
    /// The status that was worked out last.
    pub status: PodStatus,
    /// Whether that is the last one.
    pub is_settled: bool,
    pub first_seen: Instant,
    /// Whether the API was asked to forget the pod.
    pub is_deleted: bool,
    /// What is in the pod's record on the disk.
    pub saved: Option<Saved>,
}

/// What follows after a plan was carried out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Look again at once.
    Again,
    /// Nothing to do before this time, or before something happens.
    Rest(Option<u64>),
    /// The pod is no more.
    Gone,
}

impl Worker {
    /// A worker of a pod; `record` is what the agent remembered of it.
    pub fn new(
        shared: Arc<Shared>,
        mut order: watch::Receiver<Order>,
        signal: Arc<Signal>,
        record: Option<Record>,
    ) -> Self {
        let wanted = order.borrow_and_update().pod.clone();
        let status = wanted.status.clone().unwrap_or_default();
        let is_settled = is_over(&wanted);
        let granted = record
            .as_ref()
            .map_or_else(|| resize::granted(&wanted), |record| record.granted.clone());
        let given = record
            .as_ref()
            .map_or_else(|| granted.clone(), |record| record.given.clone());
        let mut conditions = status.conditions.iter().flatten();
        let is_cgroup_stale = given != granted || conditions.any(|one| one.type_ == "PodResizeInProgress");
        let uid = wanted.metadata.uid.clone().unwrap_or_default();
        let probes = Probes::new(shared.probes.clone(), signal.notify.clone());
        Self {
            probes,
            shared,
            order,
            signal,
            uid,
            pod: wanted.clone(),
            wanted,
            observed: Observed::default(),
            is_observed: false,
            is_stale: true,
            volumes: None,
            mounted_for: None,
            refresh_ms: 0,
            end: None,
            is_stopped: false,
            is_held: true,
            backoff: Backoff::default(),
            holds: BTreeMap::new(),
            tries: BTreeMap::new(),
            failures: BTreeMap::new(),
            messages: BTreeMap::new(),
            told: BTreeMap::new(),
            before: health_of(&status),
            hooked: None,
            granted,
            given,
            resize: Vec::new(),
            resize_pending: None,
            resize_until_ms: None,
            resize_error: None,
            is_cgroup_stale,
            restarting: Vec::new(),
            coalesce_until_ms: 0,
            status,
            is_settled,
            first_seen: Instant::now(),
            is_deleted: false,
            saved: record.as_ref().map(Saved::of),
        }
    }

    /// Runs the pod until nothing of it is left, or the agent ends.
    pub async fn run(mut self) {
        self.get_devices().await;
        while !self.shared.stop.is_cancelled() {
            let timer = self
                .shared
                .metrics
                .worker_seconds
                .with_label_values(&["sync"])
                .start_timer();
            let stepped = self.step().await;
            timer.observe_duration();
            let next = match stepped {
                Ok(next) => next,
                Err(error) => {
                    tracing::debug!(uid = self.uid, %error, "the runtime cannot be asked for a pod");
                    self.is_stale = true;
                    Next::Rest(Some(clock::now_ms() + RUNTIME_AWAY_MS))
                }
            };
            match next {
                Next::Again => {}
                Next::Rest(until_ms) => self.rest(until_ms).await,
                Next::Gone => return,
            }
        }
    }

    async fn step(&mut self) -> Result<Next, RuntimeError> {
        self.is_stale |= self.signal.take();
        let has_room = self.signal.take_room();
        if has_room {
            self.resize_until_ms = None;
        }
        if self.is_stale {
            self.observe().await?;
        }
        self.restarting.clear();
        if self.order.has_changed().unwrap_or(false) {
            self.take_order(false);
        }
        self.refresh_volumes().await;
        self.follow_resize();
        self.publish();
        if has_room {
            self.signal.evaluated.notify_waiters();
        }
        let actions = self.plan();
        self.carry_out(actions).await
    }

    /// Waits until there may be something to do.
    async fn rest(&mut self, until_ms: Option<u64>) {
        let started_ms = self.status.start_time.as_ref().map(clock::unix_ms);
        let deadline = plan::deadline_ms(&self.pod, started_ms).filter(|_| self.end.is_none());
        let latest = clock::now_ms() + LOOK_MS;
        let next = [until_ms, deadline, Some(latest)]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(latest);
        let stop = self.shared.stop.clone();
        tokio::select! {
            () = stop.cancelled() => {}
            // A supervisor that is gone has no more orders.
            changed = self.order.changed() => {
                if changed.is_err() {
                    stop.cancelled().await;
                }
                self.order.mark_changed();
            }
            () = self.signal.notify.notified() => {}
            () = clock::until(next) => self.is_stale |= next == latest,
        }
    }

    /// Makes the last order the worker's own.
    pub fn take_order(&mut self, is_first: bool) {
        let order = self.order.borrow_and_update().clone();
        if is_first || !Arc::ptr_eq(&order.pod, &self.wanted) {
            let generation = |pod: &Pod| pod.metadata.generation;
            if generation(&order.pod) != generation(&self.wanted) {
                // What failed may go well now.
                self.holds.clear();
                self.resize_until_ms = None;
                self.shared.images.forget(&self.uid);
            }
            self.wanted = order.pod.clone();
            self.update_allocated();
            if !is_first && !order.is_gone {
                self.shared.statuses.compare(&self.wanted, &self.wanted, &self.status);
            }
        }
        if let Some(refusal) = &order.refusal
            && self.end.is_none()
        {
            self.refuse(refusal);
        }
        let is_over = is_over(&order.pod);
        let is_deleted = order.pod.metadata.deletion_timestamp.is_some();
        let ended = order
            .end
            .or_else(|| (is_over || is_deleted || order.is_gone).then(End::default));
        if let Some(ended) = ended {
            self.ends(ended);
        }
    }

    /// The pod ends from now on. A shorter grace period replaces a longer one; the first reason stays.
    pub fn ends(&mut self, new: End) {
        self.probes.quiet();
        match &mut self.end {
            Some(end) => {
                end.grace_s = [end.grace_s, new.grace_s].into_iter().flatten().min();
                end.failure = end.failure.take().or(new.failure);
            }
            None => self.end = Some(new),
        }
    }

    /// Recomputes the pod with its allocated resources. A container with a new image or new resources loses its crash backoff.
    pub fn update_allocated(&mut self) {
        let pod = resize::allocated(&self.wanted, &self.granted).map_or_else(|| self.wanted.clone(), Arc::new);
        for (old, new) in parts::specified(&self.pod).zip(parts::specified(&pod)) {
            if (&old.image, &old.resources) != (&new.image, &new.resources) {
                self.backoff.forget(&new.name);
            }
        }
        self.pod = pod;
    }

    fn plan(&self) -> Vec<plan::Action> {
        let (mut changed, health) = (BTreeSet::new(), self.probes.health());
        for run in &self.observed.containers {
            if run.state() != ContainerState::ContainerRunning {
                continue;
            }
            let had = ContainerRecord::read(&run.status.labels, &run.status.annotations).hash;
            let is_other = |found: parts::Found| container_hash(&found.container) != had;
            if had != 0 && parts::find(&self.pod, run.name()).is_some_and(is_other) {
                changed.insert(run.status.id.clone());
            }
        }
        let resized = self.resizes().into_iter();
        let resized = resized
            .map(|(container, change)| (container.name.clone(), change))
            .collect();
        plan::plan(&View {
            pod: &self.pod,
            runtime: &self.observed,
            is_mounted: self.volumes.is_some(),
            is_stopped: self.is_stopped,
            is_held: self.is_held,
            end: self.end.as_ref(),
            started_ms: self.status.start_time.as_ref().map(clock::unix_ms),
            health: &health,
            changed: &changed,
            resized: &resized,
            is_cgroup_stale: self.is_cgroup_stale,
            backoff: &self.backoff,
            holds: &self.holds,
            now_ms: clock::now_ms(),
        })
    }

    /// What settings of the node and volumes mean for this pod.
    pub fn context<'a>(&'a self, settings: &'a engenho_podspec::NodeSettings) -> PodContext<'a> {
        PodContext {
            pod: &self.pod,
            node: settings,
            ids: self.shared.ids_of(&self.pod),
            groups: self
                .volumes
                .as_ref()
                .map_or(&[], |volumes| &volumes.supplemental_groups),
        }
    }
}

/// What a status says of containers that run, by their ids.
pub(super) fn health_of(status: &PodStatus) -> BTreeMap<String, Health> {
    use crate::probes::Verdict::{Failure, Success};
    let lists = [&status.container_statuses, &status.init_container_statuses];
    let running = lists.into_iter().flatten().flatten().filter(|one| {
        let state = one.state.as_ref();
        state.is_some_and(|state| state.running.is_some())
    });
    let health = running.filter_map(|one| {
        let id = one.container_id.as_ref()?.rsplit('/').next()?.to_owned();
        let health = Health {
            startup: (one.started == Some(true)).then_some(Success),
            liveness: None,
            readiness: Some(if one.ready { Success } else { Failure }),
        };
        Some((id, health))
    });
    health.collect()
}
