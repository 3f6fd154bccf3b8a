//! Dispatch of a resource request to the handler of its endpoint and verb.

use engenho_catalog::Verb;
use http::Response;

use super::endpoint::Endpoint;
use super::{
    component_statuses, derived, pods, proxy, resource_metrics, reviews, scale, streams, token_request, unserved, verbs,
};
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::status::Status;

/// Runs the request's handler. Handlers are boxed, so that a request's future is only as large as its own handler.
pub(super) async fn run(context: &Context, endpoint: Option<Endpoint>) -> Result<Response<Body>, Status> {
    let endpoint = check(context, endpoint)?;
    let subresource = || {
        context
            .resource
            .subresource(&context.info.subresource)
            .ok_or_else(Status::no_such_resource)
    };
    match (endpoint, context.info.verb.as_str()) {
        (Endpoint::Objects | Endpoint::Part { .. }, "get") => verbs::get::handle(context).await,
        (Endpoint::Objects | Endpoint::Part { .. }, "update") => Box::pin(verbs::update::handle(context)).await,
        (Endpoint::Objects | Endpoint::Part { .. }, "patch") => Box::pin(verbs::patch::handle(context)).await,
        (Endpoint::Objects, "list") => Box::pin(verbs::list::handle(context)).await,
        (Endpoint::Objects, "watch") => Box::pin(verbs::watch::handle(context)).await,
        (Endpoint::Objects, "create") => Box::pin(verbs::create::handle(context)).await,
        (Endpoint::Objects, "delete") => Box::pin(verbs::delete::handle(context)).await,
        (Endpoint::Objects, "deletecollection") => Box::pin(verbs::deletecollection::handle(context)).await,
        (Endpoint::Objects | Endpoint::Part { .. }, _) => Err(Status::method_not_allowed()),
        (Endpoint::Scale, _) => Box::pin(scale::handle(context)).await,
        (Endpoint::Binding, _) => Box::pin(pods::create_binding(context)).await,
        (Endpoint::Eviction, _) => Box::pin(pods::evict(context)).await,
        (Endpoint::Token, _) => Box::pin(token_request::create(context)).await,
        (Endpoint::Stream, _) => Box::pin(streams::handle(context, subresource()?)).await,
        (Endpoint::Proxy, _) => Box::pin(proxy::handle(context, subresource()?)).await,
        (Endpoint::Review(kind), _) => Box::pin(reviews::create(context, kind)).await,
        (Endpoint::Bindings, _) => Box::pin(reviews::create_binding(context)).await,
        (Endpoint::ComponentStatuses, _) => component_statuses::handle(context).await,
        (Endpoint::Derived, _) => Box::pin(derived::handle(context)).await,
        (Endpoint::ResourceMetrics, _) => Box::pin(resource_metrics::handle(context)).await,
    }
}

/// Rejects a path, verb or name that the endpoint does not serve.
fn check(context: &Context, endpoint: Option<Endpoint>) -> Result<Endpoint, Status> {
    let (info, resource) = (&context.info, &context.resource);
    if let Some(status) = resource.is_custom().then(|| unserved::custom(context)).flatten() {
        return Err(status);
    }
    let endpoint = endpoint.ok_or_else(Status::no_such_resource)?;
    if endpoint == Endpoint::Proxy {
        return Ok(endpoint);
    }
    let has_no_objects = matches!(endpoint, Endpoint::Bindings | Endpoint::Review(_));
    if !info.rest.is_empty() || (has_no_objects && !info.path_name.is_empty()) {
        return Err(Status::no_such_resource());
    }
    let verb = Verb::parse(&info.verb);
    let is_served = match resource.subresource(&info.subresource) {
        Some(subresource) => verb.is_some_and(|verb| subresource.verbs.contains(verb)),
        // Discovery lists fewer verbs for a terminating CRD. Those are checked later, and not for all objects.
        None if resource.is_custom() && context.served.custom(resource).is_none_or(|custom| !custom.is_bundled) => true,
        None => {
            let fits_path = match info.verb.as_str() {
                "create" => info.path_name.is_empty(),
                "update" | "patch" => !info.path_name.is_empty(),
                _ => true,
            };
            fits_path && verb.is_some_and(|verb| resource.verbs.contains(verb))
        }
    };
    if !is_served {
        return Err(Status::method_not_allowed());
    }
    unserved::check_name(&info.path_name)?;
    Ok(endpoint)
}
