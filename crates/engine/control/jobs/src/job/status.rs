//! Job status calculation, with the finalizer removals and Pod deletions that follow from it.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_controller_runtime::times;
use engenho_features::{Feature, Features};
use k8s_openapi::api::batch::v1::{JobCondition, JobStatus, UncountedTerminatedPods};
use k8s_openapi::api::core::v1::Pod;

use super::indexes::Indexes;
use super::policy::Failure;
use super::state::{IndexState, JobState, Outcome, condition, count, has_failed, is_suspended};
use crate::events::PlannedEvent;
use crate::pods;

/// Maximum number of Pods in `uncountedTerminatedPods`.
const UNCOUNTED_MAX: usize = 500;

/// Writes to perform, in field order. A crash may drop any suffix; the next reconcile finds the remaining work.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct StatusPlan {
    /// The new status, if it changed.
    pub status: Option<JobStatus>,
    /// Events to record once the status is written.
    pub events: Vec<PlannedEvent>,
    /// Pods whose tracking finalizer is removed once the status accounts for them.
    pub release: Vec<Arc<Pod>>,
    /// Active Pods to delete because the Job has finished.
    pub end: Vec<Arc<Pod>>,
}

impl StatusPlan {
    pub(crate) fn is_nothing(&self) -> bool {
        self.status.is_none() && self.release.is_empty() && self.end.is_empty()
    }
}

/// Computes the status update. Called when no Pods need to be created or scaled down.
pub(crate) fn settle(tally: &JobState<'_>, features: Features) -> StatusPlan {
    let clears_start = features.enabled(Feature::MutableSchedulingDirectivesForSuspendedJobs);
    let mut status = tally.status.clone();
    let mut events = Vec::new();
    if status.start_time.is_none() && !is_suspended(&tally.spec) {
        status.start_time = Some(times::typed(tally.view.now));
    }
    let release = account(tally, &mut status);
    let end = match tally.ending {
        Some(_) => tally.active.iter().map(|pod| Arc::clone(pod)).collect(),
        None => Vec::new(),
    };
    status.active = some(count(tally.active.len()));
    status.ready = Some(tally.ready);
    status.terminating = Some(tally.terminating);
    match &tally.ending {
        Some(ending) => {
            let change = (
                ending.interim(),
                "True",
                ending.reason.as_str(),
                ending.message.as_str(),
            );
            set_condition(&mut status, change, tally.view.now);
            let uncounted = status.uncounted_terminated_pods.as_ref();
            let is_counted = uncounted.is_none_or(|pods| is_none(&pods.succeeded) && is_none(&pods.failed));
            if is_counted && release.is_empty() && end.is_empty() && tally.terminating == 0 {
                // A Job can finish while it is suspended, and validation then requires a start time.
                if clears_start && status.start_time.is_none() && tally.completions() != Some(0) {
                    status.start_time = Some(times::typed(tally.view.now));
                }
                finish(tally, ending, &mut status, &mut events);
            }
        }
        None if tally.view.job.metadata.deletion_timestamp.is_none() => {
            suspend(tally, clears_start, &mut status, &mut events)
        }
        None => {}
    }
    StatusPlan {
        status: (normal(&status) != normal(&tally.status)).then_some(status),
        events,
        release,
        end,
    }
}

/// Adds newly terminated Pods to `uncountedTerminatedPods`, and moves those without a finalizer into the counters.
/// Returns the Pods whose finalizer can be removed.
fn account(tally: &JobState<'_>, status: &mut JobStatus) -> Vec<Arc<Pod>> {
    let tracked: Vec<&Arc<Pod>> = tally.view.pods.iter().filter(|pod| pods::is_tracked(pod)).collect();
    let uids: BTreeSet<&str> = tracked.iter().map(|pod| pods::uid(pod)).collect();
    let uncounted = status.uncounted_terminated_pods.take().unwrap_or_default();
    let settled = |named: Option<Vec<String>>, number: &mut Option<i32>| {
        let named = named.unwrap_or_default();
        let before = named.len();
        let rest: Vec<String> = named.into_iter().filter(|uid| uids.contains(uid.as_str())).collect();
        *number = some(number.unwrap_or(0) + count(before - rest.len()));
        rest
    };
    let mut succeeded = settled(uncounted.succeeded, &mut status.succeeded);
    let mut failed = settled(uncounted.failed, &mut status.failed);
    let named: BTreeSet<String> = succeeded.iter().chain(&failed).cloned().collect();

    let is_deleted = tally.view.job.metadata.deletion_timestamp.is_some();
    let has_job_failed = tally.ending.as_ref().is_some_and(|ending| !ending.is_success);
    let (mut release, mut completed) = (Vec::new(), BTreeSet::new());
    for pod in tracked {
        if succeeded.len() + failed.len() + completed.len() >= UNCOUNTED_MAX {
            break;
        }
        let has_succeeded = pods::phase(pod) == "Succeeded";
        let has_failed = has_failed(pod, &tally.spec);
        let is_held = || {
            let held = tally
                .indexes
                .as_ref()
                .and_then(|indexes| indexes.held.get(&tally.index(pod)?));
            held.is_some_and(|held| pods::uid(held) == pods::uid(pod))
        };
        let is_free = is_deleted || tally.ending.is_some() || has_succeeded || has_failed && !is_held();
        if !is_free {
            continue;
        }
        release.push(Arc::clone(pod));
        let uid = pods::uid(pod).to_owned();
        if named.contains(&uid) || !tally.matters(pod) {
            continue;
        }
        if has_succeeded {
            match (&tally.indexes, tally.index(pod)) {
                (Some(indexes), Some(index)) if indexes.done.contains(index) => drop(completed.insert(index)),
                (Some(_), _) => {}
                (None, _) => succeeded.push(uid),
            }
        } else if (has_failed || has_job_failed) && tally.failure(pod) != Failure::Ignored {
            // When a Job fails, all its Pods that have not succeeded count as failed.
            failed.push(uid);
        }
    }
    status.uncounted_terminated_pods = Some(UncountedTerminatedPods {
        succeeded: (!succeeded.is_empty()).then_some(succeeded),
        failed: (!failed.is_empty()).then_some(failed),
    });
    if let Some(indexes) = &tally.indexes {
        name_indexes(indexes, &completed, status);
    }
    release
}

