//! Decoding of request bodies.

use serde_json::Value;

use crate::context::Context;
use crate::protocol::codec::{self, Expected};
use crate::protocol::options::WriteOptions;
use crate::protocol::status::Status;
use crate::strategy;

/// The body, decoded and defaulted.
pub(crate) async fn body(context: &Context, options: &WriteOptions) -> Result<Value, Status> {
    let format = codec::format(&context.headers)?;
    let bytes = context.read_body().await?;
    let mut warnings = Vec::new();
    let expected = Expected::of(&context.resource);
    let mut object = match context.custom_version() {
        Some((custom, version)) => codec::decode_custom(
            &bytes,
            format,
            &expected,
            &context.catalog,
            (&custom.definition, version),
            options.validation,
            &mut warnings,
        )?,
        None => codec::decode_object(
            &bytes,
            format,
            &expected,
            &context.catalog,
            options.validation,
            &mut warnings,
        )?,
    };
    context.warn_all(warnings);
    strategy::default(context, &mut object);
    context.audit_object(&object);
    Ok(object)
}

/// A body of another kind than the resource's.
pub(crate) async fn body_of(context: &Context, group: &str, version: &str, kind: &str) -> Result<Value, Status> {
    let options = WriteOptions::read(&context.info.query, &context.headers, "CreateOptions", false)?;
    let format = codec::format(&context.headers)?;
    let bytes = context.read_body().await?;
    let mut warnings = Vec::new();
    let expected = Expected { group, version, kind };
    let value = codec::decode_object(
        &bytes,
        format,
        &expected,
        &context.catalog,
        options.validation,
        &mut warnings,
    )?;
    context.warn_all(warnings);
    context.audit_object(&value);
    Ok(value)
}
