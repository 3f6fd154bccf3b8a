//! Conversion between the served and the stored form of objects, and the hooks of custom resources.

use engenho_catalog::Resource;
use engenho_crd::Version;
use engenho_store::KeyRange;
use serde_json::Value;

use super::{Hooks, convert};
use crate::base::object;
use crate::context::{Context, ServerState};
use crate::discovery::custom::{Custom, PREFIX};
use crate::protocol::status::Status;
use crate::storage::{Along, parse_stored};

/// Hooks of CustomResourceDefinitions.
pub(super) struct Definitions;

impl Hooks for Definitions {
    /// The first deletion only starts the removal of the instances.
    fn propagates_first_deletion(&self) -> bool {
        false
    }
}

/// Hooks of all custom resources.
pub(super) struct CustomResources;

impl Hooks for CustomResources {
    fn create_preconditions(&self, context: &Context, name: &str) -> Result<Along, Status> {
        guard(context, name)
    }
}

/// The key of the definition behind a resource, if there is one.
pub(crate) fn definition_key(context: &Context) -> Option<KeyRange> {
    let custom = context.served.custom(&context.resource)?;
    Some(KeyRange::key(format!("{PREFIX}{}", custom.definition.name)))
}

/// Sees to it that the definition of a new instance is still there when the instance is written: after that nobody would
/// clean it up.
///
/// # Errors
/// The definition is being deleted, or gone.
fn guard(context: &Context, name: &str) -> Result<Along, Status> {
    let mut along = Along::default();
    let Some(custom) = context.served.custom(&context.resource) else {
        return Ok(along);
    };
    let definition = &custom.definition;
    let key = format!("{PREFIX}{}", definition.name);
    let stored = context.storage().get(&key)?.ok_or_else(Status::no_such_resource)?;
    let mut deleted = custom.deleted || definition.terminating;
    // Definitions are long, and hardly ever change just now.
    if stored.revision != custom.revision {
        let crd = parse_stored(&stored.bytes)?;
        if object::uid(&crd) != definition.uid {
            return Err(Status::no_such_resource());
        }
        deleted |= object::is_terminating(&crd);
    }
    if deleted {
        let text = "create not allowed while custom resource definition is terminating";
        return Err(Status::forbidden(context.gr(), name, text));
    }
    along.guard(key, stored.revision);
    Ok(along)
}

/// Objects in another version, which the webhook gives if there is one.
async fn convert(
    server: &ServerState,
    custom: &Custom,
    version: &Version,
    mut objects: Vec<Value>,
) -> Result<Vec<Value>, Status> {
    if let Some(converter) = &custom.converter {
        let desired = custom.definition.api_version(version);
        let converted = converter.convert(&server.egress(), &desired, objects).await;
        objects = converted.map_err(Status::untyped)?;
    }
    for object in &mut objects {
        custom.definition.convert(version, object);
    }
    Ok(objects)
}

/// Stored objects in the form that the request's resource serves.
pub(crate) async fn read_all(context: &Context, mut objects: Vec<Value>) -> Result<Vec<Value>, Status> {
    match context.custom_version() {
        Some((custom, version)) if custom.converter.is_some() => {
            for object in &mut objects {
                custom.definition.read_stored(version, object);
            }
            Box::pin(convert(&context.server, custom, version, objects)).await
        }
        _ => Ok(objects
            .into_iter()
            .map(|object| from_storage(context, object))
            .collect()),
    }
}

/// A stored object in the form that the request's resource serves.
pub(crate) async fn read(context: &Context, object: Value) -> Result<Value, Status> {
    let read = read_all(context, vec![object]).await?;
    read.into_iter()
        .next()
        .ok_or_else(|| Status::internal("an object was lost in conversion"))
}

/// The form in which an object is stored.
pub(crate) async fn stored(context: &Context, mut object: Value) -> Result<Value, Status> {
    let Some((custom, _)) = context.custom_version() else {
        return Ok(convert::to_storage(&context.resource, object));
    };
    if let (Some(_), Some(version)) = (&custom.converter, custom.definition.storage_version()) {
        let converted = Box::pin(convert(&context.server, custom, version, vec![object])).await?;
        object = converted.into_iter().next().unwrap_or_default();
    }
    custom.definition.write(&mut object);
    Ok(object)
}

/// The bytes that an object of the request's resource is stored as.
pub(crate) async fn encode(context: &Context, object: &Value) -> Result<object::Encoded, Status> {
    let (kind, api_version) = convert::stored_as(&context.resource);
    let converted = if is_converted(context) {
        Some(stored(context, object.clone()).await?)
    } else {
        None
    };
    Ok(object::encode(converted.as_ref().unwrap_or(object), kind, &api_version))
}

/// A stored object in the form that the request's resource serves, if no webhook is needed for that.
pub(crate) fn from_storage(context: &Context, mut object: Value) -> Value {
    match context.custom_version() {
        Some((custom, version)) => {
            custom.definition.read(version, &mut object);
            object
        }
        None => convert::from_storage(&context.resource, object),
    }
}

/// Whether a webhook may be needed to read what is stored.
pub(crate) fn is_read_by_webhook(context: &Context) -> bool {
    let custom = context.custom_version();
    custom.is_some_and(|(custom, _)| custom.converter.is_some())
}

/// An object of one resource as another serves it that stores the same objects.
pub(crate) async fn between(context: &Context, from: &Resource, to: &Resource, object: Value) -> Result<Value, Status> {
    if !object.is_object() || (from.group == to.group && from.version == to.version) {
        return Ok(object);
    }
    let custom = context.served.custom(from);
    if let Some((custom, version)) = custom.and_then(|custom| Some((custom, custom.definition.version(&to.version)?))) {
        let converted = Box::pin(convert(&context.server, custom, version, vec![object])).await?;
        return Ok(converted.into_iter().next().unwrap_or_default());
    }
    let mut converted = convert::from_storage(to, convert::to_storage(from, object));
    converted["apiVersion"] = to.api_version().into();
    Ok(converted)
}

/// Whether what is stored differs from what is served.
pub(crate) fn is_converted(context: &Context) -> bool {
    context.resource.is_custom() || convert::is_converted(&context.resource)
}

/// A stored object in the form that this request's resource serves.
pub(crate) async fn served(context: &Context, bytes: &[u8]) -> Result<Value, Status> {
    read(context, parse_stored(bytes)?).await
}
