//! Decoding of request bodies.

use bytes::Bytes;
use serde_json::Value;

use crate::context::Context;
use crate::protocol::codec::{self, Expected, Format};
use crate::protocol::options::WriteOptions;
use crate::protocol::status::Status;
use crate::strategy;

/// The body, decoded and defaulted.
pub(crate) async fn body(context: &Context, options: &WriteOptions) -> Result<Value, Status> {
    let format = codec::format(&context.headers)?;
    let bytes = context.read_body().await?;
    let expected = Expected::of(&context.resource);
    let mut object = match context.custom_version() {
        Some((custom, version)) => {
            let mut warnings = Vec::new();
            let object = codec::decode_custom(
                &bytes,
                format,
                &expected,
                &context.catalog,
                (&custom.definition, version),
                options.validation,
                &mut warnings,
            )?;
            context.warn_all(warnings);
            object
        }
        None => built_in(context, &bytes, format, &expected, options)?,
    };
    strategy::default(context, &mut object);
    context.audit_object(&object);
    Ok(object)
}

/// A body of another kind than the resource's.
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
