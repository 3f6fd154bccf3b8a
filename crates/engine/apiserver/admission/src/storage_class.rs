//! The DefaultStorageClass admission plugin: a claim without a class gets the default StorageClass.

use engenho_apimachinery::json::{ensure_object, set};
use serde_json::Value;

use crate::meta::{annotation, name, newest};
use crate::{Lookup, Outcome, Request};

/// The beta annotation that `storageClassName` replaced.
pub(crate) const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// Either annotation marks a StorageClass as the default.
const DEFAULT_ANNOTATIONS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];

/// Returns the class that new claims get: the newest of those that are marked as the default.
pub fn default_storage_class(classes: Vec<Value>) -> Option<Value> {
    let is_default = |class: &Value| {
        DEFAULT_ANNOTATIONS
            .iter()
            .any(|key| annotation(class, key) == Some("true"))
    };
    newest(classes, is_default)
}

pub(crate) fn mutate<L: Lookup>(request: &Request<'_>, claim: &mut Value, lookup: &L) -> Outcome<L::Error> {
    if !request.creates("", "persistentvolumeclaims")
        || annotation(claim, CLASS_ANNOTATION).is_some()
        || !claim["spec"]["storageClassName"].is_null()
    {
        return Ok(());
    }
    let classes = lookup.list("storage.k8s.io", "storageclasses", "")?;
    if let Some(class) = default_storage_class(classes)
        && let Some(spec) = ensure_object(claim, "spec")
    {
        set(spec, "storageClassName", name(&class));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Operation;
    use crate::lookup::tests::{FakeStore, request};
    use serde_json::json;

    fn class(name: &str, time: &str, key: &str, value: &str) -> (&'static str, &'static str, Value) {
        let object = json!({"metadata": {"name": name, "creationTimestamp": time, "annotations": {key: value}}});
        ("storage.k8s.io", "storageclasses", object)
    }

    fn chosen(claim: Value, stored: &FakeStore) -> Value {
        let mut claim = claim;
        mutate(
            &request(Operation::Create, "", "persistentvolumeclaims"),
            &mut claim,
            stored,
        )
        .unwrap();
        claim["spec"]["storageClassName"].take()
    }

    #[test]
    fn newest_default_class_is_chosen() {
        let [stable, beta] = DEFAULT_ANNOTATIONS;
        let classes = [
            class("old", "2024-01-01T00:00:00Z", stable, "true"),
            class("b", "2025-01-01T00:00:00Z", stable, "true"),
            class("a", "2025-01-01T00:00:00Z", beta, "true"),
            class("never", "2026-01-01T00:00:00Z", stable, "false"),
        ];
        assert_eq!(chosen(json!({"spec": {}}), &FakeStore::of(&classes)), "a");
        assert_eq!(chosen(json!({"spec": {}}), &FakeStore::of(&classes[3..])), Value::Null);
        assert_eq!(
            chosen(json!({"spec": {"storageClassName": ""}}), &FakeStore::of(&classes)),
            ""
        );
        let annotated = json!({"metadata": {"annotations": {CLASS_ANNOTATION: "x"}}, "spec": {}});
        assert_eq!(chosen(annotated, &FakeStore::of(&classes)), Value::Null);
    }
}
