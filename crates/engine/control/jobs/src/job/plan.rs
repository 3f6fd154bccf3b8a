//! Creation and deletion of a Job's Pods, with failure backoff (upstream's `manageJob`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use foundation::Backoff;
use k8s_openapi::api::core::v1::Pod;

use super::indexes::Indexes;
use super::policy::Failure;
use super::state::{self, FAILURES, IGNORED_FAILURES, JobState, annotated, count, has_failed};
use crate::pods;

/// Maximum number of Pods created or deleted in one step.
const PODS_MAX: usize = 500;
/// Initial and maximum backoff after a Pod failure.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));

/// A Pod to be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NewPod {
    /// Completion index, for an Indexed Job.
    pub index: Option<i32>,
    /// The index's counted and ignored failures so far, with `backoffLimitPerIndex`.
    pub failures: Option<(i32, i32)>,
}

/// A change to the number of a Job's Pods.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    /// The number of Pods is correct.
    None,
    /// Delete these excess Pods. They do not count as failures.
    ScaleDown(Vec<Arc<Pod>>),
    /// Create these Pods.
    Create(Vec<NewPod>),
    /// Pods are missing, but the failure backoff lasts this many more milliseconds.
    Wait(u64),
}

/// Returns the change that brings the number of active Pods to the desired one.
pub(crate) fn step(tally: &JobState<'_>) -> Step {
    if tally.ending.is_some() || tally.view.job.metadata.deletion_timestamp.is_some() {
        return Step::None;
    }
    let active = count(tally.active.len());
    if state::is_suspended(&tally.spec) {
        return shed(tally.active.iter().map(|pod| Arc::clone(pod)).collect());
    }
    let parallelism = tally.spec.parallelism.unwrap_or(1);
    let wanted = match tally.completions() {
        Some(completions) => (completions - tally.succeeded).clamp(0, parallelism.max(0)),
        // Without `completions`, no Pods are added after the first success.
        None if tally.succeeded > 0 => active,
        None => parallelism,
    };
    let surplus = surplus(tally, usize::try_from(active - wanted).unwrap_or(0));
    if !surplus.is_empty() {
        return shed(surplus);
    }
    let leaving = if state::replaces_only_failed(&tally.spec) {
        tally.terminating
    } else {
        0
    };
    let missing = usize::try_from(wanted - leaving - active).unwrap_or(0).min(PODS_MAX);
    if missing == 0 {
        return Step::None;
    }
    match &tally.indexes {
        Some(_) => create_indexed(tally, missing),
        None => match wait(tally) {
            0 => Step::Create(vec![
                NewPod {
                    index: None,
                    failures: None
                };
                missing
            ]),
            wait => Step::Wait(wait),
        },
    }
}

fn shed(mut pods: Vec<Arc<Pod>>) -> Step {
    pods.truncate(PODS_MAX);
    if pods.is_empty() {
        Step::None
    } else {
        Step::ScaleDown(pods)
    }
}

/// Returns at least `least` active Pods to delete, starting with those that have an invalid or duplicate index.
fn surplus(tally: &JobState<'_>, least: usize) -> Vec<Arc<Pod>> {
    let mut deletion_rank = tally.active.clone();
    deletion_rank.sort_by_cached_key(|pod| pods::deletion_rank(pod));
    let (mut surplus, mut stay) = (Vec::new(), Vec::new());
    if tally.indexes.is_some() {
        let mut last: BTreeMap<i32, usize> = BTreeMap::new();
        for (at, pod) in deletion_rank.iter().enumerate() {
            if let Some(index) = tally.index(pod) {
                last.insert(index, at);
            }
        }
        for (at, pod) in deletion_rank.iter().enumerate() {
            let is_needed = tally.index(pod).is_some_and(|index| last.get(&index) == Some(&at));
            if is_needed { &mut stay } else { &mut surplus }.push(Arc::clone(pod));
        }
    } else {
        stay = deletion_rank.into_iter().cloned().collect();
    }
    let more = least.saturating_sub(surplus.len());
    surplus.extend(stay.into_iter().take(more));
    surplus
}

