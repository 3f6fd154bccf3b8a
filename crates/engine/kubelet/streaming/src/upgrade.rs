//! SPDY and WebSocket upgrade handshake and subprotocol negotiation. Pure.

use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

const SPDY: &str = "SPDY/3.1";
/// SPDY negotiation headers: the protocols that the client offers, and those that the server accepts.
const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const ACCEPTED_PROTOCOLS: HeaderName = HeaderName::from_static("x-accepted-stream-protocol-versions");
/// Remote command protocols over SPDY, newest first. Before v4 errors are plain text; before v3 there is no terminal
/// resize.
const COMMANDS: [(&str, Version); 4] = [
    ("v4.channel.k8s.io", Version::new(true, true)),
    ("v3.channel.k8s.io", Version::new(false, true)),
    ("v2.channel.k8s.io", Version::new(false, false)),
    ("channel.k8s.io", Version::new(false, false)),
];
const PORTS: &str = "portforward.k8s.io";
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
/// Remote command subprotocols over WebSocket.
const COMMAND_CHANNELS: [(&str, Channels); 6] = [
    ("v5.channel.k8s.io", Channels::new(false, true, true)),
    ("v4.channel.k8s.io", Channels::new(false, true, false)),
    ("v4.base64.channel.k8s.io", Channels::new(true, true, false)),
    ("channel.k8s.io", Channels::new(false, false, false)),
    ("base64.channel.k8s.io", Channels::new(true, false, false)),
    ("", Channels::new(false, false, false)),
];
/// Port-forward subprotocols over WebSocket.
const PORT_CHANNELS: [(&str, Channels); 3] = [
    ("v4.channel.k8s.io", Channels::new(false, true, false)),
    ("v4.base64.channel.k8s.io", Channels::new(true, true, false)),
    ("", Channels::new(false, true, false)),
];
/// Maximum number of ports per request. The base64 subprotocol encodes each channel number as one character.
const PORTS_MAX: usize = 32;

/// Features of a remote command protocol version over SPDY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version {
    /// True if the exit status is a JSON `Status`, which includes the exit code.
    pub has_status: bool,
    /// True if there is a terminal resize stream.
    pub has_sizes: bool,
}

impl Version {
    const fn new(has_status: bool, has_sizes: bool) -> Self {
        Self { has_status, has_sizes }
    }
}

/// Features of a WebSocket channel subprotocol. The first byte of each message is its channel number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Channels {
    /// True if messages are text: a digit followed by base64 data.
    pub are_text: bool,
    /// True if the exit status is a JSON `Status`.
    pub has_status: bool,
    /// True if the client can half-close a channel (v5).
    pub can_close: bool,
}

impl Channels {
    const fn new(are_text: bool, has_status: bool, can_close: bool) -> Self {
        Self {
            are_text,
            has_status,
            can_close,
        }
    }
}

/// Negotiated protocol of an exec or attach session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandProtocol {
    Spdy(Version),
    WebSocket(Channels),
}

/// Negotiated protocol of a port-forward session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PortForwardProtocol {
    Spdy,
    /// SPDY tunnelled in WebSocket messages.
    Tunnel,
    /// Two channels for each of these ports.
    WebSocket(Channels, Vec<u16>),
}

/// A rejected upgrade request, with upstream's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct UpgradeError {
    /// HTTP status code.
    pub status: StatusCode,
    /// Response body.
    pub message: String,
    /// Protocols that the server accepts.
    accepted: Vec<&'static str>,
}

impl UpgradeError {
    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self {
            status: StatusCode::BAD_REQUEST,
            message: message.into(),
            accepted: Vec::new(),
        }
    }

    /// Converts the error to an HTTP response.
    pub fn into_response(self) -> Response<String> {
        let mut response = Response::new(self.message);
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );
        for protocol in self.accepted {
            headers.append(ACCEPTED_PROTOCOLS, HeaderValue::from_static(protocol));
        }
        response
    }
}

/// Negotiates the protocol of an exec or attach request.
pub(crate) fn command(headers: &HeaderMap) -> Result<(CommandProtocol, Response<()>), UpgradeError> {
    if is_websocket(headers) {
        let (channels, response) = websocket(headers, &COMMAND_CHANNELS)?;
        return Ok((CommandProtocol::WebSocket(channels), response));
    }
    let (version, response) = spdy(headers, &COMMANDS)?;
    Ok((CommandProtocol::Spdy(version), response))
}

