//! Update of an object: by PUT or any patch, of the main resource or through any subresource.

use std::time::Duration;

use http::StatusCode;
use serde_json::Value;

use super::validate::meta;
use super::{as_read, check_name, check_namespace, create, newest, read_live, scale, validate_against_namespace};
use crate::admission::{self, Admission};
use crate::base::object;
use crate::context::Context;
use crate::protocol::options::WriteOptions;
use crate::protocol::status::{FieldError, Status};
use crate::storage::{Along, Stored, WriteFailure};
use crate::strategy::{self, custom};

/// How often a write is tried again when somebody else was faster.
const CONFLICTS_MAX: usize = 32;
/// How long those who were not wait for each other, so that one of them is.
const TURN_PATIENCE: Duration = Duration::from_secs(5);

/// What is to be replaced, and how.
pub(crate) struct Plan<'a> {
    /// Name of the object.
    pub name: &'a str,
    /// Subresource, empty for the object itself.
    pub subresource: &'a str,
    /// Options of the request.
    pub options: &'a WriteOptions,
    /// Whether an object that isn't there may be created.
    pub create: bool,
    /// The form of the request body.
    pub input: Input,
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
    Done(StatusCode, Value),
    Conflict(Option<Stored>),
    /// What it depends on has changed.
    Overtaken,
}

