//! Calculation of a PodDisruptionBudget's status.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::events::PlannedEvent;
use crate::pods;
use crate::selector::describe_selector;

/// Time after which a Pod in `disruptedPods` that was not deleted counts as healthy again.
const DELETION_TIMEOUT_MS: u64 = 120_000;
const ALLOWED: &str = "DisruptionAllowed";

/// Inputs of [`plan`].
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    /// The budget.
    pub budget: &'a PodDisruptionBudget,
    /// The Pods that the budget selects.
    pub pods: &'a [Arc<Pod>],
    /// Total desired replicas of the Pods' controllers, if [needed](needs_scale).
    pub scale: i32,
    /// Milliseconds since the Unix epoch.
    pub now: u64,
}

/// Result of [`plan`].
#[derive(Debug, PartialEq)]
pub(crate) struct Plan {
    /// The new status, if it changed.
    pub status: Option<PodDisruptionBudgetStatus>,
    /// Events to record on the budget.
    pub events: Vec<PlannedEvent>,
    /// Pods whose eviction was admitted but that were not deleted in time.
    pub undeleted: Vec<Arc<Pod>>,
    /// Requeue delay in milliseconds, if any.
    pub wait_ms: Option<u64>,
}

/// Error in a budget's spec.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BudgetError {
    /// A string value is not a percentage.
    #[error("invalid value for IntOrString: invalid type: string is not a percentage")]
    Percentage,
}

