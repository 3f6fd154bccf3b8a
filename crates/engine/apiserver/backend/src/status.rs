//! Constructors of `meta/v1` Status, the error that clients see, with upstream's reasons and messages.

use std::collections::BTreeSet;
use std::fmt;

use http::{HeaderValue, Response, StatusCode, header};
use revoada_core::consensus::{ProposeError, ReadError};
use serde_json::{Map, Value, json};

use crate::body::{Body, full};

/// Maximum size of a request body (upstream's limit).
pub const BODY_BYTES_MAX: usize = 3 << 20;

/// Group and plural name of a resource, as error messages show it (`deployments.apps`, `pods`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupResource<'a> {
    /// API group, empty for the core group.
    pub group: &'a str,
    /// Plural name, or a kind where upstream puts one.
    pub resource: &'a str,
}

impl fmt::Display for GroupResource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.resource)?;
        if self.group.is_empty() {
            Ok(())
        } else {
            write!(f, ".{}", self.group)
        }
    }
}

/// One cause in `details.causes`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cause {
    /// Machine-readable reason, may be empty.
    pub reason: String,
    /// Human-readable message.
    pub message: String,
    /// Path of the field that caused the error, may be empty.
    pub field: String,
}

/// `details` of a status.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Details {
    /// Name of the object.
    pub name: String,
    /// API group.
    pub group: String,
    /// Resource (or kind, for validation errors).
    pub kind: String,
    /// Uid of the object.
    pub uid: String,
    /// Causes.
    pub causes: Vec<Cause>,
    /// `retryAfterSeconds`; 0 omits it.
    pub retry_after_s: u32,
}

/// A `meta/v1` Status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// HTTP status code.
    pub code: u16,
    /// Machine-readable reason, may be empty.
    pub reason: String,
    /// Human-readable message.
    pub message: String,
    /// Details; `None` leaves the field out.
    pub details: Option<Box<Details>>,
    /// `metadata.continue`: a token that continues an expired list.
    pub continue_token: String,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}

pub use engenho_validation::FieldError;

/// Maximum number and total size of the field errors in one Status. Each appears several times in the response.
const ERRORS_MAX: usize = 1000;
const ERRORS_BYTES_MAX: usize = 1 << 20;

/// Truncates a list of field errors to these limits.
fn truncated(errors: &[FieldError]) -> &[FieldError] {
    let mut bytes = 0;
    let count = errors.iter().take(ERRORS_MAX).take_while(|error| {
        let more = bytes < ERRORS_BYTES_MAX;
        bytes += error.field.len() + error.message.len();
        more
    });
    &errors[..count.count()]
}

/// Rejects a `Content-Length` above [`BODY_BYTES_MAX`].
pub fn check_length(bytes: u64) -> Result<(), Status> {
    if bytes > BODY_BYTES_MAX as u64 {
        Err(Status::too_large())
    } else {
        Ok(())
    }
}

impl Status {
    fn plain(code: u16, reason: &str, message: impl Into<String>) -> Self {
        Self {
            code,
            reason: reason.into(),
            message: message.into(),
            details: None,
            continue_token: String::new(),
        }
    }

    fn about(code: u16, reason: &str, gr: GroupResource<'_>, name: &str, message: String) -> Self {
        let details = Details {
            name: name.into(),
            group: gr.group.into(),
            kind: gr.resource.into(),
            ..Details::default()
        };
        Self {
            details: Some(Box::new(details)),
            ..Self::plain(code, reason, message)
        }
    }

    fn with_empty_details(mut self) -> Self {
        self.details = Some(Box::default());
        self
    }

    /// Sets `retryAfterSeconds` and the `Retry-After` header.
    pub fn retry_after(mut self, seconds: u32) -> Self {
        self.details.get_or_insert_default().retry_after_s = seconds;
        self
    }

    /// Sets `details.causes`.
    pub fn with_causes(mut self, causes: Vec<Cause>) -> Self {
        self.details.get_or_insert_default().causes = causes;
        self
    }

