//! Errors of API requests and watches.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{self as meta, StatusDetails};

use crate::client::BoxError;

/// The result of an API request.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed request or watch.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The API server refused the request.
    #[error("ApiError: {0}")]
    Api(Box<Status>),
    /// The request or its response did not get through.
    #[error(transparent)]
    Transport(BoxError),
    /// The response is not what was asked for.
    #[error("Error deserializing response: {0}")]
    Decode(serde_json::Error),
    /// The object has no JSON form.
    #[error("failed to encode the request body: {0}")]
    Encode(serde_json::Error),
    /// A name or a path cannot be part of a request.
    #[error("Failed to build request: {0}")]
    Request(String),
    /// A body or a watch event exceeds its limit.
    #[error("the response is larger than {bytes_max} bytes")]
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// The replica that answered may be behind.
    #[error("the list is a stale read")]
    Stale,
    /// The server broke the watch protocol.
    #[error("watch stream failed: {0}")]
    Watch(&'static str),
    /// A watched object exists, but was skipped.
    #[error("failed to decode {key}: {cause}")]
    Undecodable {
        /// The object.
        key: crate::typed::Key,
        /// The decoder's error.
        cause: serde_json::Error,
    },
}

impl Error {
    /// Returns the API server's answer, if it refused the request.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Self::Api(status) => Some(status),
            _ => None,
        }
    }

    /// Returns the HTTP status, if the API server refused the request.
    pub fn code(&self) -> Option<u16> {
        self.status().map(|status| status.code)
    }

    /// Returns whether the status is 404.
    pub fn is_not_found(&self) -> bool {
        self.code() == Some(404)
    }

    /// Returns whether the status is 409: a failed precondition, or a name that exists.
    pub fn is_conflict(&self) -> bool {
        self.code() == Some(409)
    }
}

/// The API server's reason for a refusal.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Status {
    /// HTTP status.
    pub code: u16,
    /// Reason, such as `NotFound`. Empty if the response was not a `Status`.
    pub reason: String,
    /// Text for people.
    pub message: String,
    /// The object and the causes.
    pub details: Option<StatusDetails>,
}

impl Status {
    /// Returns whether one of the causes is about this field, such as `metadata.uid`.
    pub fn concerns(&self, field: &str) -> bool {
        let mut causes = self.details.iter().flat_map(|details| details.causes.iter().flatten());
        causes.any(|cause| cause.field.as_deref() == Some(field))
    }

    /// Reads a failed response. An aggregated API server or a proxy may answer with any text, which becomes the message.
    pub fn from_response(code: u16, body: &[u8]) -> Self {
        let status = serde_json::from_slice(body).unwrap_or_else(|_| meta::Status {
            message: Some(String::from_utf8_lossy(body).trim().to_owned()),
            ..meta::Status::default()
        });
        Self {
            code,
            reason: status.reason.unwrap_or_default(),
            message: status.message.unwrap_or_default(),
            details: status.details,
        }
    }

    /// Reads the object of a watch's `ERROR` event.
    pub(crate) fn from_event(object: &[u8]) -> Self {
        let status = serde_json::from_slice::<meta::Status>(object).ok();
        let code = status.and_then(|status| u16::try_from(status.code?).ok());
        Self::from_response(code.unwrap_or(500), object)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason.as_str() {
            "" => write!(f, "{}: status {}", self.message, self.code),
            reason => write!(f, "{}: {reason}", self.message),
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Api(Box::new(status))
    }
}
