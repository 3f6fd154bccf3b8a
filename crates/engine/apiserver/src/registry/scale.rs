//! Projection of a workload or custom resource to an autoscaling/v1 Scale, and back.

use engenho_apimachinery::json_selector;
use engenho_crd::scale::ScaleError;
use engenho_validation::Validator;
use serde_json::{Value, json};

use super::validate::meta;
use crate::admission::Admission;
use crate::base::object;
use crate::context::Context;
use crate::protocol::status::{FieldError, Status};

/// Returns the `scale` subresource paths of a custom resource.
fn custom(context: &Context) -> Option<&engenho_crd::scale::Scale> {
    context.custom_version()?.1.scale.as_ref()
}

fn bad_request(error: ScaleError) -> Status {
    Status::bad_request(error.to_string())
}

/// Returns the Scale that a GET serves. A custom resource without a replica count has none.
pub(crate) fn get(context: &Context, object: &Value) -> Result<Value, Status> {
    match custom(context) {
        Some(paths) => paths.get(object).map_err(Status::internal),
        None => Ok(of_builtin(context, object)),
    }
}

/// Returns the Scale that an update starts from.
pub(crate) fn view(context: &Context, object: &Value) -> Result<Value, Status> {
    match custom(context) {
        Some(paths) => Ok(paths.view(object).map_err(bad_request)?.0),
        None => Ok(of_builtin(context, object)),
    }
}

/// Writes the replica count of `scale` into `target`. `live` is the object whose Scale was changed.
pub(crate) fn put(context: &Context, target: &mut Value, scale: &Value, live: &Value) -> Result<(), Status> {
    if let Some(paths) = custom(context) {
        let (_, was_set) = paths.view(live).map_err(bad_request)?;
        return paths.put(target, scale, was_set).map_err(bad_request);
    }
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
    let mut errors = Validator::new(context.features()).reworded(meta::shared(scale, &context.resource));
    if replicas < 0 {
        errors.push(FieldError::invalid(
            "spec.replicas",
            replicas,
            "must be greater than or equal to 0",
        ));
    }
    if !errors.is_empty() {
        return Err(Status::invalid("autoscaling", "Scale", object::name(live), &errors));
    }
    target["spec"]["replicas"] = replicas.into();
    Ok(())
}

/// Runs admission on the Scale of an updated object. Webhooks may change the replica count.
pub(super) async fn admit(
    context: &Context,
    admission: &Admission<'_>,
    new: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    let (before, mut scale) = (view(context, old)?, view(context, new)?);
    let wanted = scale["spec"]["replicas"].clone();
    admission.review(&mut scale, Some(&before)).await?;
    if scale["spec"]["replicas"] == wanted {
        return Ok(());
    }
    let live = new.clone();
    put(context, new, &scale, &live)
}

/// Returns the Scale of a built-in workload.
fn of_builtin(context: &Context, object: &Value) -> Value {
    let mut meta = json!({});
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = object["metadata"].get(field) {
            meta[field] = value.clone();
        }
    }
    let mut scale =
        json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": meta, "spec": {}, "status": {}});
    if let Some(replicas) = object["spec"]["replicas"].as_i64().filter(|r| *r != 0) {
        scale["spec"]["replicas"] = replicas.into();
    }
    scale["status"]["replicas"] = object["status"]["replicas"].as_i64().unwrap_or(0).into();
    let selector = selector_text(context, object);
    if !selector.is_empty() {
        scale["status"]["selector"] = selector.into();
    }
    scale
}

fn selector_text(context: &Context, object: &Value) -> String {
    let selector = &object["spec"]["selector"];
    if context.resource.group.is_empty() {
        json_selector::format_labels(selector)
    } else {
        json_selector::format(selector)
    }
}