    /// 400 BadRequest.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::plain(400, "BadRequest", message)
    }

    /// 401 Unauthorized.
    pub fn unauthorized() -> Self {
        Self::plain(401, "Unauthorized", "Unauthorized")
    }

    /// 403 Forbidden for a resource. `message` follows `is forbidden: `.
    pub fn forbidden(gr: GroupResource<'_>, name: &str, message: &str) -> Self {
        let text = if name.is_empty() {
            format!("{gr} is forbidden: {message}")
        } else {
            format!("{gr} {name:?} is forbidden: {message}")
        };
        Self::about(403, "Forbidden", gr, name, text)
    }

    /// 403 Forbidden for a non-resource URL.
    pub fn forbidden_path(user: &str, verb: &str, path: &str, reason: &str) -> Self {
        let mut message = format!("forbidden: User {user:?} cannot {verb} path {path:?}");
        if !reason.is_empty() {
            message.push_str(&format!(": {reason}"));
        }
        Self::plain(403, "Forbidden", message).with_empty_details()
    }

    /// 404 NotFound for an object.
    pub fn not_found(gr: GroupResource<'_>, name: &str) -> Self {
        Self::about(404, "NotFound", gr, name, format!("{gr} {name:?} not found"))
    }

    /// 404 NotFound for an unknown path or resource.
    pub fn no_such_resource() -> Self {
        Self::plain(404, "NotFound", "the server could not find the requested resource").with_empty_details()
    }

    /// 405 MethodNotAllowed.
    pub fn method_not_allowed() -> Self {
        Self::plain(
            405,
            "MethodNotAllowed",
            "the server does not allow this method on the requested resource",
        )
        .with_empty_details()
    }

    /// 405 MethodNotAllowed for a verb that a custom resource does not support.
    pub fn method_not_supported(gr: GroupResource<'_>, verb: &str) -> Self {
        let message = format!("{verb} is not supported on resources of kind \"{gr}\"");
        Self::about(405, "MethodNotAllowed", gr, "", message)
    }

    /// 406 NotAcceptable that lists the `accepted` media types.
    pub fn not_acceptable(accepted: &str) -> Self {
        let message = format!("406: Not Acceptable\n\nAvailable representations: {accepted}");
        Self::plain(406, "NotAcceptable", message).with_empty_details()
    }

    /// 406 NotAcceptable with a custom message.
    pub fn not_acceptable_text(message: impl Into<String>) -> Self {
        Self::plain(406, "NotAcceptable", message)
    }

    /// 409 AlreadyExists.
    pub fn already_exists(gr: GroupResource<'_>, name: &str) -> Self {
        Self::about(409, "AlreadyExists", gr, name, format!("{gr} {name:?} already exists"))
    }

    /// 409 AlreadyExists for a name from `generateName`.
    pub fn generated_name_exists(gr: GroupResource<'_>, name: &str) -> Self {
        let message =
            format!("{gr} {name:?} already exists, the server was not able to generate a unique name for the object");
        Self::about(409, "AlreadyExists", gr, name, message).retry_after(1)
    }

    /// 409 Conflict. `message` follows the object's name.
    pub fn conflict(gr: GroupResource<'_>, name: &str, message: &str) -> Self {
        Self::about(
            409,
            "Conflict",
            gr,
            name,
            format!("Operation cannot be fulfilled on {gr} {name:?}: {message}"),
        )
    }

    /// 409 Conflict for an outdated resourceVersion.
    pub fn modified(gr: GroupResource<'_>, name: &str) -> Self {
        let message = "the object has been modified; please apply your changes to the latest version and try again";
        Self::conflict(gr, name, message)
    }

    /// 409 Conflict of a server-side apply, with one cause per conflicting field.
    pub fn apply_conflict(message: String, causes: Vec<Cause>) -> Self {
        Self::plain(409, "Conflict", message).with_causes(causes)
    }

    /// 410 Expired: the resourceVersion is compacted.
    pub fn expired(message: impl Into<String>) -> Self {
        Self::plain(410, "Expired", message)
    }

    /// 410 Expired for a continue token. `token` continues the list at the latest revision.
    pub fn expired_continue(token: &str) -> Self {
        let message = "The provided continue parameter is too old to display a consistent list result. You can start a new list without the continue parameter, or use the continue token in this response to retrieve the remainder of the results. Continuing with the provided token results in an inconsistent list - objects that were created, modified, or deleted between the time the first chunk was returned and now may show up in the list.";
        Self {
            continue_token: token.into(),
            ..Self::expired(message)
        }
    }

    /// 410 Expired for a watch that starts at a compacted resourceVersion.
    pub fn too_old(requested: u64, oldest: u64) -> Self {
        Self::expired(format!("too old resource version: {requested} ({oldest})"))
    }

    /// 413 RequestEntityTooLarge for a request body.
    pub fn too_large() -> Self {
        Self::plain(
            413,
            "RequestEntityTooLarge",
            format!("Request entity too large: limit is {BODY_BYTES_MAX}"),
        )
    }

    /// 413 RequestEntityTooLarge for an object that exceeds the size limit of one write.
    pub fn entry_too_large(message: &str) -> Self {
        Self::plain(413, "RequestEntityTooLarge", message)
    }

    /// 415 UnsupportedMediaType.
    pub fn unsupported_media_type(accepted: &str) -> Self {
        let message =
            format!("the body of the request was in an unknown format - accepted media types include: {accepted}");
        Self::plain(415, "UnsupportedMediaType", message)
    }

    /// 422 Invalid for an object of the given group and kind.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> Self {
        let gk = GroupResource { group, resource: kind };
        let errors = truncated(errors);
        // Duplicate errors stay separate causes, but appear once in the message.
        let mut seen = BTreeSet::new();
        let mut texts: Vec<String> = errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect();
        texts.retain(|text| seen.insert(text.clone()));
        let list = if texts.len() == 1 {
            texts[0].clone()
        } else {
            format!("[{}]", texts.join(", "))
        };
        let causes = errors
            .iter()
            .map(|e| Cause {
                reason: e.reason.into(),
                message: e.message.clone(),
                field: e.field.clone(),
            })
            .collect();
        Self::about(422, "Invalid", gk, name, format!("{gk} {name:?} is invalid: {list}")).with_causes(causes)
    }

    /// 422 Invalid for a request that cannot be processed, such as a JSON patch that does not apply.
    pub fn unprocessable(message: &str) -> Self {
        let text = format!("the server rejected our request due to an error in our request: {message}");
        Self::plain(422, "Invalid", text).with_empty_details()
    }

    /// 507 InsufficientStorage: the store is over its quota of `quota` bytes.
    pub fn store_full(quota: u64) -> Self {
        let mebibytes = quota >> 20;
        let text = format!("the store is over its quota of {mebibytes}Mi: delete objects, or raise --store-quota");
        Self::plain(507, "InsufficientStorage", text)
    }

    /// 429 TooManyRequests: too many requests are in flight.
    pub fn too_many_requests() -> Self {
        Self::plain(429, "TooManyRequests", "Too many requests, please try again later.").retry_after(1)
    }

    /// 429 TooManyRequests for an eviction that would violate a PodDisruptionBudget.
    pub fn eviction_refused(text: &str, retry_after_s: u32) -> Self {
        let cause = Cause {
            reason: "DisruptionBudget".into(),
            message: text.into(),
            ..Cause::default()
        };
        Self::plain(
            429,
            "TooManyRequests",
            "Cannot evict pod as it would violate the pod's disruption budget.",
        )
        .with_causes(vec![cause])
        .retry_after(retry_after_s)
    }

    /// 500 InternalError, like upstream's `NewInternalError`.
    pub fn internal(message: impl fmt::Display) -> Self {
        let message = message.to_string();
        let cause = Cause {
            message: message.clone(),
            ..Cause::default()
        };
        Self::plain(500, "InternalError", format!("Internal error occurred: {message}")).with_causes(vec![cause])
    }

    /// 500 without a reason, which upstream returns for untyped errors.
    pub fn untyped(message: impl Into<String>) -> Self {
        Self::plain(500, "", message)
    }

    /// 503 ServiceUnavailable for a transient failure, with `Retry-After`.
    pub fn unavailable(message: &str) -> Self {
        Self::plain(503, "ServiceUnavailable", message).retry_after(1)
    }

    /// 503 ServiceUnavailable for an unreachable backend, without `Retry-After`.
    pub fn service_unavailable(message: &str) -> Self {
        Self::plain(503, "ServiceUnavailable", message)
    }

    /// 503 ServiceUnavailable for a cluster without quorum. Its causes have the reason `VoterMissing`.
    pub fn no_quorum(reason: &str, missing: &[String]) -> Self {
        let names = if missing.is_empty() {
            "unknown".to_owned()
        } else {
            missing.join(", ")
        };
        let message = format!(
            "the cluster has no quorum: {reason}; missing voters: {names}. Until a majority of the voters is available, only reads with resourceVersion=0 are served, from the last known state"
        );
        let cause = |name: &String| Cause {
            reason: "VoterMissing".into(),
            message: format!("voter {name} is unreachable"),
            field: name.clone(),
        };
        let mut causes = Vec::from_iter(missing.iter().map(cause));
        if causes.is_empty() {
            causes.push(Cause {
                reason: "VoterMissing".into(),
                message: "the missing voters are unknown".to_owned(),
                ..Cause::default()
            });
        }
        Self::plain(503, "ServiceUnavailable", message)
            .with_causes(causes)
            .retry_after(1)
    }

    /// 504 Timeout for a write whose outcome is unknown. It has no `Retry-After`, because clients would repeat the
    /// write blindly.
    pub fn outcome_unknown(message: &str) -> Self {
        let message = message.trim_start_matches("the outcome of the write is unknown: ");
        let message = format!("the outcome of the request is unknown: {message}; read the object before trying again");
        Self::plain(504, "Timeout", message).with_empty_details()
    }

    /// 504 Timeout, like upstream's `NewTimeoutError`: the request was not executed in time.
    pub fn timeout(message: &str) -> Self {
        Self::plain(504, "Timeout", format!("Timeout: {message}")).retry_after(1)
    }

    /// 504 Timeout of the timeout filter. It has no `Retry-After`, because the request may have been executed.
    pub fn allotted_timeout() -> Self {
        let message = "Timeout: request did not complete within the allotted timeout";
        Self::plain(504, "Timeout", message).with_empty_details()
    }

    /// 504 Timeout for a read at a resourceVersion that the replica has not reached.
    pub fn too_large_revision(requested: u64, current: u64) -> Self {
        let message = format!("Timeout: Too large resource version: {requested}, current: {current}");
        let cause = Cause {
            reason: "ResourceVersionTooLarge".into(),
            message: "Too large resource version".into(),
            ..Cause::default()
        };
        Self::plain(504, "Timeout", message)
            .with_causes(vec![cause])
            .retry_after(1)
    }

    /// Converts the error of a Raft proposal. `name` returns a voter's display name.
    pub fn propose(error: &ProposeError, name: impl Fn(&revoada_core::MemberId) -> String) -> Self {
        match error {
            ProposeError::NoQuorum { missing, voters } => {
                let names: Vec<String> = missing.iter().map(name).collect();
                Self::no_quorum(&format!("{} of {voters} voters are unreachable", names.len()), &names)
            }
            ProposeError::Unknown { .. } => Self::outcome_unknown(&error.to_string()),
            ProposeError::TooLarge { .. } => Self::plain(413, "RequestEntityTooLarge", error.to_string()),
            ProposeError::Fenced { .. } | ProposeError::Halted { .. } => Self::unavailable(&error.to_string()),
        }
    }

    /// Converts the error of a linearizable read.
    pub fn read(error: &ReadError, name: impl Fn(&revoada_core::MemberId) -> String) -> Self {
        match error {
            ReadError::NoQuorum { missing, voters } => {
                let names: Vec<String> = missing.iter().map(name).collect();
                Self::no_quorum(&format!("{} of {voters} voters are unreachable", names.len()), &names)
            }
            ReadError::Timeout { .. } => Self::unavailable(&error.to_string()),
        }
    }

    /// Returns the Status as JSON.
    pub fn to_value(&self) -> Value {
        let mut out = Map::new();
        out.insert("kind".into(), "Status".into());
        out.insert("apiVersion".into(), "v1".into());
        let meta = if self.continue_token.is_empty() {
            json!({})
        } else {
            json!({"continue": self.continue_token})
        };
        out.insert("metadata".into(), meta);
        out.insert("status".into(), "Failure".into());
        let mut put = |key: &str, text: &str| {
            if !text.is_empty() {
                out.insert(key.into(), text.into());
            }
        };
        put("message", &self.message);
        put("reason", &self.reason);
        if let Some(details) = &self.details {
            out.insert("details".into(), details.to_value());
        }
        out.insert("code".into(), self.code.into());
        Value::Object(out)
    }

    /// Builds the JSON response, with `Retry-After` if the details have a delay.
    pub fn into_response(self) -> Response<Body> {
        let value = self.to_value();
        // Upstream's field order, which puts the kind first in raw responses.
        let order = [
            "kind",
            "apiVersion",
            "metadata",
            "status",
            "message",
            "reason",
            "details",
            "code",
        ];
        let members = order
            .iter()
            .filter_map(|field| Some(format!("\"{field}\":{}", value.get(field)?)));
        let text = format!("{{{}}}\n", members.collect::<Vec<_>>().join(","));
        self.response_with(text.into(), "application/json")
    }

    /// Builds the response from an already encoded body.
    pub fn response_with(&self, body: bytes::Bytes, content_type: &'static str) -> Response<Body> {
        let mut response = Response::new(full(body));
        *response.status_mut() = StatusCode::from_u16(self.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
        if let Some(seconds) = self.details.as_ref().map(|d| d.retry_after_s).filter(|s| *s > 0) {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

impl Details {
    /// Returns the details as JSON.
    pub fn to_value(&self) -> Value {
        let mut out = Map::new();
        for (key, text) in [
            ("name", &self.name),
            ("group", &self.group),
            ("kind", &self.kind),
            ("uid", &self.uid),
        ] {
            if !text.is_empty() {
                out.insert(key.into(), text.as_str().into());
            }
        }
        if !self.causes.is_empty() {
            let causes = self.causes.iter().map(|c| {
                let mut cause = Map::new();
                for (key, text) in [("reason", &c.reason), ("message", &c.message), ("field", &c.field)] {
                    if !text.is_empty() {
                        cause.insert(key.into(), text.as_str().into());
                    }
                }
                Value::Object(cause)
            });
            out.insert("causes".into(), causes.collect());
        }
        if self.retry_after_s > 0 {
            out.insert("retryAfterSeconds".into(), self.retry_after_s.into());
        }
        Value::Object(out)
    }
}

/// Returns the `Success` Status of a completed deletion.
pub fn success(details: &Details) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details.to_value()})
}
