//! Conversion, decoding and defaulting of an object in the version that a mutating policy or a webhook matched.

use engenho_catalog::Resource;
use serde_json::Value;

use super::attributes::Attributes;
use super::matching::Matched;
use crate::protocol::codec::{self, Expected, Format};
use crate::protocol::options::FieldValidation;
use crate::protocol::status::Status;
use crate::strategy::{self, custom};

/// Returns the matched resource, or `None` if the object has the kind of a subresource, such as Scale.
fn resource<'a>(attributes: &Attributes<'a>, matched: &Matched<'a>) -> Option<&'a Resource> {
    let requested: &Resource = &attributes.context.resource;
    (attributes.kind().name == requested.kind.as_ref()).then_some(matched.version.unwrap_or(requested))
}

/// Returns the new and the old object in the matched version.
pub(in crate::admission) async fn to_matched(
    attributes: &Attributes<'_>,
    matched: &Matched<'_>,
) -> Result<(Value, Value), Status> {
    let context = attributes.context;
    let (mut object, mut old) = (attributes.object.clone(), attributes.old.clone());
    if let Some(version) = resource(attributes, matched) {
        object = custom::between(context, &context.resource, version, object).await?;
        old = custom::between(context, &context.resource, version, old).await?;
    }
    Ok((object, old))
}

/// Converts a patched object back to the version of the request, and prunes a custom resource.
pub(in crate::admission) async fn to_requested(
    attributes: &Attributes<'_>,
    matched: &Matched<'_>,
    object: Value,
) -> Result<Value, Status> {
    let context = attributes.context;
    let Some(version) = resource(attributes, matched) else {
        return Ok(object);
    };
    let mut object = custom::between(context, version, &context.resource, object).await?;
    if let Some((custom, requested)) = context.custom_version() {
        let pruned = requested.decode_applied(&mut object, custom.definition.preserve_unknown);
        pruned.map_err(Status::bad_request)?;
    }
    Ok(object)
}

/// Decodes a patched object. `validation` is for built-in kinds. A custom resource keeps its nulls for validation, and
/// in another version also its unknown fields, which the requested version may have.
pub(in crate::admission) fn decode(
    attributes: &Attributes<'_>,
    matched: &Matched<'_>,
    json: String,
    validation: FieldValidation,
) -> Result<Value, Status> {
    let context = attributes.context;
    let expected = Expected {
        group: &matched.kind.group,
        version: &matched.kind.version,
        kind: &matched.kind.name,
    };
    let custom = resource(attributes, matched).and_then(|of| context.served.custom(of));
    let Some((custom, version)) = custom.and_then(|custom| Some((custom, custom.version()?))) else {
        return codec::decode_object(
            &json.into(),
            Format::Json,
            &expected,
            &context.catalog,
            validation,
            &mut Vec::new(),
        );
    };
    let mut object: Value = serde_json::from_str(&json).map_err(|error| Status::bad_request(error.to_string()))?;
    codec::check_custom_kind(&object, &expected)?;
    engenho_patch::scalar::normalize_floats(&mut object);
    let keeps_unknown = custom.definition.preserve_unknown || version.name != *context.resource.version;
    version
        .decode_applied(&mut object, keeps_unknown)
        .map_err(Status::bad_request)?;
    Ok(object)
}

/// Applies the defaults of the matched version to a patched object.
pub(in crate::admission) fn default(attributes: &Attributes<'_>, matched: &Matched<'_>, object: &mut Value) {
    if let Some(of) = resource(attributes, matched)
        && let Some(there) = attributes.context.for_resource(&of.group, &of.version, &of.plural)
    {
        strategy::default(&there, object);
    }
}
