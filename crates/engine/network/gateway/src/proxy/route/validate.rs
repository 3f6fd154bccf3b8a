//! Rejection of requests that a backend could read differently than the gateway.

use std::borrow::Cow;

use http::StatusCode;
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};

use crate::path::{has_hidden_parent, normalize};
use crate::proxy::headers;
use crate::proxy::reply::Refusal;

/// Returns the authority and the target of a valid request.
pub(crate) fn head(head: &Parts) -> Result<(Authority, PathAndQuery), Refusal> {
    let authority = headers::validate(head)?;
    let target = head.uri.path_and_query().cloned();
    Ok((authority, target.unwrap_or(PathAndQuery::from_static("/"))))
}

/// Returns the normalised path, which routes match.
pub(crate) fn path(target: &PathAndQuery) -> Result<Cow<'_, str>, Refusal> {
    let path = normalize(target.path());
    match has_hidden_parent(&path) {
        true => Err(Refusal::new(StatusCode::BAD_REQUEST, "the path is ambiguous")),
        false => Ok(path),
    }
}
