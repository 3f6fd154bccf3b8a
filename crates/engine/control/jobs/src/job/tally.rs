//! Where a Job stands: what its status and its Pods say together, each Pod counted once.
//!
//! A Pod that ended keeps its finalizer until the status names it: by its uid, or by its index in an indexed Job. So
//! whatever a crash leaves half done, a Pod with the finalizer that is not named has not been counted, and one that is
//! named and has lost the finalizer has only to move from the list into the number.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::times;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;

use super::indexes::Indexes;
use super::policy::{Failure, suffices};
use crate::pods;

/// Annotation and label with the index of a Pod.
pub(crate) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// Failures of an index that counted, before this Pod.
pub(crate) const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// Failures of an index that did not count, before this Pod.
pub(crate) const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// How often Pods may fail where the Job doesn't say.
const BACKOFF_LIMIT: i32 = 6;

/// What is looked at.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    /// The Job.
    pub job: &'a Job,
    /// The Pods that it controls.
    pub pods: &'a [Arc<Pod>],
    /// When Pods ended that failed by being deleted, and are gone. A new term knows of none.
    pub losses: &'a [u64],
    /// Milliseconds since the Unix epoch.
    pub now: u64,
}

/// Why a Job is over, or about to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ending {
    pub is_success: bool,
    pub reason: String,
    pub message: String,
}

impl Ending {
    fn failure(reason: &str, message: impl Into<String>) -> Self {
        Self {
            is_success: false,
            reason: reason.to_owned(),
            message: message.into(),
        }
    }

    fn success(reason: &str, message: impl Into<String>) -> Self {
        Self {
            is_success: true,
            ..Self::failure(reason, message)
        }
    }

    /// The condition that says so before the last Pod is counted.
    pub fn interim(&self) -> &'static str {
        if self.is_success {
            "SuccessCriteriaMet"
        } else {
            "FailureTarget"
        }
    }

    /// The condition that says so at last.
    pub fn terminal(&self) -> &'static str {
        if self.is_success { "Complete" } else { "Failed" }
    }
}

/// The indexes of an indexed Job.
pub(crate) struct IndexTally<'a> {
    /// Those that the status names.
    pub recorded: Indexes,
    /// Those and the ones that Pods completed since.
    pub done: Indexes,
    /// Those that failed for good, if each index has a limit of its own.
    pub failed: Option<Indexes>,
    /// Pods that stay until there is another one for their index, which takes over the count of failures.
    pub held: BTreeMap<i32, &'a Arc<Pod>>,
}

/// Where a Job stands.
pub(crate) struct Tally<'a> {
    pub view: View<'a>,
    pub spec: JobSpec,
    pub status: JobStatus,
    /// Pods that run, or will.
    pub active: Vec<&'a Arc<Pod>>,
    pub ready: i32,
    pub terminating: i32,
    pub succeeded: i32,
    pub indexes: Option<IndexTally<'a>>,
    pub ending: Option<Ending>,
    /// Uids of the Pods that the status names as failed. Whatever becomes of them, that is what they count as.
    written_off: BTreeSet<String>,
}

pub(crate) fn condition<'s>(status: &'s JobStatus, name: &str) -> Option<&'s JobCondition> {
    let mut conditions = status.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == name)
}

fn is_true(status: &JobStatus, name: &str) -> bool {
    condition(status, name).is_some_and(|condition| condition.status == "True")
}

/// The Pods that a status names and does not count yet: those that succeeded, and those that failed.
fn uncounted(status: &JobStatus) -> (Vec<String>, Vec<String>) {
    let named = status.uncounted_terminated_pods.clone().unwrap_or_default();
    (named.succeeded.unwrap_or_default(), named.failed.unwrap_or_default())
}

/// Whether a Job is over.
pub(crate) fn is_finished(job: &Job) -> bool {
    let status = job.status.as_ref();
    status.is_some_and(|status| is_true(status, "Complete") || is_true(status, "Failed"))
}

/// The index that a Pod is for.
pub(crate) fn index(pod: &Pod) -> Option<i32> {
    let index = pod.metadata.annotations.as_ref()?.get(INDEX)?;
    index.parse().ok().filter(|index| *index >= 0)
}

/// A count in an annotation, 0 if there is none.
pub(crate) fn annotated(pod: &Pod, annotation: &str) -> i32 {
    let count = pod.metadata.annotations.as_ref().and_then(|all| all.get(annotation));
    count
        .and_then(|count| count.parse().ok())
        .filter(|count| *count >= 0)
        .unwrap_or(0)
}

pub(crate) fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.as_deref() == Some("Indexed")
}

pub(crate) fn is_suspended(spec: &JobSpec) -> bool {
    spec.suspend == Some(true)
}

/// Whether a Pod is replaced only once it has ended, not when it's told to.
pub(crate) fn waits_for_ends(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}

