//! The RequestRedirect filter, and the redirect from HTTP to HTTPS.

use engenho_gateway_config::Redirect;
use http::header::LOCATION;
use http::request::Parts;
use http::{HeaderValue, StatusCode};

use super::Subject;
use super::rewrite::{rewritten, with_query};
use crate::proxy::reply::{Refusal, Reply};

/// Returns the redirect of a request that arrived without TLS.
pub(crate) fn to_https(head: &Parts, subject: &Subject<'_>) -> Result<Reply, Refusal> {
    let redirect = Redirect {
        status: 308,
        scheme: Some("https".to_owned()),
        ..Redirect::default()
    };
    reply(&redirect, head, subject)
}

/// Returns the response of a RequestRedirect filter.
pub(crate) fn reply(redirect: &Redirect, head: &Parts, subject: &Subject<'_>) -> Result<Reply, Refusal> {
    let scheme = redirect.scheme.as_deref().unwrap_or(subject.origin.scheme());
    let own_port = redirect.scheme.is_none().then_some(subject.origin.port);
    let port = match (scheme, redirect.port.or(own_port)) {
        ("http", Some(80)) | ("https", Some(443)) | (_, None) => String::new(),
        (_, Some(port)) => format!(":{port}"),
    };
    let host = redirect.hostname.as_deref().unwrap_or(subject.authority.host());
    let path = redirect
        .path
        .as_ref()
        .map(|rewrite| rewritten(rewrite, subject))
        .transpose()?;
    let target = with_query(path.as_deref().unwrap_or(head.uri.path()), &head.uri);
    let location = redirect
        .location
        .clone()
        .unwrap_or_else(|| format!("{scheme}://{host}{port}{target}"));
    match (StatusCode::from_u16(redirect.status), HeaderValue::try_from(location)) {
        (Ok(status), Ok(location)) => Ok(Reply::new(status, "").with_header(LOCATION, location)),
        _ => Err(Refusal::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the route's redirect is invalid",
        )),
    }
}
