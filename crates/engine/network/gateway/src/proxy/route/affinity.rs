//! Session affinity by cookie.

use engenho_gateway_config::Affinity;
use http::header::SET_COOKIE;
use http::{HeaderMap, HeaderValue};

use crate::proxy::upstream::Call;
use crate::proxy::{Client, headers};
use crate::tables::backend::affinity_id;

/// Returns the affinity id of the endpoint that the request's cookie names.
pub fn preferred(affinity: &Affinity, request: &HeaderMap) -> Option<String> {
    headers::cookie(request, &affinity.cookie).map(str::to_owned)
}

/// Sets the cookie in the response, unless the client already has that of the endpoint that answered.
pub fn remember(affinity: &Affinity, client: &Client, call: &Call<'_>, response: &mut HeaderMap) {
    if let Some(id) = call.endpoint.map(affinity_id)
        && call.preferred.as_ref() != Some(&id)
        && let Some(cookie) = set_cookie(affinity, &id, client.tls_listener.is_some())
    {
        response.append(SET_COOKIE, cookie);
    }
}

fn set_cookie(affinity: &Affinity, id: &str, is_secure: bool) -> Option<HeaderValue> {
    let age = affinity
        .max_age_s
        .map(|seconds| format!("; Max-Age={seconds}"))
        .unwrap_or_default();
    let secure = if is_secure { "; Secure" } else { "" };
    format!(
        "{}={id}; Path={}{age}; HttpOnly{secure}",
        affinity.cookie, affinity.path
    )
    .parse()
    .ok()
}
