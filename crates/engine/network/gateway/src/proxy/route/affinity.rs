//! Session affinity by cookie.

use std::time::Duration;

use engenho_gateway_config::{Affinity, ProxyOptions};
use http::header::SET_COOKIE;
use http::{HeaderMap, HeaderValue};

use crate::proxy::headers;
use crate::proxy::upstream::Call;
use crate::tables::backend::affinity_id;

/// Returns the affinity id of the endpoint that the request's cookie names.
pub(crate) fn preferred(affinity: &Affinity, request: &HeaderMap) -> Option<String> {
    headers::cookie(request, &affinity.cookie).map(str::to_owned)
}

/// Sets the cookie in the response, unless the client already has that of the endpoint that answered.
pub(crate) fn remember(
    affinity: &Affinity,
    options: Option<&ProxyOptions>,
    is_https: bool,
    call: &Call<'_>,
    response: &mut HeaderMap,
) {
    if let Some(id) = call.endpoint.map(affinity_id)
        && call.preferred.as_ref() != Some(&id)
        && let Some(cookie) = set_cookie(affinity, options, &id, is_https)
    {
        response.append(SET_COOKIE, cookie);
    }
}

fn set_cookie(affinity: &Affinity, options: Option<&ProxyOptions>, id: &str, is_secure: bool) -> Option<HeaderValue> {
    let age = affinity
        .max_age_s
        .map(|seconds| format!("; Max-Age={seconds}"))
        .unwrap_or_default();
    let mut cookie = format!("{}={id}; Path={}{age}; HttpOnly", affinity.cookie, affinity.path);
    if let Some(seconds) = options.and_then(|options| options.affinity_expires_s) {
        let expiry = jiff::Timestamp::now()
            .checked_add(Duration::from_secs(seconds.into()))
            .ok()?;
        cookie.push_str(&format!("; Expires={}", expiry.strftime("%a, %d %b %Y %H:%M:%S GMT")));
    }
    for attribute in options.iter().flat_map(|options| &options.affinity_attributes) {
        cookie.extend(["; ", attribute.as_str()]);
    }
    if is_secure && !cookie.contains("; Secure") {
        cookie.push_str("; Secure");
    }
    cookie.parse().ok()
}
