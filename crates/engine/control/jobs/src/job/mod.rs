//! Jobs: Pods that run until enough of them succeeded, each counted exactly once.
//!
//! A pass looks at the Job and its Pods, takes one step, and looks again until there is nothing to do. Each write is
//! such that a crash after it leaves a state from which the next look goes on; see `tally.rs`.

mod claims;
#[cfg(test)]
mod exact_tests;
mod indexes;
mod plan;
mod policy;
mod settle;
mod strays;
mod tally;
mod template;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, Delete, Frame, Key, Next, Objects, Reconciler, Recorder, Watching, controller_of,
};
use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use crate::note::tell;
use crate::{batch, pods};
use plan::{NewPod, Step};
use settle::Settling;
pub(crate) use strays::Strays;
use tally::{Tally, View};

/// Upstream's service account.
const ACCOUNT: &str = "job-controller";
/// Value of `managedBy` that means this controller.
const MANAGER: &str = "kubernetes.io/job-controller";
/// Changes of Pods that come together are dealt with together.
const PODS_SPACING: Duration = Duration::from_millis(50);
/// So many failures make the longest pause; more are not remembered.
const LOSSES_MAX: usize = 8;
/// Most looks in one pass; a Job that needs more has another turn.
const ROUNDS_MAX: usize = 8;

/// Runs Jobs.
pub(crate) struct Jobs {
    frame: Frame,
    objects: Objects,
    recorder: Recorder,
    losses: Mutex<BTreeMap<Key, Losses>>,
}

impl Jobs {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(ACCOUNT),
            recorder: frame.recorder(ACCOUNT),
            losses: Mutex::default(),
        }
    }
}

/// Pods of a Job that failed by being deleted, and are gone: nobody else remembers them.
#[derive(Default)]
struct Losses {
    /// The Job's.
    uid: Option<String>,
    /// When they ended, milliseconds since the Unix epoch.
    ended: Vec<u64>,
}

impl Losses {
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
        all.sort_unstable();
        self.ended = all.split_off(all.len().saturating_sub(LOSSES_MAX));
        self.uid = job.metadata.uid.clone();
    }
}

/// Whether a Job is this controller's to run.
fn is_ours(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    manager.is_none_or(|manager| manager == MANAGER)
}

/// What a round came to.
enum Round {
    /// Something was done: a new look is needed.
    Again,
    /// There is nothing to do, but maybe after so many milliseconds.
    Rest(Option<u64>),
}

