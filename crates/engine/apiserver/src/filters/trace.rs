//! Tracing filter: the `request` span, which can be exported over OTLP.
//!
//! The span ends when the response headers are ready, so it does not cover the stream of a watch. It never holds
//! credentials, query strings or bodies. A disabled span costs no allocation.

use http::StatusCode;
use tracing::Span;
use tracing::field::Empty;

use crate::authorizer::Identity;
use crate::protocol::request::RequestInfo;

/// Creates the span of a request. Its fields are recorded as they become known.
pub(super) fn span() -> Span {
    tracing::debug_span!(
        target: "engenho::trace",
        "request",
        verb = Empty,
        resource = Empty,
        subresource = Empty,
        namespace = Empty,
        name = Empty,
        path = Empty,
        user = Empty,
        code = Empty
    )
}

/// Records the verb and the requested object, or the path of a non-resource request.
pub(super) fn record_request(span: &Span, info: &RequestInfo) {
    if span.is_disabled() {
        return;
    }
    let path = if info.resource_request { "" } else { info.path.as_str() };
    for (field, value) in [
        ("verb", info.verb.as_str()),
        ("resource", info.resource.as_str()),
        ("subresource", info.subresource.as_str()),
        ("namespace", info.namespace.as_str()),
        ("name", info.name.as_str()),
        ("path", path),
    ] {
        if !value.is_empty() {
            span.record(field, value);
        }
    }
}

/// Records the authenticated user, before impersonation.
pub(super) fn record_user(span: &Span, user: &Identity) {
    span.record("user", user.user.as_str());
}

/// Records the response's status code.
pub(super) fn record_response(span: &Span, code: StatusCode) {
    // OpenTelemetry has no unsigned attributes, and would export one as a string.
    span.record("code", i64::from(code.as_u16()));
}
