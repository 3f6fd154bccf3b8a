//! Critical pod preemption: selection of the pods to evict so that a critical pod can be admitted.

use k8s_openapi::api::core::v1::Pod;

use super::InsufficientResource;
use super::fit::counted;
use crate::pods;
use crate::qos::{QosClass, qos_class};
use crate::requests::{amount, requests};

/// Amounts that still have to be freed, by resource.
type Missing = Vec<(String, i64)>;

/// Returns the pods to preempt for a critical pod, preferring few pods and low QoS classes, or `None` if all candidates
/// together free too little. Each victim fails with the reason `Preempting` and the message `Preempted in order to
/// admit critical pod`.
pub fn pods_to_preempt<'p>(pod: &Pod, others: &[&'p Pod], shortages: &[InsufficientResource]) -> Option<Vec<&'p Pod>> {
    let missing: Missing = shortages
        .iter()
        .map(|one| (one.resource.clone(), one.missing()))
        .collect();
    let of = |class: QosClass| -> Vec<&'p Pod> {
        let others = others.iter().copied().filter(|other| can_preempt(pod, other));
        others.filter(|other| qos_class(other) == class).collect()
    };
    let [least, middle, most] = [QosClass::BestEffort, QosClass::Burstable, QosClass::Guaranteed].map(of);
    // From each higher QoS class, take only the pods still needed if all lower-class pods were preempted.
    let most = fewest(most, without(&missing, &[&least[..], &middle[..]].concat()))?;
    let middle = fewest(middle, without(&missing, &[&least[..], &most[..]].concat()))?;
    let least = fewest(least, without(&missing, &[&middle[..], &most[..]].concat()))?;
    Some([least, middle, most].concat())
}

/// Returns whether `critical` may preempt `other`.
fn can_preempt(critical: &Pod, other: &Pod) -> bool {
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

/// Returns the amounts still missing after preempting `ended`.
fn without(missing: &Missing, ended: &[&Pod]) -> Missing {
    let left = |(resource, amount): &(String, i64)| {
        let freed = ended.iter().map(|pod| held(pod, resource));
        let left = freed.fold(*amount, i64::saturating_sub);
        (left > 0).then(|| (resource.clone(), left))
    };
    missing.iter().filter_map(left).collect()
}

/// Greedily picks the pod that leaves the least missing, breaking ties by smallest requests.
fn fewest(mut pods: Vec<&Pod>, mut missing: Missing) -> Option<Vec<&Pod>> {
    let mut ended = Vec::new();
    while !missing.is_empty() {
        let distance = |pod: &Pod| -> f64 {
            let left = missing.iter().map(|(resource, amount)| {
                let left = amount.saturating_sub(held(pod, resource)).max(0);
                // Normalise by the missing amount, so that all resources weigh the same.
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
