//! The `deletecollection` verb: deletes the selected objects one by one.

use http::{Response, StatusCode};

use crate::base::object;
use crate::context::Context;
use crate::handlers::verbs::list;
use crate::protocol::body::Body;
use crate::protocol::options::ListOptions;
use crate::protocol::status::Status;
use crate::registry::delete::{self, Reason};
use crate::registry::delete_options::DeleteOptions;
use crate::tenants::tokens;

pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let listing = ListOptions::read(&context.info.query, false)?;
    let selector = list::selector(context)?;
    let options = DeleteOptions::read(context).await?;
    // A list may be served stale, but this would then report a success and leave objects behind.
    context.linearize().await?;
    let mut page = list::read(context, &listing, &selector).await?;
    let mut deleted = Vec::new();
    for item in std::mem::take(&mut page.items) {
        let value = item.value(context)?;
        if context.withholds_tokens {
            Box::pin(tokens::check_change(context, object::name(&value))).await?;
        }
        match delete::delete(context, object::name(&value), &options, Reason::Delete).await {
            Err(status) if status.code != 404 => return Err(status),
            // As upstream, the response has the objects as they were listed.
            _ => deleted.push(list::without_type(context, value)),
        }
    }
    let mut response = list::header(context);
    response.insert("metadata".into(), list::own_meta(context, &page));
    response.insert("items".into(), deleted.into());
    Ok(context.plain(StatusCode::OK, &response.into()))
}
