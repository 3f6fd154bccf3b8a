//! Client of admission and conversion webhooks, configured by a `clientConfig`. Errors have client-go's messages, which
//! Kubernetes users search for.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apimachinery::json::text;
use http::{Request, StatusCode, header};
use serde_json::Value;

use super::services::{self, ServiceRef};
use super::{Call, Destination, Egress, OutboundError, Roots, Tls, call};
use crate::base::base64;

/// Upstream's `User-Agent` for webhook calls.
const USER_AGENT: &str = "kube-apiserver-admission";
/// Default port of a webhook.
const PORT: u16 = 443;

/// The `url` or `service` of a `clientConfig`.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Address {
    /// `origin` is the scheme, host and port as configured; `host` and `port` are dialled.
    Url {
        origin: String,
        host: String,
        port: u16,
    },
    Service {
        namespace: String,
        name: String,
        port: u16,
    },
    /// An invalid configuration, with its error message.
    Unusable(String),
}

/// Client of one webhook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WebhookClient {
    address: Address,
    /// The normalised URL path.
    path: String,
    roots: Roots,
}

impl WebhookClient {
    /// Parses a `clientConfig`. An invalid one is reported when the webhook is called.
    pub(crate) fn new(config: &Value) -> Self {
        let roots = match text(&config["caBundle"]) {
            "" => Roots::System,
            encoded => Roots::Bundle(base64::decode_standard(encoded).unwrap_or_default().into()),
        };
        let service = &config["service"];
        if service.is_object() {
            let port = service["port"].as_u64().and_then(|port| u16::try_from(port).ok());
            return Self {
                address: Address::Service {
                    namespace: text(&service["namespace"]).to_owned(),
                    name: text(&service["name"]).to_owned(),
                    port: port.filter(|port| *port != 0).unwrap_or(PORT),
                },
                path: clean(text(&service["path"])),
                roots,
            };
        }
        let (address, path) = match text(&config["url"]) {
            "" => {
                let reason = "webhook configuration must have either service or URL";
                (Address::Unusable(reason.to_owned()), String::new())
            }
            url => match url.parse::<http::Uri>() {
                Ok(uri) if uri.host().is_some() => {
                    let host = uri.host().unwrap_or_default();
                    let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
                    let authority = uri.authority().map_or("", |authority| authority.as_str());
                    let address = Address::Url {
                        origin: format!("{}://{authority}", uri.scheme_str().unwrap_or("https")),
                        host: host.to_owned(),
                        port: uri.port_u16().unwrap_or(PORT),
                    };
                    (address, uri.path().to_owned())
                }
                Ok(_) => (Address::Unusable("Unparsable URL: no host".to_owned()), String::new()),
                Err(error) => (Address::Unusable(format!("Unparsable URL: {error}")), String::new()),
            },
        };
        Self {
            address,
            path: clean(&path),
            roots,
        }
    }

    /// Returns the namespace and name of the webhook's Service, if it has one.
    pub(crate) fn service(&self) -> Option<(&str, &str)> {
        match &self.address {
            Address::Service { namespace, name, .. } => Some((namespace, name)),
            Address::Url { .. } | Address::Unusable(_) => None,
        }
    }

    /// Returns the scheme, host and port, for the `Host` header and error messages.
    fn origin(&self) -> String {
        match &self.address {
            Address::Url { origin, .. } => origin.clone(),
            Address::Service { namespace, name, port } => format!("https://{name}.{namespace}.svc:{port}"),
            Address::Unusable(_) => String::new(),
        }
    }

    fn destination(&self, egress: &Egress<'_>) -> Result<Destination, String> {
        let tls = |server_name: String| {
            Some(Arc::new(Tls {
                roots: self.roots.clone(),
                server_name,
                client: None,
            }))
        };
        match &self.address {
            Address::Url { host, port, .. } => Ok(Destination {
                host: host.clone(),
                port: *port,
                tls: tls(host.clone()),
                node: None,
            }),
            Address::Service { namespace, name, port } => {
                let of = ServiceRef {
                    namespace,
                    name,
                    port: *port,
                };
                let found = services::resolve(egress.storage, egress.catalog, egress.entropy, &of);
                let (host, port) = found.map_err(|status| status.message)?;
                Ok(Destination {
                    host,
                    port,
                    tls: tls(of.server_name()),
                    node: None,
                })
            }
            Address::Unusable(reason) => Err(reason.clone()),
        }
    }

    /// Posts a review and returns the JSON response.
    ///
    /// # Errors
    /// client-go's message for the failure.
    pub(crate) async fn post(
        &self,
        egress: &Egress<'_>,
        review: &Value,
        timeout: Duration,
        response_bytes_max: usize,
    ) -> Result<Value, String> {
        if let Address::Unusable(reason) = &self.address {
            return Err(reason.clone());
        }
        let seconds = timeout.as_millis().div_ceil(1000);
        let path = format!("{}?timeout={seconds}s", self.path);
        let failed = |error: &dyn std::fmt::Display| format!("Post \"{}{path}\": {error}", self.origin());
        if timeout.is_zero() {
            return Err(failed(&OutboundError::Deadline));
        }
        let Some(outbound) = egress.outbound else {
            return Err(failed(&OutboundError::Disabled));
        };
        let to = self.destination(egress).map_err(|error| failed(&error))?;
        let host = self.origin();
        let host = host.split_once("://").map_or("", |(_, host)| host);
        let request = Request::post(&path)
            .header(header::HOST, host)
            .header(header::ACCEPT, "application/json, */*")
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::USER_AGENT, USER_AGENT)
            .body(Bytes::from(review.to_string()))
            .map_err(|error| failed(&error))?;
        let outgoing = Call {
            to: &to,
            request,
            timeout,
            response_bytes_max,
        };
        let response = call(outbound, outgoing).await.map_err(|error| failed(&error))?;
        let kind = response.headers().get(header::CONTENT_TYPE);
        let kind = kind.and_then(|value| value.to_str().ok()).unwrap_or_default();
        read(response.status(), kind, response.body())
    }
}

