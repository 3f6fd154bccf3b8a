//! The `delete` verb: DELETE of one object.

use http::{Response, StatusCode};

use crate::base::object;
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::status::{self, Details, Status};
use crate::registry::corrupt;
use crate::registry::delete::{Deleted, Reason, delete};
use crate::registry::delete_options::DeleteOptions;
use crate::strategy::hooks;

pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let options = DeleteOptions::read(context).await?;
    let name = &context.info.path_name;
    hooks(&context.resource).check_delete(context, name)?;
    if options.is_unsafe {
        Box::pin(corrupt::delete(context, name, options.dry_run)).await?;
        return Ok(success(context, ""));
    }
    let strategy = context.strategy("");
    if let Some(warning) = strategy.delete_warning().filter(|_| options.propagation.is_none()) {
        context.warn(warning);
    }
    match delete(context, name, &options, Reason::Delete).await? {
        Deleted::Marked(object) if options.is_legacy_cascade => context.object(StatusCode::ACCEPTED, &object),
        Deleted::Marked(object) => context.object(StatusCode::OK, &object),
        Deleted::Gone(object) if strategy.returns_deleted_object() => context.object(StatusCode::OK, &object),
        Deleted::Gone(object) => Ok(success(context, object::uid(&object))),
    }
}

fn success(context: &Context, uid: &str) -> Response<Body> {
    let details = Details {
        name: context.info.path_name.clone(),
        group: context.resource.group.to_string(),
        kind: context.resource.plural.to_string(),
        uid: uid.to_owned(),
        ..Details::default()
    };
    context.plain(StatusCode::OK, &status::success(&details))
}
