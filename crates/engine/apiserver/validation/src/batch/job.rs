//! Job validation.

use engenho_apimachinery::json::{
    flag, given, int, is_nothing, items, items_mut, optional_int, optional_text, put, same, text,
};
use engenho_apimachinery::json_selector;
use engenho_features::{Feature, Features};
use serde_json::Value;

use super::policies;
use crate::apps::selects;
use crate::core::pod::options::Options;
use crate::core::pod::{printed_labels, template, template_options};
use crate::errors::Errors;
use crate::names::dns_label;
use crate::scalars::formats::domain_prefixed_path;
use crate::shared::condition_is_true;
use crate::{FieldError, Path, labels, shapes};

const INDEXED_MAX: i64 = 100_000;
const MANY_COMPLETIONS: i64 = 100_000;
const OF_MANY_MAX: i64 = 10_000;
const MANAGED_BY_BYTES_MAX: usize = 63;
/// Labels generated for a Job's pods, each with the metadata field that it copies.
const GENERATED: [(&str, &str); 4] = [
    ("controller-uid", "uid"),
    ("job-name", "name"),
    ("batch.kubernetes.io/controller-uid", "uid"),
    ("batch.kubernetes.io/job-name", "name"),
];

fn is_indexed(spec: &Value) -> bool {
    text(&spec["completionMode"]) == "Indexed"
}

/// Checks that the generated selector and labels have the values the API server would generate.
fn generated(job: &Value, prefixed_labels: bool, errors: &mut Errors) {
    let (spec, metadata) = (&job["spec"], &job["metadata"]);
    if flag(&spec["manualSelector"]) || !given(&spec["selector"]) {
        return;
    }
    let path_metadata = Path::Root.child("metadata");
    if text(&metadata["uid"]).is_empty() {
        errors.required(path_metadata.child("uid"), "");
    }
    let path = Path::Root.child("spec");
    let path_template = path.child("template");
    let template_metadata = path_template.child("metadata");
    let field = template_metadata.child("labels");
    let has = &spec["template"]["metadata"]["labels"];
    let mut expected = serde_json::Map::new();
    for (label, source) in GENERATED
        .into_iter()
        .filter(|(label, _)| prefixed_labels || !label.contains('/'))
    {
        let value = text(&metadata[source]);
        let detail = format!("must be '{value}'");
        match has.get(label).map(text) {
            None => errors.required(field.key(label), &detail),
            Some(found) if found != value => errors.invalid(field.key(label), has.clone(), &detail),
            Some(_) => {}
        }
        expected.insert(label.to_owned(), Value::from(value));
    }
    let selector = &spec["selector"];
    if json_selector::is_valid(selector) && !json_selector::matches(selector, &Value::Object(expected)) {
        errors.invalid_selector(path.child("selector"), selector, "`selector` not auto-generated");
    }
}

/// Validates a Job spec, including its selector.
fn spec(job: &Value, options: Options, errors: &mut Errors) {
    let (spec, path) = (&job["spec"], Path::Root.child("spec"));
    without_selector(spec, options, &path, errors);
    let selector = &spec["selector"];
    if given(selector) {
        errors.extend(labels::selector(
            selector,
            options.lenient_selectors,
            &path.child("selector"),
        ));
    } else {
        errors.required(path.child("selector"), "");
    }
    if json_selector::is_valid(selector) && !selects(selector, &spec["template"]) {
        let path_template = path.child("template");
        let metadata = path_template.child("metadata");
        let detail = "`selector` does not match template `labels`";
        errors.invalid(metadata.child("labels"), printed_labels(&spec["template"]), detail);
    }
}

