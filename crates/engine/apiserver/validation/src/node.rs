//! RuntimeClass validation.

use std::collections::HashSet;

use engenho_apimachinery::json::{given, items, text};
use engenho_features::Features;
use serde_json::{Value, json};

use crate::core::pod::options::Options;
use crate::core::pod::{resources, scheduling};
use crate::gojson::{self, Shape};
use crate::labels::{check, labels};
use crate::names::dns_label;
use crate::shared::{Errors, immutable};
use crate::versions::since_1_36;
use crate::{FieldError, Path};

const TOLERATION: Shape = Shape::Struct(&[
    ("Key", "key", Shape::Text),
    ("Operator", "operator", Shape::Text),
    ("Value", "value", Shape::Text),
    ("Effect", "effect", Shape::Text),
    ("TolerationSeconds", "tolerationSeconds", Shape::Same),
]);

/// Validates a RuntimeClass on create.
pub(crate) fn create(object: &Value, features: Features) -> Errors {
    let root = Path::Root;
    let mut errors = match text(&object["handler"]) {
        "" if since_1_36(features) => vec![FieldError::required("handler", "")],
        handler => check(dns_label, handler, &root.child("handler")),
    };
    if given(&object["overhead"]) {
        let limits = json!({"limits": object["overhead"]["podFixed"]});
        let path = root.child("overhead");
        errors.extend(crate::errors::Errors::with(features, |errors| {
            resources::container(&limits, &[], Options::default(), &path, errors);
        }));
    }
    if given(&object["scheduling"]) {
        errors.extend(placement(&object["scheduling"], &root.child("scheduling"), features));
    }
    errors
}

/// Validates a RuntimeClass update.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Errors {
    let mut errors = create(new, features);
    errors.extend(immutable(
        &new["handler"],
        &old["handler"],
        &Path::Root.child("handler"),
    ));
    errors
}

fn placement(placement: &Value, path: &Path<'_>, features: Features) -> Errors {
    let mut errors = labels(&placement["nodeSelector"], &path.child("nodeSelector"));
    let at = path.child("tolerations");
    let list = &placement["tolerations"];
    // Kubernetes 1.34 repeats the field name in the path.
    let within = if since_1_36(features) {
        at
    } else {
        at.child("tolerations")
    };
    errors.extend(crate::errors::Errors::with(features, |errors| {
        scheduling::tolerations(list, &within, errors)
    }));
    let mut seen = HashSet::new();
    for (i, toleration) in items(list).iter().enumerate() {
        let key = ["key", "operator", "value", "effect"].map(|key| text(&toleration[key]));
        if !seen.insert(key) {
            let shown = gojson::text(&TOLERATION, toleration);
            errors.push(FieldError {
                reason: "FieldValueDuplicate",
                field: at.index(i).into(),
                message: format!("Duplicate value: {shown}"),
            });
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handler_is_required_and_immutable() {
        assert!(create(&json!({"handler": "runc"}), Features::V1_34).is_empty());
        assert_eq!(create(&json!({}), Features::V1_34).len(), 1);
        assert_eq!(
            update(&json!({"handler": "a"}), &json!({"handler": "b"}), Features::V1_34).len(),
            1
        );
    }

    #[test]
    fn overhead_and_tolerations_are_checked() {
        let toleration = json!({"key": "k", "operator": "Exists"});
        let class = json!({
            "handler": "runc",
            "overhead": {"podFixed": {"cpu": "-1"}},
            "scheduling": {"tolerations": [toleration, toleration, {"operator": "X"}]},
        });
        let fields: Vec<String> = create(&class, Features::V1_34).into_iter().map(|e| e.field).collect();
        assert_eq!(
            fields,
            [
                "overhead.limits[cpu]",
                "scheduling.tolerations.tolerations[2].operator",
                "scheduling.tolerations.tolerations[2].operator",
                "scheduling.tolerations[1]",
            ]
        );
    }
}