/// Whether a Pod has failed, as far as the Job is concerned.
pub(crate) fn has_failed(pod: &Pod, spec: &JobSpec) -> bool {
    match pods::phase(pod) {
        "Failed" => true,
        "Succeeded" => false,
        _ => pods::is_deleted(pod) && !waits_for_ends(spec),
    }
}

impl<'a> Tally<'a> {
    /// Counts.
    pub fn of(view: View<'a>) -> Self {
        let spec = view.job.spec.clone().unwrap_or_default();
        let status = view.job.status.clone().unwrap_or_default();
        let active: Vec<&Arc<Pod>> = view.pods.iter().filter(|pod| pods::is_active(pod)).collect();
        let count = |fits: fn(&Pod) -> bool| count(view.pods.iter().filter(|pod| fits(pod)).count());
        let mut tally = Self {
            view,
            ready: count(|pod| pods::is_active(pod) && pods::is_ready(pod)),
            terminating: count(pods::is_terminating),
            succeeded: 0,
            indexes: None,
            ending: None,
            written_off: uncounted(&status).1.into_iter().collect(),
            spec,
            status,
            active,
        };
        let failed = tally.count_ended();
        if is_indexed(&tally.spec) {
            let indexes = tally.count_indexes();
            tally.succeeded = indexes.done.count();
            tally.indexes = Some(indexes);
        }
        tally.ending = tally.ending(failed);
        tally
    }

    /// How many indexes, or successes, complete the Job.
    pub fn completions(&self) -> Option<i32> {
        self.spec.completions
    }

    /// The index of a Pod, if it is one of the Job's.
    pub fn index(&self, pod: &Pod) -> Option<i32> {
        index(pod).filter(|index| *index < self.spec.completions.unwrap_or(0))
    }

    /// Whether the end of a Pod can matter to the counts: it's not counted, and of an index of the Job if it has some.
    pub fn matters(&self, pod: &Pod) -> bool {
        pods::is_tracked(pod) && (!is_indexed(&self.spec) || self.index(pod).is_some())
    }

    pub fn failure(&self, pod: &Pod) -> Failure {
        Failure::of(pod, self.spec.pod_failure_policy.as_ref())
    }

    /// Sets the number of successes, and gives that of failures that count.
    fn count_ended(&mut self) -> i32 {
        let (succeeded, failed) = uncounted(&self.status);
        let named: BTreeSet<&str> = succeeded.iter().chain(&failed).map(String::as_str).collect();
        let fresh = || {
            self.view
                .pods
                .iter()
                .filter(|pod| self.matters(pod) && !named.contains(pods::uid(pod)))
        };
        let new_successes = fresh().filter(|pod| pods::phase(pod) == "Succeeded").count();
        let is_counted = |pod: &&Arc<Pod>| has_failed(pod, &self.spec) && self.failure(pod) != Failure::Ignored;
        let new_failures = fresh().filter(is_counted).count();
        let all = self.status.failed.unwrap_or(0) + count(failed.len() + new_failures);
        self.succeeded = self.status.succeeded.unwrap_or(0) + count(succeeded.len() + new_successes);
        all
    }