/// Returns whether the budget is relative to the desired replicas of the Pods' controllers.
pub(crate) fn needs_scale(spec: &PodDisruptionBudgetSpec) -> bool {
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// Resolves an integer or a percentage of `total`, rounding up.
fn of(amount: &IntOrString, total: i32) -> Result<i32, BudgetError> {
    match amount {
        IntOrString::Int(number) => Ok(*number),
        IntOrString::String(text) => {
            let percent = text.strip_suffix('%').and_then(|percent| percent.parse::<i32>().ok());
            let percent = i64::from(percent.ok_or(BudgetError::Percentage)?);
            let hundredfold = percent.saturating_mul(i64::from(total));
            Ok(
                i32::try_from(hundredfold.div_euclid(100) + i64::from(hundredfold.rem_euclid(100) > 0))
                    .unwrap_or(i32::MAX),
            )
        }
    }
}

/// Result of [`plan`].
pub(crate) fn plan(view: View<'_>) -> Result<Plan, BudgetError> {
    let spec = view.budget.spec.clone().unwrap_or_default();
    let old = view.budget.status.clone().unwrap_or_default();
    let selected = i32::try_from(view.pods.len()).unwrap_or(i32::MAX);
    let (expected, desired) = match (&spec.max_unavailable, &spec.min_available) {
        (Some(most), _) => (view.scale, view.scale.saturating_sub(of(most, view.scale)?).max(0)),
        (None, Some(IntOrString::Int(least))) => (selected, *least),
        (None, Some(least)) => (view.scale, of(least, view.scale)?),
        (None, None) => (0, 0),
    };
    let (mut disrupted, mut undeleted, mut wait_ms) = (BTreeMap::new(), Vec::new(), None);
    for pod in view.pods.iter().filter(|pod| !pods::is_deleted(pod)) {
        let named = old
            .disrupted_pods
            .as_ref()
            .and_then(|disrupted| disrupted.get(pods::name(pod)));
        let Some(since) = named else { continue };
        let until = times::unix_ms(since).saturating_add(DELETION_TIMEOUT_MS);
        if until < view.now {
            undeleted.push(Arc::clone(pod));
        } else {
            // Requeue just after the deadline, not at it.
            let wait = until - view.now + 1;
            wait_ms = Some(wait_ms.unwrap_or(wait).min(wait));
            disrupted.insert(pods::name(pod).to_owned(), since.clone());
        }
    }
    let is_healthy =
        |pod: &&Arc<Pod>| !pods::is_deleted(pod) && pods::is_ready(pod) && !disrupted.contains_key(pods::name(pod));
    let healthy = i32::try_from(view.pods.iter().filter(is_healthy).count()).unwrap_or(i32::MAX);
    // With no expected Pods, allow nothing. This protects the first Pods until their reconcile.
    let allowed = if expected > 0 {
        healthy.saturating_sub(desired).max(0)
    } else {
        0
    };
    let generation = view.budget.metadata.generation;
    let mut status = PodDisruptionBudgetStatus {
        conditions: old.conditions.clone(),
        current_healthy: Some(healthy),
        desired_healthy: Some(desired),
        disrupted_pods: Some(disrupted).filter(|disrupted| !disrupted.is_empty()),
        disruptions_allowed: Some(allowed),
        expected_pods: Some(expected),
        observed_generation: generation,
    };
    let (state, reason) = if allowed > 0 {
        ("True", "SufficientPods")
    } else {
        ("False", "InsufficientPods")
    };
    set_condition(&mut status, state, reason, "", generation, view.now);
    let has_changed = normal(&status) != normal(&old);
    let events = if has_changed { events(view, &spec) } else { Vec::new() };
    Ok(Plan {
        status: has_changed.then_some(status),
        events,
        undeleted,
        wait_ms,
    })
}

fn events(view: View<'_>, spec: &PodDisruptionBudgetSpec) -> Vec<PlannedEvent> {
    if view.pods.is_empty() {
        return vec![PlannedEvent::normal("NoPods", "No matching pods found")];
    }
    let is_unmanaged = |pod: &Arc<Pod>| engenho_controller_runtime::controller_of(&pod.metadata).is_none();
    if !needs_scale(spec) || !view.pods.iter().any(is_unmanaged) {
        return Vec::new();
    }
    let message = format!(
        "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the status of \
         the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods \
         please set \".spec.minAvailable\" field of the PDB to an integer value.",
        describe_selector(spec.selector.as_ref())
    );
    vec![PlannedEvent::warning("UnmanagedPods", message)]
}

/// Returns a status that allows no disruptions, for when the calculation fails, or `None` if it is unchanged.
pub(crate) fn fail_safe(budget: &PodDisruptionBudget, why: &str, now: u64) -> Option<PodDisruptionBudgetStatus> {
    let old = budget.status.clone().unwrap_or_default();
    let mut status = old.clone();
    status.disruptions_allowed = Some(0);
    let generation = status.observed_generation;
    set_condition(&mut status, "False", "SyncFailed", why, generation, now);
    (normal(&status) != normal(&old)).then_some(status)
}

fn set_condition(
    status: &mut PodDisruptionBudgetStatus,
    state: &str,
    reason: &str,
    message: &str,
    generation: Option<i64>,
    now: u64,
) {
    let conditions = status.conditions.get_or_insert_default();
    let old = conditions.iter().position(|condition| condition.type_ == ALLOWED);
    let since = old.map(|at| &conditions[at]).filter(|old| old.status == state);
    let new = Condition {
        last_transition_time: since.map_or_else(|| times::typed(now), |old| old.last_transition_time.clone()),
        message: message.to_owned(),
        observed_generation: generation.filter(|generation| *generation != 0),
        reason: reason.to_owned(),
        status: state.to_owned(),
        type_: ALLOWED.to_owned(),
    };
    match old {
        Some(at) => conditions[at] = new,
        None => conditions.push(new),
    }
}

fn normal(status: &PodDisruptionBudgetStatus) -> PodDisruptionBudgetStatus {
    let mut normal = status.clone();
    normal.disrupted_pods = normal.disrupted_pods.filter(|pods| !pods.is_empty());
    normal.observed_generation = normal.observed_generation.filter(|generation| *generation != 0);
    normal
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: u64 = 1_000_000_000;

    fn pod(text: &str) -> Arc<Pod> {
        let (name, flags) = text.split_once(' ').unwrap_or((text, ""));
        let mut pod = json!({
            "metadata": {"name": name, "ownerReferences": [
                {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "r", "controller": true}]},
            "status": {"conditions": [{"type": "Ready", "status": if flags.contains("unready") { "False" } else { "True" }}]},
        });
        if flags.contains('!') {
            pod["metadata"]["deletionTimestamp"] = times::text(NOW).into();
        }
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    fn look(spec: Value, status: Value, pods: &[&str], scale: i32) -> Result<Plan, BudgetError> {
        let budget = json!({"metadata": {"name": "b", "generation": 2}, "spec": spec, "status": status});
        let budget = serde_json::from_value(budget).unwrap();
        let pods: Vec<Arc<Pod>> = pods.iter().map(|text| pod(text)).collect();
        plan(View {
            budget: &budget,
            pods: &pods,
            scale,
            now: NOW,
        })
    }

    #[test]
    fn disruptions_allowed_is_healthy_minus_desired() {
        // (spec, Pods, scale) -> (expected, desired, healthy, allowed)
        let three: &[&str] = &["a", "b", "c"];
        let table: [(Value, &[&str], i32, (i32, i32, i32, i32)); 11] = [
            (json!({"minAvailable": 2}), three, 0, (3, 2, 3, 1)),
            (json!({"minAvailable": 4}), three, 0, (3, 4, 3, 0)),
            (json!({"minAvailable": 2}), &["a", "b unready", "c !"], 0, (3, 2, 1, 0)),
            (json!({"minAvailable": "50%"}), three, 3, (3, 2, 3, 1)),
            (json!({"maxUnavailable": 1}), three, 3, (3, 2, 3, 1)),
            (json!({"maxUnavailable": 1}), three, 5, (5, 4, 3, 0)),
            (json!({"maxUnavailable": "30%"}), three, 3, (3, 2, 3, 1)),
            (json!({"maxUnavailable": "100%"}), three, 3, (3, 0, 3, 3)),
            (json!({"maxUnavailable": 9}), three, 3, (3, 0, 3, 3)),
            (json!({"minAvailable": 0}), &[], 0, (0, 0, 0, 0)),
            (json!({}), three, 0, (0, 0, 3, 0)),
        ];
        for (spec, pods, scale, expected) in table {
            let status = look(spec.clone(), json!({}), pods, scale).unwrap().status.unwrap();
            let have = (
                status.expected_pods.unwrap(),
                status.desired_healthy.unwrap(),
                status.current_healthy.unwrap(),
                status.disruptions_allowed.unwrap(),
            );
            assert_eq!(have, expected, "{spec} {pods:?} {scale}");
            let condition = &status.conditions.unwrap()[0];
            let reason = if expected.3 > 0 {
                "SufficientPods"
            } else {
                "InsufficientPods"
            };
            assert_eq!(
                (condition.reason.as_str(), condition.observed_generation),
                (reason, Some(2))
            );
        }
        assert!(look(json!({"minAvailable": "some"}), json!({}), three, 3).is_err());
    }

    #[test]
    fn evicted_pod_is_unhealthy_for_two_minutes() {
        let spec = json!({"minAvailable": 1});
        let status = |ago_s: u64| {
            json!({
                "currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0,
                "disruptedPods": {"a": times::text(NOW - ago_s * 1000), "gone": times::text(NOW)},
            })
        };
        let early = look(spec.clone(), status(100), &["a", "b"], 0).unwrap();
        let written = early.status.unwrap();
        assert_eq!(
            (written.current_healthy, written.disruptions_allowed),
            (Some(1), Some(0))
        );
        assert_eq!(written.disrupted_pods.unwrap().into_keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!(early.wait_ms, Some(20_001));
        let late = look(spec, status(121), &["a", "b"], 0).unwrap();
        assert_eq!(
            (late.undeleted.len(), late.status.unwrap().disruptions_allowed),
            (1, Some(1))
        );
    }

    #[test]
    fn unchanged_status_is_not_written() {
        let spec = json!({"minAvailable": 2});
        let status = look(spec.clone(), json!({}), &["a", "b", "c"], 0)
            .unwrap()
            .status
            .unwrap();
        let again = look(spec, serde_json::to_value(status).unwrap(), &["a", "b", "c"], 0).unwrap();
        assert_eq!((again.status, again.events), (None, vec![]));
    }
}
