//! The headers that backends trust because they expect a proxy to have set them. A client's own are dropped.
//!
//! CGI, WSGI and PHP servers map all punctuation in a name to `_`, so `X_Real_IP` counts as `X-Real-IP`.

use http::{HeaderMap, HeaderName, HeaderValue};

/// Claims about the client's address, scheme, host or original target, and `Proxy`, which becomes `HTTP_PROXY`.
const NAMES: &[&str] = &[
    "cf-connecting-ip",
    "cf-connecting-ipv6",
    "cf-pseudo-ipv4",
    "cf-visitor",
    "client-ip",
    "cloudfront-forwarded-proto",
    "cloudfront-viewer-address",
    "fastly-client-ip",
    "fastly-ssl",
    "fly-client-ip",
    "forwarded",
    "forwarded-for",
    "forwarded-for-ip",
    "front-end-https",
    "proxy",
    "proxy-client-ip",
    "remote-addr",
    "true-client-ip",
    "wl-proxy-client-ip",
    "x-appengine-user-ip",
    "x-arr-ssl",
    "x-azure-clientip",
    "x-client-ip",
    "x-cluster-client-ip",
    "x-envoy-external-address",
    "x-envoy-internal",
    "x-envoy-original-path",
    "x-forwarded",
    "x-forwarded-by",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-host",
    "x-original-for",
    "x-original-forwarded-for",
    "x-original-forwarded-host",
    "x-original-host",
    "x-original-proto",
    "x-originating-ip",
    "x-proxyuser-ip",
    "x-real-ip",
    "x-real-port",
    "x-remote-addr",
    "x-remote-ip",
    "x-rewrite-url",
    "x-scheme",
    "x-true-client-ip",
    "x-url-scheme",
];

/// Prefixes of further claims, mostly about the user or a client certificate. A pod with a contract may be the proxy
/// that makes them.
const OUTSIDE_PREFIXES: &[&str] = &[
    "ssl-client-",
    "x-auth-request-",
    "x-client-cert",
    "x-forwarded-",
    "x-original-method",
    "x-original-ur",
    "x-ssl-",
];

/// Claims from which an authentication server may take the request that it is asked about.
const TARGET: &[&str] = &[
    "forwarded",
    "x-auth-request-redirect",
    "x-envoy-original-path",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-path",
    "x-forwarded-prefix",
    "x-forwarded-server",
    "x-forwarded-uri",
    "x-forwarded-url",
    "x-host",
    "x-original-host",
    "x-original-method",
    "x-original-uri",
    "x-original-url",
    "x-rewrite-url",
];
/// Claims about the scheme and port of a request.
const TRANSPORT: &[&str] = &[
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-forwarded-scheme",
    "x-forwarded-ssl",
    "x-scheme",
];

/// Headers that frame a message. Only their other spellings are dropped.
const FRAMING: &[&str] = &["content-length", "transfer-encoding"];

/// For each length, a bit for the first letter of each of [`NAMES`]. It spares most headers the search.
const INITIALS: [u32; 32] = {
    let (mut initials, mut at) = ([0; 32], 0);
    while at < NAMES.len() {
        initials[NAMES[at].len()] |= initial(NAMES[at]);
        at += 1;
    }
    initials
};

const fn initial(name: &str) -> u32 {
    match name.as_bytes() {
        [first, ..] => 1 << (*first % 32),
        [] => 0,
    }
}

fn canonical(name: &str) -> impl Iterator<Item = u8> {
    name.bytes()
        .map(|byte| if byte.is_ascii_alphanumeric() { byte } else { b'-' })
}

/// Returns whether a backend may read two lowercase names as one.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    one.len() == other.len() && canonical(one).eq(canonical(other))
}

fn is_claim(name: &str, is_outside: bool) -> bool {
    let has_prefix = |prefix: &&str| name.get(..prefix.len()).is_some_and(|start| is_same(start, prefix));
    let may_be_known = INITIALS
        .get(name.len())
        .is_some_and(|initials| initials & initial(name) != 0);
    may_be_known && NAMES.iter().any(|known| is_same(name, known))
        || FRAMING.iter().any(|known| is_same(name, known) && name != *known)
        || is_outside && OUTSIDE_PREFIXES.iter().any(has_prefix)
}

fn remove_where(headers: &mut HeaderMap, is_removed: impl Fn(&str) -> bool) {
    let names: Vec<HeaderName> = headers
        .keys()
        .filter(|name| is_removed(name.as_str()))
        .cloned()
        .collect();
    for name in names {
        headers.remove(name);
    }
}

/// Removes the claims from a request's headers or trailers. `is_outside` is false for the calls of a contract.
pub(crate) fn remove(headers: &mut HeaderMap, is_outside: bool) {
    remove_where(headers, |name| is_claim(name, is_outside));
}

/// Removes the claims that a trusted proxy does not make, but may pass on from its client: `Proxy` and other spellings.
pub(crate) fn remove_unvouched(headers: &mut HeaderMap) {
    remove_where(headers, |name| {
        name == "proxy" || is_claim(name, true) && !canonical(name).eq(name.bytes())
    });
}

/// Removes the claims about a request's host, path and method.
pub(crate) fn remove_target(headers: &mut HeaderMap) {
    remove_where(headers, |name| TARGET.contains(&name));
}

/// Gives each claim about a request's host, path and method its true value, or removes it if there is none.
pub(crate) fn correct_target(headers: &mut HeaderMap, value_of: impl Fn(&str, &HeaderValue) -> Option<HeaderValue>) {
    for &name in TARGET {
        if let Some(value) = headers.remove(name).and_then(|claimed| value_of(name, &claimed)) {
            headers.insert(name, value);
        }
    }
}

/// Removes the claims about the client's address, user and certificate.
pub(crate) fn remove_identity(headers: &mut HeaderMap) {
    remove_where(headers, |name| {
        name == "forwarded" || is_claim(name, true) && !TARGET.contains(&name) && !TRANSPORT.contains(&name)
    });
}

/// Removes a header in all spellings.
pub(crate) fn remove_spellings(headers: &mut HeaderMap, of: &HeaderName) {
    remove_where(headers, |name| is_same(name, of.as_str()));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ordinary_headers_pass_and_a_pod_may_name_the_user() {
        for name in [
            "content-length",
            "proxy-authorization",
            "x_api_key",
            "x-request-id",
            "x-hostname",
        ] {
            assert!(!is_claim(name, true), "{name}");
        }
        assert!(is_claim("content_length", false));
        assert_eq!(
            [true, false].map(|is_outside| is_claim("x-forwarded-user", is_outside)),
            [true, false]
        );
    }

    proptest! {
        #[test]
        fn claims_are_removed_in_any_spelling(name in prop::sample::select(NAMES), separator in "[-_.~!]") {
            let spelled: HeaderName = name.replace('-', &separator).to_uppercase().parse().unwrap();
            let mut headers = HeaderMap::from_iter([(spelled, 1.into()), (http::header::AGE, 1.into())]);
            remove(&mut headers, false);
            prop_assert_eq!(Vec::from_iter(headers.keys()), [http::header::AGE]);
        }
    }
}
