//! Current state of a Job, combined from its status and its Pods, with each Pod counted once.
//!
//! A terminated Pod keeps its tracking finalizer until the status records it: by UID in `uncountedTerminatedPods`, or
//! by index for an Indexed Job. So after a crash at any point, a Pod that has the finalizer and is not recorded has not
//! been counted, and a recorded Pod without the finalizer only needs to move from the list into the counter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::times;
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;

use super::indexes::Indexes;
use super::policy::{Failure, matches_success_policy};
use crate::pods;

/// Annotation and label with a Pod's completion index.
pub(crate) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// Annotation with the index's counted failures before this Pod.
pub(crate) const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// Annotation with the index's ignored failures before this Pod.
pub(crate) const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
/// Default `backoffLimit`.
const BACKOFF_LIMIT: i32 = 6;

/// Inputs of Job planning.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    /// The Job.
    pub job: &'a Job,
    /// The Pods that the Job controls.
    pub pods: &'a [Arc<Pod>],
    /// Finish times of Pods that failed by being deleted and no longer exist. Empty at the start of a leader term.
    pub deleted_failures: &'a [u64],
    /// Milliseconds since the Unix epoch.
    pub now: u64,
}

/// The success or failure that a Job has reached, with the condition's reason and message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub is_success: bool,
    pub reason: String,
    pub message: String,
}

impl Outcome {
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

    /// Returns the interim condition type, which is set before all Pods are counted.
    pub(crate) fn interim(&self) -> &'static str {
        if self.is_success {
            "SuccessCriteriaMet"
        } else {
            "FailureTarget"
        }
    }

    /// Returns the terminal condition type.
    pub(crate) fn terminal(&self) -> &'static str {
        if self.is_success { "Complete" } else { "Failed" }
    }
}

/// Index state of an Indexed Job.
pub(crate) struct IndexState<'a> {
    /// Indexes in `status.completedIndexes`.
    pub recorded: Indexes,
    /// The recorded indexes plus those completed since.
    pub done: Indexes,
    /// Permanently failed indexes, with `backoffLimitPerIndex`.
    pub failed: Option<Indexes>,
    /// Failed Pods that keep their finalizer until a replacement inherits the index's failure count.
    pub held: BTreeMap<i32, &'a Arc<Pod>>,
}

/// Pod counts and outcome of a Job.
pub(crate) struct JobState<'a> {
    pub view: View<'a>,
    pub spec: JobSpec,
    pub status: JobStatus,
    /// Pods that are neither terminal nor terminating.
    pub active: Vec<&'a Arc<Pod>>,
    pub ready: i32,
    pub terminating: i32,
    pub succeeded: i32,
    pub indexes: Option<IndexState<'a>>,
    pub ending: Option<Outcome>,
    /// UIDs of the Pods that the status records as failed. They count as failed even if they succeed later.
    recorded_failed: BTreeSet<String>,
}

pub(crate) fn condition<'s>(status: &'s JobStatus, name: &str) -> Option<&'s JobCondition> {
    let mut conditions = status.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == name)
}

fn is_true(status: &JobStatus, name: &str) -> bool {
    condition(status, name).is_some_and(|condition| condition.status == "True")
}

/// Returns the succeeded and the failed UIDs in `uncountedTerminatedPods`.
fn uncounted(status: &JobStatus) -> (Vec<String>, Vec<String>) {
    let named = status.uncounted_terminated_pods.clone().unwrap_or_default();
    (named.succeeded.unwrap_or_default(), named.failed.unwrap_or_default())
}

/// Returns whether a Job has the condition `Complete` or `Failed`.
pub(crate) fn is_finished(job: &Job) -> bool {
    let status = job.status.as_ref();
    status.is_some_and(|status| is_true(status, "Complete") || is_true(status, "Failed"))
}

/// Returns a Pod's completion index.
pub(crate) fn index(pod: &Pod) -> Option<i32> {
    let index = pod.metadata.annotations.as_ref()?.get(INDEX)?;
    index.parse().ok().filter(|index| *index >= 0)
}

/// Parses a count from an annotation; 0 if it is absent or invalid.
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

/// Returns whether a terminating Pod is replaced only after it has fully terminated.
pub(crate) fn replaces_only_failed(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}

/// Returns whether the Job treats a Pod as failed.
pub(crate) fn has_failed(pod: &Pod, spec: &JobSpec) -> bool {
    match pods::phase(pod) {
        "Failed" => true,
        "Succeeded" => false,
        _ => pods::is_deleted(pod) && !replaces_only_failed(spec),
    }
}