/// Validates the spec of a Job or job template, except for the selector.
pub(super) fn without_selector(spec: &Value, options: Options, path: &Path, errors: &mut Errors) {
    const COUNTS: [&str; 7] = [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ];
    errors.none_negative(spec, &COUNTS, path);
    if given(&spec["maxFailedIndexes"]) && !given(&spec["backoffLimitPerIndex"]) {
        errors.required(path.child("backoffLimitPerIndex"), "when maxFailedIndexes is specified");
    }
    if let Some(manager) = optional_text(&spec["managedBy"]) {
        managed_by(manager, &path.child("managedBy"), errors);
    }
    completion(spec, path, errors);
    if given(&spec["podFailurePolicy"]) {
        policies::failure(spec, &path.child("podFailurePolicy"), errors);
    }
    if given(&spec["successPolicy"]) {
        let field = path.child("successPolicy");
        if is_indexed(spec) {
            policies::success(spec, &field, errors);
        } else {
            let printed = shapes::compact("SuccessPolicy", &spec["successPolicy"]);
            let detail = "requires indexed completion mode";
            errors.push(FieldError::invalid_printed(field, &printed, detail));
        }
    }
    if let Some(policy) = optional_text(&spec["podReplacementPolicy"]) {
        let supported: &[&str] = match given(&spec["podFailurePolicy"]) {
            true => &["Failed"],
            false => &["Failed", "TerminatingOrFailed"],
        };
        errors.one_of(policy, supported, &path.child("podReplacementPolicy"));
    }
    let path_template = path.child("template");
    template(&spec["template"], options, &path_template, errors);
    restart_policy(spec, &path_template.child("spec").child("restartPolicy"), errors);
}

fn managed_by(manager: &str, path: &Path, errors: &mut Errors) {
    if manager.is_empty() {
        errors.required(path, "");
    } else {
        for (part, detail) in domain_prefixed_path(manager) {
            errors.invalid(path, part, &detail);
        }
    }
    if manager.len() > MANAGED_BY_BYTES_MAX {
        errors.push(FieldError::too_long(path, MANAGED_BY_BYTES_MAX));
    }
}

fn completion(spec: &Value, path: &Path, errors: &mut Errors) {
    let mode = optional_text(&spec["completionMode"]);
    if let Some(mode) = mode {
        errors.one_of(mode, &["NonIndexed", "Indexed"], &path.child("completionMode"));
    }
    if is_indexed(spec) {
        indexed(spec, path, errors);
    } else if mode.is_none_or(|mode| mode == "NonIndexed") {
        for field in ["backoffLimitPerIndex", "maxFailedIndexes"] {
            if let Some(count) = optional_int(&spec[field]) {
                errors.invalid(path.child(field), count, "requires indexed completion mode");
            }
        }
    }
}

fn indexed(spec: &Value, path: &Path, errors: &mut Errors) {
    let of = |field: &str| optional_int(&spec[field]);
    let (completions, parallelism, failed) = (of("completions"), of("parallelism"), of("maxFailedIndexes"));
    let (field_parallelism, field_failed) = (path.child("parallelism"), path.child("maxFailedIndexes"));
    let above = |count: Option<i64>, max: i64| count.filter(|count| *count > max);
    if completions.is_none() {
        errors.required(path.child("completions"), "when completion mode is Indexed");
    }
    if let Some(count) = above(parallelism, INDEXED_MAX) {
        let detail = format!("must be less than or equal to {INDEXED_MAX} when completion mode is Indexed");
        errors.invalid(field_parallelism, count, &detail);
    }
    if let Some(count) = completions.and_then(|completions| above(failed, completions)) {
        errors.invalid(field_failed, count, "must be less than or equal to completions");
    }
    if let Some(count) = above(failed, INDEXED_MAX) {
        let detail = format!("must be less than or equal to {INDEXED_MAX}");
        errors.invalid(field_failed, count, &detail);
    }
    if above(completions, MANY_COMPLETIONS).is_none() || !given(&spec["backoffLimitPerIndex"]) {
        return;
    }
    if failed.is_none() {
        let detail = format!("must be specified when completions is above {MANY_COMPLETIONS}");
        errors.required(field_failed, &detail);
    }
    let detail = format!(
        "must be less than or equal to {OF_MANY_MAX} when completions are above {MANY_COMPLETIONS} and used with backoff limit per index"
    );
    for (count, field) in [(parallelism, &field_parallelism), (failed, &field_failed)] {
        if let Some(count) = above(count, OF_MANY_MAX) {
            errors.invalid(field, count, &detail);
        }
    }
}

