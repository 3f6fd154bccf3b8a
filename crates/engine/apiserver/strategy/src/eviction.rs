//! `pods/eviction`: charging a PodDisruptionBudget, and the pod's `DisruptionTarget` condition.

use engenho_apimachinery::json::{count, int, items, text};
use engenho_features::KubernetesVersion;
use engenho_patch::meta;
use serde_json::{Value, json};

use crate::json;

/// Maximum number of evictions that the disruption controller has not yet confirmed. Above it, evictions are rejected.
const DISRUPTED_PODS_MAX: usize = 2000;

/// The message of [`EvictionError::MultipleBudgets`].
pub const MULTIPLE_BUDGETS: &str =
    "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";

/// The reason why an eviction is rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EvictionError {
    /// The budget allows no disruption now (429).
    TooManyRequests {
        /// Message of the `DisruptionBudget` cause.
        cause: String,
        /// The `Retry-After` value in seconds, or 0 for none.
        retry_after_s: u32,
    },
    /// The budget's status cannot be used (403).
    Forbidden {
        /// Name of the budget.
        budget: String,
        /// The error message.
        message: String,
    },
    /// More than one budget selects the pod (500).
    MultipleBudgets,
}

/// Returns true if a pod can be evicted regardless of its budgets, because it is pending, finished or terminating.
pub fn ignores_budgets(pod: &Value) -> bool {
    matches!(
        pod["status"]["phase"].as_str(),
        Some("Succeeded" | "Failed" | "Pending")
    ) || meta::deletion_timestamp(pod).is_some()
}

/// Explains why a budget allows no disruption.
fn cause(kubernetes: KubernetesVersion, budget: &Value) -> String {
    let (name, status) = (meta::name(budget), &budget["status"]);
    let (healthy, desired) = (int(&status["currentHealthy"]), int(&status["desiredHealthy"]));
    let unhealthy = format!("The disruption budget {name} needs {desired} healthy pods and has {healthy} currently");
    let refused = format!("The disruption budget {name} does not allow evicting pods currently");
    let explanation = items(&status["conditions"])
        .iter()
        .find(|condition| condition["type"] == "DisruptionAllowed" && condition["status"] == "False")
        .map(|condition| (text(&condition["reason"]), text(&condition["message"])))
        .filter(|(_, message)| !message.is_empty());
    match explanation {
        _ if kubernetes < KubernetesVersion::V1_36 => unhealthy,
        Some(("SyncFailed", message)) => format!("{refused} because it failed sync: {message}"),
        _ if healthy <= desired => unhealthy,
        Some((reason, message)) => format!("{refused} ({reason}): {message}"),
        None => refused,
    }
}

/// Charges an eviction to the budgets that select the pod. Returns the updated budget, if one has to be stored.
///
/// # Errors
/// If the budgets do not allow the eviction.
pub fn charge(
    kubernetes: KubernetesVersion,
    pod: &Value,
    budgets: &[&Value],
    now: &str,
) -> Result<Option<Value>, EvictionError> {
    let budget = match budgets {
        _ if ignores_budgets(pod) => return Ok(None),
        [] => return Ok(None),
        [budget] => *budget,
        _ => return Err(EvictionError::MultipleBudgets),
    };
    let (name, status) = (meta::name(budget), &budget["status"]);
    let (healthy, desired) = (int(&status["currentHealthy"]), int(&status["desiredHealthy"]));
    let always = budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow";
    if !is_ready(pod) && (always || (healthy >= desired && desired > 0)) {
        return Ok(None);
    }
    let observed = int(&status["observedGeneration"]);
    if observed < meta::generation(budget) {
        return Err(EvictionError::TooManyRequests {
            cause: format!("The disruption budget {name} is still being processed by the server."),
            retry_after_s: 10,
        });
    }
    let forbidden = |message: &str| {
        Err(EvictionError::Forbidden {
            budget: name.to_owned(),
            message: message.to_owned(),
        })
    };
    let allowed = int(&status["disruptionsAllowed"]);
    if allowed < 0 {
        return forbidden("pdb disruptions allowed is negative");
    }
    if count(&status["disruptedPods"]) > DISRUPTED_PODS_MAX {
        return forbidden("DisruptedPods map too big - too many evictions not confirmed by PDB controller");
    }
    if allowed == 0 {
        return Err(EvictionError::TooManyRequests {
            cause: cause(kubernetes, budget),
            retry_after_s: 0,
        });
    }
    let mut charged = budget.clone();
    json::set(&mut charged, "status.disruptionsAllowed", allowed - 1);
    if allowed == 1 {
        let mut exhausted =
            json!({"type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": ""});
        json::put(
            &mut exhausted,
            "observedGeneration",
            status["observedGeneration"].clone(),
        );
        json::set_condition(&mut charged, exhausted, now);
    }
    // The disruption controller counts the pod as gone from now on, however long it takes to terminate.
    let mut disrupted = status["disruptedPods"].as_object().cloned().unwrap_or_default();
    disrupted.insert(meta::name(pod).to_owned(), now.into());
    json::set(&mut charged, "status.disruptedPods", disrupted);
    Ok(Some(charged))
}

