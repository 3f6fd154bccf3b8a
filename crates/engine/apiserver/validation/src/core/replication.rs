//! ReplicationController validation.

use engenho_apimachinery::json::{count, entries, given, int, text};
use engenho_features::Features;
use serde_json::Value;

use super::pod::{printed_labels, running_template, template_options};
use crate::errors::Errors;
use crate::versions::since_1_36;
use crate::{FieldError, Path};

fn spec(controller: &Value, old: Option<&Value>, errors: &mut Errors) {
    let (spec, path) = (&controller["spec"], Path::Root.child("spec"));
    let (selector, template) = (&spec["selector"], &spec["template"]);
    errors.non_negative(&spec["minReadySeconds"], &path.child("minReadySeconds"));
    if count(selector) == 0 {
        errors.required(path.child("selector"), "");
    }
    errors.non_negative(&spec["replicas"], &path.child("replicas"));
    let field = path.child("template");
    if !given(template) {
        errors.required(field, "");
        return;
    }
    let labels = &template["metadata"]["labels"];
    let selected = |(key, value): &(&str, &Value)| labels.get(*key).is_some_and(|l| text(l) == text(value));
    if !entries(selector).iter().all(selected) {
        let detail = "`selector` does not match template `labels`";
        let metadata = field.child("metadata");
        errors.invalid(metadata.child("labels"), printed_labels(template), detail);
    }
    let options = template_options(old.map(|old| &old["spec"]["template"]));
    running_template(template, "ReplicationController", options, &field, errors);
}

/// Validates a ReplicationController on create.
pub(crate) fn create(controller: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| spec(controller, None, errors))
}

/// Validates a ReplicationController update. Kubernetes 1.34 reports each error twice.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        if !since_1_36(features) {
            spec(new, Some(old), errors);
        }
        spec(new, Some(old), errors);
    })
}

/// Validates a status update of a ReplicationController or ReplicaSet.
pub(crate) fn update_status(new: &Value, _old: &Value, features: Features) -> Vec<FieldError> {
    const COUNTS: [&str; 6] = [
        "replicas",
        "fullyLabeledReplicas",
        "readyReplicas",
        "availableReplicas",
        "observedGeneration",
        "terminatingReplicas",
    ];
    let (status, path) = (&new["status"], Path::Root.child("status"));
    Errors::with(features, |errors| {
        errors.none_negative(status, &COUNTS, &path);
        let counts = ["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];
        not_more_than(status, &counts, "replicas", "status.replicas", &path, errors);
        not_more_than(
            status,
            &["availableReplicas"],
            "readyReplicas",
            "readyReplicas",
            &path,
            errors,
        );
    })
}

/// Checks that none of `counts` exceeds the field `most`, which messages call `shown`.
pub(crate) fn not_more_than(
    status: &Value,
    counts: &[&str],
    most: &str,
    shown: &str,
    path: &Path,
    errors: &mut Errors,
) {
    for count in counts {
        if int(&status[*count]) > int(&status[most]) {
            let detail = format!("cannot be greater than {shown}");
            errors.invalid(path.child(count), int(&status[*count]), &detail);
        }
    }
}
