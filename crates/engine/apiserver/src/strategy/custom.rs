//! Conversion between served and storage versions, including CRD conversion webhooks, and the hooks of CRDs and custom
//! resources.

use engenho_catalog::Resource;
use engenho_crd::Version;
use engenho_store::KeyRange;
use serde_json::Value;

use super::{Hooks, convert};
use crate::base::object;
use crate::context::{Context, ServerState};
use crate::discovery::custom::{CrdVersion, PREFIX};
use crate::protocol::status::Status;
use crate::storage::{TxnExtras, parse_stored};

/// Hooks of CustomResourceDefinitions.
pub(super) struct Definitions;

impl Hooks for Definitions {
    /// The first deletion of a CRD only starts the removal of its custom resources.
    fn propagates_first_deletion(&self) -> bool {
        false
    }
}

/// Hooks of all custom resources.
pub(super) struct CustomResources;

impl Hooks for CustomResources {
    fn create_preconditions(&self, context: &Context, name: &str) -> Result<TxnExtras, Status> {
        guard(context, name)
    }
}

/// Returns the storage key of a custom resource's CRD.
pub(crate) fn definition_key(context: &Context) -> Option<KeyRange> {
    let custom = context.served.custom(&context.resource)?;
    Some(KeyRange::key(format!("{PREFIX}{}", custom.definition.name)))
}

/// Returns the precondition that the CRD is unchanged when a new custom resource is committed. One that was created
/// after its CRD's cleanup would never be deleted.
///
/// # Errors
/// The CRD is terminating or gone.
fn guard(context: &Context, name: &str) -> Result<TxnExtras, Status> {
    let mut extras = TxnExtras::default();
    let Some(custom) = context
        .served
        .custom(&context.resource)
        .filter(|custom| !custom.is_bundled)
    else {
        return Ok(extras);
    };
    let definition = &custom.definition;
    let key = format!("{PREFIX}{}", definition.name);
    let stored = context.storage().get(&key)?.ok_or_else(Status::no_such_resource)?;
    let mut deleted = custom.deleted || definition.terminating;
    // CRDs are large and rarely change, so parse the stored one only if it differs from the cached one.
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
    extras.guard(key, stored.revision);
    Ok(extras)
}

/// Converts custom resources to `version`, through the conversion webhook if there is one.
async fn convert(
    server: &ServerState,
    custom: &CrdVersion,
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

/// Converts one of the request's custom resources to `api_version`, and keeps the fields that this version lacks.
pub(super) async fn unpruned(context: &Context, mut object: Value, api_version: &str) -> Result<Value, Status> {
    let Some(converter) = context
        .custom_version()
        .and_then(|(custom, _)| custom.converter.as_ref())
    else {
        engenho_apimachinery::json::set(&mut object, "apiVersion", Value::from(api_version));
        return Ok(object);
    };
    let converted = converter
        .convert(&context.server.egress(), api_version, vec![object])
        .await;
    let converted = converted.map_err(Status::untyped)?.pop();
    converted.ok_or_else(|| Status::internal("conversion returned no object"))
}

/// Converts stored objects to the requested version.
pub(crate) async fn read_all(context: &Context, mut objects: Vec<Value>) -> Result<Vec<Value>, Status> {
    match context.custom_version() {
        Some((custom, version)) if custom.converter.is_some() => {
            for object in &mut objects {
                // Only the webhook knows the fields of a version that the CRD no longer lists.
                let stored = object["apiVersion"].as_str().and_then(|text| text.rsplit('/').next());
                if stored.is_some_and(|name| custom.definition.version(name).is_some()) {
                    custom.definition.read_stored(version, object);
                }
            }
            Box::pin(convert(&context.server, custom, version, objects)).await
        }
        _ => Ok(objects
            .into_iter()
            .map(|object| from_storage(context, object))
            .collect()),
    }
}

/// Converts a stored object to the requested version.
pub(crate) async fn read(context: &Context, object: Value) -> Result<Value, Status> {
    let read = read_all(context, vec![object]).await?;
    read.into_iter()
        .next()
        .ok_or_else(|| Status::internal("conversion returned no object"))
}

/// Converts an object to the storage version.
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

/// Encodes an object that has the storage version, with its detached managedFields if there are any.
pub(crate) fn encode(context: &Context, stored: &Value, managed: &[u8]) -> object::Encoded {
    let (kind, api_version) = convert::stored_as(&context.resource);
    object::encode_with(stored, managed, kind, &api_version)
}

/// Converts a stored object to the requested version, without a conversion webhook.
pub(crate) fn from_storage(context: &Context, mut object: Value) -> Value {
    match context.custom_version() {
        Some((custom, version)) => {
            custom.definition.read(version, &mut object);
            object
        }
        None => convert::from_storage(&context.resource, object),
    }
}

/// Returns whether reading the resource may need a conversion webhook.
pub(crate) fn is_read_by_webhook(context: &Context) -> bool {
    let custom = context.custom_version();
    custom.is_some_and(|(custom, _)| custom.converter.is_some())
}

/// Converts an object between two resources that share their storage, for admission. Nothing is pruned.
pub(crate) async fn between(context: &Context, from: &Resource, to: &Resource, object: Value) -> Result<Value, Status> {
    if !object.is_object() || (from.group == to.group && from.version == to.version) {
        return Ok(object);
    }
    if from.is_custom() {
        return Box::pin(unpruned(context, object, &to.api_version())).await;
    }
    let mut converted = convert::from_storage(to, convert::to_storage(from, object));
    converted["apiVersion"] = to.api_version().into();
    Ok(converted)
}

/// Returns whether stored objects need conversion or defaulting before they are served.
pub(crate) fn is_converted(context: &Context) -> bool {
    context.resource.is_custom() || convert::is_converted(&context.resource)
}

/// Decodes a stored object and converts it to the requested version.
pub(crate) async fn served(context: &Context, bytes: &[u8]) -> Result<Value, Status> {
    read(context, parse_stored(bytes)?).await
}
