//! Which protocol a client and this server have in common, and how the request is answered. Pure.

use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

const SPDY: &str = "SPDY/3.1";
/// Versions of the streams in SPDY: what the client speaks, what the server accepts.
const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const ACCEPTED_PROTOCOLS: HeaderName = HeaderName::from_static("x-accepted-stream-protocol-versions");
/// Streams of commands in SPDY, the newest first. Before the fourth version a failure is told as text; before the third
/// there are no sizes of terminals.
const COMMANDS: [(&str, Version); 4] = [
    ("v4.channel.k8s.io", Version::new(true, true)),
    ("v3.channel.k8s.io", Version::new(false, true)),
    ("v2.channel.k8s.io", Version::new(false, false)),
    ("channel.k8s.io", Version::new(false, false)),
];
const PORTS: &str = "portforward.k8s.io";
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
/// Channels of commands in WebSockets.
const COMMAND_CHANNELS: [(&str, Channels); 6] = [
    ("v5.channel.k8s.io", Channels::new(false, true, true)),
    ("v4.channel.k8s.io", Channels::new(false, true, false)),
    ("v4.base64.channel.k8s.io", Channels::new(true, true, false)),
    ("channel.k8s.io", Channels::new(false, false, false)),
    ("base64.channel.k8s.io", Channels::new(true, false, false)),
    ("", Channels::new(false, false, false)),
];
/// Channels of ports in WebSockets.
const PORT_CHANNELS: [(&str, Channels); 3] = [
    ("v4.channel.k8s.io", Channels::new(false, true, false)),
    ("v4.base64.channel.k8s.io", Channels::new(true, true, false)),
    ("", Channels::new(false, true, false)),
];
/// Most ports of one request: the numbers of their channels have to be characters, too.
const PORTS_MAX: usize = 32;

/// What streams of commands in SPDY are like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version {
    /// Whether the end is told as a `Status` in JSON, which has the exit code.
    pub has_status: bool,
    /// Whether there is a stream of sizes of the terminal.
    pub has_sizes: bool,
}

impl Version {
    const fn new(has_status: bool, has_sizes: bool) -> Self {
        Self { has_status, has_sizes }
    }
}

/// What messages in a WebSocket are like. The first byte of each is the number of its channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Channels {
    /// Whether they are text: a digit, and the data in base64.
    pub are_text: bool,
    /// Whether the end of a command is told as a `Status` in JSON.
    pub has_status: bool,
    /// Whether the client says when it closes a channel.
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

/// The protocol of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForCommand {
    Spdy(Version),
    WebSocket(Channels),
}

/// The protocol of ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ForPorts {
    Spdy,
    /// SPDY in the messages of a WebSocket.
    Tunnel,
    /// Two channels for each of these ports.
    WebSocket(Channels, Vec<u16>),
}

/// Why a request is refused, in upstream's words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The code of the answer.
    pub status: StatusCode,
    /// Its text.
    pub message: String,
    /// Protocols that would be accepted.
    accepted: Vec<&'static str>,
}

impl Refusal {
    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self {
            status: StatusCode::BAD_REQUEST,
            message: message.into(),
            accepted: Vec::new(),
        }
    }

    /// The answer, with the message as its body.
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

/// What the client of a command and this server have in common.
pub(crate) fn command(headers: &HeaderMap) -> Result<(ForCommand, Response<()>), Refusal> {
    if is_websocket(headers) {
        let (channels, response) = websocket(headers, &COMMAND_CHANNELS)?;
        return Ok((ForCommand::WebSocket(channels), response));
    }
    let (version, response) = spdy(headers, &COMMANDS)?;
    Ok((ForCommand::Spdy(version), response))
}

/// What the client of ports and this server have in common.
pub(crate) fn ports(headers: &HeaderMap, query: &str) -> Result<(ForPorts, Response<()>), Refusal> {
    if !is_websocket(headers) {
        let ((), response) = spdy(headers, &[(PORTS, ())])?;
        return Ok((ForPorts::Spdy, response));
    }
    if listed(headers, &header::SEC_WEBSOCKET_PROTOCOL).any(|protocol| protocol == TUNNEL) {
        let ((), response) = websocket(headers, &[(TUNNEL, ())])?;
        return Ok((ForPorts::Tunnel, response));
    }
    let wanted = wanted_ports(query)?;
    let (channels, response) = websocket(headers, &PORT_CHANNELS)?;
    Ok((ForPorts::WebSocket(channels, wanted), response))
}

