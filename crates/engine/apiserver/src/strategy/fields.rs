//! Managed fields: runs the field manager of `engenho-patch` on every write, including server-side apply.

use engenho_catalog::{Resource, Schema};
use engenho_crd::Definition;
use engenho_features::Features;
use engenho_patch::IndexedSchema;
use engenho_patch::managed::{ApplyError, Conversion, FieldManager};
use engenho_strategy::Strategy;
use serde_json::Value;

use crate::context::Context;
use crate::protocol::status::{Cause, Status};

/// A resource whose managed fields are tracked, with its CRD if it has one.
#[derive(Clone, Copy)]
pub(crate) struct Kind<'a> {
    resource: &'a Resource,
    definition: Option<&'a Definition>,
    features: Features,
}

impl<'a> From<&'a Context> for Kind<'a> {
    fn from(context: &'a Context) -> Self {
        Self {
            resource: &context.resource,
            definition: context.custom_version().map(|(custom, _)| &*custom.definition),
            features: context.features(),
        }
    }
}

/// For the server's own writes. No feature gate changes the reset fields of the kinds that it writes.
impl<'a> From<&'a Resource> for Kind<'a> {
    fn from(resource: &'a Resource) -> Self {
        Self {
            resource,
            definition: None,
            features: Features::default(),
        }
    }
}

/// Conversion between CRD versions for the field manager. It assumes that fields have the same names in all versions.
struct Versions<'a>(&'a Definition);

impl<'a> Conversion<IndexedSchema<'a>> for Versions<'a> {
    fn convert(&self, object: &Value, _from: &str, to: &str) -> Option<(Value, IndexedSchema<'a>)> {
        let Versions(definition) = self;
        let version = definition.version(to.strip_prefix(definition.group.as_str())?.strip_prefix('/')?)?;
        let schema = version.published.as_ref()?;
        let mut object = object.clone();
        definition.convert(version, &mut object);
        Some((object, Schema::new(&schema.node).into()))
    }
}

/// Runs `work` with the field manager of a resource or subresource; `None` if the kind has no schema.
pub(super) fn with_manager<T>(
    Kind {
        resource,
        definition,
        features,
    }: Kind<'_>,
    subresource: &str,
    work: impl FnOnce(&FieldManager<'_, IndexedSchema<'_>>) -> T,
) -> Option<T> {
    let schema = IndexedSchema::of(resource)?;
    let (api_version, reset) = (
        resource.api_version(),
        Strategy::of(resource, subresource)
            .with_features(features)
            .reset_fields(),
    );
    let mut manager = FieldManager::new(schema, &api_version, &resource.kind)
        .subresource(subresource)
        .reset_fields(&reset);
    if resource.is_custom() {
        manager = manager.custom_resource();
    }
    let versions = definition.map(Versions);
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
