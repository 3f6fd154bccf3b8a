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

/// Converts a patched object back to the version of the request.
pub(in crate::admission) async fn to_requested(
    attributes: &Attributes<'_>,
    matched: &Matched<'_>,
    object: Value,
) -> Result<Value, Status> {
    let context = attributes.context;
    match resource(attributes, matched) {
        Some(version) => custom::between(context, version, &context.resource, object).await,
        None => Ok(object),
    }
}

/// Decodes a patched object. `validation` is for built-in kinds; unknown fields of custom resources are pruned.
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
    let bytes = json.into();
    let (catalog, ignore) = (&context.catalog, FieldValidation::Ignore);
    let custom = resource(attributes, matched).and_then(|of| context.served.custom(of));
    match custom.and_then(|custom| Some((custom, custom.version()?))) {
        Some((custom, version)) => {
            let of = (&*custom.definition, version);
            codec::decode_custom(&bytes, Format::Json, &expected, catalog, of, ignore, &mut Vec::new())
        }
        None => codec::decode_object(&bytes, Format::Json, &expected, catalog, validation, &mut Vec::new()),
    }
}

/// Applies the defaults of the matched version to a patched object.
pub(in crate::admission) fn default(attributes: &Attributes<'_>, matched: &Matched<'_>, object: &mut Value) {
    if let Some(of) = resource(attributes, matched)
        && let Some(there) = attributes.context.for_resource(&of.group, &of.version, &of.plural)
    {
        strategy::default(&there, object);
    }
}
