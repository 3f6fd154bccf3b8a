//! Selection of the listener and the route that serve a request.

use std::borrow::Cow;
use std::sync::Arc;

use engenho_gateway_config::{Mode, VALIDATION_LISTENER, is_validation_path};
use http::StatusCode;
use http::request::Parts;
use http::uri::Authority;

use crate::path;
use crate::proxy::Client;
use crate::proxy::reply::Refusal;
use crate::tables::hosts::{Candidate, Hosts};
use crate::tables::owners::OwnedHost;
use crate::tables::route::Route;
use crate::tables::{Frontend, Tables, matching};

/// Returns the frontend that the client has connected to.
pub(crate) fn frontend<'a>(tables: &'a Tables, client: &Client) -> Result<&'a Arc<Frontend>, Refusal> {
    let frontend = tables.frontends.get(&client.socket);
    frontend.ok_or_else(|| Refusal::new(StatusCode::NOT_FOUND, "the listener was removed"))
}

/// Returns the name that routes match: in lower case, and without a trailing dot.
pub(crate) fn host_name(authority: &Authority) -> Cow<'_, str> {
    let host = authority.host().trim_end_matches('.');
    match host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => Cow::Owned(host.to_ascii_lowercase()),
        false => Cow::Borrowed(host),
    }
}

/// Returns the match that serves a request.
pub(crate) fn find<'a>(
    tables: &'a Tables,
    frontend: &Frontend,
    client: &Client,
    host: &str,
    head: &Parts,
    path: &str,
) -> Result<&'a Candidate, Refusal> {
    if let Some(destination) = client.destination {
        // Looked up for each request, so that a changed contract also applies to open connections.
        let listener = tables.interceptions.get(&(client.address.ip(), destination));
        let hosts = listener.and_then(|listener| tables.routes.get(listener));
        let found = hosts
            .map(|hosts| lookup(hosts, false, "", &|_| true, head, path))
            .transpose()?;
        return found
            .flatten()
            .ok_or_else(|| Refusal::new(StatusCode::FORBIDDEN, "no contract allows this request"));
    }
    let not_found = || Refusal::new(StatusCode::NOT_FOUND, "no route matches this request");
    let listener = frontend.listener(host).ok_or_else(not_found)?;
    let is_right_listener = match &client.tls_listener {
        Some(id) => listener.mode == Mode::Https && *id == listener.id,
        None => listener.mode == Mode::Http,
    };
    if !is_right_listener {
        return Err(Refusal::misdirected());
    }
    of_listener(tables, &listener.id, frontend.is_ingress, host, head, path)?.ok_or_else(not_found)
}

/// Returns the match of a listener for a request from outside the cluster.
pub(crate) fn of_listener<'a>(
    tables: &'a Tables,
    listener: &str,
    is_ingress: bool,
    host: &str,
    head: &Parts,
    path: &str,
) -> Result<Option<&'a Candidate>, Refusal> {
    among(tables, listener, is_ingress, host, head, path, |_| true)
}

/// Like [`of_listener`], but skips the routes that are not eligible.
pub(crate) fn among<'a>(
    tables: &'a Tables,
    listener: &str,
    is_ingress: bool,
    host: &str,
    head: &Parts,
    path: &str,
    is_eligible: impl Fn(&Route) -> bool,
) -> Result<Option<&'a Candidate>, Refusal> {
    let is_validation = is_validation_path(path);
    let of_owners = (is_ingress && is_validation).then(|| tables.routes.get(VALIDATION_LISTENER));
    let Some(hosts) = of_owners.flatten().or_else(|| tables.routes.get(listener)) else {
        return Ok(None);
    };
    let owned = OwnedHost::find(tables, host);
    let has_rights = |route: &Route| match &owned {
        None => true,
        Some(owned) if is_validation && !is_ingress => owned.allows(route),
        Some(owned) => owned.admits(route),
    };
    let is_allowed = |route: &Route| is_eligible(route) && has_rights(route);
    let found = lookup(hosts, is_ingress, host, &is_allowed, head, path)?;
    // `/admin%2Fusers` must not reach the backend of `/` past the guard of `/admin`.
    if let (Some(found), Some(lenient)) = (found, path::lenient_form(path))
        && let Some(other) = lookup(hosts, is_ingress, host, &is_allowed, head, &lenient)?
        && other.rule().is_guarded()
        && other.matched().path.rank() > found.matched().path.rank()
    {
        return Err(Refusal::new(StatusCode::BAD_REQUEST, "the path is ambiguous"));
    }
    Ok(found)
}

fn lookup<'a>(
    hosts: &'a Hosts,
    is_ingress: bool,
    host: &str,
    is_allowed: &impl Fn(&Route) -> bool,
    head: &Parts,
    path: &str,
) -> Result<Option<&'a Candidate>, Refusal> {
    let request = matching::Request::new(head, path);
    let mut hosts = hosts
        .lookup(host, is_ingress)
        .take(if is_ingress { 1 } else { usize::MAX });
    let found = hosts.find_map(|paths| paths.find(&request, is_allowed));
    match request.is_too_costly() {
        true => Err(Refusal::new(
            StatusCode::URI_TOO_LONG,
            "the request is too long for the conditions of this host's routes",
        )),
        false => Ok(found),
    }
}
