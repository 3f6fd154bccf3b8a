//! Error responses for unknown or ambiguous paths, and for verbs that custom resources do not support.

use engenho_catalog::Resource;
use http::Response;

use crate::context::{Context, ServerState};
use crate::handlers::nonresource::not_found;
use crate::protocol::body::Body;
use crate::protocol::request::RequestInfo;
use crate::protocol::status::Status;

/// Returns the 404 for an unknown resource: a Status in built-in groups, and plain text in others.
pub(crate) fn unknown(server: &ServerState, info: &RequestInfo) -> Result<Response<Body>, Status> {
    if is_builtin(server, &info.group) {
        Err(Status::no_such_resource())
    } else {
        Ok(not_found())
    }
}

/// Returns whether the path of a resource request could be read as another path: its namespace is an empty or dot
/// segment, or it has an escaped separator. The path was authorized literally, so it must reach neither the store nor
/// an aggregated API server.
pub(crate) fn is_ambiguous(info: &RequestInfo) -> bool {
    let is_dots = |segment: &str| matches!(segment, "." | "..");
    info.resource_request
        && (is_dots(&info.namespace)
            || info.namespace.contains(['/', '%'])
            || (info.namespace.is_empty()
                && info.path.trim_end_matches('/').contains("/namespaces//")
                && info.rest.is_empty())
            || info.path_name.contains('/')
            || is_dots(&info.resource))
}

/// Rejects an object name that is not a valid path segment.
pub(crate) fn check_name(name: &str) -> Result<(), Status> {
    let reason = match name {
        "." | ".." => format!("may not be '{name}'"),
        _ if name.contains('%') => "may not contain '%'".to_owned(),
        _ => return Ok(()),
    };
    Err(Status::bad_request(format!(
        "Name parameter invalid: {name:?}: {reason}"
    )))
}

/// Returns whether an API group is built in.
pub(crate) fn is_builtin(server: &ServerState, group: &str) -> bool {
    server.builtin().group(group).is_some()
}

/// Returns whether the path's scope does not fit the resource. A namespaced resource can only be listed and watched
/// without a namespace, and a cluster-scoped one has no namespace.
pub(crate) fn wrong_scope(resource: &Resource, info: &RequestInfo) -> bool {
    if resource.namespaced && info.namespace.is_empty() {
        let listed = matches!(info.verb.as_str(), "list" | "watch");
        let named = !info.path_name.is_empty() || !info.subresource.is_empty();
        return if resource.is_custom() { !listed } else { named };
    }
    let is_namespace = info.group.is_empty() && info.resource == "namespaces";
    !resource.namespaced && !info.namespace.is_empty() && !is_namespace
}

/// Returns the error of upstream's CRD handler for an unsupported request to a custom resource.
pub(crate) fn custom(context: &Context) -> Option<Status> {
    let info = &context.info;
    let verb = info.verb.as_str();
    if !info.subresource.is_empty() {
        if context.resource.subresource(&info.subresource).is_none() {
            return Some(context.not_found(&info.path_name));
        }
        let served = matches!(verb, "get" | "update" | "patch");
        return (!served).then(|| Status::method_not_supported(context.gr(), verb));
    }
    match verb {
        "get" | "list" | "watch" | "create" | "delete" | "deletecollection" => None,
        "update" | "patch" if info.path_name.is_empty() => Some(Status::bad_request("name must be provided")),
        "update" | "patch" => None,
        verb => Some(Status::method_not_supported(context.gr(), verb)),
    }
}
