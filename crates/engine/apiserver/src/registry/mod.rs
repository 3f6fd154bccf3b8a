//! Create, update and delete for any kind, after upstream's generic registry.
//!
//! Each runs admission, the kind's strategy and hooks, and validation, then commits one transaction and retries on conflict.

pub(crate) mod create;
pub(crate) mod delete;
pub(crate) mod delete_options;
mod eviction;
pub(crate) mod scale;
pub(crate) mod update;
pub mod validate;

use serde_json::Value;

use crate::base::object;
use crate::context::Context;
use crate::protocol::status::{FieldError, Status};
use crate::storage::{Stored, parse_stored};
use crate::strategy::custom;

/// The name in the body must be the one of the URL.
pub(crate) fn check_name(name: &str, object: &Value) -> Result<(), Status> {
    match object::name(object) {
        "" => Err(Status::bad_request(format!(
            "the name of the object ({name} based on URL) was undeterminable: name must be provided"
        ))),
        have if have != name => Err(Status::bad_request(format!(
            "the name of the object ({have}) does not match the name on the URL ({name})"
        ))),
        _ => Ok(()),
    }
}

/// The namespace in the body, if there is one, must be the one of the URL.
pub(crate) fn check_namespace(context: &Context, object: &Value) -> Result<(), Status> {
    let have = object::namespace(object);
    // One that objects of this kind cannot have is dropped.
    if !context.resource.namespaced || have.is_empty() || have == context.info.namespace {
        return Ok(());
    }
    Err(Status::bad_request(
        "the namespace of the provided object does not match the namespace sent on the request",
    ))
}

/// The object as of now.
async fn newest(context: &Context, key: &str) -> Result<Option<Stored>, Status> {
    context.linearize().await?;
    context.storage().get(key)
}

/// Decodes a stored object that is about to be changed.
async fn read_live(context: &Context, stored: &Stored) -> Result<Value, Status> {
    let mut live = custom::served(context, &stored.bytes).await?;
    context.strategy("").normalize_stored(&mut live);
    Ok(live)
}

/// Runs the validation of the kind that depends on the object's Namespace.
fn validate_against_namespace(
    context: &Context,
    subresource: &str,
    new: &Value,
    old: Option<&Value>,
) -> Result<Option<FieldError>, Status> {
    context.strategy(subresource).validate_against_namespace(new, old, || {
        let key = format!("/registry/core/namespaces/{}", context.info.namespace);
        let stored = context.storage().get(&key)?;
        stored.map(|stored| parse_stored(&stored.bytes)).transpose()
    })
}

/// Makes a written object what a read would return: custom resources are defaulted when they are read.
fn as_read(context: &Context, mut object: Value) -> Value {
    if let Some((_, version)) = context.custom_version() {
        version.default(&mut object);
    }
    object
}
