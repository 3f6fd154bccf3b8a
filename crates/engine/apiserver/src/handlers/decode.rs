//! Decoding of request bodies.

use bytes::Bytes;
use serde_json::Value;

use crate::context::Context;
use crate::protocol::codec::{self, Expected, Format};
use crate::protocol::options::WriteOptions;
use crate::protocol::status::Status;
use crate::strategy::{self, fields};

/// A request body. Retries are rare, so each decodes it again instead of every request keeping a copy of its object.
pub(crate) struct Sent {
    bytes: Bytes,
    format: Format,
}

/// Reads, decodes and defaults the request body.
pub(crate) async fn body(context: &Context, options: &WriteOptions) -> Result<(Value, Sent), Status> {
    let sent = Sent {
        format: codec::format(&context.headers)?,
        bytes: context.read_body().await?,
    };
    let object = sent.defaulted(context, options)?;
    context.audit_object(&object);
    Ok((sent.with_reset(context, object), sent))
}

impl Sent {
    /// Returns the object of [`body`] again.
    pub(crate) fn decode(&self, context: &Context, options: &WriteOptions) -> Result<Value, Status> {
        Ok(self.with_reset(context, self.defaulted(context, options)?))
    }

    fn defaulted(&self, context: &Context, options: &WriteOptions) -> Result<Value, Status> {
        let expected = Expected::of(&context.resource);
        let mut object = match context.custom_version() {
            Some((custom, version)) => {
                let mut warnings = Vec::new();
                let object = codec::decode_custom(
                    &self.bytes,
                    self.format,
                    &expected,
                    &context.catalog,
                    (&custom.definition, version),
                    options.validation,
                    &mut warnings,
                )?;
                context.warn_all(warnings);
                object
            }
            None => built_in(context, &self.bytes, self.format, &expected, options)?,
        };
        strategy::default_decoded(context, &mut object);
        Ok(object)
    }

    fn with_reset(&self, context: &Context, mut object: Value) -> Value {
        if object["metadata"]["managedFields"].is_null()
            && resets_managers(context, &self.bytes, self.format, &Expected::of(&context.resource))
        {
            fields::mark_reset(&mut object);
        }
        object
    }
}

/// Returns whether the body has an empty `managedFields`. Only bodies that name the field are parsed again.
fn resets_managers(context: &Context, bytes: &Bytes, format: Format, expected: &Expected<'_>) -> bool {
    format != Format::Protobuf
        && str::from_utf8(bytes).is_ok_and(|text| text.contains("managedFields"))
        && codec::parse(bytes, format, expected, &context.catalog)
            .is_ok_and(|parsed| fields::asks_for_reset(&parsed.value))
}

/// Reads and decodes a body whose kind is not the resource's own, such as a Binding or a Scale.
pub(crate) async fn body_of(context: &Context, group: &str, version: &str, kind: &str) -> Result<Value, Status> {
    let options = WriteOptions::read(&context.info.query, &context.headers, "CreateOptions", false)?;
    let format = codec::format(&context.headers)?;
    let bytes = context.read_body().await?;
    let value = built_in(context, &bytes, format, &Expected { group, version, kind }, &options)?;
    context.audit_object(&value);
    Ok(value)
}

/// Decodes an object of a built-in kind, and adds the decoder's warnings to the response.
pub(super) fn built_in(
    context: &Context,
    bytes: &Bytes,
    format: Format,
    expected: &Expected<'_>,
    options: &WriteOptions,
) -> Result<Value, Status> {
    let mut warnings = Vec::new();
    let object = codec::decode_object(
        bytes,
        format,
        expected,
        &context.catalog,
        options.validation,
        &mut warnings,
    )?;
    context.warn_all(warnings);
    Ok(object)
}
