//! The `get` verb. A JSON response is the stored bytes, and a protobuf response is transcoded from them.

use http::{Response, StatusCode};

use crate::context::Context;
use crate::handlers::item::Item;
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
    let found = context.storage().client().store.get(context.key(name).as_bytes());
    let stored = Item::of(context, &found.ok_or_else(|| context.not_found(name))?)?;
    let output = &context.output;
    let as_stored = output.media == Media::Json && output.shape == Shape::Object && !output.pretty;
    if as_stored && !custom::is_converted(context) {
        return Ok(respond::bytes(
            StatusCode::OK,
            output.media.content_type(),
            stored.bytes,
        ));
    }
    if output.media == Media::Protobuf && output.shape == Shape::Object && !custom::is_converted(context) {
        let (api_version, kind) = (context.resource.api_version(), &context.resource.kind);
        if let Some(message) = stored.protobuf(context) {
            let object = engenho_protobuf::frame_object(&api_version, kind, &message);
            return Ok(respond::bytes(StatusCode::OK, output.media.content_type(), object));
        }
    }
    context.object(StatusCode::OK, &custom::served(context, &stored.bytes).await?)
}
