//! Pod and PodTemplate validation.

pub(crate) mod annotations;
pub(crate) mod containers;
pub(crate) mod env;
pub(crate) mod mounts;
pub(crate) mod options;
pub(crate) mod probes;
pub(crate) mod resize;
pub(crate) mod resources;
mod restart;
pub(crate) mod scheduling;
pub(crate) mod security;
pub(crate) mod spec;
pub(crate) mod status;
pub(crate) mod update;
pub(crate) mod windows;

use engenho_apimachinery::json::{given, is_nothing, items, text};
use engenho_features::Features;
use serde_json::Value;

use crate::errors::Errors;
use crate::{FieldError, Path, labels};
use options::Options;

/// Validates a pod's annotations and spec, on create and on update.
fn metadata_and_spec(pod: &Value, options: Options, errors: &mut Errors) {
    let metadata = Path::Root.child("metadata");
    let path = Path::Root.child("spec");
    let spec = &pod["spec"];
    let annotations = &pod["metadata"]["annotations"];
    annotations::all(annotations, spec, options, &metadata.child("annotations"), errors);
    let options = Options {
        is_mirror: given(&annotations[annotations::MIRROR]),
        ..options
    };
    spec::spec(spec, Some(text(&pod["metadata"]["name"])), options, &path, errors);
    if text(&spec["serviceAccountName"]).is_empty() {
        tokens_without_account(spec, &path.child("volumes"), errors);
    }
    for list in ["containers", "initContainers"] {
        let path = path.child(list);
        for (i, container) in items(&spec[list]).iter().enumerate() {
            containers::pod_only_checks(container, &path.index(i), errors);
        }
    }
}

fn tokens_without_account(spec: &Value, path: &Path, errors: &mut Errors) {
    for (i, volume) in items(&spec["volumes"]).iter().enumerate() {
        let volume_path = path.index(i);
        let projected = volume_path.child("projected");
        let sources = projected.child("sources");
        for (j, source) in items(&volume["projected"]["sources"]).iter().enumerate() {
            if given(&source["serviceAccountToken"]) {
                let detail = "must not be specified when serviceAccountName is not set";
                errors.forbidden(sources.index(j).child("serviceAccountToken"), detail);
            }
        }
    }
}

/// Returns the options for validating the annotations of a pod update.
fn annotation_options(old: &Value) -> Options {
    Options::replacing(true, &old["metadata"], &old["spec"])
}

/// Validates a Pod on create.
pub(crate) fn create(pod: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        metadata_and_spec(pod, Options::new(true), errors);
        let path = Path::Root.child("spec");
        let spec = &pod["spec"];
        if !items(&spec["ephemeralContainers"]).is_empty() {
            errors.forbidden(path.child("ephemeralContainers"), "cannot be set on create");
        }
        if !text(&spec["nodeName"]).is_empty() && !items(&spec["schedulingGates"]).is_empty() {
            let detail = "cannot be set until all schedulingGates have been cleared";
            errors.forbidden(path.child("nodeName"), detail);
        }
        annotations::match_fields(&pod["metadata"]["annotations"], spec, &path, errors);
    })
}

/// Returns the options for validating a pod template. `old` is the old template on update.
pub(crate) fn template_options(old: Option<&Value>) -> Options {
    match old {
        Some(old) => Options::replacing(false, &old["metadata"], &old["spec"]),
        None => Options::new(false),
    }
}

/// Validates a PodTemplateSpec.
pub(crate) fn template(template: &Value, options: Options, path: &Path, errors: &mut Errors) {
    let (metadata, spec, path_spec) = (&template["metadata"], &template["spec"], path.child("spec"));
    template_metadata(template, options, path, errors);
    spec::spec(spec, None, options, &path_spec, errors);
    annotations::match_fields(&metadata["annotations"], spec, &path_spec, errors);
    if !items(&spec["ephemeralContainers"]).is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.forbidden(path_spec.child("ephemeralContainers"), detail);
    }
}

/// Validates the pod template of a workload that keeps its pods running.
pub(crate) fn running_template(template_value: &Value, kind: &str, options: Options, path: &Path, errors: &mut Errors) {
    template(template_value, options, path, errors);
    restarting_always(template_value, kind, path, errors);
}

/// Checks that `restartPolicy` is `Always` and that `activeDeadlineSeconds` is unset.
pub(crate) fn restarting_always(template: &Value, kind: &str, path: &Path, errors: &mut Errors) {
    let spec = path.child("spec");
    errors.one_of(
        text(&template["spec"]["restartPolicy"]),
        &["Always"],
        &spec.child("restartPolicy"),
    );
    if given(&template["spec"]["activeDeadlineSeconds"]) {
        let detail = format!("activeDeadlineSeconds in {kind} is not Supported");
        errors.forbidden(spec.child("activeDeadlineSeconds"), &detail);
    }
}

/// Returns a template's labels as errors print them.
pub(crate) fn printed_labels(template: &Value) -> Value {
    match &template["metadata"]["labels"] {
        nothing if is_nothing(nothing) => Value::Null,
        labels => labels.clone(),
    }
}

/// Validates a PodTemplate on create.
pub(crate) fn create_template(object: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        template(
            &object["template"],
            Options::new(false),
            &Path::Root.child("template"),
            errors,
        );
    })
}

/// Validates a PodTemplate update.
pub(crate) fn update_template(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    let options = template_options(Some(&old["template"]));
    Errors::with(features, |errors| {
        template(&new["template"], options, &Path::Root.child("template"), errors)
    })
}

/// Validates the labels and annotations of a pod template.
pub(crate) fn template_metadata(template: &Value, options: Options, path: &Path, errors: &mut Errors) {
    let (metadata, annotations) = (&template["metadata"], path.child("annotations"));
    errors.extend(labels::labels(&metadata["labels"], &path.child("labels")));
    errors.extend(labels::annotations(&metadata["annotations"], &annotations));
    annotations::all(
        &metadata["annotations"],
        &template["spec"],
        options,
        &annotations,
        errors,
    );
}