impl Reconciler for Jobs {
    const NAME: &'static str = ACCOUNT;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<Job>();
        let queue = on.queue().clone();
        on.cache().subscribe::<Pod>(move |change, cache| {
            for pod in change.states() {
                let owner = controller_of(&pod.metadata);
                if let Some(owner) =
                    owner.filter(|owner| owner.kind == Job::KIND && owner.api_version == Job::API_VERSION)
                {
                    queue.add_after(Key::new(&change.key.namespace, &owner.name), PODS_SPACING);
                }
            }
            for job in claims::wanting(change, cache) {
                queue.add_after(job, PODS_SPACING);
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let mut failure = None;
        for round in 0..ROUNDS_MAX {
            if round > 0 {
                self.frame.cache.current().await?;
            }
            let Some(job) = self
                .frame
                .cache
                .get::<Job>(key)
                .filter(|job| is_ours(job) && !tally::is_finished(job))
            else {
                self.losses.lock().remove(key);
                return Ok(Next::OnChange);
            };
            match self.round(&job, &mut failure).await? {
                Round::Again => {}
                Round::Rest(wait) => {
                    return match (failure, wait) {
                        (Some(error), _) => Err(error),
                        (None, Some(wait_ms)) => Ok(Next::After(Duration::from_millis(wait_ms))),
                        (None, None) => Ok(Next::OnChange),
                    };
                }
            }
        }
        failure.map_or(Ok(Next::After(PODS_SPACING)), Err)
    }
}

impl Jobs {
    /// Looks once, and takes a step. After the number of Pods could not be changed, only the status is seen to.
    async fn round(&self, job: &Job, failure: &mut Option<ControlError>) -> Result<Round, ControlError> {
        let cache = &self.frame.cache;
        let owned = cache.owned::<Pod>(job.metadata.uid.as_deref().unwrap_or_default());
        let (unwanted, owned): (Vec<_>, Vec<_>) = owned.into_iter().partition(|pod| claims::is_unwanted(job, pod));
        let wanted = claims::wanted(job, cache);
        if !(unwanted.is_empty() && wanted.is_empty()) {
            let mut errors = batch::all(
                unwanted,
                |pod| async move { claims::leave(&self.objects, job, &pod).await },
            )
            .await;
            errors.extend(
                batch::all(
                    wanted,
                    |pod| async move { claims::adopt(&self.objects, job, &pod).await },
                )
                .await,
            );
            return again_unless(errors);
        }
        let now = self.frame.now_unix_ms();
        let losses = self
            .losses
            .lock()
            .get(&Key::of(job))
            .map(|losses| losses.of(job))
            .unwrap_or_default();
        let tally = Tally::of(View {
            job,
            pods: &owned,
            losses: &losses,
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
            Step::Shed(surplus) => {
                *failure = self.shed(job, surplus).await;
                return Ok(Round::Again);
            }
            Step::Wait(pause) => wait = Some(wait.map_or(pause, |wait| wait.min(pause))),
            Step::None => {}
        }
        let settling = settle::settle(&tally);
        if settling.is_nothing() {
            return Ok(Round::Rest(wait));
        }
        self.settle(job, settling).await
    }

    async fn create(&self, job: &Job, new: Vec<NewPod>) -> Option<ControlError> {
        let of = new.len();
        let (_, errors) = batch::slowly(new, |new| async move {
            match self.objects.create(&template::pod(job, &new)).await {
                Ok(pod) => {
                    self.recorder
                        .normal(job, "SuccessfulCreate", format!("Created pod: {}", pods::name(&pod)));
                    Ok(())
                }
                // Nothing can be created there any more, and soon the Job is gone too.
                Err(error) if error.is_namespace_ending() => Err(error),
                Err(error) => {
                    self.recorder
                        .warning(job, "FailedCreate", format!("Error creating: {error}"));
                    Err(error)
                }
            }
        })
        .await;
        ControlError::of_several("creations of Pods", of, errors)
    }

    /// Takes Pods out of the count, and deletes them.
    async fn shed(&self, job: &Job, surplus: Vec<Arc<Pod>>) -> Option<ControlError> {
        let of = surplus.len();
        let errors = batch::all(surplus, |pod| async move {
            claims::release(&self.objects, &pod).await?;
            self.delete(job, &pod).await
        })
        .await;
        ControlError::of_several("deletions of Pods", of, errors)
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

    /// Remembers Pods that are lost, but for those that kept their finalizer.
    fn remember(&self, job: &Job, lost: &[(String, u64)], kept: &BTreeSet<String>) {
        let gone = lost.iter().filter(|(uid, _)| !kept.contains(uid));
        let ended: Vec<u64> = gone.map(|(_, ended)| *ended).collect();
        if !ended.is_empty() {
            self.losses.lock().entry(Key::of(job)).or_default().add(job, ended);
        }
    }

    async fn settle(&self, job: &Job, settling: Settling) -> Result<Round, ControlError> {
        if let Some(status) = settling.status {
            let mut changed = job.clone();
            changed.status = Some(status);
            self.objects.replace_status(&changed).await?;
            tell(&self.recorder, job, settling.notes);
        }
        // A Pod that changed in the meantime keeps its finalizer, and is looked at again.
        let kept = Mutex::new(BTreeSet::new());
        let lost = lost(job, &settling.release);
        let mut errors = batch::all(settling.release, |pod| {
            let kept = &kept;
            async move {
                let released = claims::release(&self.objects, &pod).await;
                if released.is_err() {
                    kept.lock().insert(pods::uid(&pod).to_owned());
                }
                released
            }
        })
        .await;
        let kept = kept.into_inner();
        self.remember(job, &lost, &kept);
        let end = settling.end.into_iter().filter(|pod| !kept.contains(pods::uid(pod)));
        errors.extend(batch::all(end.collect(), |pod| async move { self.delete(job, &pod).await }).await);
        again_unless(errors)
    }
}

/// Uids and ends of those Pods that failed by being deleted.
fn lost(job: &Job, released: &[Arc<Pod>]) -> Vec<(String, u64)> {
    let spec = job.spec.clone().unwrap_or_default();
    let lost = released
        .iter()
        .filter(|pod| pods::is_deleted(pod) && tally::has_failed(pod, &spec));
    lost.map(|pod| (pods::uid(pod).to_owned(), pods::ended_unix_ms(pod)))
        .collect()
}

/// Another look, unless something failed that a new look doesn't mend.
fn again_unless(errors: Vec<ControlError>) -> Result<Round, ControlError> {
    match errors.into_iter().find(|error| !error.is_conflict()) {
        Some(error) => Err(error),
        None => Ok(Round::Again),
    }
}
