//! WebSocket transport: a fixed set of channels, or a tunnel for SPDY.

use std::future::Future;
use std::io;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{Sink, SinkExt, StreamExt, future};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::io::StreamReader;
use tokio_util::task::TaskTracker;

use crate::Limits;
use crate::idle::Activity;
use crate::mux::{self, CHUNK_BYTES, Ending, Input, OUT_MAX, Outgoing, Output, Source, incoming};
use crate::upgrade::Channels;

/// Maximum size of a client message, as upstream. Some clients send a whole file in one message.
const MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Channel whose messages half-close another channel (v5).
const CLOSE: u8 = 255;
/// Longest time and most output between two pongs. kubectl gives up when it has read none for 61 s, and both its pings
/// and their replies queue behind megabytes of data if the reader at either end is slow.
const PONG_INTERVAL: Duration = Duration::from_secs(20);
const PONG_BYTES: usize = 2 * CHUNK_BYTES;

pub(crate) type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Wraps an upgraded connection as the server side of a WebSocket.
pub(crate) async fn open(upgraded: Upgraded) -> Socket {
    let config = WebSocketConfig::default()
        .read_buffer_size(CHUNK_BYTES)
        .write_buffer_size(2 * CHUNK_BYTES)
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await
}

/// Runs `work` on the channels until it finishes or the client disconnects. `readable` marks the channels that the
/// client writes to.
pub(crate) async fn serve<F: Future<Output = ()>>(
    socket: Socket,
    channels: Channels,
    readable: &[bool],
    limits: Limits,
    work: impl FnOnce(Vec<(Input, Output)>) -> F,
) {
    let (out, outgoing) = mpsc::channel(OUT_MAX);
    let activity = Activity::new();
    let inputs = TaskTracker::new();
    let (mut sources, mut streams) = (Vec::new(), Vec::new());
    for (number, is_readable) in (0..).zip(readable) {
        let (source, input) = incoming(&inputs);
        sources.push(is_readable.then_some(source));
        streams.push((input, Output::new(number, out.clone())));
    }
    let (mut sink, mut stream) = socket.split();
    let reading = read(&mut stream, channels, sources, &activity);
    let writing = write(&mut sink, channels, outgoing, &activity);
    let ending = tokio::select! {
        ending = mux::run(work(streams), reading, writing, out, &inputs, &activity) => ending,
        () = activity.none_for(limits.idle) => return tracing::debug!("closing idle WebSocket connection"),
    };
    if ending == Ending::Finished
        && let Ok(mut socket) = sink.reunite(stream)
    {
        let _ = tokio::time::timeout(limits.idle, socket.get_mut().shutdown()).await;
        mux::linger(socket.get_mut(), limits.idle).await;
    }
}

async fn read(
    stream: &mut SplitStream<Socket>,
    channels: Channels,
    mut sources: Vec<Option<Source>>,
    activity: &Activity,
) {
    while let Some(message) = stream.next().await {
        activity.note();
        let message = match message {
            Ok(Message::Binary(bytes)) => bytes,
            Ok(Message::Text(text)) => text.into(),
            // tungstenite handles control frames.
            Ok(_) => continue,
            Err(error) => {
                tracing::debug!(%error, "failed to read from WebSocket connection");
                return;
            }
        };
        let Some((number, data)) = decode(channels, &message) else {
            tracing::debug!("closing WebSocket connection after an invalid channel message");
            return;
        };
        match (number, data) {
            (CLOSE, data) if channels.can_close => {
                if let Some(source) = data.first().and_then(|number| sources.get_mut(usize::from(*number))) {
                    *source = None;
                }
            }
            (number, data) => {
                let Some(place) = sources.get_mut(usize::from(number)) else {
                    continue;
                };
                // Data for a closed channel is discarded.
                let is_over = match place {
                    Some(source) if !data.is_empty() => source.put(data).await.is_err(),
                    _ => false,
                };
                if is_over {
                    *place = None;
                }
            }
        }
    }
}

