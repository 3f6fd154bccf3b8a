//! Which pods end so that one that the node cannot do without can run.

use k8s_openapi::api::core::v1::Pod;

use super::Shortage;
use super::fit::counted;
use crate::pods;
use crate::qos::{QosClass, qos_class};
use crate::requests::{amount, requests};

/// What has still to be given back.
type Missing = Vec<(String, i64)>;

/// The pods that have to end so that a critical one gets what it lacks: few, and the least important. `None` if even all
/// together do not hold enough. Each of them fails with the reason `Preempting` and the message
/// `Preempted in order to admit critical pod`.
pub fn make_room<'p>(pod: &Pod, others: &[&'p Pod], shortages: &[Shortage]) -> Option<Vec<&'p Pod>> {
    let missing: Missing = shortages
        .iter()
        .map(|one| (one.resource.clone(), one.missing()))
        .collect();
    let of = |class: QosClass| -> Vec<&'p Pod> {
        let others = others.iter().copied().filter(|other| yields(pod, other));
        others.filter(|other| qos_class(other) == class).collect()
    };
    let [least, middle, most] = [QosClass::BestEffort, QosClass::Burstable, QosClass::Guaranteed].map(of);
    // Of the more important only those without which it is not enough, even if all of the less important end.
    let most = fewest(most, without(&missing, &[&least[..], &middle[..]].concat()))?;
    let middle = fewest(middle, without(&missing, &[&least[..], &most[..]].concat()))?;
    let least = fewest(least, without(&missing, &[&middle[..], &most[..]].concat()))?;
    Some([least, middle, most].concat())
}

/// Whether a pod ends for another.
fn yields(critical: &Pod, other: &Pod) -> bool {
    let priority = |pod: &Pod| pods::spec(pod).priority;
    let is_lower = priority(critical)
        .zip(priority(other))
        .is_some_and(|(one, other)| one > other);
    (pods::is_critical(critical) && !pods::is_critical(other)) || is_lower
}

fn held(pod: &Pod, resource: &str) -> i64 {
    match resource {
        "pods" => 1,
        _ => counted(resource, amount(&requests(pod), resource)),
    }
}

/// What is still missing once some pods have ended.
fn without(missing: &Missing, ended: &[&Pod]) -> Missing {
    let left = |(resource, amount): &(String, i64)| {
        let freed = ended.iter().map(|pod| held(pod, resource));
        let left = freed.fold(*amount, i64::saturating_sub);
        (left > 0).then(|| (resource.clone(), left))
    };
    missing.iter().filter_map(left).collect()
}

/// Ends one pod after the other, each time the one that leaves least missing; of several the smallest.
fn fewest(mut pods: Vec<&Pod>, mut missing: Missing) -> Option<Vec<&Pod>> {
    let mut ended = Vec::new();
    while !missing.is_empty() {
        let distance = |pod: &Pod| -> f64 {
            let left = missing.iter().map(|(resource, amount)| {
                let left = amount.saturating_sub(held(pod, resource)).max(0);
                // As parts of what is missing, so that all resources weigh the same.
                (left as f64 / *amount as f64).powi(2)
            });
            left.sum()
        };
        let size = |pod: &Pod| (held(pod, "memory"), held(pod, "cpu"));
        let best = (0..pods.len()).min_by(|one, other| {
            let (one, other) = (pods[*one], pods[*other]);
            distance(one)
                .total_cmp(&distance(other))
                .then_with(|| size(one).cmp(&size(other)))
        })?;
        let pod = pods.swap_remove(best);
        missing = without(&missing, &[pod]);
        ended.push(pod);
    }
    Some(ended)
}
