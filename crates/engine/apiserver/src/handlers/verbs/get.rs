//! The `get` verb. A plain JSON response is the stored bytes, without decoding.

use http::{Response, StatusCode};

use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::negotiate::{Media, Shape};
use crate::protocol::options::parse_revision;
use crate::protocol::respond;
use crate::protocol::status::Status;
use crate::strategy::{custom, virtual_object};

pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let version = context.info.query.get("resourceVersion");
    let revision = if version.is_empty() {
        None
    } else {
        Some(parse_revision(version)?)
    };
    context.prepare_read(revision).await?;
    let name = &context.info.path_name;
    if let Some(object) = virtual_object(context, name) {
        return context.object(StatusCode::OK, &object);
    }
    let stored = context
        .storage()
        .get(&context.key(name))?
        .ok_or_else(|| context.not_found(name))?;
    let output = &context.output;
    let as_stored = output.media == Media::Json && output.shape == Shape::Object && !output.pretty;
    if as_stored && !custom::is_converted(context) {
        return Ok(respond::bytes(
            StatusCode::OK,
            output.media.content_type(),
            stored.bytes,
        ));
    }
    context.object(StatusCode::OK, &custom::served(context, &stored.bytes).await?)
}
