//! `matchLabelKeys` and `mismatchLabelKeys` of affinity terms and spread constraints (KEP-3633, KEP-3243).

use engenho_apimachinery::json::{items, texts};
use serde_json::{Value, json};

use crate::json;

const TERMS: [&str; 3] = [
    "spec.affinity.podAffinity|podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution.*",
    "spec.affinity.podAffinity|podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution.*.podAffinityTerm",
    "spec.topologySpreadConstraints.*",
];

/// Adds the pod's own values of the listed label keys to each term's selector.
pub(super) fn merge_into_selectors(pod: &mut Value) {
    let labels = pod["metadata"]["labels"].clone();
    for pattern in TERMS {
        json::for_each(pod, pattern, &mut |term| merge(term, &labels));
    }
}

fn merge(term: &mut Value, labels: &Value) {
    let mut expressions = items(&term["labelSelector"]["matchExpressions"]).to_vec();
    for (field, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        for key in texts(&term[field]) {
            if let Some(value) = labels[key].as_str() {
                expressions.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
        }
    }
    if term["labelSelector"].is_object() && !expressions.is_empty() {
        json::set(term, "labelSelector.matchExpressions", expressions);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_keys_are_merged_into_selectors() {
        let mut pod = json!({"metadata": {"labels": {"v": "1"}}, "spec": {
            "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
                {"labelSelector": {}, "matchLabelKeys": ["v", "w"], "mismatchLabelKeys": ["v"]}]}},
            "topologySpreadConstraints": [{"matchLabelKeys": ["v"]}]}});
        merge_into_selectors(&mut pod);
        let terms = &pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        assert_eq!(
            terms[0]["labelSelector"]["matchExpressions"],
            json!([{"key": "v", "operator": "In", "values": ["1"]}, {"key": "v", "operator": "NotIn", "values": ["1"]}])
        );
        assert_eq!(
            pod["spec"]["topologySpreadConstraints"][0],
            json!({"matchLabelKeys": ["v"]})
        );
    }
}
