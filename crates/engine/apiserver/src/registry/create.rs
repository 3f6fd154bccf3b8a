//! Create in the generic registry: `generateName`, admission, strategy, validation and commit.

use std::time::Duration;

use engenho_validation::Validator;
use engenho_warnings::Warner;
use foundation::sync::KeyGuard;
use serde_json::Value;

use super::update::Plan;
use super::validate::meta;
use super::written::{Pending, Written};
use super::{Make, build, check_name, ensure_namespace, may_detach, validate_against_namespace};
use crate::admission::{self, Admission};
use crate::base::{object, random};
use crate::context::Context;
use crate::protocol::forbidden;
use crate::protocol::options::WriteOptions;
use crate::protocol::status::Status;
use crate::storage::{Stored, TxnExtras, WriteFailure, parse_stored};
use crate::strategy::ownership::Ownership;
use crate::strategy::{self, custom};

/// Maximum number of attempts after a generated name collides or a precondition fails.
const GENERATE_MAX: usize = 8;

/// Returns the object of one attempt, without the metadata that only the server sets, and whether it had a resourceVersion.
async fn draft(context: &Context, make: &mut Make<'_>, ownership: &mut Ownership) -> Result<(Value, bool), Status> {
    let mut object = build(context, make, None, ownership).await?;
    context.strategy("").canonicalize(&mut object);
    ensure_namespace(context, &mut object)?;
    let has_revision = is_versioned(&object);
    for field in [
        "resourceVersion",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
    ] {
        object::remove_meta(&mut object, field);
    }
    Ok((object, has_revision))
}

fn is_versioned(object: &Value) -> bool {
    object::resource_version(object)
        .parse::<u64>()
        .is_ok_and(|revision| revision != 0)
}

/// Creates the object that `make` builds, and returns it as stored. Unless this is for an `update` of a missing
/// object, a resourceVersion is an error.
pub(crate) async fn store(
    context: &Context,
    make: &mut Make<'_>,
    options: &WriteOptions,
    update: Option<&Plan<'_>>,
) -> Result<Written, Status> {
    let resource = &context.resource;
    let is_needed = update.is_some_and(|plan| plan.needs_managed_fields);
    let mut ownership = Ownership::of_new(!is_needed && may_detach(context, "")?);
    let (object, has_revision) = draft(context, make, &mut ownership).await?;
    let entropy = &*context.server.deps.entropy;
    let prefix = object::generate_name(&object).to_owned();
    let generated = object::name(&object).is_empty() && !prefix.is_empty();
    let uid = random::uuid(entropy);
    strategy::hooks(resource).wait_for_dependencies(context, &object).await;
    let _quota_lock = lock_quotas(context).await?;
    let mut first = Some(object);
    let mut linearized = admission::may_call_webhooks(context)?;
    if linearized {
        context.linearize().await?;
    }
    let mut tries = 0;
    loop {
        tries += 1;
        let mut ownership = std::mem::take(&mut ownership);
        let mut object = match first.take() {
            Some(object) => object,
            None => draft(context, make, &mut ownership).await?.0,
        };
        object::set_meta(&mut object, "uid", uid.as_str());
        object::set_meta(&mut object, "creationTimestamp", context.now());
        if generated {
            object::set_meta(&mut object, "name", random::name(entropy, &prefix));
        }
        let extras = match prepare(context, &mut object, options.dry_run, generated, update).await {
            // The error may come from a stale local read. Catch up and try again.
            Err(status) if !linearized && (400..500).contains(&status.code) => {
                context.linearize().await?;
                linearized = true;
                continue;
            }
            extras => extras?,
        };
        let name = object::name(&object).to_owned();
        let key = resource.storage_key(&context.info.namespace, &name);
        if options.dry_run {
            context.linearize().await?;
            if let Some(existing) = context.storage().get(&key)? {
                return Err(already_exists(context, &object, Some(&existing)));
            }
            let stored = custom::stored(context, object).await?;
            return Ok(Written::decoded(custom::read(context, stored).await?, &ownership));
        }
        if (has_revision || is_versioned(&object)) && update.is_none() {
            return Err(Status::untyped(
                "resourceVersion should not be set on objects to be created",
            ));
        }
        let mut pending = Pending::new(context, object, ownership).await?;
        pending.fit(context)?;
        match context
            .storage()
            .write(resource, &key, &pending.encoded, 0, extras)
            .await
        {
            Ok(revision) => return Ok(pending.at(revision)),
            Err(WriteFailure::Conflict(_)) if generated && tries < GENERATE_MAX => {}
            Err(WriteFailure::Conflict(existing)) => {
                let object = parse_stored(&pending.encoded.bytes)?;
                return Err(already_exists(context, &object, existing.as_ref()));
            }
            // A precondition on another object failed. Try again.
            Err(WriteFailure::Guarded) if tries < GENERATE_MAX => linearized = false,
            Err(WriteFailure::Guarded) => {
                return Err(Status::unavailable(
                    "too many conflicting changes to related objects; try again",
                ));
            }
            Err(WriteFailure::Status(status)) => return Err(status),
        }
    }
}

