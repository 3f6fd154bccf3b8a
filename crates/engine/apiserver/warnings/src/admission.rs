//! Warnings for admission policies, their bindings and webhook configurations.

use engenho_apimachinery::json::{items, text, texts};
use engenho_features::{Feature, Features, KubernetesVersion};
use engenho_validation::{STATIC_SUFFIX, static_name_message};
use serde_json::Value;

/// The resources that no webhook sees, by group.
const REVIEWS: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];

/// Warns about a name that is reserved for static manifests, and about webhook rules without an effect.
pub(crate) fn configuration(object: &Value, features: Features) -> Vec<String> {
    let mut warnings = Vec::new();
    if features.version() >= KubernetesVersion::V1_36 && text(&object["metadata"]["name"]).ends_with(STATIC_SUFFIX) {
        warnings.push(format!("metadata.name: {}", static_name_message()));
    }
    if features.enabled(Feature::ExcludeAdmissionWebhookVirtualResources) {
        for (i, webhook) in items(&object["webhooks"]).iter().enumerate() {
            for (j, rule) in items(&webhook["rules"]).iter().enumerate() {
                warnings.extend(named_reviews(rule).into_iter().map(|(group, resource)| {
                    format!(
                        "webhooks[{i}].rules[{j}]: {resource}.{group} is excluded from admission webhooks; this rule \
                         will have no effect"
                    )
                }));
            }
        }
    }
    warnings
}

/// Returns the reviews that a rule without wildcards names, in the rule's order.
fn named_reviews(rule: &Value) -> Vec<(&'static str, &'static str)> {
    let position = |list: &str, name: &str| texts(&rule[list]).position(|item| item == name);
    if position("apiGroups", "*").or(position("resources", "*")).is_some() {
        return Vec::new();
    }
    let found = |review: (&'static str, &'static str)| {
        Some((
            position("apiGroups", review.0)?,
            position("resources", review.1)?,
            review,
        ))
    };
    let ordered = std::collections::BTreeSet::from_iter(REVIEWS.into_iter().filter_map(found));
    ordered.into_iter().map(|(_, _, review)| review).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn static_suffix_warns_from_1_36() {
        let object = json!({"metadata": {"name": "a.static.k8s.io"}});
        let count = |version| configuration(&object, Features::for_version(version)).len();
        assert_eq!([KubernetesVersion::V1_34, KubernetesVersion::V1_36].map(count), [0, 1]);
    }

    #[test]
    fn rule_that_names_a_review_warns_from_1_37() {
        let rule = |resources: &[&str]| json!({"apiGroups": ["authentication.k8s.io"], "resources": resources});
        let rules = [
            rule(&["*", "tokenreviews"]),
            rule(&["tokenreviews", "pods", "tokenreviews"]),
        ];
        let object = json!({"webhooks": [{"rules": rules}]});
        let at = |version| configuration(&object, Features::for_version(version));
        assert!(at(KubernetesVersion::V1_36).is_empty());
        let expected = "webhooks[0].rules[1]: tokenreviews.authentication.k8s.io is excluded from admission webhooks; \
                        this rule will have no effect";
        assert_eq!(at(KubernetesVersion::V1_37), [expected]);
    }
}
