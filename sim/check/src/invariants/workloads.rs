//! Controller failover: workloads complete across leader changes, and no pod is created twice.
//!
//! A controller that takes over must observe all writes of its predecessor. The expectations in
//! kube-controller-manager's ReplicaSet controller (kubernetes/kubernetes#2973 and successors) exist for the same
//! reason. No pod fails in these runs, so each owner creates exactly its desired number of pods.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::History;
use crate::invariants::Violation;
use crate::record::Rollout;

pub(super) const NAME: &str = "workloads end, and nothing is created twice";

const PODS: &str = "/registry/core/pods/default/";
/// Maximum time from a new leader's first commit until its controllers act.
const RESUME_MS_MAX: u64 = 2_000;

/// Returns the owner prefix of a pod's name. Generated names end with a five-character suffix.
fn owner(key: &str) -> Option<&str> {
    let (owner, suffix) = key.strip_prefix(PODS)?.rsplit_once('-')?;
    (suffix.len() == 5).then_some(owner)
}

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    let record = history.record;
    let Some(rollout) = &record.rollout else {
        return Ok(());
    };
    let mut pods: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for applied in &record.applied {
        for change in applied.changes.iter().filter(|change| change.value.is_some()) {
            let Some(owner) = owner(&change.key) else { continue };
            let of = pods.entry(owner).or_default();
            of.insert(&change.key);
            let wanted = if owner == Rollout::JOB {
                rollout.completions
            } else {
                rollout.size
            };
            if of.len() > usize::from(wanted) {
                let message = format!("{owner} wants {wanted} pods, but {} exceeds that number", change.key);
                return Err(Violation::new(NAME, applied.at, message));
            }
        }
    }
    if rollout.done.is_none() {
        let message = format!("the rollout that began at {} did not complete", rollout.begun);
        return Err(Violation::new(NAME, record.ended, message));
    }
    resumed_in_time(history)
}

/// Checks that controllers resume promptly in each term. The Job always has work between its first pod and its last.
fn resumed_in_time(history: &History<'_>) -> Result<(), Violation> {
    let lineage = history.lineage();
    let created = || {
        lineage
            .changes
            .iter()
            .filter(|one| !one.existed && owner(&one.change.key) == Some(Rollout::JOB))
    };
    let (Some(first), Some(last)) = (created().next(), created().next_back()) else {
        return Ok(());
    };
    let (mut term, mut waits_since_ms) = (0, None);
    for (_, entry) in lineage.entries.range(first.index..=last.index) {
        if entry.term > term {
            (term, waits_since_ms) = (entry.term, Some(entry.at.at_ms));
        }
        if waits_since_ms.is_some_and(|since| entry.at.at_ms > since + RESUME_MS_MAX) {
            return Err(Violation::new(
                NAME,
                entry.at,
                format!("the controllers of term {term} changed no pod within {RESUME_MS_MAX} ms"),
            ));
        }
        if entry.changes.iter().any(|change| change.key.starts_with(PODS)) {
            waits_since_ms = None;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Change, Record, Timestamp};
    use crate::testing::{assert_only, valid_record};

    fn with_pods(count: usize) -> Record {
        let mut record = valid_record();
        let stamp = Timestamp { order: 1, at_ms: 1 };
        record.rollout = Some(Rollout {
            begun: stamp,
            size: 2,
            completions: 5,
            done: Some(stamp),
        });
        let last = record.applied.last().unwrap().index;
        for applied in record.applied.iter_mut().filter(|applied| applied.index == last) {
            applied.changes.extend((0..count).map(|n| Change {
                key: format!("{PODS}web-1-aaaa{n}"),
                value: Some(String::new()),
                revision: applied.revision,
            }));
        }
        record
    }

    #[test]
    fn surplus_pod_is_detected() {
        assert_eq!(crate::check_all(&with_pods(2)), []);
        assert_only(&with_pods(3), NAME);
    }

    #[test]
    fn unfinished_rollout_is_detected() {
        let mut record = with_pods(2);
        record.rollout.as_mut().unwrap().done = None;
        assert_only(&record, NAME);
    }
}