/// Normalises a path like Go's `path.Join("/", path)`.
pub(crate) fn clean(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Decodes a webhook's response. As upstream, the body is read as JSON regardless of its `Content-Type`.
pub(crate) fn read(code: StatusCode, content_type: &str, body: &Bytes) -> Result<Value, String> {
    let media = content_type
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    if !code.is_success() || code.as_u16() > 206 {
        let found = serde_json::from_slice::<Value>(body).ok();
        if let Some(status) = found.filter(|found| found["kind"] == "Status" && found["status"] == "Failure") {
            return Err(text(&status["message"]).to_owned());
        }
        let is_text = media.is_empty() || media.starts_with("text/");
        let message = String::from_utf8_lossy(body);
        return Err(refusal(code.as_u16(), if is_text { message.trim() } else { "unknown" }));
    }
    if body.is_empty() {
        let shown = if content_type.is_empty() {
            "application/json"
        } else {
            content_type
        };
        return Err(format!(
            "0-length response with status code: {} and content type: {shown}",
            code.as_u16()
        ));
    }
    let response: Value = serde_json::from_slice(body).map_err(|error| {
        let why = match body.iter().find(|byte| !byte.is_ascii_whitespace()) {
            Some(byte) if !b"{[\"-0123456789tfn".contains(byte) => {
                format!(
                    "invalid character {:?} looking for beginning of value",
                    char::from(*byte)
                )
            }
            _ => error.to_string(),
        };
        format!("couldn't get version/kind; json parse error: {why}")
    })?;
    if response["kind"] == "Status" && response["apiVersion"] == "v1" {
        return Err(text(&response["message"]).to_owned());
    }
    Ok(response)
}

/// Returns client-go's message for an error response that is not a Status.
fn refusal(code: u16, message: &str) -> String {
    match code {
        400 => "the server rejected our request for an unknown reason".to_owned(),
        401 => "the server has asked for the client to provide credentials".to_owned(),
        403 | 415 => message.to_owned(),
        404 => "the server could not find the requested resource".to_owned(),
        405 => "the server does not allow this method on the requested resource".to_owned(),
        406 if matches!(message, "" | "unknown") => {
            "the server was unable to respond with a content type that the client supports".to_owned()
        }
        406 => message.to_owned(),
        409 => "the server reported a conflict".to_owned(),
        422 => "the server rejected our request due to an error in our request".to_owned(),
        429 => "the server has received too many requests and has asked us to try again later".to_owned(),
        503 => "the server is currently unable to handle the request".to_owned(),
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
                .to_owned()
        }
        500.. => format!("an error on the server ({message:?}) has prevented the request from succeeding"),
        _ => format!("the server responded with the status code {code} but did not return more information"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn client_config_is_parsed_to_origin_and_path() {
        let url = WebhookClient::new(&json!({"url": "https://127.0.0.1:8443/a/../b//c/", "caBundle": "YQ=="}));
        assert_eq!(
            (url.origin().as_str(), url.path.as_str()),
            ("https://127.0.0.1:8443", "/b/c")
        );
        assert_eq!(url.roots, Roots::Bundle(Bytes::from_static(b"a")));
        let bare = WebhookClient::new(&json!({"url": "https://hook.example"}));
        assert_eq!(
            (bare.origin().as_str(), bare.path.as_str()),
            ("https://hook.example", "/")
        );
        let service = WebhookClient::new(&json!({"service": {"namespace": "n", "name": "s", "path": "x"}}));
        assert_eq!(
            (service.origin().as_str(), service.path.as_str()),
            ("https://s.n.svc:443", "/x")
        );
        assert!(matches!(WebhookClient::new(&json!({})).address, Address::Unusable(_)));
    }

    #[test]
    fn invalid_responses_have_client_go_messages() {
        let read = |code: u16, kind: &str, body: &'static str| {
            super::read(
                StatusCode::from_u16(code).expect("a code"),
                kind,
                &Bytes::from_static(body.as_bytes()),
            )
        };
        for kind in ["application/json", "text/plain; charset=utf-8", "application/yaml", ""] {
            assert_eq!(read(200, kind, "{\"a\":1}"), Ok(json!({"a": 1})), "{kind}");
        }
        let cases = [
            (
                500,
                "text/plain",
                " broken\n",
                "an error on the server (\"broken\") has prevented the request from succeeding",
            ),
            (
                502,
                "application/json",
                "x",
                "an error on the server (\"unknown\") has prevented the request from succeeding",
            ),
            (
                404,
                "text/plain",
                "no",
                "the server could not find the requested resource",
            ),
            (
                302,
                "",
                "",
                "the server responded with the status code 302 but did not return more information",
            ),
            (
                500,
                "application/json",
                "{\"kind\":\"Status\",\"status\":\"Failure\",\"message\":\"m\"}",
                "m",
            ),
            (
                200,
                "text/html",
                "<",
                "couldn't get version/kind; json parse error: invalid character '<' looking for beginning of value",
            ),
            (
                200,
                "",
                "",
                "0-length response with status code: 200 and content type: application/json",
            ),
            (
                200,
                "",
                "<",
                "couldn't get version/kind; json parse error: invalid character '<' looking for beginning of value",
            ),
        ];
        for (code, kind, body, wanted) in cases {
            assert_eq!(read(code, kind, body), Err(wanted.to_owned()));
        }
    }
}
