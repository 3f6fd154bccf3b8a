//! Watches and pod logs over WebSocket. Logs have the subprotocols `binary.k8s.io` and `base64.binary.k8s.io`.

use std::time::Duration;

use bytes::Bytes;
use foundation::task;
use futures_util::{Sink, SinkExt as _, StreamExt as _};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_util::sync::CancellationToken;

use crate::base::base64;
use crate::outbound::reverse_proxy::is_upgrade;
use crate::protocol::body::{self, Body};
use crate::protocol::negotiate::Media;
use crate::protocol::status::Status;

const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";
/// Maximum number of log bytes in one message.
const MESSAGE_BYTES_MAX: usize = 32 * 1024;
/// Maximum size of a client's message. Clients have nothing to send, and their messages are dropped.
const INCOMING_BYTES_MAX: usize = 64 * 1024;
/// Time for the client to acknowledge the close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The mapping of a response body to messages.
#[derive(Clone, Copy)]
enum Framing {
    Log,
    Base64Log,
    /// Each frame of the body is one watch event and one message.
    Events(Media),
}

/// A client's valid opening handshake (RFC 6455, section 4.2.1).
pub(super) struct Handshake {
    accept_key: String,
    /// The chosen subprotocol; `None` if the client offered none.
    protocol: Option<HeaderValue>,
    framing: Framing,
    upgrade: OnUpgrade,
}

impl Handshake {
    /// Takes the handshake out of a log request; `None` if it is not a WebSocket request.
    pub(crate) fn for_log(request: &mut Request<Body>) -> Result<Option<Self>, Status> {
        Self::read(request, |offered| {
            match offered.iter().copied().find(|name| [BINARY, BASE64].contains(name)) {
                Some(BASE64) => Ok((Some(BASE64), Framing::Base64Log)),
                None if !offered.is_empty() => Err(Status::bad_request(format!(
                    "requested protocol(s) are not supported: [{}]; supports [{BINARY} {BASE64}]",
                    offered.join(" ")
                ))),
                protocol => Ok((protocol, Framing::Log)),
            }
        })
    }

    /// Like [`Self::for_log`], for a watch. Its subprotocol has no meaning, but browsers need it echoed.
    pub(crate) fn for_watch(request: &mut Request<Body>, media: Media) -> Result<Option<Self>, Status> {
        Self::read(request, |offered| {
            Ok((offered.first().copied(), Framing::Events(media)))
        })
    }

    fn read(
        request: &mut Request<Body>,
        choose: impl for<'a> FnOnce(&[&'a str]) -> Result<(Option<&'a str>, Framing), Status>,
    ) -> Result<Option<Self>, Status> {
        let headers = request.headers();
        let target = headers.get(header::UPGRADE).map(HeaderValue::as_bytes);
        if !is_upgrade(headers) || !target.is_some_and(|target| target.eq_ignore_ascii_case(b"websocket")) {
            return Ok(None);
        }
        let is_version_13 = headers
            .get(header::SEC_WEBSOCKET_VERSION)
            .is_some_and(|version| version == "13");
        let key = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_version_13);
        let key = key.ok_or_else(|| {
            Status::bad_request("a WebSocket request needs Sec-WebSocket-Key and Sec-WebSocket-Version 13")
        })?;
        let accept_key = derive_accept_key(key.as_bytes());
        let offered = headers
            .get_all(header::SEC_WEBSOCKET_PROTOCOL)
            .iter()
            .filter_map(|value| value.to_str().ok());
        let offered: Vec<&str> = offered
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .collect();
        let (protocol, framing) = choose(&offered)?;
        let protocol = protocol.and_then(|name| HeaderValue::from_str(name).ok());
        let upgrade = request.extensions_mut().remove::<OnUpgrade>();
        let upgrade = upgrade.ok_or_else(|| Status::bad_request("the connection cannot be upgraded"))?;
        Ok(Some(Self {
            accept_key,
            protocol,
            framing,
            upgrade,
        }))
    }

    /// Returns the 101 response, and sends `source` until it ends, the client leaves or the server drains.
    pub(crate) fn accept(self, source: Body, drain: CancellationToken) -> Response<Body> {
        let mut response = Response::new(body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        if let Ok(key) = HeaderValue::from_str(&self.accept_key) {
            headers.insert(header::SEC_WEBSOCKET_ACCEPT, key);
        }
        if let Some(protocol) = self.protocol {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        task::isolated("API WebSocket", async move {
            tokio::select! {
                () = serve(self.upgrade, source, self.framing) => {}
                () = drain.cancelled() => {}
            }
        })
        .spawn();
        response
    }
}

async fn serve(upgrade: OnUpgrade, source: Body, framing: Framing) {
    let Ok(upgraded) = upgrade.await else { return };
    let config = WebSocketConfig::default()
        .read_buffer_size(4096)
        .max_message_size(Some(INCOMING_BYTES_MAX))
        .max_frame_size(Some(INCOMING_BYTES_MAX));
    let socket = WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
    let (mut sink, mut incoming) = socket.split();
    // Reading responds to pings and notices a client that leaves while the source is silent.
    let mut closed = std::pin::pin!(async { while let Some(Ok(_)) = incoming.next().await {} });
    let is_sent = tokio::select! {
        sent = send(&mut sink, source, framing) => sent.is_ok(),
        () = &mut closed => false,
    };
    if is_sent {
        // Closing the socket before the client has read everything could reset the connection.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
    }
}

async fn send<S: Sink<Message> + Unpin>(sink: &mut S, mut source: Body, framing: Framing) -> Result<(), S::Error> {
    let message = |bytes: &[u8]| {
        if matches!(framing, Framing::Base64Log) {
            Message::Text(base64::encode_standard(bytes).into())
        } else {
            Message::Binary(Bytes::copy_from_slice(bytes))
        }
    };
    // As upstream, an empty message signals that a log is open.
    if !matches!(framing, Framing::Events(_)) {
        sink.send(message(&[])).await?;
    }
    let code = loop {
        let data = match source.frame().await {
            None => break CloseCode::Normal,
            Some(Err(_)) => break CloseCode::Error,
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
        };
        match framing {
            // A message has its own length, so the event's length prefix is dropped.
            Framing::Events(Media::Protobuf) => {
                sink.send(message(data.get(size_of::<u32>()..).unwrap_or_default()))
                    .await?
            }
            Framing::Events(_) => {
                sink.send(Message::text(String::from_utf8_lossy(&data).into_owned()))
                    .await?
            }
            Framing::Log | Framing::Base64Log => {
                for chunk in data.chunks(MESSAGE_BYTES_MAX) {
                    sink.send(message(chunk)).await?;
                }
            }
        }
    };
    sink.send(Message::Close(Some(CloseFrame {
        code,
        reason: "".into(),
    })))
    .await
}
