//! The `get` verb. A JSON response is the stored bytes, and a protobuf response is transcoded from them.

use http::{Response, StatusCode};

use crate::context::Context;
use crate::handlers::item::Item;
use crate::protocol::body::Body;
use crate::protocol::options::parse_revision;
use crate::protocol::status::Status;
use crate::strategy::{custom, placeholders, virtual_object};
use crate::tenants::tokens;

pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    if context.info.query.bool("export") == Some(true) {
        return Err(Status::bad_request(
            "the export parameter, deprecated since v1.14, is no longer supported",
        ));
    }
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
    if placeholders::is_hidden(context, name)? {
        return Err(context.not_found(name));
    }
    let found = context.storage().client().store.get(context.key(name).as_bytes());
    let stored = Item::of(context, &found.ok_or_else(|| context.not_found(name))?)?;
    if tokens::is_for_secrets(context) {
        Box::pin(tokens::check_get(context, &stored.bytes)).await?;
    }
    if let Some(response) = context.as_stored(StatusCode::OK, &stored) {
        return Ok(response);
    }
    context.object(StatusCode::OK, &custom::served(context, &stored.bytes).await?)
}
