//! Responses that the gateway makes itself.

use std::borrow::Cow;

use http::header::CONTENT_TYPE;
use http::{HeaderName, HeaderValue, Response, StatusCode};

use super::body::Download;

/// A response that needs no backend, such as a redirect.
pub(crate) struct Reply {
    status: StatusCode,
    text: Cow<'static, str>,
    header: Option<Box<(HeaderName, HeaderValue)>>,
}

impl Reply {
    pub(crate) fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self {
            status,
            text: text.into(),
            header: None,
        }
    }

    pub(crate) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.header = Some(Box::new((name, value)));
        self
    }

    /// Returns the text if the status is an error.
    pub(crate) fn error(&self) -> Option<&str> {
        (self.status.as_u16() >= 400).then_some(&*self.text)
    }

    /// A gRPC client gets an error as a gRPC status.
    pub(crate) fn into_response(self, is_grpc: bool) -> Response<Download> {
        let (status, is_error) = (self.status, self.error().is_some());
        let mut response = Response::new(Download::default());
        if is_error && is_grpc {
            // UNIMPLEMENTED, DEADLINE_EXCEEDED, PERMISSION_DENIED, UNAUTHENTICATED or UNAVAILABLE.
            let code = [(404, 12), (504, 4), (403, 7), (401, 16)]
                .into_iter()
                .find(|(of, _)| status == *of)
                .map_or(14, |(_, code)| code);
            let headers = response.headers_mut();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            headers.insert("grpc-status", code.into());
            headers
                .extend(HeaderValue::from_str(&self.text).map(|text| (HeaderName::from_static("grpc-message"), text)));
        } else {
            *response.status_mut() = status;
            if !self.text.is_empty() {
                *response.body_mut() = Download::text(format!("{}{}", self.text, if is_error { "\n" } else { "" }));
                response
                    .headers_mut()
                    .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
            }
        }
        response.headers_mut().extend(self.header.map(|header| *header));
        response
    }
}

/// The failure of a request.
pub(crate) struct Refusal {
    pub reply: Reply,
    /// Details for the access log, which clients must not see.
    pub cause: Option<String>,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, text: &'static str) -> Self {
        Self {
            reply: Reply::new(status, text),
            cause: None,
        }
    }

    pub(crate) fn too_large() -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "the request's body is too large")
    }

    pub(crate) fn misdirected() -> Self {
        Self::new(
            StatusCode::MISDIRECTED_REQUEST,
            "this host needs a connection of its own",
        )
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.reply.status
    }

    pub(crate) fn because(mut self, error: &dyn std::error::Error) -> Self {
        let causes = std::iter::successors(Some(error), |error| error.source());
        self.cause = Some(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "));
        self
    }
}