/// Returns the 409 AlreadyExists for a new object.
fn already_exists(context: &Context, new: &Value, existing: Option<&Stored>) -> Status {
    let mut status = if object::generate_name(new).is_empty() {
        Status::already_exists(context.gr(), object::name(new))
    } else {
        Status::generated_name_exists(context.gr(), object::name(new))
    };
    let existing = existing.and_then(|stored| parse_stored(&stored.bytes).ok());
    if existing.is_some_and(|existing| object::is_terminating(&existing)) {
        status.message.insert_str(0, "object is being deleted: ");
    }
    status
}

/// Runs admission, strategy and validation (upstream's `BeforeCreate`). Returns the preconditions and writes to commit
/// with the object.
async fn prepare(
    context: &Context,
    object: &mut Value,
    dry_run: bool,
    generated: bool,
    update: Option<&Plan<'_>>,
) -> Result<TxnExtras, Status> {
    let resource = &context.resource;
    let name = object::name(object).to_owned();
    let hooks = strategy::hooks(resource);
    let mut extras = hooks.create_preconditions(context, &name)?;
    extras.and(admission::create(context, &name)?);
    if let Some(warning) = engenho_warnings::dedup_owner_references(object, false) {
        context.warn(warning);
    }
    let admission = Admission::create(context, &name, dry_run).generated(generated);
    admission.mutate(object, None).await?;
    // Admission may have changed the namespace or the name that the request was authorized for.
    ensure_namespace(context, object)?;
    object::remove_meta(object, "selfLink");
    if let Some(plan) = update {
        check_name(plan.name, object)?;
    }
    let name = object::name(object).to_owned();
    extras.and(hooks.begin_create(context, object)?);
    strategy::prepare_for_create(context, object);
    let mut errors = Vec::from_iter(validate_against_namespace(context, "", object, None)?);
    let validator = Validator::new(context.features());
    errors.extend(meta::validate(object, resource, context.features()));
    errors.extend(validator.create(
        &resource.group,
        &resource.version,
        &resource.plural,
        &context.strategy("").for_validation(object),
    ));
    if let Some((custom, version)) = context.custom_version() {
        let found = engenho_crd::instance::create(&custom.definition, version, object);
        context.warn_all(found.warnings);
        errors.extend(meta::reword_embedded(found.errors, validator));
    }
    if !errors.is_empty() {
        return Err(context.invalid_object(&name, object, &errors));
    }
    hooks.authorize_write(context, &name, object, None).await?;
    let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
    let warnings = if resource.is_custom() {
        engenho_warnings::custom_resource(object, None)
    } else {
        Warner::new(context.features()).create(group, version, plural, object)
    };
    context.warn_all(warnings);
    if update.is_some() {
        authorize_create(context).await?;
    }
    extras.and(
        Admission::create(context, &name, dry_run)
            .validate(object, None)
            .await?,
    );
    // Also default the fields that admission plugins added.
    context.strategy("").default_and_canonicalize(object);
    Ok(extras)
}

/// Checks the verb `create` for a PUT or an apply, which the filter has authorized only as `update` or `patch`.
async fn authorize_create(context: &Context) -> Result<(), Status> {
    let mut attributes = context.info.attributes(&context.identity);
    "create".clone_into(&mut attributes.verb);
    let decision = context.server.deps.authorizer.authorize(&attributes).await;
    match &decision.error {
        _ if decision.allowed() => Ok(()),
        Some(error) => Err(Status::internal(error)),
        None => Err(forbidden::refusal(&attributes, &decision.reason)),
    }
}

/// Serialises creations in a namespace with ResourceQuotas, which would otherwise conflict on the quotas' status.
async fn lock_quotas(context: &Context) -> Result<Option<KeyGuard>, Status> {
    let namespace = &context.info.namespace;
    let quotas = context.catalog.resource("", "v1", "resourcequotas");
    let Some(quotas) = quotas.filter(|_| context.resource.namespaced) else {
        return Ok(None);
    };
    if context
        .storage()
        .list(&quotas.storage_namespace_prefix(namespace))?
        .kvs
        .is_empty()
    {
        return Ok(None);
    }
    let server = &context.server;
    let max_wait = Duration::from_millis(server.deps.options.consensus_timeout_ms);
    Ok(server.write_locks.lock_timeout(namespace.clone(), max_wait).await)
}
