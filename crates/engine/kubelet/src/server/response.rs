//! HTTP responses and errors of the kubelet API.

use std::io;

use bytes::Bytes;
use engenho_cri::RuntimeError;
use engenho_streaming::UpgradeError;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use serde::Serialize;

/// A response body, buffered or streamed.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    /// A status code and upstream's message.
    #[error("{1}")]
    Plain(StatusCode, String),
    /// The upgrade to a streaming protocol was rejected.
    #[error(transparent)]
    Upgrade(#[from] UpgradeError),
}

impl RequestError {
    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::Plain(StatusCode::NOT_FOUND, message.into())
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::Plain(StatusCode::BAD_REQUEST, message.into())
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::Plain(StatusCode::INTERNAL_SERVER_ERROR, message.into())
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        match self {
            Self::Plain(status, message) => text(status, message),
            Self::Upgrade(rejection) => rejection.into_response().map(full),
        }
    }
}

impl From<RuntimeError> for RequestError {
    fn from(error: RuntimeError) -> Self {
        Self::internal(error.to_string())
    }
}

pub(super) fn full(content: impl Into<Bytes>) -> Body {
    Full::new(content.into()).map_err(|never| match never {}).boxed_unsync()
}

pub(super) fn text(status: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(text));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, TEXT);
    response
}

/// Returns a JSON response.
pub(super) fn json(object: &impl Serialize) -> Result<Response<Body>, RequestError> {
    let written = serde_json::to_vec(object).map_err(|error| RequestError::internal(error.to_string()))?;
    Ok(encoded_json(written))
}

/// Returns a response with JSON that is already encoded.
pub(super) fn encoded_json(written: Vec<u8>) -> Response<Body> {
    let mut response = Response::new(full(written));
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}
