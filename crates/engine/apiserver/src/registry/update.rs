//! Update in the generic registry, for PUT and PATCH of an object or any of its subresources.

use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_validation::Validator;
use engenho_warnings::Warner;
use http::StatusCode;
use serde_json::Value;

use super::validate::meta;
use super::written::{Pending, Written};
use super::{
    Make, OVERTAKEN_MAX, build, check_name, check_namespace, confirm_current, create, may_detach, newest, read_live,
    scale, validate_against_namespace,
};
use crate::admission::{self, Admission};
use crate::base::object;
use crate::context::Context;
use crate::protocol::options::WriteOptions;
use crate::protocol::status::{FieldError, Status};
use crate::storage::{Stored, TxnExtras, WriteFailure};
use crate::strategy;
use crate::strategy::ownership::Ownership;

/// Maximum wait for the per-key lock that serialises this replica's writers, so that they do not conflict.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Parameters of an update.
pub(crate) struct Plan<'a> {
    /// Name of the object.
    pub name: &'a str,
    /// Subresource, empty for the object itself.
    pub subresource: &'a str,
    /// Options of the request.
    pub options: &'a WriteOptions,
    /// True if a missing object is created.
    pub create: bool,
    /// The form of the request body.
    pub input: Input,
    /// True if the request reads or changes the stored `metadata.managedFields` itself.
    pub needs_managed_fields: bool,
}

/// The form of an update's request body. It decides which preconditions apply and what admission sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input {
    /// The whole object. Its uid and resourceVersion are preconditions.
    Object,
    /// A patch. A changed uid is a validation error.
    Patch,
    /// A Scale, which admission sees in place of the object.
    Scale,
    /// An object of another kind that has already been admitted and validated, such as a Binding.
    Admitted,
}

enum Attempt {
    Done(StatusCode, Written),
    Conflict(Option<Stored>),
    /// A precondition on another object failed.
    Overtaken,
}

/// Replaces an object with the result of `make`, like upstream's `GuaranteedUpdate`. `make` gets the current object, or
/// `None` if it is missing and may be created. It returns the new object decoded, defaulted and with its managed
/// fields, and is called again after each conflict, until the request times out.
pub(crate) async fn run(
    context: &Context,
    plan: &Plan<'_>,
    make: &mut Make<'_>,
) -> Result<(StatusCode, Written), Status> {
    let key = context.key(plan.name);
    let mut fresh = admission::may_call_webhooks(context)?;
    let take_lock = || context.server.write_locks.lock_timeout(key.clone(), LOCK_TIMEOUT);
    // A webhook may be slow, or may write this object itself, so such a request takes the lock only after a conflict.
    let mut lock = if fresh || plan.options.dry_run {
        None
    } else {
        take_lock().await
    };
    let mut current = if fresh {
        newest(context, &key).await?
    } else {
        context.storage().get(&key)?
    };
    let mut overtaken = 0;
    loop {
        match attempt(context, plan, &key, current.as_ref(), !fresh, make).await {
            Ok(Attempt::Done(code, written)) => return Ok((code, written)),
            Ok(Attempt::Conflict(now)) => {
                fresh = true;
                current = if lock.is_none() {
                    lock = take_lock().await;
                    newest(context, &key).await?
                } else {
                    now
                };
            }
            Ok(Attempt::Overtaken) => {
                overtaken += 1;
                if overtaken > OVERTAKEN_MAX {
                    return Err(Status::unavailable(
                        "too many conflicting changes to related objects; try again",
                    ));
                }
                fresh = true;
                current = newest(context, &key).await?;
            }
            // The error may come from a stale local read. Catch up and try again.
            Err(status) if !fresh && (400..500).contains(&status.code) => {
                fresh = true;
                current = newest(context, &key).await?;
            }
            Err(status) => return Err(status),
        }
    }
}