/// A port as clients write it.
///
/// # Errors
/// It is none; upstream's words.
pub(crate) fn port(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(0) => Err(format!("port {text:?} must be > 0")),
        Ok(port) => Ok(port),
        Err(error) => Err(format!("unable to parse {text:?} as a port: {error}")),
    }
}

fn wanted_ports(query: &str) -> Result<Vec<u16>, Refusal> {
    let mut wanted = Vec::new();
    for (_, value) in form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == "port") {
        if value.is_empty() {
            return Err(Refusal::bad_request("query parameter \"port\" cannot be empty"));
        }
        for text in value.split(',') {
            wanted.push(port(text).map_err(Refusal::bad_request)?);
        }
    }
    match wanted.len() {
        0 => Err(Refusal::bad_request("query parameter \"port\" is required")),
        1..=PORTS_MAX => Ok(wanted),
        count => {
            let message = format!("{count} ports are too many for one request, which may have {PORTS_MAX}");
            Err(Refusal::bad_request(message))
        }
    }
}

/// All values of a header, which may be in one line or several.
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

/// What the client prefers of what is known here.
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

fn spdy<T: Copy>(headers: &HeaderMap, known: &[(&'static str, T)]) -> Result<(T, Response<()>), Refusal> {
    if !headers.contains_key(header::UPGRADE) {
        return Err(Refusal::bad_request("Upgrade request required"));
    }
    let offered: Vec<&str> = listed(headers, &STREAM_PROTOCOL).collect();
    if offered.is_empty() {
        return Err(Refusal::bad_request(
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
        return Err(Refusal {
            status: StatusCode::FORBIDDEN,
            message,
            accepted,
        });
    };
    if !wants(headers, SPDY) {
        return Err(Refusal::bad_request(
            "unable to upgrade: missing upgrade headers in request",
        ));
    }
    let mut response = switching(SPDY);
    let headers = response.headers_mut();
    headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(protocol));
    Ok((chosen, response))
}

fn websocket<T: Copy>(headers: &HeaderMap, known: &[(&'static str, T)]) -> Result<(T, Response<()>), Refusal> {
    let version = headers.get(header::SEC_WEBSOCKET_VERSION);
    if version.is_none_or(|version| version != "13") {
        return Err(Refusal::bad_request(
            "unable to upgrade: the version of WebSockets must be 13",
        ));
    }
    let key = headers.get(header::SEC_WEBSOCKET_KEY);
    let key = key.ok_or_else(|| Refusal::bad_request("unable to upgrade: Sec-WebSocket-Key is required"))?;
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
        return Err(Refusal {
            status: StatusCode::FORBIDDEN,
            message,
            accepted: Vec::new(),
        });
    };
    let mut response = switching("websocket");
    let headers = response.headers_mut();
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes()));
    let accept = accept.map_err(|_| Refusal::bad_request("unable to upgrade: Sec-WebSocket-Key is malformed"))?;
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
    fn the_client_has_the_first_word() {
        let (offer, response) = command(&over_spdy("v9.channel.k8s.io, v4.channel.k8s.io,v3.channel.k8s.io")).unwrap();
        assert_eq!(offer, ForCommand::Spdy(Version::new(true, true)));
        assert_eq!(response.status(), 101);
        assert_eq!(response.headers()["x-stream-protocol-version"], "v4.channel.k8s.io");
        let (offer, response) = command(&over_websocket("v5.channel.k8s.io, v4.channel.k8s.io")).unwrap();
        assert_eq!(offer, ForCommand::WebSocket(Channels::new(false, true, true)));
        let headers = response.headers();
        assert_eq!(headers["sec-websocket-protocol"], "v5.channel.k8s.io");
        // The example of RFC 6455, 1.3.
        assert_eq!(headers["sec-websocket-accept"], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        let (offer, response) = command(&over_websocket("")).unwrap();
        assert_eq!(offer, ForCommand::WebSocket(Channels::new(false, false, false)));
        assert!(!response.headers().contains_key("sec-websocket-protocol"));
    }

    #[test]
    fn strangers_are_told_what_is_spoken() {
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
    fn ports_are_named_where_channels_need_them() {
        let wanted = |headers: &HeaderMap, query: &str| {
            let found = ports(headers, query);
            found.map(|(offer, _)| offer).map_err(|refusal| refusal.message)
        };
        assert_eq!(wanted(&over_spdy("portforward.k8s.io"), ""), Ok(ForPorts::Spdy));
        assert_eq!(wanted(&over_websocket(TUNNEL), ""), Ok(ForPorts::Tunnel));
        let channels = over_websocket("v4.channel.k8s.io");
        let expected = ForPorts::WebSocket(Channels::new(false, true, false), vec![80, 81, 82]);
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
