//! Encoding of responses as JSON, YAML, protobuf or plain text, and `Warning` headers.

use bytes::Bytes;
use engenho_features::KubernetesVersion;
use engenho_protobuf::Codec;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use serde_json::Value;

use crate::protocol::body::{Body, full};
use crate::protocol::negotiate::{Media, Output};
use crate::protocol::status::Status;

/// Maximum total size of a response's warnings (upstream's limit).
pub(crate) const WARNING_BYTES_MAX: usize = 4 * 1024;

/// Builds a response from encoded bytes.
pub(crate) fn bytes(code: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(body));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Encodes a value as JSON or YAML. Protobuf falls back to JSON.
fn encode(value: &Value, output: &Output) -> Bytes {
    match output.media {
        Media::Yaml => engenho_yaml::encode(value).into(),
        Media::Json if output.pretty => {
            // Serialising a `Value` cannot fail: its keys are strings and its numbers finite.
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

/// Builds a response from a value, in the negotiated media type.
pub(crate) fn value(code: StatusCode, value: &Value, output: &Output, codec: Codec) -> Response<Body> {
    let mut media = output.media;
    if media == Media::Protobuf {
        match codec.encode(value) {
            Ok(encoded) => return bytes(code, media.content_type(), encoded),
            // Clients decode by the response's `Content-Type`, so they can still read it.
            Err(error) => {
                tracing::warn!(%error, "failed to encode response as protobuf; falling back to JSON");
                media = Media::Json;
            }
        }
    }
    bytes(code, media.content_type(), encode(value, output))
}

/// Appends `Warning` headers, in upstream's form `299 - "text"`.
pub(crate) fn add_warnings(headers: &mut HeaderMap, warnings: &[String]) {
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
pub(crate) fn add_warning(headers: &mut HeaderMap, agent: &str, text: &str) {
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

/// Builds a plain-text response.
pub(crate) fn text(code: StatusCode, text: impl Into<Bytes>) -> Response<Body> {
    bytes(code, "text/plain; charset=utf-8", text)
}

/// Builds an error response from a Status, in the given media type.
pub(crate) fn error(status: &Status, media: Media) -> Response<Body> {
    match media {
        Media::Json => status.clone().into_response(),
        Media::Yaml => {
            let text = engenho_yaml::encode(&status.to_value());
            status.response_with(text.into(), Media::Yaml.content_type())
        }
        // An error has the same encoding in all Kubernetes versions.
        Media::Protobuf => match Codec::for_version(KubernetesVersion::DEFAULT).encode(&status.to_value()) {
            Ok(bytes) => status.response_with(bytes.into(), media.content_type()),
            Err(_) => status.clone().into_response(),
        },
    }
}

/// Builds a plain-text error response, as upstream's filters send instead of a Status.
pub(crate) fn text_error(code: StatusCode, message: &str) -> Response<Body> {
    let mut response = text(code, format!("{message}\n"));
    response
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
