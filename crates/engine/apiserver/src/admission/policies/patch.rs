//! Application of a MutatingAdmissionPolicy's patch to an object.

use engenho_cel::mutation::PatchType;
use engenho_patch::managed::merge_mutation;
use engenho_patch::{Obstacle, PatchError, json_patch};
use serde_json::Value;

use super::attributes::Attributes;
use super::matching::Matched;
use super::versions;
use crate::protocol::options::FieldValidation;
use crate::protocol::status::{Status, check_length};

/// Failure of a mutation.
pub(super) enum Failure {
    /// The failure policy applies.
    Policy(String),
    /// The mutation's cost budget is exhausted. The failure policy applies.
    OutOfBudget,
    /// The request fails, whatever the failure policy.
    Request(Status),
}

/// Returns the patched and defaulted object. `object` is in the matched version.
pub(super) fn apply(
    attributes: &Attributes<'_>,
    matched: &Matched<'_>,
    object: &Value,
    patch_type: PatchType,
    patch: Value,
) -> Result<Value, Failure> {
    let patched = match patch_type {
        PatchType::ApplyConfiguration => merge(attributes, matched, object, patch)?,
        PatchType::JsonPatch => apply_operations(object, &patch)?,
    };
    let json = patched.to_string();
    // Otherwise each of many mutations could add to the object.
    check_length(json.len() as u64).map_err(|status| Failure::Policy(status.message))?;
    let mut decoded = versions::decode(attributes, matched, json, FieldValidation::Strict).map_err(|status| {
        let preamble = format!("cannot be handled as a {}: ", matched.kind.name);
        let message = status.message.as_str();
        let reason = message
            .split_once(preamble.as_str())
            .map_or(message, |(_, reason)| reason);
        match patch_type {
            PatchType::ApplyConfiguration => Failure::Policy(reason.to_owned()),
            PatchType::JsonPatch => Failure::Request(Status::internal(reason)),
        }
    })?;
    versions::default(attributes, matched, &mut decoded);
    Ok(decoded)
}

fn merge(
    attributes: &Attributes<'_>,
    matched: &Matched<'_>,
    object: &Value,
    mut config: Value,
) -> Result<Value, Failure> {
    let kind = &matched.kind;
    let Some(schema) = attributes
        .context
        .catalog
        .schema(&kind.group, &kind.version, &kind.name)
    else {
        return Err(Failure::Request(Status::service_unavailable(&format!(
            "Resource kind {}/{}, Kind={} not found. There can be a delay between when CustomResourceDefinitions are created and when they are available.",
            kind.group, kind.version, kind.name
        ))));
    };
    if let Some(fields) = config.as_object_mut() {
        fields.remove("apiVersion");
        fields.remove("kind");
    }
    merge_mutation(&schema, object, &config).map_err(|error| Failure::Policy(format!("error applying patch: {error}")))
}

fn apply_operations(object: &Value, patch: &Value) -> Result<Value, Failure> {
    let parsed = json_patch::parse(patch.to_string().as_bytes());
    match parsed.and_then(|operations| operations.apply(object.clone())) {
        Ok(patched) => Ok(patched),
        // A `test` operation is the condition of its patch.
        Err(PatchError::OperationFailed {
            reason: Obstacle::TestFailed,
            ..
        }) => Ok(object.clone()),
        Err(error) => Err(Failure::Policy(format!("JSON Patch: {}", describe(&error)))),
    }
}

/// Words the common errors as evanphx/json-patch does.
fn describe(error: &PatchError) -> String {
    let PatchError::OperationFailed { op, path, reason, .. } = error else {
        return error.to_string();
    };
    let missing = match (op.as_str(), reason) {
        ("add" | "remove", Obstacle::MissingPath) => format!("doc is missing path: \"{path}\""),
        ("replace", Obstacle::MissingPath) => format!("doc is missing path: {path}"),
        ("replace", Obstacle::InvalidIndex) => format!("doc is missing key: {path}"),
        ("test", Obstacle::MissingPath) => format!("is missing path: {path}"),
        _ => return error.to_string(),
    };
    format!("{op} operation does not apply: {missing}: missing value")
}
