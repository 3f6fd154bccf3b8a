//! Per-kind behaviour that needs server state: [`Hooks`], managed fields and version conversion.
//!
//! The pure rules of each kind and subresource are in [`engenho_strategy`]. Generic code goes through these two and
//! never compares resource names.

mod claims;
pub(crate) mod convert;
pub(crate) mod custom;
pub(crate) mod fields;
pub(crate) mod leases;
mod manager_versions;
pub(crate) mod originals;
pub(crate) mod ownership;
pub(crate) mod placeholders;
mod pod_certificates;
mod pods;
mod policy_params;
mod protected;
mod rbac;
pub(crate) mod services;

use async_trait::async_trait;
use engenho_catalog::declarations::{self, Declared};
use engenho_catalog::{Resource, declared};
use engenho_strategy::{Request, User};
use serde_json::Value;

use crate::base::object;
use crate::context::Context;
use crate::protocol::status::{FieldError, Status};
use crate::storage::TxnExtras;

/// The side effects and store-dependent checks of a kind. Every method does nothing by default.
///
/// The returned [`TxnExtras`] are committed in the same transaction as the object, so a hook never has to roll back.
#[async_trait]
pub(crate) trait Hooks: Sync {
    /// Waits, for a bounded time, for objects that a new object needs and that a controller is about to create.
    async fn wait_for_dependencies(&self, _context: &Context, _object: &Value) {}

    /// Checks, before admission, that an object may be created, and returns the conditions under which that holds.
    fn create_preconditions(&self, _context: &Context, _name: &str) -> Result<TxnExtras, Status> {
        Ok(TxnExtras::default())
    }

    /// Allocates cluster resources for a new object, after mutating admission and before validation.
    fn begin_create(&self, _context: &Context, _object: &mut Value) -> Result<TxnExtras, Status> {
        Ok(TxnExtras::default())
    }

    /// Allocates and releases cluster resources for an update of the main resource.
    fn begin_update(&self, _context: &Context, _new: &mut Value, _old: &Value) -> Result<TxnExtras, Status> {
        Ok(TxnExtras::default())
    }

    /// Returns an error for each field that the user may not change through a subresource. They count as validation errors.
    async fn authorize_fields(&self, _context: &Context, _new: &Value, _old: &Value) -> Vec<FieldError> {
        Vec::new()
    }

    /// Checks that the user may write this valid object.
    async fn authorize_write(
        &self,
        _context: &Context,
        _name: &str,
        _new: &Value,
        _old: Option<&Value>,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// Checks that the named object may be deleted.
    fn check_delete(&self, _context: &Context, _name: &str) -> Result<(), Status> {
        Ok(())
    }

    /// Returns whether the first deletion of an object adds the finalizer of its propagation policy.
    fn propagates_first_deletion(&self) -> bool {
        true
    }

    /// Releases the cluster resources of an object that is removed from the store.
    fn release(&self, _context: &Context, _old: &Value) -> Result<TxnExtras, Status> {
        Ok(TxnExtras::default())
    }

    /// Returns the objects in the request's scope that are served without being stored. They hide stored objects of the
    /// same name.
    fn virtual_objects(&self, _context: &Context) -> Vec<Value> {
        Vec::new()
    }

    /// Returns the result of a write to a virtual object, which is acknowledged and not stored; `None` for other objects.
    fn write_virtual(&self, _context: &Context, _name: &str, _sent: &Value) -> Option<Value> {
        None
    }
}

struct NoHooks;

impl Hooks for NoHooks {}

/// The `hooks` field of each kind's declaration.
const HOOKS: Declared<Option<&dyn Hooks>> = declared!(hooks);

/// Returns the hooks of a resource.
pub(crate) fn hooks(resource: &Resource) -> &'static dyn Hooks {
    if resource.is_custom() {
        return &custom::CustomResources;
    }
    match declarations::find(HOOKS, &resource.group, &resource.version, &resource.plural) {
        Some(Some(hooks)) => *hooks,
        Some(None) | None => &NoHooks,
    }
}

/// Returns the virtual object of that name in the request's namespace.
pub(crate) fn virtual_object(context: &Context, name: &str) -> Option<Value> {
    let all = hooks(&context.resource).virtual_objects(context);
    all.into_iter()
        .find(|found| object::name(found) == name && object::namespace(found) == context.info.namespace)
}

/// Applies defaults. They count as the client's own values, so this runs before managed fields are updated.
pub(crate) fn default(context: &Context, object: &mut Value) {
    match context.custom_version() {
        Some((_, version)) => version.default(object),
        None => context.strategy("").default(object),
    }
}

/// Like [`default`], for an object that has just been decoded.
pub(crate) fn default_decoded(context: &Context, object: &mut Value) {
    match context.custom_version() {
        Some((_, version)) => version.default(object),
        None => context.strategy("").default_decoded(object),
    }
}

/// Runs the kind's `PrepareForCreate`.
pub(crate) fn prepare_for_create(context: &Context, object: &mut Value) {
    let now = context.now();
    let warnings = context.strategy("").prepare_for_create(object, &request(context, &now));
    context.warn_all(warnings);
}

/// Runs the `PrepareForUpdate` of the kind or of its subresource.
pub(crate) fn prepare_for_update(context: &Context, subresource: &str, new: &mut Value, old: &Value) {
    let now = context.now();
    context
        .strategy(subresource)
        .prepare_for_update(new, old, &request(context, &now));
}

fn request<'a>(context: &'a Context, now: &'a str) -> Request<'a> {
    let identity = &context.identity;
    let user = User {
        name: &identity.user,
        uid: &identity.uid,
        groups: &identity.groups,
        extra: Some(&identity.extra),
    };
    Request { now, user }
}