impl<'a> JobState<'a> {
    /// Computes the state of a Job.
    pub(crate) fn of(view: View<'a>) -> Self {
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
            recorded_failed: uncounted(&status).1.into_iter().collect(),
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

    /// Returns `spec.completions`.
    pub(crate) fn completions(&self) -> Option<i32> {
        self.spec.completions
    }

    /// Returns a Pod's completion index if it is within the Job's range.
    pub(crate) fn index(&self, pod: &Pod) -> Option<i32> {
        index(pod).filter(|index| *index < self.spec.completions.unwrap_or(0))
    }

    /// Returns whether a Pod can affect the counts: it has the tracking finalizer and, in an Indexed Job, a valid
    /// index.
    pub(crate) fn matters(&self, pod: &Pod) -> bool {
        pods::is_tracked(pod) && (!is_indexed(&self.spec) || self.index(pod).is_some())
    }

    pub(crate) fn failure(&self, pod: &Pod) -> Failure {
        Failure::of(pod, self.spec.pod_failure_policy.as_ref())
    }

    /// Sets `succeeded`, and returns the number of failures that count toward the backoff limit.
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

    fn count_indexes(&self) -> IndexState<'a> {
        let completions = self.spec.completions.unwrap_or(0);
        let recorded = Indexes::parse(
            self.status.completed_indexes.as_deref().unwrap_or_default(),
            completions,
        );
        let lost = Indexes::parse(self.status.failed_indexes.as_deref().unwrap_or_default(), completions);
        // If an index has two Pods, the first to terminate decides.
        let new = |fits: &dyn Fn(&Pod) -> bool, decided: &Indexes| {
            let fitting = self.view.pods.iter().filter(|pod| pods::is_tracked(pod) && fits(pod));
            let indexes = fitting.filter_map(|pod| self.index(pod));
            Indexes::from(
                &indexes
                    .filter(|index| !decided.contains(*index))
                    .collect::<BTreeSet<i32>>(),
            )
        };
        let has_succeeded =
            |pod: &Pod| pods::phase(pod) == "Succeeded" && !self.recorded_failed.contains(pods::uid(pod));
        let done = recorded.with(&new(&has_succeeded, &lost));
        let Some(limit) = self.spec.backoff_limit_per_index else {
            return IndexState {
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
                    pods::finished_unix_ms(pod),
                )
            };
            if held.get(&index).is_none_or(|other| rank(other) <= rank(pod)) {
                held.insert(index, pod);
            }
        }
        IndexState {
            recorded,
            done,
            failed: Some(failed),
            held,
        }
    }

    fn ending(&self, failed: i32) -> Option<Outcome> {
        for (name, is_success) in [("SuccessCriteriaMet", true), ("FailureTarget", false)] {
            if let Some(recorded) = condition(&self.status, name).filter(|condition| condition.status == "True") {
                return Some(Outcome {
                    is_success,
                    reason: recorded.reason.clone().unwrap_or_default(),
                    message: recorded.message.clone().unwrap_or_default(),
                });
            }
        }
        // Pods that were already counted were checked against the failure policy at that time.
        let tracked = self.view.pods.iter().filter(|pod| pods::is_tracked(pod));
        let mut failures = tracked.filter(|pod| has_failed(pod, &self.spec));
        let fatal = failures.find_map(|pod| match self.failure(pod) {
            Failure::FailsJob(message) => Some(message),
            _ => None,
        });
        if let Some(message) = fatal {
            return Some(Outcome::failure("PodFailurePolicy", message));
        }
        let limit = self.spec.backoff_limit.unwrap_or(BACKOFF_LIMIT);
        if failed > limit || self.restarts_exceed(limit) {
            let message = "Job has reached the specified backoff limit";
            return Some(Outcome::failure("BackoffLimitExceeded", message));
        }
        if self.deadline().is_some_and(|deadline| deadline <= self.view.now) {
            let message = "Job was active longer than specified deadline";
            return Some(Outcome::failure("DeadlineExceeded", message));
        }
        self.ending_by_indexes().or_else(|| self.completion())
    }

    fn ending_by_indexes(&self) -> Option<Outcome> {
        let indexes = self.indexes.as_ref()?;
        let completions = self.spec.completions.unwrap_or(0);
        let failed = indexes.failed.as_ref().map_or(0, Indexes::count);
        if self.spec.max_failed_indexes.is_some_and(|most| failed > most) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return Some(Outcome::failure("MaxFailedIndexesExceeded", message));
        }
        if failed > 0 && failed + indexes.done.count() >= completions {
            return Some(Outcome::failure("FailedIndexes", "Job has failed indexes"));
        }
        let why = matches_success_policy(self.spec.success_policy.as_ref(), &indexes.done, completions)?;
        Some(Outcome::success("SuccessPolicy", why))
    }

    fn completion(&self) -> Option<Outcome> {
        // Without `completions`, one success is enough once the other Pods have terminated.
        let is_enough = self.succeeded >= self.spec.completions.unwrap_or(1);
        let is_complete = is_enough && self.active.is_empty();
        is_complete.then(|| Outcome::success("CompletionsReached", "Reached expected number of succeeded pods"))
    }

    /// Returns whether container restarts have reached the backoff limit, with `restartPolicy: OnFailure`.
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

    /// Returns the active deadline in Unix milliseconds. There is none while the Job is suspended, or resumed without a
    /// new `startTime` yet.
    pub(crate) fn deadline(&self) -> Option<u64> {
        let is_running = !is_suspended(&self.spec) && !is_true(&self.status, "Suspended");
        let seconds = self.spec.active_deadline_seconds.filter(|_| is_running)?;
        let started = times::unix_ms(self.status.start_time.as_ref()?);
        Some(started.saturating_add(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)))
    }
}

/// Converts a count to `i32`, saturating.
pub(crate) fn count(pods: usize) -> i32 {
    i32::try_from(pods).unwrap_or(i32::MAX)
}