fn create_indexed(tally: &JobState<'_>, missing: usize) -> Step {
    let Some(indexes) = &tally.indexes else {
        return Step::None;
    };
    let replaces_only_failed = state::replaces_only_failed(&tally.spec);
    let taken = tally.view.pods.iter();
    let taken = taken.filter(|pod| pods::is_active(pod) || replaces_only_failed && pods::is_terminating(pod));
    let taken: BTreeSet<i32> = taken.filter_map(|pod| state::index(pod)).collect();
    let mut settled = indexes.done.with(&Indexes::from(&taken));
    if let Some(failed) = &indexes.failed {
        settled = settled.with(failed);
    }
    let free = settled.missing(tally.completions().unwrap_or(0), missing);
    let has_limits = tally.spec.backoff_limit_per_index.is_some();
    if !has_limits {
        return match wait(tally) {
            _ if free.is_empty() => Step::None,
            0 => Step::Create(
                free.into_iter()
                    .map(|index| NewPod {
                        index: Some(index),
                        failures: None,
                    })
                    .collect(),
            ),
            wait => Step::Wait(wait),
        };
    }
    let (mut new, mut soonest) = (Vec::new(), None);
    for index in free {
        let before = indexes.held.get(&index);
        let failures = before.map_or((0, 0), |pod| failures_with(tally, pod));
        let ended = before.map_or(0, |pod| pods::finished_unix_ms(pod));
        match remaining(failures.0 + failures.1, ended, tally.view.now) {
            0 => new.push(NewPod {
                index: Some(index),
                failures: Some(failures),
            }),
            wait => soonest = Some(soonest.unwrap_or(wait).min(wait)),
        }
    }
    match (new.is_empty(), soonest) {
        (true, None) => Step::None,
        (true, Some(wait)) => Step::Wait(wait),
        (false, _) => Step::Create(new),
    }
}

/// Returns an index's counted and ignored failures, including that of its last Pod.
fn failures_with(tally: &JobState<'_>, pod: &Pod) -> (i32, i32) {
    let (counted, ignored) = (annotated(pod, FAILURES), annotated(pod, IGNORED_FAILURES));
    if tally.failure(pod) == Failure::Ignored {
        (counted, ignored.saturating_add(1))
    } else {
        (counted.saturating_add(1), ignored)
    }
}

/// Returns the remaining backoff in milliseconds, based on the failures since the last success.
fn wait(tally: &JobState<'_>) -> u64 {
    let ends = |fits: &dyn Fn(&Pod) -> bool| -> Vec<u64> {
        let fitting = tally.view.pods.iter().filter(|pod| fits(pod));
        fitting.map(|pod| pods::finished_unix_ms(pod)).collect()
    };
    let success = ends(&|pod| pods::phase(pod) == "Succeeded").into_iter().max();
    // A terminating Pod without the finalizer was either deleted by the controller or is already in `deleted_failures`.
    let is_leaving = |pod: &Pod| pods::is_deleted(pod) && !pods::is_tracked(pod);
    let mut failures = ends(&|pod| has_failed(pod, &tally.spec) && !is_leaving(pod));
    failures.extend(tally.view.deleted_failures);
    failures.retain(|ended| success.is_none_or(|success| *ended > success));
    let last = failures.iter().max().copied().unwrap_or(0);
    remaining(count(failures.len()), last, tally.view.now)
}

/// Returns the remaining backoff after `failures` failures, the last at `last`. The backoff doubles with each failure.
fn remaining(failures: i32, last: u64, now: u64) -> u64 {
    let Ok(failures @ 1..) = u32::try_from(failures) else {
        return 0;
    };
    let wait = BACKOFF.delay(failures).as_millis() as u64;
    last.saturating_add(wait).saturating_sub(now)
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
