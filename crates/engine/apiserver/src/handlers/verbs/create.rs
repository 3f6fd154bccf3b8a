//! The `create` verb: POST of a new object.

use http::{Response, StatusCode};

use crate::base::object;
use crate::context::Context;
use crate::handlers::decode;
use crate::protocol::body::Body;
use crate::protocol::options::WriteOptions;
use crate::protocol::status::Status;
use crate::registry::create;
use crate::strategy::{fields, hooks};

pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let options = WriteOptions::read(&context.info.query, &context.headers, "CreateOptions", false)?;
    let mut object = decode::body(context, &options).await?;
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        object::remove_meta(&mut object, field);
    }
    if let Some(written) = hooks(&context.resource).write_virtual(context, object::name(&object), &object) {
        return context.object(StatusCode::CREATED, &written);
    }
    let object = fields::update(context, "", None, object, &options.manager, &context.now());
    let created = create::store(context, object, &options, true).await?;
    context.written(StatusCode::CREATED, created)
}
