//! WebSockets: a fixed set of channels, or the bytes of another protocol.

use std::future::Future;
use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt, future};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

use crate::Limits;
use crate::idle::Activity;
use crate::mux::{self, Input, OUT_MAX, Out, Output, PIECE_BYTES, Source, incoming};
use crate::upgrade::Channels;

/// Longest message of a client. Some send all of a file at once; upstream takes as much.
const MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The channel that says which other one is closed.
const CLOSE: u8 = 255;

pub(crate) type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// The server's side of a connection that was upgraded.
pub(crate) async fn open(upgraded: Upgraded) -> Socket {
    let config = WebSocketConfig::default()
        .read_buffer_size(PIECE_BYTES)
        .write_buffer_size(2 * PIECE_BYTES)
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await
}

/// Does the work with channels, of which the client writes to those that are `readable`, until it is done or the client
/// leaves.
pub(crate) async fn serve<F: Future<Output = ()>>(
    socket: Socket,
    channels: Channels,
    readable: &[bool],
    limits: Limits,
    work: impl FnOnce(Vec<(Input, Output)>) -> F,
) {
    let (out, outgoing) = mpsc::channel(OUT_MAX);
    let activity = Activity::new();
    let (mut sources, mut streams) = (Vec::new(), Vec::new());
    for (number, is_readable) in (0..).zip(readable) {
        let (source, input) = incoming();
        sources.push(is_readable.then_some(source));
        streams.push((input, Output::new(number, out.clone())));
    }
    let (sink, stream) = socket.split();
    let reading = read(stream, channels, sources, &activity);
    let writing = write(sink, channels, outgoing, &activity);
    tokio::select! {
        () = mux::run(work(streams), reading, writing, out) => {}
        () = activity.none_for(limits.idle) => tracing::debug!("a client's channels are closed: nothing happens"),
    }
}

async fn read(
    mut stream: SplitStream<Socket>,
    channels: Channels,
    mut sources: Vec<Option<Source>>,
    activity: &Activity,
) {
    while let Some(message) = stream.next().await {
        activity.note();
        let message = match message {
            Ok(Message::Binary(bytes)) => bytes,
            Ok(Message::Text(text)) => text.into(),
            // Answered by the library.
            Ok(_) => continue,
            Err(error) => {
                tracing::debug!(%error, "a client's channels are closed");
                return;
            }
        };
        let Some((number, data)) = decode(channels, &message) else {
            tracing::debug!("a client's channels are closed: it sends nonsense");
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
                // What nobody reads is dropped.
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
    mut sink: SplitSink<Socket, Message>,
    channels: Channels,
    mut outgoing: mpsc::Receiver<Out>,
    activity: &Activity,
) {
    while let Some(first) = outgoing.recv().await {
        let mut next = Some(first);
        while let Some(out) = next {
            let sent = match out {
                Out::Data(number, data) => sink.feed(encode(channels, number, &data)).await,
                Out::Finish => {
                    // Only after this code a client takes the end for a good one.
                    let close = CloseFrame {
                        code: CloseCode::Normal,
                        reason: "".into(),
                    };
                    let _ = sink.send(Message::Close(Some(close))).await;
                    return;
                }
                // There is no message for the end of a single channel.
                _ => Ok(()),
            };
            if sent.is_err() {
                return;
            }
            next = outgoing.try_recv().ok();
        }
        if sink.flush().await.is_err() {
            return;
        }
        activity.note();
    }
}

/// Channel and data of a message. `None` if it has another form.
fn decode(channels: Channels, message: &Bytes) -> Option<(u8, Bytes)> {
    let Some((first, rest)) = message.split_first() else {
        // Empty ones are overlooked.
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

/// The bytes in the messages of both sides, as if there was no WebSocket.
pub(crate) fn tunnel(socket: Socket) -> (impl AsyncRead + Unpin + Send, impl AsyncWrite + Unpin + Send) {
    let (sink, stream) = socket.split();
    let bytes = stream.filter_map(|message| {
        future::ready(match message {
            Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
            Ok(Message::Text(_)) => Some(Err(io::Error::new(io::ErrorKind::InvalidData, "text in a tunnel"))),
            Ok(_) => None,
            Err(error) => Some(Err(io::Error::other(error))),
        })
    });
    let messages = sink.with(|bytes: Bytes| future::ready(Ok::<_, Error>(Message::Binary(bytes))));
    let writer = SinkWriter::new(CopyToBytes::new(messages.sink_map_err(io::Error::other)));
    (StreamReader::new(bytes), writer)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn messages_come_back(data in proptest::collection::vec(any::<u8>(), 0..100), number in 0..64u8, are_text: bool) {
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
    fn text_has_to_be_base64() {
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
