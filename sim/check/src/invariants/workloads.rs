//! What controllers began is done to its end, whoever leads, and nothing of it twice.
//!
//! A controller decides by what it reads; one that begins where another was stopped must see all that the other did
//! (the expectations of kube-controller-manager's ReplicaSet controller, kubernetes/kubernetes#2973 and successors, are
//! there for the same reason). No Pod of these runs ever fails, so that each owner has as many as it asked for.

use std::collections::{BTreeMap, BTreeSet};

use crate::facts::Facts;
use crate::invariants::Broken;
use crate::record::Rollout;

pub(super) const NAME: &str = "workloads end, and nothing is created twice";

const PODS: &str = "/registry/core/pods/default/";
/// How long a new leader may commit before its controllers act.
const RESUME_MS_MAX: u64 = 2_000;

/// The owner that a Pod's name begins with: generated names end with five characters of their own.
fn owner(key: &str) -> Option<&str> {
    let (owner, suffix) = key.strip_prefix(PODS)?.rsplit_once('-')?;
    (suffix.len() == 5).then_some(owner)
}

pub(super) fn check(facts: &Facts<'_>) -> Result<(), Broken> {
    let record = facts.record;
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
                let what = format!("{owner} wants {wanted} pods, and {} is one more", change.key);
                return Err(Broken::new(NAME, applied.at, what));
            }
        }
    }
    if rollout.done.is_none() {
        let what = format!("what was begun at {} is not done", rollout.begun);
        return Err(Broken::new(NAME, record.ended, what));
    }
    resumed_in_time(facts)
}

/// From its first Pod to its last, the Job always has something to do.
fn resumed_in_time(facts: &Facts<'_>) -> Result<(), Broken> {
    let lineage = facts.lineage();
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
            return Err(Broken::new(
                NAME,
                entry.at,
                format!("the controllers of term {term} have not touched a pod in {RESUME_MS_MAX} ms"),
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
    use crate::record::{Change, Record, Stamp};
    use crate::testing::{assert_only, good};

    fn with_pods(count: usize) -> Record {
        let mut record = good();
        let stamp = Stamp { order: 1, at_ms: 1 };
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
    fn a_pod_too_many() {
        assert_eq!(crate::check_all(&with_pods(2)), []);
        assert_only(&with_pods(3), NAME);
    }

    #[test]
    fn one_that_never_ends() {
        let mut record = with_pods(2);
        record.rollout.as_mut().unwrap().done = None;
        assert_only(&record, NAME);
    }
}
