//! The generic registry: create, update and delete for any kind, like upstream's `registry/generic`.
//!
//! Each operation runs admission, the kind's strategy and hooks, and validation. It then commits one transaction and
//! retries on conflict, until the request times out.

pub(crate) mod corrupt;
pub(crate) mod create;
pub(crate) mod delete;
pub(crate) mod delete_options;
mod etcd_limit;
mod eviction;
pub(crate) mod scale;
pub(crate) mod update;
pub mod validate;
mod written;

use engenho_apimachinery::storage_key;
use serde_json::Value;

pub(crate) use self::written::Written;
use crate::admission;
use crate::base::object;
use crate::context::Context;
use crate::protocol::status::{FieldError, Status};
use crate::storage::{Stored, WriteFailure, parse_stored};
use crate::strategy::ownership::Ownership;
use crate::strategy::{convert, custom};

/// Maximum number of retries after a precondition on another object failed.
const OVERTAKEN_MAX: usize = 32;

/// Checks that the name in the body matches the URL.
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

/// Checks that the namespace in the body, if set, matches the URL.
pub(crate) fn check_namespace(context: &Context, object: &Value) -> Result<(), Status> {
    let have = object::namespace(object);
    // The namespace of a cluster-scoped object is dropped later.
    if !context.resource.namespaced || have.is_empty() || have == context.info.namespace {
        return Ok(());
    }
    Err(Status::bad_request(
        "the namespace of the provided object does not match the namespace sent on the request",
    ))
}

/// Gives an object the namespace of the request. Another namespace is an error.
pub(crate) fn ensure_namespace(context: &Context, object: &mut Value) -> Result<(), Status> {
    check_namespace(context, object)?;
    if !context.resource.namespaced {
        object::remove_meta(object, "namespace");
    } else if object::namespace(object).is_empty() {
        object::set_meta(object, "namespace", context.info.namespace.as_str());
    }
    Ok(())
}

/// Confirms that an object is still at `revision`, for a request that succeeds without a write. It has read the local
/// replica, which may be behind, and no transaction checks that read.
async fn confirm_current(context: &Context, key: &str, revision: u64) -> Result<(), WriteFailure> {
    match newest(context, key).await.map_err(WriteFailure::Status)? {
        Some(now) if now.revision == revision => Ok(()),
        now => Err(WriteFailure::Conflict(now)),
    }
}

/// Reads an object linearizably.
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
        let key = storage_key::cluster_scoped(storage_key::NAMESPACES, &context.info.namespace);
        let stored = context.storage().get(&key)?;
        stored.map(|stored| parse_stored(&stored.bytes)).transpose()
    })
}

/// Builds the new object of one attempt: decoded, defaulted and with its managed fields. It gets the stored object, if
/// there is one.
pub(crate) type Make<'a> = dyn FnMut(Option<&Value>, &mut Ownership) -> Result<Value, Status> + Send + 'a;

/// Calls `make`, and again after each call to the conversion webhook that its field manager needs.
async fn build(
    context: &Context,
    make: &mut Make<'_>,
    live: Option<&Value>,
    ownership: &mut Ownership,
) -> Result<Value, Status> {
    loop {
        let made = make(live, ownership);
        if !ownership.conversions.is_lacking() {
            return made;
        }
        Box::pin(ownership.conversions.fetch(context)).await;
    }
}

/// Returns whether no conversion or admission needs the managedFields of the request's objects.
///
/// Only a first attempt detaches them. A rejected one is always repeated, so error messages show whole objects.
fn may_detach(context: &Context, subresource: &str) -> Result<bool, Status> {
    Ok(context.resource.schema().is_some()
        && !convert::is_converted(&context.resource)
        && !custom::is_read_by_webhook(context)
        && !admission::uses_managed_fields(context, subresource)?)
}