    fn count_indexes(&self) -> IndexTally<'a> {
        let completions = self.spec.completions.unwrap_or(0);
        let recorded = Indexes::parse(
            self.status.completed_indexes.as_deref().unwrap_or_default(),
            completions,
        );
        let lost = Indexes::parse(self.status.failed_indexes.as_deref().unwrap_or_default(), completions);
        // Of an index that has two Pods, the one that ends first decides.
        let new = |fits: &dyn Fn(&Pod) -> bool, decided: &Indexes| {
            let fitting = self.view.pods.iter().filter(|pod| pods::is_tracked(pod) && fits(pod));
            let indexes = fitting.filter_map(|pod| self.index(pod));
            Indexes::from(
                &indexes
                    .filter(|index| !decided.contains(*index))
                    .collect::<BTreeSet<i32>>(),
            )
        };
        let has_succeeded = |pod: &Pod| pods::phase(pod) == "Succeeded" && !self.written_off.contains(pods::uid(pod));
        let done = recorded.with(&new(&has_succeeded, &lost));
        let Some(limit) = self.spec.backoff_limit_per_index else {
            return IndexTally {
                recorded,
                done,
                failed: None,
                held: BTreeMap::new(),
            };
        };
        let has_failed_for_good = |pod: &Pod| {
            has_failed(pod, &self.spec)
                && match self.failure(pod) {
                    Failure::FailsIndex => true,
                    Failure::Ignored => false,
                    Failure::Counts | Failure::FailsJob(_) => annotated(pod, FAILURES) >= limit,
                }
        };
        let failed = lost.with(&new(&has_failed_for_good, &done));
        let active: BTreeSet<i32> = self.active.iter().filter_map(|pod| index(pod)).collect();
        let mut held: BTreeMap<i32, &Arc<Pod>> = BTreeMap::new();
        for pod in self
            .view
            .pods
            .iter()
            .filter(|pod| pods::is_tracked(pod) && has_failed(pod, &self.spec))
        {
            let Some(index) = self.index(pod) else { continue };
            if done.contains(index) || failed.contains(index) || active.contains(&index) {
                continue;
            }
            let rank = |pod: &Pod| {
                (
                    annotated(pod, FAILURES) + annotated(pod, IGNORED_FAILURES),
                    pods::ended_unix_ms(pod),
                )
            };
            if held.get(&index).is_none_or(|other| rank(other) <= rank(pod)) {
                held.insert(index, pod);
            }
        }
        IndexTally {
            recorded,
            done,
            failed: Some(failed),
            held,
        }
    }

    fn ending(&self, failed: i32) -> Option<Ending> {
        for (name, is_success) in [("SuccessCriteriaMet", true), ("FailureTarget", false)] {
            if let Some(recorded) = condition(&self.status, name).filter(|condition| condition.status == "True") {
                return Some(Ending {
                    is_success,
                    reason: recorded.reason.clone().unwrap_or_default(),
                    message: recorded.message.clone().unwrap_or_default(),
                });
            }
        }
        // Those that were counted before were judged then.
        let tracked = self.view.pods.iter().filter(|pod| pods::is_tracked(pod));
        let mut failures = tracked.filter(|pod| has_failed(pod, &self.spec));
        let fatal = failures.find_map(|pod| match self.failure(pod) {
            Failure::FailsJob(message) => Some(message),
            _ => None,
        });
        if let Some(message) = fatal {
            return Some(Ending::failure("PodFailurePolicy", message));
        }
        let limit = self.spec.backoff_limit.unwrap_or(BACKOFF_LIMIT);
        if failed > limit || self.restarts_exceed(limit) {
            let message = "Job has reached the specified backoff limit";
            return Some(Ending::failure("BackoffLimitExceeded", message));
        }
        if self.deadline().is_some_and(|deadline| deadline <= self.view.now) {
            let message = "Job was active longer than specified deadline";
            return Some(Ending::failure("DeadlineExceeded", message));
        }
        self.ending_by_indexes().or_else(|| self.completion())
    }

    fn ending_by_indexes(&self) -> Option<Ending> {
        let indexes = self.indexes.as_ref()?;
        let completions = self.spec.completions.unwrap_or(0);
        let failed = indexes.failed.as_ref().map_or(0, Indexes::count);
        if self.spec.max_failed_indexes.is_some_and(|most| failed > most) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return Some(Ending::failure("MaxFailedIndexesExceeded", message));
        }
        if failed > 0 && failed + indexes.done.count() >= completions {
            return Some(Ending::failure("FailedIndexes", "Job has failed indexes"));
        }
        let why = suffices(self.spec.success_policy.as_ref(), &indexes.done, completions)?;
        Some(Ending::success("SuccessPolicy", why))
    }

    fn completion(&self) -> Option<Ending> {
        // Without a number of completions, one success tells that the work is done, and the others are left to end.
        let is_enough = self.succeeded >= self.spec.completions.unwrap_or(1);
        let is_complete = is_enough && self.active.is_empty();
        is_complete.then(|| Ending::success("CompletionsReached", "Reached expected number of succeeded pods"))
    }

    /// Whether containers that are started again in place have failed too often.
    fn restarts_exceed(&self, limit: i32) -> bool {
        let template = self.spec.template.spec.as_ref();
        if template.and_then(|pod| pod.restart_policy.as_deref()) != Some("OnFailure") {
            return false;
        }
        let running = self
            .view
            .pods
            .iter()
            .filter(|pod| matches!(pods::phase(pod), "Running" | "Pending"));
        let containers = running.flat_map(|pod| pods::init_containers(pod).iter().chain(pods::containers(pod)));
        let restarts: i64 = containers.map(|container| i64::from(container.restart_count)).sum();
        restarts >= i64::from(limit.max(1))
    }

    /// When the Job has run for too long. The time of one that goes on after it was suspended has yet to begin anew.
    pub fn deadline(&self) -> Option<u64> {
        let is_running = !is_suspended(&self.spec) && !is_true(&self.status, "Suspended");
        let seconds = self.spec.active_deadline_seconds.filter(|_| is_running)?;
        let started = times::unix_ms(self.status.start_time.as_ref()?);
        Some(started.saturating_add(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)))
    }
}

/// A number of Pods as the API has it.
pub(crate) fn count(pods: usize) -> i32 {
    i32::try_from(pods).unwrap_or(i32::MAX)
}
