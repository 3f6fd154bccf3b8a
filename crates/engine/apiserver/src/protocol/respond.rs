//! Objects to responses: JSON or YAML, plain or as a table or as metadata only, with warnings.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use serde_json::Value;

use crate::protocol::body::{Body, full};
use crate::protocol::negotiate::{Media, Output};
use crate::protocol::status::Status;

/// Warnings of one response, at most so many bytes (upstream's bound).
pub const WARNING_BYTES_MAX: usize = 4 * 1024;

/// A response of encoded bytes.
pub fn bytes(code: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(body));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Encodes a value as negotiated, as text where it has no protobuf form.
fn encode(value: &Value, output: &Output) -> Bytes {
    match output.media {
        Media::Yaml => engenho_yaml::encode(value).into(),
        Media::Json if output.pretty => {
            // Values in memory have text keys and finite numbers: writing them cannot fail.
            let mut text = serde_json::to_vec_pretty(value).unwrap_or_default();
            text.push(b'\n');
            text.into()
        }
        Media::Json | Media::Protobuf => {
            let mut text = serde_json::to_vec(value).unwrap_or_default();
            text.push(b'\n');
            text.into()
        }
    }
}

/// A response of one value.
pub fn value(code: StatusCode, value: &Value, output: &Output) -> Response<Body> {
    let mut media = output.media;
    if media == Media::Protobuf {
        match engenho_protobuf::encode(value) {
            Ok(encoded) => return bytes(code, media.content_type(), encoded),
            // Clients go by the content type of what they get: the answer is not lost.
            Err(error) => {
                tracing::warn!(%error, "answering in JSON what has no protobuf form");
                media = Media::Json;
            }
        }
    }
    bytes(code, media.content_type(), encode(value, output))
}

/// Appends `Warning` headers, in upstream's form `299 - "text"`.
pub fn add_warnings(headers: &mut HeaderMap, warnings: &[String]) {
    let mut bytes = 0;
    let mut seen: Vec<&str> = Vec::new();
    for warning in warnings {
        if seen.contains(&warning.as_str()) {
            continue;
        }
        seen.push(warning);
        bytes += warning.len();
        if bytes > WARNING_BYTES_MAX {
            break;
        }
        add_warning(headers, "-", warning);
    }
}

/// Appends one `Warning` header from `agent`.
pub fn add_warning(headers: &mut HeaderMap, agent: &str, text: &str) {
    let mut quoted = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            c if c.is_control() => quoted.push(' '),
            c => quoted.push(c),
        }
    }
    if let Ok(value) = HeaderValue::from_bytes(format!("299 {agent} \"{quoted}\"").as_bytes()) {
        headers.append(header::WARNING, value);
    }
}

/// A plain-text answer.
pub(crate) fn text(code: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    bytes(code, "text/plain; charset=utf-8", text)
}

/// A Status in the encoding the client reads.
pub(crate) fn error(status: &Status, media: Media) -> Response<Body> {
    match media {
        Media::Json => status.clone().into_response(),
        Media::Yaml => {
            let text = engenho_yaml::encode(&status.to_value());
            status.response_with(text.into(), Media::Yaml.content_type())
        }
        Media::Protobuf => match engenho_protobuf::encode(&status.to_value()) {
            Ok(bytes) => status.response_with(bytes.into(), media.content_type()),
            Err(_) => status.clone().into_response(),
        },
    }
}

/// A text that is no Status, as upstream's filters answer.
pub(crate) fn text_error(code: StatusCode, message: &str) -> Response<Body> {
    let mut response = text(code, format!("{message}\n"));
    response
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
