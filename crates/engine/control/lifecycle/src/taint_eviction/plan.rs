//! Eviction time of a Pod, from its tolerations and its node's NoExecute taints.

use std::sync::Arc;

use engenho_apimachinery::maintenance::{SHUT_DOWN, has};
use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::{Node, Pod, Taint, Toleration};

/// The taint effect that evicts running Pods.
const NO_EXECUTE: &str = "NoExecute";
/// The taints that follow from a node's `Ready` condition.
const CONDITION_TAINTS: [&str; 2] = ["node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"];

/// A NoExecute taint with the time it was added.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct NoExecuteTaint {
    pub taint: Taint,
    /// Time at which the taint was added, in Unix milliseconds.
    pub since: u64,
}

impl NoExecuteTaint {
    /// Returns whether this is the unreachable or the not-ready taint.
    pub(crate) fn is_condition_taint(&self) -> bool {
        CONDITION_TAINTS.contains(&self.taint.key.as_str())
    }
}

/// Returns a node's NoExecute taints. A taint without `timeAdded` is dated from its first observation, which `known`
/// records.
pub(super) fn evicting(node: &Node, known: &[NoExecuteTaint], now_unix_ms: u64) -> Arc<[NoExecuteTaint]> {
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let is_awaited = has(&node.metadata.labels, SHUT_DOWN);
    let is_expected = |taint: &Taint| is_awaited && CONDITION_TAINTS.contains(&taint.key.as_str());
    let taints = taints.filter(|taint| taint.effect == NO_EXECUTE && !is_expected(taint));
    let since = |taint: &Taint| match &taint.time_added {
        Some(added) => times::unix_ms(added),
        None => known
            .iter()
            .find(|known| known.taint == *taint)
            .map_or(now_unix_ms, |known| known.since),
    };
    let all = taints.map(|taint| NoExecuteTaint {
        taint: taint.clone(),
        since: since(taint),
    });
    all.collect()
}

/// Returns whether a toleration matches a taint.
fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let fits = |wanted: Option<String>, have: &str| wanted.is_none_or(|wanted| wanted == have);
    let exists = toleration.operator.as_deref() == Some("Exists");
    fits(given(&toleration.effect), &taint.effect)
        && fits(given(&toleration.key), &taint.key)
        && (exists || toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default())
}

/// Returns the time at which the Pod was scheduled, in Unix milliseconds.
fn bound_unix_ms(pod: &Pod) -> u64 {
    let conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let scheduled = conditions
        .into_iter()
        .find(|condition| condition.type_ == "PodScheduled");
    let at = scheduled.and_then(|condition| condition.last_transition_time.as_ref());
    at.or(pod.metadata.creation_timestamp.as_ref())
        .map_or(0, times::unix_ms)
}

/// Returns the Pod's eviction time in Unix milliseconds, or `None` if it may stay. `condition_from` is the rate-limited
/// time from which the unreachable and not-ready taints apply; `None` suspends them.
pub(super) fn eviction_time(pod: &Pod, taints: &[NoExecuteTaint], condition_from: Option<u64>) -> Option<u64> {
    let tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    let tolerations: Vec<&Toleration> = tolerations.collect();
    let bound = bound_unix_ms(pod);
    let of_taint = |evicting: &NoExecuteTaint| {
        let from = if evicting.is_condition_taint() {
            condition_from?
        } else {
            evicting.since
        };
        let Some(toleration) = tolerations
            .iter()
            .find(|toleration| tolerates(toleration, &evicting.taint))
        else {
            return Some(from);
        };
        let seconds = u64::try_from(toleration.toleration_seconds?).unwrap_or(0);
        Some(from.max(bound).saturating_add(seconds.saturating_mul(1000)))
    };
    taints.iter().filter_map(of_taint).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    const ADDED: &str = "2023-11-14T22:13:20Z";
    const ADDED_MS: u64 = 1_700_000_000_000;

    fn taints(list: Value) -> Arc<[NoExecuteTaint]> {
        let node = json!({"metadata": {"name": "n"}, "spec": {"taints": list}});
        evicting(&from_value(node).expect("a node"), &[], 5)
    }

    fn pod(tolerations: Value) -> Pod {
        let pod = json!({
            "metadata": {"name": "p", "creationTimestamp": "2023-11-14T22:13:00Z"},
            "spec": {"containers": [], "tolerations": tolerations},
        });
        from_value(pod).expect("a pod")
    }

    #[test]
    fn earliest_expiring_toleration_applies() {
        let tainted = json!([
            {"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"},
            {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "timeAdded": ADDED},
        ]);
        let own = json!([{"key": "a", "value": "b", "effect": "NoExecute", "timeAdded": ADDED}]);
        let both = json!([tainted[1], own[0]]);
        let for_300_s = json!({
            "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300,
        });
        let equal =
            |seconds: Value| json!({"key": "a", "operator": "Equal", "value": "b", "tolerationSeconds": seconds});
        let at = |seconds: u64| Some(ADDED_MS + seconds * 1000);
        let cases = [
            ("no taint", json!([]), json!([]), None),
            ("not tolerated", own.clone(), json!([]), at(0)),
            ("another value", own.clone(), json!([{"key": "a", "value": "c"}]), at(0)),
            ("for ever", own.clone(), json!([equal(Value::Null)]), None),
            ("for a while", own.clone(), json!([equal(json!(7))]), at(7)),
            ("not at all", own.clone(), json!([equal(json!(-7))]), at(0)),
            ("everything", both.clone(), json!([{"operator": "Exists"}]), None),
            ("the node is silent", tainted.clone(), json!([for_300_s]), at(301)),
            (
                "the first that comes",
                both.clone(),
                json!([for_300_s, equal(json!(7))]),
                at(7),
            ),
            ("one is not tolerated", both, json!([for_300_s]), at(0)),
        ];
        for (what, list, tolerations, wanted) in cases {
            assert_eq!(
                eviction_time(&pod(tolerations), &taints(list), Some(ADDED_MS + 1000)),
                wanted,
                "{what}"
            );
        }
        assert_eq!(eviction_time(&pod(json!([])), &taints(tainted), None), None);
    }

    #[test]
    fn node_that_is_awaited_after_a_shutdown_evicts_only_for_other_taints() {
        let list = ["node.kubernetes.io/unreachable", "a"].map(|key| json!({"key": key, "effect": "NoExecute"}));
        let node = json!({"metadata": {"labels": {SHUT_DOWN: "true"}}, "spec": {"taints": list}});
        let found = evicting(&from_value(node).expect("a node"), &[], 5);
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.taint.key.as_str())), ["a"]);
    }

    #[test]
    fn toleration_starts_at_the_later_of_scheduling_and_first_observation() {
        let list = taints(json!([{"key": "a", "effect": "NoExecute"}]));
        assert_eq!(list[0].since, 5);
        let node = json!({"metadata": {}, "spec": {"taints": [{"key": "a", "effect": "NoExecute"}]}});
        assert_eq!(evicting(&from_value(node).expect("a node"), &list, 9)[0].since, 5);
        let pod = pod(json!([{"key": "a", "operator": "Exists", "tolerationSeconds": 7}]));
        assert_eq!(eviction_time(&pod, &list, None), Some(1_699_999_980_000 + 7_000));
    }
}