/// Negotiates the protocol of a port-forward request.
pub(crate) fn ports(headers: &HeaderMap, query: &str) -> Result<(PortForwardProtocol, Response<()>), UpgradeError> {
    if !is_websocket(headers) {
        let ((), response) = spdy(headers, &[(PORTS, ())])?;
        return Ok((PortForwardProtocol::Spdy, response));
    }
    if listed(headers, &header::SEC_WEBSOCKET_PROTOCOL).any(|protocol| protocol == TUNNEL) {
        let ((), response) = websocket(headers, &[(TUNNEL, ())])?;
        return Ok((PortForwardProtocol::Tunnel, response));
    }
    let wanted = wanted_ports(query)?;
    let (channels, response) = websocket(headers, &PORT_CHANNELS)?;
    Ok((PortForwardProtocol::WebSocket(channels, wanted), response))
}

/// Parses a port number.
///
/// # Errors
/// The text is not a valid port. The message is upstream's.
pub(crate) fn port(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(0) => Err(format!("port {text:?} must be > 0")),
        Ok(port) => Ok(port),
        Err(error) => Err(format!("unable to parse {text:?} as a port: {error}")),
    }
}

fn wanted_ports(query: &str) -> Result<Vec<u16>, UpgradeError> {
    let mut wanted = Vec::new();
    for (_, value) in form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == "port") {
        if value.is_empty() {
            return Err(UpgradeError::bad_request("query parameter \"port\" cannot be empty"));
        }
        for text in value.split(',') {
            wanted.push(port(text).map_err(UpgradeError::bad_request)?);
        }
    }
    match wanted.len() {
        0 => Err(UpgradeError::bad_request("query parameter \"port\" is required")),
        1..=PORTS_MAX => Ok(wanted),
        count => {
            let message = format!("too many ports in one request: {count} (maximum {PORTS_MAX})");
            Err(UpgradeError::bad_request(message))
        }
    }
}

/// Returns all comma-separated values of a header, across all of its lines.
fn listed<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> {
    let lines = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    lines
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|value| !value.is_empty())
}

fn wants(headers: &HeaderMap, protocol: &str) -> bool {
    let connection = listed(headers, &header::CONNECTION).any(|value| value.eq_ignore_ascii_case("upgrade"));
    connection && listed(headers, &header::UPGRADE).any(|value| value.eq_ignore_ascii_case(protocol))
}

fn is_websocket(headers: &HeaderMap) -> bool {
    wants(headers, "websocket")
}