/// Sets the `DisruptionTarget` condition of a pod that is being evicted.
pub fn mark_disruption_target(pod: &mut Value, now: &str) {
    let condition = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "reason": "EvictionByEvictionAPI",
        "message": "Eviction API: evicting",
        "lastProbeTime": null,
    });
    json::set_condition(pod, condition, now);
}

fn is_ready(pod: &Value) -> bool {
    let mut conditions = items(&pod["status"]["conditions"]).iter();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(ready: &str) -> Value {
        json!({"metadata": {"name": "a.b"},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]}})
    }

    fn budget(allowed: i64, healthy: i64) -> Value {
        json!({"metadata": {"name": "b", "generation": 1}, "status": {
            "observedGeneration": 1, "disruptionsAllowed": allowed, "currentHealthy": healthy, "desiredHealthy": 2}})
    }

    #[test]
    fn last_disruption_exhausts_the_budget() {
        let charged = charge(KubernetesVersion::V1_34, &pod("True"), &[&budget(1, 3)], "t")
            .unwrap()
            .unwrap();
        assert_eq!(charged["status"]["disruptionsAllowed"], 0);
        assert_eq!(charged["status"]["disruptedPods"], json!({"a.b": "t"}));
        assert_eq!(charged["status"]["conditions"][0]["reason"], "InsufficientPods");
        let again = charge(KubernetesVersion::V1_34, &pod("True"), &[&charged], "t");
        assert!(matches!(
            again,
            Err(EvictionError::TooManyRequests { retry_after_s: 0, .. })
        ));
    }

    #[test]
    fn unready_pod_is_not_charged_while_budget_is_met() {
        assert_eq!(
            charge(KubernetesVersion::V1_34, &pod("False"), &[&budget(0, 2)], "t"),
            Ok(None)
        );
        assert!(charge(KubernetesVersion::V1_34, &pod("False"), &[&budget(0, 1)], "t").is_err());
    }

    #[test]
    fn stale_negative_or_multiple_budgets_reject_eviction() {
        let (ready, mut stale) = (pod("True"), budget(1, 3));
        stale["metadata"]["generation"] = 2.into();
        let refusal = |budgets: &[&Value]| charge(KubernetesVersion::V1_34, &ready, budgets, "t").unwrap_err();
        assert!(matches!(
            refusal(&[&stale]),
            EvictionError::TooManyRequests { retry_after_s: 10, .. }
        ));
        assert!(matches!(refusal(&[&budget(-1, 3)]), EvictionError::Forbidden { .. }));
        assert_eq!(refusal(&[&stale, &stale]), EvictionError::MultipleBudgets);
    }

    #[test]
    fn evicted_pod_is_a_disruption_target() {
        let mut pod = pod("True");
        mark_disruption_target(&mut pod, "t1");
        mark_disruption_target(&mut pod, "t2");
        let conditions = items(&pod["status"]["conditions"]);
        assert_eq!(conditions.len(), 2);
        assert_eq!(conditions[1]["reason"], "EvictionByEvictionAPI");
        assert_eq!(conditions[1]["lastTransitionTime"], "t1");
    }

    #[test]
    fn failed_sync_is_the_cause_from_1_36() {
        let condition = json!({"type": "DisruptionAllowed", "status": "False", "reason": "SyncFailed", "message": "m"});
        let budget = json!({"status": {"conditions": [condition]}});
        assert!(cause(KubernetesVersion::V1_34, &budget).ends_with("has 0 currently"));
        assert!(cause(KubernetesVersion::V1_36, &budget).ends_with("because it failed sync: m"));
    }
}