async fn write(
    sink: &mut SplitSink<Socket, Message>,
    channels: Channels,
    mut outgoing: mpsc::Receiver<Outgoing>,
    activity: &Activity,
) {
    let mut pong_at = Instant::now() + PONG_INTERVAL;
    let mut bytes_since_pong = 0;
    loop {
        if bytes_since_pong >= PONG_BYTES || Instant::now() >= pong_at {
            // RFC 6455, section 5.5.3, allows this as a heartbeat. Only v5 clients need it.
            if channels.can_close && sink.send(Message::Pong(Bytes::new())).await.is_err() {
                return;
            }
            pong_at = Instant::now() + PONG_INTERVAL;
            bytes_since_pong = 0;
        }
        let mut next = match tokio::time::timeout_at(pong_at, outgoing.recv()).await {
            Ok(None) => return,
            Ok(first) => first,
            Err(_) => continue,
        };
        while let Some(out) = next.take() {
            let sent = match out {
                Outgoing::Data(number, data) => {
                    bytes_since_pong += data.len();
                    sink.feed(encode(channels, number, &data)).await
                }
                Outgoing::Finish => {
                    // Clients treat any other close code as an error.
                    let close = CloseFrame {
                        code: CloseCode::Normal,
                        reason: "".into(),
                    };
                    let _ = sink.send(Message::Close(Some(close))).await;
                    activity.note();
                    return;
                }
                // The server cannot close a single channel.
                _ => Ok(()),
            };
            if sent.is_err() {
                return;
            }
            if bytes_since_pong < PONG_BYTES {
                next = outgoing.try_recv().ok();
            }
        }
        if sink.flush().await.is_err() {
            return;
        }
        activity.note();
    }
}

/// Splits a message into channel number and data. Returns `None` if it is malformed.
fn decode(channels: Channels, message: &Bytes) -> Option<(u8, Bytes)> {
    let Some((first, rest)) = message.split_first() else {
        // Empty messages are ignored.
        return Some((CLOSE - 1, Bytes::new()));
    };
    if channels.are_text {
        let data = STANDARD.decode(rest).ok()?;
        return Some((first.checked_sub(b'0')?, data.into()));
    }
    Some((*first, message.slice(1..)))
}

fn encode(channels: Channels, number: u32, data: &[u8]) -> Message {
    let number = u8::try_from(number).unwrap_or(CLOSE - 1);
    if channels.are_text {
        let mut text = String::with_capacity(2 + data.len() / 3 * 4 + 4);
        text.push(char::from(b'0'.saturating_add(number)));
        STANDARD.encode_string(data, &mut text);
        return Message::text(text);
    }
    let mut bytes = BytesMut::with_capacity(1 + data.len());
    bytes.put_u8(number);
    bytes.put_slice(data);
    Message::Binary(bytes.freeze())
}

/// Exposes a WebSocket's binary messages as a byte stream and a sink.
pub(crate) fn tunnel(socket: Socket) -> (impl AsyncRead + Unpin + Send, impl Sink<Bytes> + Unpin + Send) {
    let (sink, stream) = socket.split();
    let bytes = stream.filter_map(|message| {
        future::ready(match message {
            Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
            Ok(Message::Text(_)) => Some(Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "unexpected text message in SPDY tunnel",
            ))),
            Ok(_) => None,
            Err(error) => Some(Err(io::Error::other(error))),
        })
    });
    let messages = sink.with(|bytes: Bytes| future::ready(Ok::<_, Error>(Message::Binary(bytes))));
    (StreamReader::new(bytes), messages)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn channel_messages_round_trip(data in proptest::collection::vec(any::<u8>(), 0..100), number in 0..64u8, are_text: bool) {
            let channels = Channels { are_text, has_status: true, can_close: true };
            let message = match encode(channels, number.into(), &data) {
                Message::Text(text) => Bytes::from(text),
                Message::Binary(bytes) => bytes,
                other => panic!("{other:?}"),
            };
            prop_assert_eq!(decode(channels, &message), Some((number, data.into())));
        }
    }

    #[test]
    fn text_messages_must_be_base64() {
        let channels = Channels {
            are_text: true,
            has_status: true,
            can_close: false,
        };
        let decoded = |message: &'static [u8]| decode(channels, &Bytes::from_static(message));
        assert_eq!(decoded(b"0Zm9vCg=="), Some((0, "foo\n".into())));
        assert_eq!((decoded(b"0%"), decoded(b"\x00Zm9v")), (None, None));
    }
}