fn name_indexes(indexes: &IndexState<'_>, completed: &BTreeSet<i32>, status: &mut JobStatus) {
    let done = indexes.recorded.with(&Indexes::from(completed));
    status.succeeded = some(done.count());
    status.completed_indexes = Some(done.to_string()).filter(|text| !text.is_empty());
    status.failed_indexes = indexes.failed.as_ref().map(Indexes::to_string);
}

fn finish(tally: &JobState<'_>, ending: &Outcome, status: &mut JobStatus, events: &mut Vec<PlannedEvent>) {
    let change = (
        ending.terminal(),
        "True",
        ending.reason.as_str(),
        ending.message.as_str(),
    );
    set_condition(status, change, tally.view.now);
    if !ending.is_success {
        return events.push(PlannedEvent::warning(event_reason(&ending.reason), &ending.message));
    }
    status.completion_time = Some(times::typed(tally.view.now));
    if tally
        .completions()
        .is_some_and(|wanted| status.succeeded.unwrap_or(0) > wanted)
    {
        let message = "Too many succeeded pods running after completion count reached";
        events.push(PlannedEvent::warning("TooManySucceededPods", message));
    }
    events.push(PlannedEvent::normal("Completed", "Job completed"));
}

/// Updates the `Suspended` condition. Resuming resets `startTime`, and with it the active deadline. With
/// `clears_start`, suspending removes it.
fn suspend(tally: &JobState<'_>, clears_start: bool, status: &mut JobStatus, events: &mut Vec<PlannedEvent>) {
    let now = tally.view.now;
    if is_suspended(&tally.spec) {
        if set_condition(status, ("Suspended", "True", "JobSuspended", "Job suspended"), now) {
            events.push(PlannedEvent::normal("Suspended", "Job suspended"));
            if clears_start {
                status.start_time = None;
            }
        }
    } else if condition(status, "Suspended").is_some()
        && set_condition(status, ("Suspended", "False", "JobResumed", "Job resumed"), now)
    {
        events.push(PlannedEvent::normal("Resumed", "Job resumed"));
        status.start_time = Some(times::typed(now));
    }
}

/// Sets a condition from (type, status, reason, message). Returns `false` if it was unchanged.
fn set_condition(status: &mut JobStatus, change: (&str, &str, &str, &str), now: u64) -> bool {
    let (name, state, reason, message) = change;
    let conditions = status.conditions.get_or_insert_default();
    let new = JobCondition {
        type_: name.to_owned(),
        status: state.to_owned(),
        reason: Some(reason.to_owned()).filter(|text| !text.is_empty()),
        message: Some(message.to_owned()).filter(|text| !text.is_empty()),
        last_probe_time: Some(times::typed(now)),
        last_transition_time: Some(times::typed(now)),
    };
    match conditions.iter_mut().find(|condition| condition.type_ == name) {
        Some(old) if (&old.status, &old.reason, &old.message) == (&new.status, &new.reason, &new.message) => false,
        Some(old) => {
            *old = new;
            true
        }
        None => {
            conditions.push(new);
            true
        }
    }
}

fn event_reason(reason: &str) -> &'static str {
    let known = [
        "BackoffLimitExceeded",
        "DeadlineExceeded",
        "FailedIndexes",
        "MaxFailedIndexesExceeded",
        "PodFailurePolicy",
    ];
    known.into_iter().find(|known| *known == reason).unwrap_or("Failed")
}

fn is_none(list: &Option<Vec<String>>) -> bool {
    list.as_ref().is_none_or(Vec::is_empty)
}

fn some(number: i32) -> Option<i32> {
    Some(number).filter(|number| *number != 0)
}

/// Normalizes a status for comparison by dropping zero and empty values.
fn normal(status: &JobStatus) -> JobStatus {
    let mut normal = status.clone();
    for number in [&mut normal.active, &mut normal.succeeded, &mut normal.failed] {
        *number = number.filter(|number| *number != 0);
    }
    normal.conditions = normal.conditions.filter(|list| !list.is_empty());
    let pods = normal.uncounted_terminated_pods.get_or_insert_default();
    for list in [&mut pods.succeeded, &mut pods.failed] {
        *list = list.take().filter(|list| !list.is_empty());
    }
    normal
}
