//! The `update` verb: a PUT replaces an object, or creates it if its kind allows that.

use http::{Response, StatusCode};

use crate::context::Context;
use crate::handlers::decode;
use crate::protocol::body::Body;
use crate::protocol::options::WriteOptions;
use crate::protocol::status::Status;
use crate::registry::update::{self, Input, Plan};
use crate::registry::{check_name, check_namespace};
use crate::strategy::{hooks, originals};

/// Updates an object, or one of its subresources that has the object's own kind.
pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let (name, subresource) = (context.info.path_name.as_str(), context.info.subresource.as_str());
    let options = WriteOptions::read(&context.info.query, &context.headers, "UpdateOptions", false)?;
    let (object, sent) = decode::body(context, &options).await?;
    check_name(name, &object)?;
    check_namespace(context, &object)?;
    if let Some(written) = hooks(&context.resource).write_virtual(context, name, &object) {
        return context.object(StatusCode::OK, &written);
    }
    let plan = Plan {
        name,
        subresource,
        options: &options,
        create: context.strategy(subresource).allow_create_on_update(),
        input: Input::Object,
        needs_managed_fields: false,
    };
    let mut first = Some(object);
    let (code, stored) = update::run(context, &plan, &mut |live, ownership| {
        let mut object = first.take().map_or_else(|| sent.decode(context, &options), Ok)?;
        originals::in_object(context, live, &mut object);
        Ok(ownership.update(context, live, object, &options))
    })
    .await?;
    context.written(code, stored)
}