fn restart_policy(spec: &Value, path: &Path, errors: &mut Errors) {
    match text(&spec["template"]["spec"]["restartPolicy"]) {
        "Always" | "" => errors.required(path, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if given(&spec["podFailurePolicy"]) => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.invalid(path, "OnFailure", detail);
        }
        "OnFailure" | "Never" => {}
        other => errors.not_supported(path, other, &["OnFailure", "Never"]),
    }
}

/// Validates a whole Job, including the pod hostnames derived from its name.
fn whole(job: &Value, prefixed_labels: bool, options: Options, errors: &mut Errors) {
    generated(job, prefixed_labels, errors);
    spec(job, options, errors);
    let completions = int(&job["spec"]["completions"]);
    if is_indexed(&job["spec"]) && completions > 0 {
        // A pod's hostname is the Job's name followed by the index.
        let name = text(&job["metadata"]["name"]);
        let host = format!("{name}-{}", completions - 1);
        if !dns_label(&host).is_empty() {
            let detail = format!("will not able to create pod with invalid DNS label: {host}");
            errors.invalid("metadata.name", name, &detail);
        }
    }
}

/// Validates a Job on create.
pub(crate) fn create(job: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| whole(job, true, Options::new(false), errors))
}

/// Validates a Job update. The selector, the template and most policies are immutable.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    const IMMUTABLE_FIELDS: [(&str, &str); 5] = [
        ("completionMode", ""),
        ("podFailurePolicy", "PodFailurePolicy"),
        ("backoffLimitPerIndex", ""),
        ("managedBy", ""),
        ("successPolicy", "SuccessPolicy"),
    ];
    let path = Path::Root.child("spec");
    // Jobs created by older versions lack the prefixed labels.
    let labels = &old["spec"]["template"]["metadata"]["labels"];
    let prefixed_labels = ["job-name", "controller-uid"]
        .iter()
        .all(|label| labels.get(format!("batch.kubernetes.io/{label}")).is_some());
    let options = template_options(Some(&old["spec"]["template"]));
    Errors::with(features, |errors| {
        // As upstream, the spec is validated for create and again for update, and both sets of errors are reported.
        whole(new, prefixed_labels, options, errors);
        spec(new, options, errors);
        completions_unchanged(&new["spec"], &old["spec"], &path.child("completions"), errors);
        let (selector, old_selector) = (&new["spec"]["selector"], &old["spec"]["selector"]);
        if !same(selector, old_selector) {
            errors.invalid_selector(path.child("selector"), selector, "field is immutable");
        }
        template_unchanged(new, old, &path.child("template"), errors);
        for (field, shape) in IMMUTABLE_FIELDS {
            let (now, before) = (&new["spec"][field], &old["spec"][field]);
            if shape.is_empty() {
                errors.immutable(now, before, &path.child(field));
            } else if !same(now, before) {
                let printed = shapes::compact(shape, now);
                errors.push(FieldError::invalid_printed(
                    path.child(field),
                    &printed,
                    "field is immutable",
                ));
            }
        }
    })
}

/// Checks that `completions` is unchanged. An Indexed Job may change it together with `parallelism` (elastic Indexed
/// Job).
fn completions_unchanged(new: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let (now, before) = (&new["completions"], &old["completions"]);
    if !is_indexed(new) {
        errors.immutable(now, before, path);
    } else if given(now) && now != before && int(now) != int(&new["parallelism"]) {
        let detail = "can only be modified in tandem with spec.parallelism";
        errors.invalid(path, now.clone(), detail);
    }
}

/// Returns true if the Job is suspended and has no active pods.
fn is_idle(job: &Value) -> bool {
    let has_stopped = !given(&job["status"]["startTime"]) || condition_is_true(job, "Suspended");
    flag(&job["spec"]["suspend"]) && has_stopped && int(&job["status"]["active"]) == 0
}

/// Returns true if the Job's scheduling directives may change. Without the gate, it must never have started.
fn has_mutable_scheduling_directives(old: &Value, features: Features) -> bool {
    if features.enabled(Feature::MutableSchedulingDirectivesForSuspendedJobs) {
        return is_idle(old);
    }
    flag(&old["spec"]["suspend"]) && !given(&old["status"]["startTime"])
}

