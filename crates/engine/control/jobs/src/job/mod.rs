//! Job controller: runs Pods until enough have succeeded, and counts each Pod exactly once.
//!
//! A reconcile runs in rounds: it reads the Job and its Pods, takes one step, and repeats until nothing is left to do.
//! A crash after any write leaves a state from which the next reconcile continues; see `state.rs`.

mod adoption;
#[cfg(test)]
mod exact_tests;
mod indexes;
mod orphan_pods;
mod plan;
mod policy;
mod state;
mod status;
mod template;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
    controller_of,
};
use foundation::ordered::Order;
use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use crate::events::record_events;
use crate::{batch, pods};
pub(crate) use orphan_pods::OrphanPods;
use plan::{NewPod, Step};
use state::{JobState, View};
use status::StatusPlan;

/// Upstream's ServiceAccount for this controller.
const ACCOUNT: &str = "job-controller";
/// The value of `spec.managedBy` that selects this controller.
const MANAGER: &str = "kubernetes.io/job-controller";
/// Delay that batches Pod changes into one reconcile.
const POD_DEBOUNCE: Duration = Duration::from_millis(50);
/// Maximum number of remembered failures. This many already give the longest backoff.
const DELETED_FAILURES_MAX: usize = 8;
/// Maximum number of rounds per reconcile. A Job that needs more is requeued.
const ROUNDS_MAX: usize = 8;

/// The Job controller.
pub(crate) struct JobController {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    deleted_failures: Mutex<BTreeMap<Key, DeletedFailures>>,
}

impl JobController {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(ACCOUNT),
            recorder: context.recorder(ACCOUNT),
            deleted_failures: Mutex::default(),
        }
    }
}

/// A Job's Pods that failed by being deleted. They no longer exist, so backoff needs this in-memory record.
#[derive(Default)]
struct DeletedFailures {
    /// UID of the Job.
    uid: Option<String>,
    /// Finish times in Unix milliseconds.
    ended: Vec<u64>,
}

impl DeletedFailures {
    fn of(&self, job: &Job) -> Vec<u64> {
        if self.uid == job.metadata.uid {
            self.ended.clone()
        } else {
            Vec::new()
        }
    }

    fn add(&mut self, job: &Job, ended: Vec<u64>) {
        let mut all = self.of(job);
        all.extend(ended);
        all.order();
        self.ended = all.split_off(all.len().saturating_sub(DELETED_FAILURES_MAX));
        self.uid = job.metadata.uid.clone();
    }
}

/// Returns whether this controller manages the Job.
fn is_ours(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    manager.is_none_or(|manager| manager == MANAGER)
}

/// Result of one round.
enum Round {
    /// Something was written, so another round is needed.
    Again,
    /// Nothing to do. Requeue after this many milliseconds, if set.
    Idle(Option<u64>),
}