/// Replaces an object by what `make` makes of the present one (`None`: it isn't there and may be created).
/// `make` gives the object decoded, defaulted and with its managed fields; it may be called again after a conflict.
pub(crate) async fn run(
    context: &Context,
    plan: &Plan<'_>,
    mut make: impl FnMut(Option<&Value>) -> Result<Value, Status>,
) -> Result<(StatusCode, Value), Status> {
    let key = context.key(plan.name);
    let mut fresh = admission::concern(context)?;
    let mut current = if fresh {
        newest(context, &key).await?
    } else {
        context.storage().get(&key)?
    };
    let (mut conflicts, mut turn) = (0, None);
    loop {
        match attempt(context, plan, &key, current.as_ref(), &mut make).await {
            Ok(Attempt::Done(code, value)) => return Ok((code, as_read(context, value))),
            Ok(Attempt::Conflict(now)) => {
                conflicts += 1;
                if conflicts > CONFLICTS_MAX {
                    return Err(Status::modified(context.gr(), plan.name));
                }
                fresh = true;
                // A turn is waited for once, whether or not it comes.
                current = if turn.is_none() {
                    let locks = &context.server.write_locks;
                    turn = Some(locks.lock_timeout(key.clone(), TURN_PATIENCE).await);
                    newest(context, &key).await?
                } else {
                    now
                };
            }
            Ok(Attempt::Overtaken) => {
                conflicts += 1;
                if conflicts > CONFLICTS_MAX {
                    return Err(Status::unavailable("what the object depends on changes too often"));
                }
                fresh = true;
                current = newest(context, &key).await?;
            }
            // This replica may be behind: an error counts only when it is up to date.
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
    make: &mut impl FnMut(Option<&Value>) -> Result<Value, Status>,
) -> Result<Attempt, Status> {
    let Some(current) = current else {
        if !plan.create {
            return Err(context.not_found(plan.name));
        }
        let object = make(None)?;
        return Box::pin(create_missing(context, plan, object)).await;
    };
    let old = read_live(context, current).await?;
    let mut new = make(Some(&old))?;
    context.strategy(plan.subresource).canonicalize(&mut new);
    check_name(plan.name, &new)?;
    check_namespace(context, &new)?;
    if plan.input == Input::Object {
        check_uid(context, plan.name, object::uid(&new), object::uid(&old))?;
    }
    check_revision(context, plan, &new, current.revision)?;
    let along = prepare(context, plan, &mut new, &old).await?;
    object::set_meta(&mut new, "resourceVersion", current.revision.to_string());
    engenho_patch::managed::ignore_timestamps(&old, &mut new);
    let is_finalized = is_finalized(context, &new, &old);
    if plan.options.dry_run || (new == old && !is_finalized) {
        return Ok(Attempt::Done(StatusCode::OK, new));
    }
    let storage = context.storage();
    if is_finalized {
        // What the update allocated or released no longer matters, and a transaction can change a key only once.
        let along = strategy::hooks(&context.resource).release(context, &old)?;
        return match storage.delete(key, current.revision, along).await {
            Ok(_) => Ok(Attempt::Done(StatusCode::OK, new)),
            Err(failure) => failed(failure),
        };
    }
    // Hundreds of writes may wait for the log.
    drop(old);
    let encoded = custom::encode(context, &new).await?;
    match storage
        .write(&context.resource, key, &encoded, current.revision, along)
        .await
    {
        Ok(revision) => {
            object::set_meta(&mut new, "resourceVersion", revision.to_string());
            Ok(Attempt::Done(StatusCode::OK, new))
        }
        Err(failure) => failed(failure),
    }
}

/// Creates the object of a PUT or an apply that found none. A uid names an object that is gone, so it is refused.
async fn create_missing(context: &Context, plan: &Plan<'_>, object: Value) -> Result<Attempt, Status> {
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
    match create::store(context, object, plan.options, false).await {
        Ok(created) => Ok(Attempt::Done(StatusCode::CREATED, created)),
        // Another request created it first: this one becomes an update.
        Err(status) if status.reason == "AlreadyExists" => Ok(Attempt::Overtaken),
        Err(status) => Err(status),
    }
}

/// Runs admission, strategy and validation (upstream's `BeforeUpdate`). Returns what is committed with the object.
async fn prepare(context: &Context, plan: &Plan<'_>, new: &mut Value, old: &Value) -> Result<Along, Status> {
    let hooks = strategy::hooks(&context.resource);
    let is_admitted_here = matches!(plan.input, Input::Object | Input::Patch);
    keep_system_fields(context, new, old);
    if let Some(warning) = engenho_warnings::dedup_owner_references(new, false) {
        context.warn(warning);
    }
    let admission = Admission::update(context, plan.subresource, plan.name, plan.options.dry_run);
    match plan.input {
        Input::Object | Input::Patch => admission.mutate(new, Some(old)).await?,
        Input::Scale => scale::admit(context, &admission, new, old).await?,
        Input::Admitted => {}
    }
    let mut along = Along::default();
    if plan.subresource.is_empty() {
        along.and(hooks.begin_update(context, new, old)?);
    }
    // Neither a webhook nor the client sets the generation; only the strategy does.
    keep(new, old, "generation");
    strategy::prepare_for_update(context, plan.subresource, new, old);
    keep_system_fields(context, new, old);
    validate_canonical(context, plan, new, old)?;
    hooks.authorize_write(context, plan.name, new, Some(old)).await?;
    context.warn_all(warnings(context, plan.subresource, new, old));
    if is_admitted_here {
        along.and(admission.validate(new, Some(old)).await?);
    }
    context.strategy(plan.subresource).canonicalize(new);
    Ok(along)
}

/// Validates an update. Admission, or the release that stored `old`, may have left out empty structures or defaults, which
/// would look like changes of immutable fields: an update is refused only if it is also invalid in canonical form.
fn validate_canonical(context: &Context, plan: &Plan<'_>, new: &Value, old: &Value) -> Result<(), Status> {
    let Err(refusal) = validate(context, plan, new, old) else {
        return Ok(());
    };
    if context.resource.is_custom() {
        return Err(refusal);
    }
    let [new, old] = [new, old].map(|object| context.strategy("").reencoded(object));
    validate(context, plan, &new, &old).map_err(|_| refusal)
}

fn validate(context: &Context, plan: &Plan<'_>, new: &Value, old: &Value) -> Result<(), Status> {
    let resource = &context.resource;
    let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
    let mut errors = meta::validate_update(new, old, resource);
    errors.extend(validate_against_namespace(context, plan.subresource, new, Some(old))?);
    errors.extend(match (plan.input, plan.subresource) {
        (Input::Scale | Input::Admitted, _) => Vec::new(),
        (_, "") => {
            let [new, old] = [new, old].map(|object| context.strategy("").for_validation(object));
            engenho_validation::update(group, version, plural, &new, &old)
        }
        (_, subresource) => engenho_validation::update_subresource(group, version, plural, subresource, new, old),
    });
    if let Some((custom, version)) = context.custom_version() {
        let found = match plan.subresource {
            "status" => engenho_crd::instance::update_status(&custom.definition, version, new, old),
            _ => engenho_crd::instance::update(&custom.definition, version, new, old),
        };
        context.warn_all(found.warnings);
        errors.extend(found.errors);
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
    match subresource {
        _ if resource.is_custom() => engenho_warnings::custom_resource(new, Some(old)),
        "" => engenho_warnings::update(group, version, plural, new, old),
        subresource => engenho_warnings::update_subresource(group, version, plural, subresource, new, old),
    }
}

fn failed(failure: WriteFailure) -> Result<Attempt, Status> {
    match failure {
        WriteFailure::Conflict(now) => Ok(Attempt::Conflict(now)),
        WriteFailure::Guarded => Ok(Attempt::Overtaken),
        WriteFailure::Status(status) => Err(status),
    }
}

/// Returns whether the update removes the last thing that kept a terminating object.
fn is_finalized(context: &Context, new: &Value, old: &Value) -> bool {
    object::is_terminating(old)
        && old["metadata"]["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
        && object::finalizers(new).next().is_none()
        && !context.strategy("").blocks_deletion(new)
}

/// Checks the uid precondition of a PUT; an empty `wanted` is none. The message is that of upstream's storage layer.
pub(crate) fn check_uid(context: &Context, name: &str, wanted: &str, stored: &str) -> Result<(), Status> {
    if wanted.is_empty() || wanted == stored {
        return Ok(());
    }
    // Upstream's keys of the core group have no group segment.
    let key = context.key(name).replacen("/registry/core/", "/registry/", 1);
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

/// Restores the metadata that the server owns. What it leaves changed, such as another uid, fails validation.
fn keep_system_fields(context: &Context, new: &mut Value, old: &Value) {
    object::remove_meta(new, "selfLink");
    if !context.resource.namespaced {
        object::remove_meta(new, "namespace");
    }
    for field in ["namespace", "uid", "deletionGracePeriodSeconds"] {
        if new["metadata"][field].is_null() || new["metadata"][field] == "" {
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
        Some(value) => object::set_meta(new, field, value.clone()),
        None => drop(object::remove_meta(new, field)),
    }
}
