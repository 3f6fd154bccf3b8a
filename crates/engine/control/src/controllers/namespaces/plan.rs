//! Status conditions and finalization of a terminating Namespace.

use engenho_controller_runtime::times;
use std::collections::BTreeMap;

use serde_json::{Value, json};

/// The finalizer in `spec.finalizers` that blocks deletion until the Namespace is empty.
const FINALIZER: &str = "kubernetes";

/// Summary of the objects that remain in a Namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Remaining {
    /// Object count by resource, such as `deployments.apps`. Core resources end in a dot, as upstream.
    pub resources: BTreeMap<String, usize>,
    /// Object count by finalizer.
    pub finalizers: BTreeMap<String, usize>,
    /// Aggregated APIs whose discovery or listing failed, each with the error.
    pub unknown: Vec<String>,
}

impl Remaining {
    /// Counts a remaining object.
    pub fn note(&mut self, resource: &str, object: &Value) {
        *self.resources.entry(resource.to_owned()).or_default() += 1;
        let finalizers = object["metadata"]["finalizers"].as_array().into_iter().flatten();
        for finalizer in finalizers.filter_map(Value::as_str) {
            *self.finalizers.entry(finalizer.to_owned()).or_default() += 1;
        }
    }

    /// Returns `true` if no objects remain and all APIs responded.
    pub fn is_empty(&self) -> bool {
        self.resources.is_empty() && self.unknown.is_empty()
    }
}

/// Returns whether a Namespace is terminating and still has the `kubernetes` finalizer.
pub(super) fn needs_finalization(namespace: &Value) -> bool {
    let finalizers = namespace["spec"]["finalizers"].as_array();
    namespace["metadata"]["deletionTimestamp"].is_string()
        && finalizers.is_some_and(|finalizers| finalizers.iter().any(|f| f == FINALIZER))
}

/// Returns the Namespace without the `kubernetes` finalizer.
pub(super) fn finalized(namespace: &Value) -> Value {
    let mut finalized = namespace.clone();
    if let Some(finalizers) = finalized["spec"]["finalizers"].as_array_mut() {
        finalizers.retain(|f| f != FINALIZER);
    }
    finalized
}

