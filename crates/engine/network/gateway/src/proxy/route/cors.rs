//! Cross-origin resource sharing (CORS).

use engenho_gateway_config::{Cors, hostname};
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

pub(crate) fn is_preflight(head: &Parts) -> bool {
    head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// Returns the CORS headers of the response; none if the request's origin is not allowed.
///
/// An Ingress follows ingress-nginx: a lone `*` is sent as it is with every response, and a wildcard stands for one label.
pub(crate) fn headers(policy: &Cors, head: &Parts, is_ingress: bool) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let is_allowed = |origin: &&HeaderValue| {
        let origin = origin.to_str().unwrap_or_default().to_ascii_lowercase();
        policy
            .origins
            .iter()
            .any(|pattern| allows(&pattern.to_ascii_lowercase(), &origin, is_ingress))
    };
    let origin = match head.headers.get(ORIGIN).filter(is_allowed) {
        _ if is_ingress && policy.origins == ["*"] => HeaderValue::from_static("*"),
        Some(origin) => origin.clone(),
        None => return headers,
    };
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    if policy.credentials {
        headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    }
    let joined = |list: &[String]| {
        HeaderValue::try_from(list.join(", "))
            .ok()
            .filter(|value| !value.is_empty())
    };
    headers.extend(joined(&policy.exposed).map(|value| (ACCESS_CONTROL_EXPOSE_HEADERS, value)));
    if is_preflight(head) {
        for (name, list, requested) in [
            (
                ACCESS_CONTROL_ALLOW_METHODS,
                &policy.methods,
                ACCESS_CONTROL_REQUEST_METHOD,
            ),
            (
                ACCESS_CONTROL_ALLOW_HEADERS,
                &policy.headers,
                ACCESS_CONTROL_REQUEST_HEADERS,
            ),
        ] {
            // Browsers take `*` literally in requests with credentials.
            let value = match list.iter().any(|item| item == "*") {
                true => head.headers.get(requested).cloned(),
                false => joined(list),
            };
            headers.extend(value.map(|value| (name, value)));
        }
        headers.insert(ACCESS_CONTROL_MAX_AGE, policy.max_age_s.into());
    }
    headers
}

/// Replaces the CORS headers of a response with `own`.
pub(crate) fn replace_headers(response: &mut HeaderMap, own: HeaderMap) {
    let stale: Vec<HeaderName> = response
        .keys()
        .filter(|name| name.as_str().starts_with("access-control-"))
        .cloned()
        .collect();
    for name in stale {
        response.remove(name);
    }
    response.extend(own);
    response.append(VARY, HeaderValue::from_static("Origin"));
}

fn allows(pattern: &str, origin: &str, one_label: bool) -> bool {
    match (split(pattern), split(origin)) {
        (Some(pattern), Some(origin)) => {
            let is_deeper = pattern.1 != "*" && origin.1.matches('.').count() > pattern.1.matches('.').count();
            (pattern.0, pattern.2) == (origin.0, origin.2)
                && hostname::covers(pattern.1, origin.1)
                && !(one_label && is_deeper)
        }
        _ => pattern == "*",
    }
}

/// Splits an origin into scheme, host and port.
fn split(origin: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = origin
        .split_once("://")
        .filter(|(_, rest)| !rest.contains(['/', '@']))?;
    let (host, port) = rest
        .rsplit_once(':')
        .unwrap_or((rest, if scheme == "https" { "443" } else { "80" }));
    Some((scheme, host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_match_by_scheme_host_and_port() {
        for (pattern, origin, expected) in [
            ("*", "http://a.example:81", true),
            ("https://a.example", "https://a.example:443", true),
            ("https://a.example", "http://a.example", false),
            ("https://a.example", "https://a.example:8443", false),
            ("https://*.example", "https://a.b.example", true),
            ("https://*.example", "https://evilexample", false),
            ("https://*.example", "https://evil.test/.example", false),
            ("https://*", "https://a.example", true),
            ("https://*", "null", false),
        ] {
            assert_eq!(allows(pattern, origin, false), expected, "{pattern} and {origin}");
        }
    }
}