async fn attempt(
    context: &Context,
    plan: &Plan<'_>,
    key: &str,
    current: Option<&Stored>,
    is_first: bool,
    make: &mut Make<'_>,
) -> Result<Attempt, Status> {
    let Some(current) = current else {
        if !plan.create {
            return Err(context.not_found(plan.name));
        }

        return Box::pin(create_missing(context, plan, make)).await;
    };
    let detaches = is_first && !plan.needs_managed_fields && may_detach(context, plan.subresource)?;
    let detached = detaches.then(|| Ownership::detach(&current.bytes, plan.input == Input::Admitted));
    let (mut old, mut ownership) = match detached.flatten() {
        Some((stored, ownership)) => {
            let mut old = strategy::custom::from_storage(context, stored);
            context.strategy("").normalize_stored(&mut old);
            (old, ownership)
        }
        None => (read_live(context, current).await?, Ownership::default()),
    };
    let mut new = build(context, make, Some(&old), &mut ownership).await?;
    strategy::placeholders::hand_over(context, &mut new, &mut old)?;
    // For admission and validation. `prepare` does it again for storage.
    if plan.input != Input::Admitted {
        context.strategy(plan.subresource).canonicalize(&mut new);
    }
    check_name(plan.name, &new)?;
    check_namespace(context, &new)?;
    if plan.input == Input::Object {
        check_uid(context, plan.name, object::uid(&new), object::uid(&old))?;
    }
    let extras = prepare(context, plan, &mut new, &old, current.revision).await?;
    let is_no_op = is_no_op(context, plan, &mut new, &mut old, &mut ownership)?;
    let done = |written| Attempt::Done(StatusCode::OK, written);
    if is_finalized(context, &new, &old) && !plan.options.dry_run {
        // Discard the update's own allocations and releases: a transaction can change a key only once.
        let extras = strategy::hooks(&context.resource).release(context, &old)?;
        let deleted = context.storage().delete(key, current.revision, extras).await;
        return deleted.map(|_| done(Written::decoded(new, &ownership))).or_else(failed);
    }
    // Free the memory early: hundreds of writes may be waiting for the Raft log.
    drop(old);
    let mut pending = Pending::new(context, new, ownership).await?;
    // Writing a custom resource back unchanged is how clients migrate it to a new storage version, or store new defaults.
    let is_unchanged = if context.resource.is_custom() {
        pending.is_stored(current)
    } else {
        is_no_op
    };
    let revision = if !plan.options.dry_run && !is_unchanged {
        pending.fit(context)?;
        context
            .storage()
            .write(&context.resource, key, &pending.encoded, current.revision, extras)
            .await
    } else if is_first {
        confirm_current(context, key, current.revision)
            .await
            .map(|()| current.revision)
    } else {
        Ok(current.revision)
    };
    revision.map(|revision| done(pending.at(revision))).or_else(failed)
}

/// Returns whether an update changes nothing but timestamps in managedFields, and if so restores them.
fn is_no_op(
    context: &Context,
    plan: &Plan<'_>,
    new: &mut Value,
    old: &mut Value,
    ownership: &mut Ownership,
) -> Result<bool, Status> {
    if !ownership.json().is_empty() {
        // The status would be compared last, and changes most often.
        let is_same = new.get("status") == old.get("status") && new == old;
        if !is_same || ownership.is_unchanged() {
            return Ok(is_same);
        }
    }
    if ownership.attach(new, old)? && context.resource.is_custom() {
        // Ratcheting may have taken the whole object for unchanged.
        validate(context, plan, new, old, &[])?;
    }
    engenho_patch::managed::ignore_timestamps(old, new);
    Ok(new == old)
}

/// Checks the object that a PUT or an apply is about to create. A uid is rejected, because it refers to a deleted object.
fn check_missing(context: &Context, plan: &Plan<'_>, object: Value) -> Result<Value, Status> {
    let uid = object::uid(&object);
    if plan.input == Input::Object {
        check_uid(context, plan.name, uid, "")?;
    } else if !uid.is_empty() {
        let text = format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
        return Err(Status::conflict(context.gr(), plan.name, &text));
    }
    check_namespace(context, &object)?;
    check_name(plan.name, &object)?;
    revision_of(&object)?;
    Ok(object)
}

