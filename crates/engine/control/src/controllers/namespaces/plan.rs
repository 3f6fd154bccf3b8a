//! Status conditions and finalization of a terminating Namespace.

use std::collections::BTreeMap;

use engenho_controller_runtime::times;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use serde_json::Value;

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
    pub(crate) fn note(&mut self, resource: &str, object: &Value) {
        *self.resources.entry(resource.to_owned()).or_default() += 1;
        let finalizers = object["metadata"]["finalizers"].as_array().into_iter().flatten();
        for finalizer in finalizers.filter_map(Value::as_str) {
            *self.finalizers.entry(finalizer.to_owned()).or_default() += 1;
        }
    }

    /// Returns `true` if no objects remain and all APIs responded.
    pub(crate) fn is_empty(&self) -> bool {
        self.resources.is_empty() && self.unknown.is_empty()
    }
}

/// Returns whether a Namespace is not terminating.
pub(super) fn is_active(namespace: &Namespace) -> bool {
    let phase = namespace.status.as_ref().and_then(|status| status.phase.as_deref());
    namespace.metadata.deletion_timestamp.is_none() && phase != Some("Terminating")
}

/// Returns whether a Namespace is terminating and still has the `kubernetes` finalizer.
pub(super) fn needs_finalization(namespace: &Namespace) -> bool {
    let mut finalizers = namespace.spec.iter().flat_map(|spec| &spec.finalizers).flatten();
    namespace.metadata.deletion_timestamp.is_some() && finalizers.any(|f| f == FINALIZER)
}

/// Returns the Namespace without the `kubernetes` finalizer.
pub(super) fn finalized(namespace: &Namespace) -> Namespace {
    let mut finalized = namespace.clone();
    if let Some(finalizers) = finalized.spec.as_mut().and_then(|spec| spec.finalizers.as_mut()) {
        finalizers.retain(|f| f != FINALIZER);
    }
    finalized
}

/// Returns the Namespace with upstream's deletion conditions, or `None` if they are unchanged.
pub(super) fn with_conditions(
    namespace: &Namespace,
    remains: &Remaining,
    failures: &[String],
    now_unix_ms: u64,
) -> Option<Namespace> {
    let listed = |counts: &BTreeMap<String, usize>, word: &str| {
        let texts = counts
            .iter()
            .map(|(name, count)| format!("{name} {word} {count} resource instances"));
        texts.collect::<Vec<_>>().join(", ")
    };
    let mut failures = failures.to_vec();
    failures.order();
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
    let conditions = new.status.get_or_insert_default().conditions.get_or_insert_default();
    for (name, bad, good_reason, good_message) in updated {
        let status = if bad.is_some() { "True" } else { "False" };
        let (reason, message) = bad.unwrap_or_else(|| (good_reason, good_message.to_owned()));
        let at = conditions.iter().position(|c| c.type_ == name);
        let same = at.map(|at| &conditions[at]).filter(|before| before.status == status);
        let since = same.and_then(|before| before.last_transition_time.clone());
        let condition = NamespaceCondition {
            type_: name.to_owned(),
            status: status.to_owned(),
            last_transition_time: since.or_else(|| Some(times::typed(now_unix_ms))),
            reason: Some(reason.to_owned()),
            message: Some(message),
        };
        match at {
            Some(at) => conditions[at] = condition,
            None => conditions.push(condition),
        }
    }
    (new != *namespace).then_some(new)
}

#[cfg(test)]
mod tests {
    use engenho_controller_runtime::Kind;
    use serde_json::json;

    use super::*;

    fn typed(json: Value) -> Namespace {
        Namespace::from_json(json.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn terminating_namespace_is_not_active() {
        let is_active = |json| is_active(&typed(json));
        assert!(is_active(
            json!({"metadata": {"name": "a"}, "status": {"phase": "Active"}})
        ));
        assert!(!is_active(
            json!({"metadata": {"deletionTimestamp": "2023-11-14T22:13:20Z"}})
        ));
        assert!(!is_active(json!({"metadata": {}, "status": {"phase": "Terminating"}})));
    }

    fn namespace() -> Namespace {
        typed(json!({
            "metadata": {"name": "a", "deletionTimestamp": "2023-11-14T22:13:20Z"},
            "spec": {"finalizers": ["kubernetes", "example.com/mine"]},
            "status": {"phase": "Terminating"},
        }))
    }

    #[test]
    fn only_the_kubernetes_finalizer_is_removed() {
        let namespace = namespace();
        assert!(needs_finalization(&namespace));
        let finalized = finalized(&namespace);
        assert_eq!(json!(finalized.spec), json!({"finalizers": ["example.com/mine"]}));
        assert!(!needs_finalization(&finalized));
        assert!(!needs_finalization(&typed(
            json!({"metadata": {}, "spec": {"finalizers": ["kubernetes"]}})
        )));
    }

    #[test]
    fn conditions_report_remaining_content_and_are_stable() {
        let mut remains = Remaining::default();
        let kept = json!({"metadata": {"finalizers": ["example.com/f"]}});
        remains.note("configmaps.", &kept);
        remains.note("configmaps.", &kept);
        remains.note("deployments.apps", &json!({"metadata": {}}));
        let updated = with_conditions(&namespace(), &remains, &[], 1_700_000_000_000).unwrap();
        let conditions = |namespace: &Namespace| namespace.status.clone().unwrap().conditions.unwrap();
        let message = |namespace: &Namespace, name: &str| {
            let found = conditions(namespace).into_iter().find(|c| c.type_ == name).unwrap();
            (found.status, found.message.unwrap())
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
        let changed = conditions(&failed).into_iter().filter_map(|c| c.last_transition_time);
        assert_eq!(changed.filter(|at| *at == times::typed(1_800_000_000_000)).count(), 1);
    }
}
