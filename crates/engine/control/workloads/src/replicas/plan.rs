//! ReplicaSet planning: the number of Pods to create or delete, and the status.

use engenho_controller_runtime::times;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::Summary;
use crate::pods::{self, Readiness};

/// Maximum number of Pods created or deleted per reconcile.
const BURST: usize = 500;
const FAILURE: &str = "ReplicaFailure";

/// The action of one reconcile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing.
    Idle,
    /// Create this many Pods.
    Create(usize),
    /// Delete this many Pods.
    Delete(usize),
}

/// Returns the action for a ReplicaSet with `active` Pods.
pub(crate) fn step(set: &ReplicaSet, active: usize) -> Step {
    let wanted = usize::try_from(replicas(set)).unwrap_or(0);
    match wanted.cmp(&active) {
        std::cmp::Ordering::Equal => Step::Idle,
        std::cmp::Ordering::Greater => Step::Create((wanted - active).min(BURST)),
        std::cmp::Ordering::Less => Step::Delete((active - wanted).min(BURST)),
    }
}

/// Returns `spec.replicas`, which defaults to 1.
pub(crate) fn replicas(set: &ReplicaSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

/// `spec.minReadySeconds`
pub(crate) fn min_ready_s(set: &ReplicaSet) -> i32 {
    set.spec.min_ready_seconds.unwrap_or(0)
}

/// Builds a Pod from the template, with a `generateName`.
pub(crate) fn new_pod(set: &ReplicaSet, owner: OwnerReference) -> Pod {
    let template = set.spec.template.as_ref();
    let namespace = set.metadata.namespace.as_deref().unwrap_or_default();
    let mut pod = pods::of_template(template.unwrap_or(&Default::default()), namespace, owner);
    pod.metadata.generate_name = Some(format!("{}-", set.metadata.name.as_deref().unwrap_or_default()));
    pod
}

/// Computes the status from the active Pods. `failure` is the reason and message of an error in this reconcile.
///
/// Pods created in this reconcile count, and deleted ones do not. The Deployment controller relies on never seeing
/// fewer Pods than exist.
pub(crate) fn status(
    set: &ReplicaSet,
    active: &[Summary],
    failure: Option<(&str, String)>,
    now_unix_ms: u64,
) -> ReplicaSetStatus {
    let template = set
        .spec
        .template
        .as_ref()
        .and_then(|template| template.metadata.as_ref());
    let wanted = template.and_then(|metadata| metadata.labels.as_ref());
    let labeled = Summary::count_matching(active, |labels| {
        let mut wanted = wanted.into_iter().flatten();
        wanted.all(|(key, value)| labels.get(key) == Some(value))
    });
    let count = |counts: &dyn Fn(&Summary) -> bool| {
        let count = active.iter().filter(|pod| counts(pod)).count();
        i32::try_from(count).ok().filter(|count| *count != 0)
    };
    let min_ready_s = min_ready_s(set);
    let before = set.status.as_ref().and_then(|status| status.conditions.clone());
    let mut conditions = before.unwrap_or_default();
    let is_failure = |condition: &ReplicaSetCondition| condition.type_.as_deref() == Some(FAILURE);
    match failure {
        None => conditions.retain(|condition| !is_failure(condition)),
        Some((reason, message)) if !conditions.iter().any(is_failure) => {
            conditions.push(ReplicaSetCondition {
                type_: Some(FAILURE.to_owned()),
                status: Some("True".to_owned()),
                reason: Some(reason.to_owned()),
                message: Some(message),
                last_transition_time: Some(times::typed(now_unix_ms)),
            });
        }
        // Keep the first failure until a reconcile succeeds.
        Some(_) => {}
    }
    ReplicaSetStatus {
        replicas: count(&|_| true).unwrap_or(0),
        fully_labeled_replicas: i32::try_from(labeled).ok().filter(|count| *count != 0),
        ready_replicas: count(&|pod| pod.readiness != Readiness::NotReady),
        available_replicas: count(&|pod| pod.readiness.is_available(min_ready_s, now_unix_ms)),
        observed_generation: set.metadata.generation,
        conditions: Some(conditions).filter(|conditions| !conditions.is_empty()),
        terminating_replicas: None,
    }
}

#[cfg(test)]
mod tests {
    use engenho_controller_testing::{assert_kept, samples, sent};
    use k8s_openapi::api::core::v1::ReplicationController;

    use super::super::kinds::Replicated;
    use super::super::samples::set;
    use super::*;
    use crate::pods::samples::pod;

    #[test]
    fn pods_are_created_and_deleted_up_to_a_limit() {
        let table = [
            (3, 3, Step::Idle),
            (3, 1, Step::Create(2)),
            (0, 2, Step::Delete(2)),
            (2000, 0, Step::Create(BURST)),
            (0, 2000, Step::Delete(BURST)),
        ];
        for (wanted, active, expected) in table {
            assert_eq!(step(&set("a", wanted), active), expected, "{wanted} of {active}");
        }
    }

    #[test]
    fn status_counts_pods_and_keeps_a_failure_until_recovery() {
        let mut set = set("a", 3);
        set.spec.min_ready_seconds = Some(10);
        let pods = [
            pod("a", "n", "Running", Some(1)),
            pod("b", "n", "Running", Some(99)),
            pod("c", "", "Pending", None),
        ]
        .map(|pod| Summary::of(&pod));
        let computed = status(&set, &pods, Some(("FailedCreate", "no quota".to_owned())), 100_000);
        assert_eq!(
            (computed.replicas, computed.ready_replicas, computed.available_replicas),
            (3, Some(2), Some(1))
        );
        assert_eq!(computed.fully_labeled_replicas, None);
        let failure = computed.conditions.clone().unwrap();
        assert_eq!((failure.len(), failure[0].reason.as_deref()), (1, Some("FailedCreate")));

        set.status = Some(computed);
        let again = status(&set, &pods, Some(("FailedCreate", "still".to_owned())), 200_000);
        assert_eq!(again.conditions, Some(failure));
        assert_eq!(status(&set, &pods, None, 200_000).conditions, None);
    }

    #[test]
    fn writes_keep_fields_of_every_known_version() {
        fn check<T: Replicated>() {
            for (json, owner) in samples::<T>() {
                let set = owner.as_set();
                if let Some(spec) = json.pointer("/spec/template/spec") {
                    assert_kept(spec, &sent(&new_pod(&set, OwnerReference::default()))["spec"], &[]);
                }
                let owned = [
                    "status.availableReplicas",
                    "status.fullyLabeledReplicas",
                    "status.observedGeneration",
                    "status.readyReplicas",
                    "status.replicas",
                    "status.terminatingReplicas",
                ];
                assert_kept(&json, &sent(&owner.with_status(status(&set, &[], None, 0))), &owned);
            }
        }
        check::<ReplicaSet>();
        check::<ReplicationController>();
    }
}