/// Creates the missing object of a PUT or an apply.
async fn create_missing(context: &Context, plan: &Plan<'_>, make: &mut Make<'_>) -> Result<Attempt, Status> {
    let make: &mut Make<'_> = &mut |_, ownership| check_missing(context, plan, make(None, ownership)?);
    match create::store(context, make, plan.options, Some(plan)).await {
        Ok(created) => Ok(Attempt::Done(StatusCode::CREATED, created)),
        // Another request created the object first. Retry as an update.
        Err(status) if status.reason == "AlreadyExists" => Ok(Attempt::Overtaken),
        Err(status) => Err(status),
    }
}

/// Runs admission, strategy and validation (upstream's `BeforeUpdate`). Returns the preconditions and writes to commit
/// with the object.
async fn prepare(
    context: &Context,
    plan: &Plan<'_>,
    new: &mut Value,
    old: &Value,
    revision: u64,
) -> Result<TxnExtras, Status> {
    let hooks = strategy::hooks(&context.resource);
    let is_admitted_here = matches!(plan.input, Input::Object | Input::Patch);
    keep_system_fields(context, new, old);
    if plan.input != Input::Patch {
        context.warn_all(engenho_warnings::dedup_owner_references(new, false));
    }
    let admission = Admission::update(context, plan.subresource, plan.name, plan.options.dry_run);
    match plan.input {
        Input::Object | Input::Patch => admission.mutate(new, Some(old)).await?,
        Input::Scale => scale::admit(context, &admission, new, old).await?,
        Input::Admitted => {}
    }
    if plan.input == Input::Patch {
        context.warn_all(engenho_warnings::dedup_owner_references(new, true));
    }
    // These follow mutating admission, which may change both fields.
    check_revision(context, plan, new, revision)?;
    check_namespace(context, new)?;
    object::set_meta(new, "resourceVersion", revision.to_string());
    let mut extras = TxnExtras::default();
    if plan.subresource.is_empty() {
        extras.and(hooks.begin_update(context, new, old)?);
    }
    // Neither a webhook nor the client sets the generation; only the strategy does.
    keep(new, old, "generation");
    strategy::prepare_for_update(context, plan.subresource, new, old);
    keep_system_fields(context, new, old);
    let denied = match plan.subresource {
        "" => Vec::new(),
        _ => hooks.authorize_fields(context, new, old).await,
    };
    validate_canonical(context, plan, new, old, &denied)?;
    hooks.authorize_write(context, plan.name, new, Some(old)).await?;
    context.warn_all(warnings(context, plan.subresource, new, old));
    if is_admitted_here {
        // A policy may compare the whole objects.
        engenho_patch::managed::ignore_timestamps(old, new);
        extras.and(admission.validate(new, Some(old)).await?);
    }
    context.strategy(plan.subresource).canonicalize(new);
    Ok(extras)
}

/// Validates an update. Admission, or the release that stored `old`, may have omitted empty structures or defaults,
/// which would look like changes of immutable fields. An update is therefore rejected only if it is also invalid in
/// canonical form.
fn validate_canonical(
    context: &Context,
    plan: &Plan<'_>,
    new: &Value,
    old: &Value,
    denied: &[FieldError],
) -> Result<(), Status> {
    let Err(refusal) = validate(context, plan, new, old, denied) else {
        return Ok(());
    };
    if context.resource.is_custom() {
        return Err(refusal);
    }
    let [new, old] = [new, old].map(|object| context.strategy("").reencoded(object));
    validate(context, plan, &new, &old, denied).map_err(|_| refusal)
}

fn validate(context: &Context, plan: &Plan<'_>, new: &Value, old: &Value, denied: &[FieldError]) -> Result<(), Status> {
    let resource = &context.resource;
    let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
    let validator = Validator::new(context.features());
    let mut errors = validator.reworded(meta::validate_update(new, old, resource));
    errors.extend(validate_against_namespace(context, plan.subresource, new, Some(old))?);
    errors.extend_from_slice(denied);
    errors.extend(match (plan.input, plan.subresource) {
        (Input::Scale | Input::Admitted, _) => Vec::new(),
        (_, "") => {
            let [new, old] = [new, old].map(|object| context.strategy("").for_validation(object));
            validator.update(group, version, plural, &new, &old)
        }
        (_, subresource) => validator.update_subresource(group, version, plural, subresource, new, old),
    });
    if let Some((custom, version)) = context.custom_version() {
        let found = match plan.subresource {
            "status" => engenho_crd::instance::update_status(&custom.definition, version, new, old),
            _ => engenho_crd::instance::update(&custom.definition, version, new, old),
        };
        context.warn_all(found.warnings);
        errors.extend(meta::reword_embedded(found.errors, validator));
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(context.invalid_object(plan.name, new, &errors))
    }
}

