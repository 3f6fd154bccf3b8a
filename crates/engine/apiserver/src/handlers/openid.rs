//! Service account issuer discovery: the OpenID configuration and JWKS with which others verify service account tokens.

use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use crate::context::ServerState;
use crate::protocol::body::Body;
use crate::protocol::status::Status;
use crate::protocol::{negotiate, respond};

/// Path of the OpenID provider configuration.
pub(crate) const CONFIGURATION: &str = "/.well-known/openid-configuration";
/// Path of the JWKS.
pub(crate) const KEYS: &str = "/openid/v1/jwks";

const JSON: &str = "application/json";
const JWKS: &str = "application/jwk-set+json";

/// Serves either document; `None` if the server issues no tokens.
pub(crate) fn handle(
    server: &ServerState,
    path: &str,
    method: &Method,
    headers: &HeaderMap,
) -> Option<Result<Response<Body>, Status>> {
    let issuer = server.deps.issuer.as_ref()?;
    if !matches!(*method, Method::GET | Method::HEAD) {
        return Some(Err(Status::method_not_allowed()));
    }
    let media = if path == KEYS { JWKS } else { JSON };
    let accept = negotiate::accept(headers);
    let accepts = |wanted: &str| wanted == media || matches!(wanted, "*/*" | "application/*");
    if !accept.trim().is_empty() && !negotiate::clauses(&accept).iter().any(|clause| accepts(clause.media)) {
        let text = format!("406: Not Acceptable\n\nAvailable representations: {media}");
        return Some(Err(Status::not_acceptable_text(text)));
    }
    let document = if path == KEYS {
        issuer.keys().jwks()
    } else {
        let own = || format!("{}{KEYS}", issuer.name().trim_end_matches('/'));
        let uri = server.deps.options.jwks_uri.clone().unwrap_or_else(own);
        issuer.keys().openid_configuration(issuer.name(), &uri)
    };
    let mut response = respond::bytes(StatusCode::OK, media, document);
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
    Some(Ok(response))
}