impl Reconciler for JobController {
    const NAME: &'static str = ACCOUNT;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Job>();
        let queue = on.queue().clone();
        on.cache().subscribe::<Pod>(move |change, cache| {
            for pod in change.states() {
                let owner = controller_of(&pod.metadata);
                if let Some(owner) =
                    owner.filter(|owner| owner.kind == Job::KIND && owner.api_version == Job::API_VERSION)
                {
                    queue.add_after(Key::new(&change.key.namespace, &owner.name), POD_DEBOUNCE);
                }
            }
            for job in adoption::wanting(change, cache) {
                queue.add_after(job, POD_DEBOUNCE);
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let mut failure = None;
        for round in 0..ROUNDS_MAX {
            if round > 0 {
                self.context.cache.wait_for_sync().await?;
            }
            let Some(job) = self
                .context
                .cache
                .get::<Job>(key)
                .filter(|job| is_ours(job) && !state::is_finished(job))
            else {
                self.deleted_failures.lock().remove(key);
                return Ok(Requeue::OnChange);
            };
            match self.round(&job, &mut failure).await? {
                Round::Again => {}
                Round::Idle(wait) => {
                    return match (failure, wait) {
                        (Some(error), _) => Err(error),
                        (None, Some(wait_ms)) => Ok(Requeue::After(Duration::from_millis(wait_ms))),
                        (None, None) => Ok(Requeue::OnChange),
                    };
                }
            }
        }
        failure.map_or(Ok(Requeue::After(POD_DEBOUNCE)), Err)
    }
}

impl JobController {
    /// Runs one round. After a failure to create or delete Pods, later rounds only update the status.
    async fn round(&self, job: &Job, failure: &mut Option<ControlError>) -> Result<Round, ControlError> {
        let cache = &self.context.cache;
        cache.check_children_readable::<Pod>(&Key::of(job))?;
        let owned = cache.owned::<Pod>(job.metadata.uid.as_deref().unwrap_or_default());
        let (unwanted, owned): (Vec<_>, Vec<_>) = owned.into_iter().partition(|pod| adoption::is_unwanted(job, pod));
        let wanted = adoption::wanted(job, cache);
        if !(unwanted.is_empty() && wanted.is_empty()) {
            let mut errors = batch::all(unwanted, |pod| async move {
                adoption::leave(&self.objects, job, &pod).await
            })
            .await;
            errors.extend(
                batch::all(
                    wanted,
                    |pod| async move { adoption::adopt(&self.objects, job, &pod).await },
                )
                .await,
            );
            return again_unless(errors);
        }
        let now = self.context.now_unix_ms();
        let deleted_failures = self
            .deleted_failures
            .lock()
            .get(&Key::of(job))
            .map(|deleted_failures| deleted_failures.of(job))
            .unwrap_or_default();
        let tally = JobState::of(View {
            job,
            pods: &owned,
            deleted_failures: &deleted_failures,
            now,
        });
        let step = if failure.is_none() {
            plan::step(&tally)
        } else {
            Step::None
        };
        let mut wait = tally.deadline().map(|deadline| deadline.saturating_sub(now));
        match step {
            Step::Create(new) => {
                *failure = self.create(job, new).await;
                return Ok(Round::Again);
            }
            Step::ScaleDown(surplus) => {
                *failure = self.shed(job, surplus).await;
                return Ok(Round::Again);
            }
            Step::Wait(pause) => wait = Some(wait.map_or(pause, |wait| wait.min(pause))),
            Step::None => {}
        }
        let status_plan = status::settle(&tally, self.objects.features());
        if status_plan.is_nothing() {
            return Ok(Round::Idle(wait));
        }
        self.settle(job, status_plan).await
    }

    async fn create(&self, job: &Job, mut new: Vec<NewPod>) -> Option<ControlError> {
        new.truncate(engenho_controller_runtime::burst_max(job));
        let of = new.len();
        let (_, errors) = batch::slow_start(new, |new| async move {
            match self.objects.create(&template::pod(job, &new)).await {
                Ok(pod) => {
                    self.recorder
                        .normal(job, "SuccessfulCreate", format!("Created pod: {}", pods::name(&pod)));
                    Ok(())
                }
                // No Event: the Namespace is terminating, and the Job with it.
                Err(error) if error.is_namespace_terminating() => Err(error),
                Err(error) => {
                    self.recorder
                        .warning(job, "FailedCreate", format!("Error creating: {error}"));
                    Err(error)
                }
            }
        })
        .await;
        ControlError::partial("Pod creations", of, errors)
    }

    /// Removes the tracking finalizer from excess Pods, so that they are not counted, and deletes them.
    async fn shed(&self, job: &Job, surplus: Vec<Arc<Pod>>) -> Option<ControlError> {
        let of = surplus.len();
        let errors = batch::all(surplus, |pod| async move {
            adoption::release(&self.objects, &pod).await?;
            self.delete(job, &pod).await
        })
        .await;
        ControlError::partial("Pod deletions", of, errors)
    }

    async fn delete(&self, job: &Job, pod: &Pod) -> Result<(), ControlError> {
        let how = Delete {
            uid: Some(pods::uid(pod)),
            ..Delete::default()
        };
        match self.objects.delete::<Pod>(&Key::of(pod), &how).await {
            Ok(()) => {
                self.recorder
                    .normal(job, "SuccessfulDelete", format!("Deleted pod: {}", pods::name(pod)));
                Ok(())
            }
            Err(error) => {
                self.recorder
                    .warning(job, "FailedDelete", format!("Error deleting: {error}"));
                Err(error)
            }
        }
    }

    /// Records deleted Pods for backoff, except those whose finalizer could not be removed.
    fn remember(&self, job: &Job, lost: &[(String, u64)], kept: &BTreeSet<String>) {
        let gone = lost.iter().filter(|(uid, _)| !kept.contains(uid));
        let ended: Vec<u64> = gone.map(|(_, ended)| *ended).collect();
        if !ended.is_empty() {
            self.deleted_failures
                .lock()
                .entry(Key::of(job))
                .or_default()
                .add(job, ended);
        }
    }

    async fn settle(&self, job: &Job, status_plan: StatusPlan) -> Result<Round, ControlError> {
        if let Some(status) = status_plan.status {
            let mut changed = job.clone();
            changed.status = Some(status);
            self.objects.replace_status(&changed).await?;
            record_events(&self.recorder, job, status_plan.events);
        }
        // A Pod that changed meanwhile keeps its finalizer until the next round.
        let kept = Mutex::new(BTreeSet::new());
        let lost = lost(job, &status_plan.release);
        let mut errors = batch::all(status_plan.release, |pod| {
            let kept = &kept;
            async move {
                let released = adoption::release(&self.objects, &pod).await;
                if released.is_err() {
                    kept.lock().insert(pods::uid(&pod).to_owned());
                }
                released
            }
        })
        .await;
        let kept = kept.into_inner();
        self.remember(job, &lost, &kept);
        let end = status_plan.end.into_iter().filter(|pod| !kept.contains(pods::uid(pod)));
        errors.extend(batch::all(end.collect(), |pod| async move { self.delete(job, &pod).await }).await);
        again_unless(errors)
    }
}

/// Returns the UIDs and finish times of the Pods that failed by being deleted.
fn lost(job: &Job, released: &[Arc<Pod>]) -> Vec<(String, u64)> {
    let spec = job.spec.clone().unwrap_or_default();
    let lost = released
        .iter()
        .filter(|pod| pods::is_deleted(pod) && state::has_failed(pod, &spec));
    lost.map(|pod| (pods::uid(pod).to_owned(), pods::finished_unix_ms(pod)))
        .collect()
}

/// Requests another round, unless an error other than a conflict occurred.
fn again_unless(errors: Vec<ControlError>) -> Result<Round, ControlError> {
    match errors.into_iter().find(|error| !error.is_conflict()) {
        Some(error) => Err(error),
        None => Ok(Round::Again),
    }
}