fn warnings(context: &Context, subresource: &str, new: &Value, old: &Value) -> Vec<String> {
    let resource = &context.resource;
    let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
    let warner = Warner::new(context.features());
    match subresource {
        _ if resource.is_custom() => engenho_warnings::custom_resource(new, Some(old)),
        "" => warner.update(group, version, plural, new, old),
        subresource => warner.update_subresource(group, version, plural, subresource, new, old),
    }
}

fn failed(failure: WriteFailure) -> Result<Attempt, Status> {
    match failure {
        WriteFailure::Conflict(now) => Ok(Attempt::Conflict(now)),
        WriteFailure::Guarded => Ok(Attempt::Overtaken),
        WriteFailure::Status(status) => Err(status),
    }
}

/// Returns whether the update removes the last finalizer of a terminating object whose grace period is over.
fn is_finalized(context: &Context, new: &Value, old: &Value) -> bool {
    object::is_terminating(old)
        && old["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
        && object::finalizers(new).next().is_none()
        && !context.strategy("").blocks_deletion(new)
}

/// Checks the uid precondition of a PUT, unless `wanted` is empty. The message is that of upstream's storage layer.
pub(crate) fn check_uid(context: &Context, name: &str, wanted: &str, stored: &str) -> Result<(), Status> {
    if wanted.is_empty() || wanted == stored {
        return Ok(());
    }
    let key = storage_key::upstream(&context.key(name));
    let text = format!(
        "StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: \
         Precondition failed: UID in precondition: {wanted}, UID in object meta: {stored}"
    );
    Err(Status::conflict(context.gr(), name, &text))
}

/// Checks the resourceVersion precondition. A Scale without one always overwrites.
fn check_revision(context: &Context, plan: &Plan<'_>, new: &Value, current: u64) -> Result<(), Status> {
    match revision_of(new)? {
        0 if plan.input == Input::Scale || context.strategy(plan.subresource).allow_unconditional_update() => Ok(()),
        0 => {
            let error = FieldError::invalid("metadata.resourceVersion", 0, "must be specified for an update");
            // Upstream names the resource here in place of the kind.
            let resource = &context.resource;
            Err(Status::invalid(&resource.group, &resource.plural, plan.name, &[error]))
        }
        revision if revision == current => Ok(()),
        _ => Err(Status::modified(context.gr(), plan.name)),
    }
}

/// Parses the object's resourceVersion; 0 if it has none. As upstream, a malformed one is a 500.
fn revision_of(object: &Value) -> Result<u64, Status> {
    match object::resource_version(object) {
        "" => Ok(0),
        text => text
            .parse()
            .map_err(|_| Status::untyped(format!("strconv.ParseUint: parsing {text:?}: invalid syntax"))),
    }
}

/// Restores the server-owned metadata. Changes that remain, such as another uid, fail validation.
fn keep_system_fields(context: &Context, new: &mut Value, old: &Value) {
    object::remove_meta(new, "selfLink");
    if !context.resource.namespaced {
        object::remove_meta(new, "namespace");
    }
    for field in ["namespace", "uid", "deletionGracePeriodSeconds"] {
        let sent = &new["metadata"][field];
        if sent.is_null() || sent == "" {
            keep(new, old, field);
        }
    }
    keep(new, old, "creationTimestamp");
    if object::is_terminating(old) {
        keep(new, old, "deletionTimestamp");
    }
}

fn keep(new: &mut Value, old: &Value, field: &str) {
    match old["metadata"].get(field) {
        stored if stored == new["metadata"].get(field) => {}
        Some(value) => object::set_meta(new, field, value.clone()),
        None => drop(object::remove_meta(new, field)),
    }
}