/// Returns the Namespace with upstream's deletion conditions, or `None` if they are unchanged.
pub(super) fn with_conditions(
    namespace: &Value,
    remains: &Remaining,
    failures: &[String],
    now_unix_ms: u64,
) -> Option<Value> {
    let listed = |counts: &BTreeMap<String, usize>, word: &str| {
        let texts = counts
            .iter()
            .map(|(name, count)| format!("{name} {word} {count} resource instances"));
        texts.collect::<Vec<_>>().join(", ")
    };
    let mut failures = failures.to_vec();
    failures.sort();
    let updated = [
        (
            "NamespaceDeletionDiscoveryFailure",
            (!remains.unknown.is_empty()).then(|| {
                let (count, text) = (remains.unknown.len(), remains.unknown.join(", "));
                (
                    "DiscoveryFailed",
                    format!("Discovery failed for some groups, {count} failing: {text}"),
                )
            }),
            "ResourcesDiscovered",
            "All resources successfully discovered",
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            None,
            "ParsedGroupVersions",
            "All legacy kube types successfully parsed",
        ),
        (
            "NamespaceDeletionContentFailure",
            (!failures.is_empty()).then(|| {
                let text = failures.join(", ");
                let count = failures.len();
                (
                    "ContentDeletionFailed",
                    format!("Failed to delete all resource types, {count} remaining: {text}"),
                )
            }),
            "ContentDeleted",
            "All content successfully deleted, may be waiting on finalization",
        ),
        (
            "NamespaceContentRemaining",
            (!remains.resources.is_empty()).then(|| {
                let text = listed(&remains.resources, "has");
                ("SomeResourcesRemain", format!("Some resources are remaining: {text}"))
            }),
            "ContentRemoved",
            "All content successfully removed",
        ),
        (
            "NamespaceFinalizersRemaining",
            (!remains.finalizers.is_empty()).then(|| {
                let text = listed(&remains.finalizers, "in");
                (
                    "SomeFinalizersRemain",
                    format!("Some content in the namespace has finalizers remaining: {text}"),
                )
            }),
            "ContentHasNoFinalizers",
            "All content-preserving finalizers finished",
        ),
    ];
    let mut new = namespace.clone();
    let mut conditions = new["status"]["conditions"].as_array().cloned().unwrap_or_default();
    for (name, bad, good_reason, good_message) in updated {
        let status = if bad.is_some() { "True" } else { "False" };
        let (reason, message) = bad.unwrap_or_else(|| (good_reason, good_message.to_owned()));
        let at = conditions.iter().position(|c| c["type"] == name);
        let since = at.and_then(|at| {
            let same = conditions[at]["status"] == status;
            same.then(|| conditions[at]["lastTransitionTime"].clone())
                .filter(Value::is_string)
        });
        let condition = json!({
            "type": name,
            "status": status,
            "lastTransitionTime": since.unwrap_or_else(|| times::text(now_unix_ms).into()),
            "reason": reason,
            "message": message,
        });
        match at {
            Some(at) => conditions[at] = condition,
            None => conditions.push(condition),
        }
    }
    new["status"]["conditions"] = conditions.into();
    (new != *namespace).then_some(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn namespace() -> Value {
        json!({
            "metadata": {"name": "a", "deletionTimestamp": "2023-11-14T22:13:20Z"},
            "spec": {"finalizers": ["kubernetes", "example.com/mine"]},
            "status": {"phase": "Terminating"},
        })
    }

    #[test]
    fn only_the_kubernetes_finalizer_is_removed() {
        let namespace = namespace();
        assert!(needs_finalization(&namespace));
        let finalized = finalized(&namespace);
        assert_eq!(finalized["spec"]["finalizers"], json!(["example.com/mine"]));
        assert!(!needs_finalization(&finalized));
        assert!(!needs_finalization(
            &json!({"metadata": {}, "spec": {"finalizers": ["kubernetes"]}})
        ));
    }

    #[test]
    fn conditions_report_remaining_content_and_are_stable() {
        let mut remains = Remaining::default();
        let kept = json!({"metadata": {"finalizers": ["example.com/f"]}});
        remains.note("configmaps.", &kept);
        remains.note("configmaps.", &kept);
        remains.note("deployments.apps", &json!({"metadata": {}}));
        let updated = with_conditions(&namespace(), &remains, &[], 1_700_000_000_000).unwrap();
        let message = |namespace: &Value, name: &str| {
            let conditions = namespace["status"]["conditions"].as_array().unwrap();
            let found = conditions.iter().find(|c| c["type"] == name).unwrap().clone();
            (
                found["status"].as_str().unwrap().to_owned(),
                found["message"].as_str().unwrap().to_owned(),
            )
        };
        assert_eq!(
            message(&updated, "NamespaceContentRemaining"),
            (
                "True".into(),
                "Some resources are remaining: configmaps. has 2 resource instances, deployments.apps has 1 resource instances".into()
            )
        );
        let finalizers =
            "Some content in the namespace has finalizers remaining: example.com/f in 2 resource instances";
        assert_eq!(
            message(&updated, "NamespaceFinalizersRemaining"),
            ("True".into(), finalizers.into())
        );
        assert_eq!(message(&updated, "NamespaceDeletionContentFailure").0, "False");
        assert_eq!(with_conditions(&updated, &remains, &[], 1_800_000_000_000), None);

        let failed = with_conditions(&updated, &remains, &["b".into(), "a".into()], 1_800_000_000_000).unwrap();
        let text = "Failed to delete all resource types, 2 remaining: a, b";
        assert_eq!(
            message(&failed, "NamespaceDeletionContentFailure"),
            ("True".into(), text.into())
        );
        let conditions = failed["status"]["conditions"].as_array().unwrap();
        let times = conditions.iter().map(|c| c["lastTransitionTime"].as_str().unwrap());
        assert_eq!(times.filter(|at| at.starts_with("2027")).count(), 1);
    }
}