fn template_unchanged(new: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let (now, mut before) = (&new["spec"]["template"], old["spec"]["template"].clone());
    if has_mutable_scheduling_directives(old, errors.features()) {
        let pods = &now["spec"];
        if let Some(spec) = before.get_mut("spec") {
            let affinity = &pods["affinity"];
            let mut had = spec["affinity"].clone();
            if given(affinity) && !given(&had) {
                had = serde_json::json!({});
            }
            put(&mut had, "nodeAffinity", &affinity["nodeAffinity"]);
            let cleared = !given(affinity) && is_nothing(&had);
            put(spec, "affinity", if cleared { &Value::Null } else { &had });
            for field in ["nodeSelector", "tolerations", "schedulingGates"] {
                put(spec, field, &pods[field]);
            }
        }
        if !before["metadata"].is_object() {
            put(&mut before, "metadata", &serde_json::json!({}));
        }
        if let Some(metadata) = before.get_mut("metadata") {
            for field in ["annotations", "labels"] {
                put(metadata, field, &now["metadata"][field]);
            }
        }
    }
    if errors.features().enabled(Feature::MutablePodResourcesForSuspendedJobs) && is_idle(old) {
        only_resources_changed(&now["spec"], &before["spec"], &path.child("spec"), errors);
        return;
    }
    let (now, before) = (shapes::pod_template(now), shapes::pod_template(&before));
    if !shapes::same("PodTemplateSpec", &now, &before) {
        let printed = shapes::compact(shapes::versioned("PodTemplateSpec", errors.features()), &now);
        errors.push(FieldError::invalid_printed(path, &printed, "field is immutable"));
    }
}

/// Checks that two pod specs differ only in the resources of their containers.
fn only_resources_changed(new: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    let (new, mut old) = (shapes::pod_spec(new), shapes::pod_spec(old));
    for list in ["containers", "initContainers"] {
        for (stored, sent) in items_mut(&mut old, list).zip(items(&new[list])) {
            put(stored, "resources", &sent["resources"]);
        }
    }
    if !shapes::same("PodSpec", &new, &old) {
        let printed = shapes::compact(shapes::versioned("PodSpec", errors.features()), &new);
        errors.push(FieldError::invalid_printed(path, &printed, "field is immutable"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn job(spec: Value) -> Value {
        let labels = json!({
            "controller-uid": "u", "job-name": "j", "batch.kubernetes.io/controller-uid": "u",
            "batch.kubernetes.io/job-name": "j",
        });
        let container =
            json!({"name": "c", "image": "i", "imagePullPolicy": "Always", "terminationMessagePolicy": "File"});
        let mut whole = json!({
            "selector": {"matchLabels": {"batch.kubernetes.io/controller-uid": "u"}},
            "template": {"metadata": {"labels": labels}, "spec": {
                "containers": [container], "restartPolicy": "Never", "dnsPolicy": "ClusterFirst",
                "terminationGracePeriodSeconds": 30,
            }},
        });
        if let (Value::Object(whole), Value::Object(spec)) = (&mut whole, spec) {
            whole.extend(spec);
        }
        json!({"metadata": {"name": "j", "uid": "u"}, "spec": whole})
    }

    fn fields(errors: Vec<FieldError>) -> Vec<String> {
        errors.into_iter().map(|e| e.field).collect()
    }

    #[test]
    fn indexed_job_requires_completions_and_max_failed_indexes() {
        assert!(create(&job(json!({})), Features::V1_34).is_empty());
        assert_eq!(
            fields(create(&job(json!({"completionMode": "Indexed"})), Features::V1_34)),
            ["spec.completions"]
        );
        let many = json!({"completionMode": "Indexed", "completions": 200_000, "backoffLimitPerIndex": 1});
        assert_eq!(fields(create(&job(many), Features::V1_34)), ["spec.maxFailedIndexes"]);
    }

    #[test]
    fn suspended_job_may_change_scheduling_directives() {
        let (old, mut new) = (job(json!({"suspend": true})), job(json!({"suspend": true})));
        new["spec"]["template"]["spec"]["nodeSelector"] = json!({"a": "b"});
        assert!(update(&new, &old, Features::V1_34).is_empty());
        let running = job(json!({"suspend": false}));
        assert_eq!(fields(update(&new, &running, Features::V1_34)), ["spec.template"]);
    }
}