/// Returns the first offered protocol that the server supports.
fn choose<T: Copy>(offered: &[&str], known: &[(&'static str, T)]) -> Option<(&'static str, T)> {
    let find = |offer: &&str| known.iter().find(|(name, _)| name == offer).copied();
    offered.iter().find_map(find)
}

fn switching(protocol: &'static str) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(protocol));
    response
}

fn spdy<T: Copy>(headers: &HeaderMap, known: &[(&'static str, T)]) -> Result<(T, Response<()>), UpgradeError> {
    if !headers.contains_key(header::UPGRADE) {
        return Err(UpgradeError::bad_request("Upgrade request required"));
    }
    let offered: Vec<&str> = listed(headers, &STREAM_PROTOCOL).collect();
    if offered.is_empty() {
        return Err(UpgradeError::bad_request(
            "unable to upgrade: X-Stream-Protocol-Version is required",
        ));
    }
    let Some((protocol, chosen)) = choose(&offered, known) else {
        let accepted: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        let message = format!(
            "unable to upgrade: unable to negotiate protocol: client supports [{}], server accepts [{}]",
            offered.join(" "),
            accepted.join(" ")
        );
        return Err(UpgradeError {
            status: StatusCode::FORBIDDEN,
            message,
            accepted,
        });
    };
    if !wants(headers, SPDY) {
        return Err(UpgradeError::bad_request(
            "unable to upgrade: missing upgrade headers in request",
        ));
    }
    let mut response = switching(SPDY);
    let headers = response.headers_mut();
    headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(protocol));
    Ok((chosen, response))
}

fn websocket<T: Copy>(headers: &HeaderMap, known: &[(&'static str, T)]) -> Result<(T, Response<()>), UpgradeError> {
    let version = headers.get(header::SEC_WEBSOCKET_VERSION);
    if version.is_none_or(|version| version != "13") {
        return Err(UpgradeError::bad_request(
            "unable to upgrade: Sec-WebSocket-Version must be 13",
        ));
    }
    let key = headers.get(header::SEC_WEBSOCKET_KEY);
    let key = key.ok_or_else(|| UpgradeError::bad_request("unable to upgrade: Sec-WebSocket-Key is required"))?;
    let mut offered: Vec<&str> = listed(headers, &header::SEC_WEBSOCKET_PROTOCOL).collect();
    if offered.is_empty() {
        offered.push("");
    }
    let Some((protocol, chosen)) = choose(&offered, known) else {
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        let message = format!(
            "requested protocol(s) are not supported: [{}]; supports [{}]",
            offered.join(" "),
            names.join(" ")
        );
        return Err(UpgradeError {
            status: StatusCode::FORBIDDEN,
            message,
            accepted: Vec::new(),
        });
    };
    let mut response = switching("websocket");
    let headers = response.headers_mut();
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes()));
    let accept = accept.map_err(|_| UpgradeError::bad_request("unable to upgrade: Sec-WebSocket-Key is malformed"))?;
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    if !protocol.is_empty() {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
    }
    Ok((chosen, response))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pairs = pairs.iter().map(|(name, value)| {
            let value = HeaderValue::from_str(value).expect("a value");
            (HeaderName::from_static(name), value)
        });
        pairs.collect()
    }

    fn over_spdy(protocols: &str) -> HeaderMap {
        headers(&[
            ("connection", "Upgrade"),
            ("upgrade", "SPDY/3.1"),
            ("x-stream-protocol-version", protocols),
        ])
    }

    fn over_websocket(protocols: &str) -> HeaderMap {
        headers(&[
            ("connection", "keep-alive, upgrade"),
            ("upgrade", "WebSocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ("sec-websocket-protocol", protocols),
        ])
    }

    #[test]
    fn negotiation_follows_the_clients_preference() {
        let (offer, response) = command(&over_spdy("v9.channel.k8s.io, v4.channel.k8s.io,v3.channel.k8s.io")).unwrap();
        assert_eq!(offer, CommandProtocol::Spdy(Version::new(true, true)));
        assert_eq!(response.status(), 101);
        assert_eq!(response.headers()["x-stream-protocol-version"], "v4.channel.k8s.io");
        let (offer, response) = command(&over_websocket("v5.channel.k8s.io, v4.channel.k8s.io")).unwrap();
        assert_eq!(offer, CommandProtocol::WebSocket(Channels::new(false, true, true)));
        let headers = response.headers();
        assert_eq!(headers["sec-websocket-protocol"], "v5.channel.k8s.io");
        // The example of RFC 6455, 1.3.
        assert_eq!(headers["sec-websocket-accept"], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        let (offer, response) = command(&over_websocket("")).unwrap();
        assert_eq!(offer, CommandProtocol::WebSocket(Channels::new(false, false, false)));
        assert!(!response.headers().contains_key("sec-websocket-protocol"));
    }

    #[test]
    fn unsupported_protocol_is_rejected_with_the_accepted_list() {
        let refused = |headers: HeaderMap| {
            let refusal = command(&headers).unwrap_err();
            (refusal.status.as_u16(), refusal.message)
        };
        assert_eq!(refused(HeaderMap::new()), (400, "Upgrade request required".to_owned()));
        let nothing = headers(&[("connection", "Upgrade"), ("upgrade", "SPDY/3.1")]);
        assert_eq!(refused(nothing).0, 400);
        let (status, message) = refused(over_spdy("v9"));
        assert_eq!(status, 403);
        assert!(message.ends_with(
            "client supports [v9], server accepts [v4.channel.k8s.io v3.channel.k8s.io v2.channel.k8s.io channel.k8s.io]"
        ));
        let response = command(&over_spdy("v9")).unwrap_err().into_response();
        let accepted = response.headers().get_all("x-accepted-stream-protocol-versions");
        assert_eq!(accepted.iter().count(), 4);
        assert_eq!(refused(over_websocket("v9")).0, 403);
    }

    #[test]
    fn websocket_channels_require_port_parameters() {
        let wanted = |headers: &HeaderMap, query: &str| {
            let found = ports(headers, query);
            found.map(|(offer, _)| offer).map_err(|refusal| refusal.message)
        };
        assert_eq!(
            wanted(&over_spdy("portforward.k8s.io"), ""),
            Ok(PortForwardProtocol::Spdy)
        );
        assert_eq!(wanted(&over_websocket(TUNNEL), ""), Ok(PortForwardProtocol::Tunnel));
        let channels = over_websocket("v4.channel.k8s.io");
        let expected = PortForwardProtocol::WebSocket(Channels::new(false, true, false), vec![80, 81, 82]);
        assert_eq!(wanted(&channels, "port=80,81&port=82"), Ok(expected));
        for (query, message) in [
            ("", "query parameter \"port\" is required"),
            ("port=", "query parameter \"port\" cannot be empty"),
            ("port=0", "port \"0\" must be > 0"),
        ] {
            assert_eq!(wanted(&channels, query), Err(message.to_owned()));
        }
        assert!(wanted(&channels, "port=70000").is_err());
        let many: String = (1..=33).map(|port| format!("port={port}&")).collect();
        assert!(wanted(&channels, &many).is_err());
    }
}
