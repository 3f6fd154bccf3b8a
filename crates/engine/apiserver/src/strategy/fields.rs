//! Managed fields: runs the field manager of `engenho-patch` on every write, including server-side apply.

use engenho_catalog::Resource;
use engenho_features::Features;
use engenho_patch::IndexedSchema;
use engenho_patch::managed::{ApplyError, FieldManager};
use engenho_strategy::Strategy;
use serde_json::Value;

use super::manager_versions::{Versions, WebhookConversions};
use crate::context::Context;
use crate::protocol::status::{Cause, Status};

/// A resource whose managed fields are tracked, with its other versions.
#[derive(Clone, Copy)]
pub(crate) struct Kind<'a> {
    resource: &'a Resource,
    versions: Option<Versions<'a>>,
    features: Features,
}

impl<'a> Kind<'a> {
    /// Returns the kind of a request that writes a stored object.
    pub(super) fn stored(context: &'a Context, webhook: &'a WebhookConversions) -> Self {
        Self {
            versions: Some(Versions { context, webhook }),
            ..context.into()
        }
    }
}

/// For kinds that are not stored, and so have no managers in other versions.
impl<'a> From<&'a Context> for Kind<'a> {
    fn from(context: &'a Context) -> Self {
        Self {
            resource: &context.resource,
            versions: None,
            features: context.features(),
        }
    }
}

/// For the server's own writes.
impl<'a> From<(&'a Resource, Features)> for Kind<'a> {
    fn from((resource, features): (&'a Resource, Features)) -> Self {
        Self {
            resource,
            versions: None,
            features,
        }
    }
}

/// Runs `work` with the field manager of a resource or subresource; `None` if the kind has no schema.
pub(super) fn with_manager<T>(
    Kind {
        resource,
        versions,
        features,
    }: Kind<'_>,
    subresource: &str,
    work: impl FnOnce(&FieldManager<'_, IndexedSchema<'_>>) -> T,
) -> Option<T> {
    let schema = IndexedSchema::of(resource)?;
    let (api_version, reset) = (
        resource.api_version(),
        Strategy::new(resource, subresource, features).reset_fields(),
    );
    let mut manager = FieldManager::new(schema, &api_version, &resource.kind)
        .subresource(subresource)
        .reset_fields(&reset);
    if resource.is_custom() {
        manager = manager.custom_resource();
    }
    if let Some(versions) = &versions {
        manager = manager.conversion(versions);
    }
    Some(work(&manager))
}

/// Returns whether `managedFields` is `[]` or `[null]`. These clear the managers as `[{}]` does, but do not survive decoding.
pub(crate) fn asks_for_reset(sent: &Value) -> bool {
    let entries = engenho_patch::meta::managed_fields(sent);
    entries.is_some_and(|entries| matches!(entries.as_slice(), [] | [Value::Null]))
}

/// Makes the next [`update`] of a decoded object clear its managers.
pub(crate) fn mark_reset(object: &mut Value) {
    engenho_patch::meta::set_managed_fields(object, vec![Value::Object(serde_json::Map::new())]);
}

/// Records `manager` as the owner of the fields that a create, update or patch changes.
pub(crate) fn update<'a>(
    kind: impl Into<Kind<'a>>,
    sub: &str,
    live: Option<&Value>,
    mut new: Value,
    manager: &str,
    now: &str,
) -> Value {
    with_manager(kind.into(), sub, |m| m.update_or_keep(live, new.take(), manager, now)).unwrap_or(new)
}

/// Runs a server-side apply.
pub(crate) fn apply<'a>(
    kind: impl Into<Kind<'a>>,
    sub: &str,
    live: Option<&Value>,
    config: &Value,
    manager: &str,
    force: bool,
    now: &str,
) -> Result<Value, Status> {
    let applied = with_manager(kind.into(), sub, |m| m.apply(live, config, manager, force, now));
    match applied {
        Some(Ok(applied)) => Ok(applied.object),
        Some(Err(error)) => Err(refusal(&error)),
        None => Err(Status::unsupported_media_type(
            "application/json-patch+json, application/merge-patch+json",
        )),
    }
}

/// Converts the error of a server-side apply to a Status.
pub(crate) fn refusal(error: &ApplyError) -> Status {
    match error {
        ApplyError::Conflicts(conflicts) => {
            let causes = conflicts.iter().map(|c| Cause {
                reason: "FieldManagerConflict".into(),
                message: c.cause(),
                field: c.path.to_string(),
            });
            Status::apply_conflict(error.to_string(), causes.collect())
        }
        _ if error.http_status() == 400 => Status::bad_request(error.to_string()),
        _ => Status::untyped(error.to_string()),
    }
}
