//! Validation of the kinds in the `apps` group.

pub(crate) mod daemon_set;
pub(crate) mod deployment;
pub(crate) mod replica_set;
pub(crate) mod revision;
pub(crate) mod stateful_set;

use engenho_apimachinery::json::{given, int, optional_int};
use engenho_apimachinery::json_selector;
use serde_json::Value;

use crate::core::pod::options::Options;
use crate::core::pod::{printed_labels, running_template};
use crate::errors::Errors;
use crate::scalars::timing::{int_or_percent_value, non_negative_int_or_percent, not_more_than_hundred_percent};
use crate::{FieldError, Path, labels, shapes};

/// Returns true if a selector matches the labels of a pod template. A missing selector matches nothing.
pub(crate) fn selects(selector: &Value, template: &Value) -> bool {
    given(selector) && json_selector::matches(selector, &template["metadata"]["labels"])
}

/// Validates a workload's selector, which is required and must not be empty.
fn selector(selector: &Value, kind: &str, path: &Path, errors: &mut Errors) {
    if !given(selector) {
        errors.required(path, "");
        return;
    }
    errors.extend(labels::selector(selector, false, path));
    not_empty(selector, kind, path, errors);
}

fn not_empty(selector: &Value, kind: &str, path: &Path, errors: &mut Errors) {
    if given(selector) && json_selector::is_empty(selector) {
        errors.invalid_selector(path, selector, &format!("empty selector is invalid for {kind}"));
    }
}

/// Checks that the selector matches the template's labels.
fn labels_selected(selector: &Value, template: &Value, path: &Path, errors: &mut Errors) {
    if !selects(selector, template) {
        let metadata = path.child("metadata");
        let detail = "`selector` does not match template `labels`";
        errors.invalid(metadata.child("labels"), printed_labels(template), detail);
    }
}

/// Validates the selector and pod template of a Deployment or ReplicaSet.
fn selected_template(spec: &Value, options: Options, path: &Path, errors: &mut Errors) {
    let field = path.child("selector");
    selector(&spec["selector"], "deployment", &field, errors);
    if !json_selector::is_valid(&spec["selector"]) {
        errors.invalid_selector(field, &spec["selector"], "invalid label selector");
        return;
    }
    let path = path.child("template");
    if !given(&spec["selector"]) || !json_selector::is_empty(&spec["selector"]) {
        labels_selected(&spec["selector"], &spec["template"], &path, errors);
    }
    running_template(&spec["template"], "ReplicaSet", options, &path, errors);
}

impl Errors {
    /// Adds an `Invalid value` error for a label selector, printed in upstream's field order.
    pub(crate) fn invalid_selector(&mut self, field: impl Into<String>, selector: &Value, detail: &str) {
        let printed = shapes::compact("LabelSelector", selector);
        self.push(FieldError::invalid_printed(field, &printed, detail));
    }
}

/// Validates `maxUnavailable` and `maxSurge`. Returns, in that order, whether each is non-zero.
fn surge_and_unavailable(rolling: &Value, path: &Path, errors: &mut Errors) -> (bool, bool) {
    for name in ["maxUnavailable", "maxSurge"] {
        errors.extend(non_negative_int_or_percent(&rolling[name], &path.child(name)));
    }
    let some = |name: &str| int_or_percent_value(&rolling[name]) != 0;
    (some("maxUnavailable"), some("maxSurge"))
}

fn at_most_all(rolling: &Value, name: &str, path: &Path, errors: &mut Errors) {
    errors.extend(not_more_than_hundred_percent(&rolling[name], &path.child(name)));
}

/// Checks that `status.collisionCount` does not decrease.
fn collisions(new: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let of = |object: &Value| optional_int(&object["status"]["collisionCount"]);
    let decremented = match (of(new), of(old)) {
        (None, Some(_)) => true,
        (Some(new), Some(old)) => new < old,
        _ => false,
    };
    if decremented {
        let count = int(&new["status"]["collisionCount"]);
        errors.invalid(path.child("collisionCount"), count, "cannot be decremented");
    }
}
