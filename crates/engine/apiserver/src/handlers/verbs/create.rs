//! The `create` verb: POST of a new object.

use http::{Response, StatusCode};
use serde_json::Value;

use crate::base::object;
use crate::context::Context;
use crate::handlers::decode;
use crate::protocol::body::Body;
use crate::protocol::options::WriteOptions;
use crate::protocol::status::Status;
use crate::registry::update::{self, Input, Plan};
use crate::registry::{Make, create};
use crate::strategy::{hooks, placeholders};

pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let options = WriteOptions::read(&context.info.query, &context.headers, "CreateOptions", false)?;
    let (object, sent) = decode::body(context, &options).await?;
    let object = without_server_fields(object);
    if let Some(written) = hooks(&context.resource).write_virtual(context, object::name(&object), &object) {
        return context.object(StatusCode::CREATED, &written);
    }
    if placeholders::is_vacant(context, object::name(&object))? {
        return Box::pin(replace_placeholder(context, &object, &options)).await;
    }
    let mut first = Some(object);
    let make: &mut Make<'_> = &mut |_, ownership| {
        let object = match first.take() {
            Some(object) => object,
            None => without_server_fields(sent.decode(context, &options)?),
        };
        Ok(ownership.update(context, None, object, &options))
    };
    let created = create::store(context, make, &options, None).await?;
    context.written(StatusCode::CREATED, created)
}

async fn replace_placeholder(
    context: &Context,
    sent: &Value,
    options: &WriteOptions,
) -> Result<Response<Body>, Status> {
    let name = object::name(sent);
    let plan = Plan {
        name,
        subresource: "",
        options,
        create: true,
        input: Input::Patch,
        needs_managed_fields: true,
    };
    let make: &mut Make<'_> = &mut |live, ownership| {
        let mut new = ownership.update(context, None, sent.clone(), options);
        object::remove_meta(&mut new, "uid");
        match live {
            Some(live) if placeholders::is_placeholder(context, live) => Ok(placeholders::succeed(live, new)),
            Some(_) => Err(Status::already_exists(context.gr(), name)),
            None => Ok(new),
        }
    };
    let (_, replaced) = update::run(context, &plan, make).await?;
    context.written(StatusCode::CREATED, replaced)
}

fn without_server_fields(mut object: Value) -> Value {
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        object::remove_meta(&mut object, field);
    }
    object
}
