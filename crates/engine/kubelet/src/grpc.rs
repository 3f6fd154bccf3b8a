//! gRPC connections on Unix sockets.
//!
//! grpc-go and the C core send the socket's path as `:authority`. h2 resets such a stream, because a path is no URI
//! authority, and has no option to accept it. [`Lenient`] removes the header before h2 sees it.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, TryStreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::codec::{Decoder, FramedRead};
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::server::Connected;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// Limit for a header block, encoded and decoded. It is the frame size that every HTTP/2 peer accepts.
const BLOCK_BYTES_MAX: usize = 16_384;
/// Limit for any other frame.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// HPACK's default size of the dynamic table.
const TABLE_BYTES_MAX: usize = 4096;
/// Delay before the socket is created again after a failure.
const RETRY: Duration = Duration::from_secs(60);
/// Concurrent calls on one connection.
const CALLS_MAX: usize = 8;

/// A connection whose requests may have any `:authority`.
pub struct Lenient {
    reader: StreamReader<FramedRead<OwnedReadHalf, Rewriter>, Bytes>,
    writer: OwnedWriteHalf,
}

impl Lenient {
    /// Wraps an accepted connection.
    pub fn new(stream: UnixStream) -> Self {
        let (reader, writer) = stream.into_split();
        let reader = StreamReader::new(FramedRead::new(reader, Rewriter::new()));
        Self { reader, writer }
    }
}

/// Returns the connections of a listener, for a tonic server.
pub(crate) fn incoming(listener: UnixListener) -> impl Stream<Item = io::Result<Lenient>> {
    UnixListenerStream::new(listener).map_ok(Lenient::new)
}

/// Serves an API on a socket, in a directory that other users cannot enter, until `stop` is cancelled.
pub(crate) async fn serve(socket: &Path, routes: Routes, stop: &CancellationToken) {
    while let Err(error) = listen(socket, routes.clone(), stop).await {
        tracing::warn!(socket = %socket.display(), %error, "failed to serve a gRPC API of the kubelet");
        tokio::time::sleep(RETRY).await;
    }
}

async fn listen(socket: &Path, routes: Routes, stop: &CancellationToken) -> io::Result<()> {
    let dir = socket.parent().unwrap_or(socket);
    std::fs::DirBuilder::new().recursive(true).mode(0o750).create(dir)?;
    let _ = std::fs::remove_file(socket);
    let incoming = incoming(UnixListener::bind(socket)?);
    tonic::transport::Server::builder()
        .concurrency_limit_per_connection(CALLS_MAX)
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned())
        .await
        .map_err(io::Error::other)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Preface,
    /// No request has arrived yet.
    Undecided,
    Rewriting,
    /// The first request was valid. A client keeps its authority, so the remaining bytes pass through unchanged.
    Transparent,
}

/// Re-encodes header blocks without their `:authority`.
struct Rewriter {
    state: State,
    hpack: loona_hpack::Decoder<'static>,
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Returns the type, flags and payload of the frame at the start of `bytes`, once it is complete.
fn frame(bytes: &[u8]) -> io::Result<Option<(u8, u8, &[u8])>> {
    let Some(([a, b, c, kind, flags, ..], rest)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() else {
        return Ok(None);
    };
    let length = usize::from(*a) << 16 | usize::from(*b) << 8 | usize::from(*c);
    if length > FRAME_BYTES_MAX {
        return Err(invalid("HTTP/2 frame too large"));
    }
    Ok(rest.get(..length).map(|payload| (*kind, *flags, payload)))
}

/// Returns the header block that begins with a HEADERS frame, and the length of its frames, once all have come.
fn header_block(bytes: &[u8]) -> io::Result<Option<(Vec<u8>, usize)>> {
    let (mut block, mut at) = (Vec::new(), 0);
    while let Some((kind, flags, payload)) = frame(&bytes[at..])? {
        let fragment = match (at, kind) {
            (0, _) => {
                let padding = payload
                    .first()
                    .filter(|_| flags & PADDED != 0)
                    .map(|bytes| usize::from(*bytes));
                let start = usize::from(padding.is_some()) + if flags & PRIORITY == 0 { 0 } else { 5 };
                payload.get(start..payload.len().saturating_sub(padding.unwrap_or(0)))
            }
            (_, CONTINUATION) => Some(payload),
            _ => None,
        };
        block.extend_from_slice(fragment.ok_or_else(|| invalid("malformed HTTP/2 header frames"))?);
        at += FRAME_HEADER_BYTES + payload.len();
        if at > BLOCK_BYTES_MAX {
            return Err(invalid("HTTP/2 headers too large"));
        }
        if flags & END_HEADERS != 0 {
            return Ok(Some((block, at)));
        }
    }
    Ok(None)
}

impl Rewriter {
    fn new() -> Self {
        let mut hpack = loona_hpack::Decoder::new();
        hpack.set_max_allowed_table_size(TABLE_BYTES_MAX);
        Self {
            state: State::Preface,
            hpack,
        }
    }

    /// Returns the block as literals that leave the server's dynamic table alone, and whether its authority was
    /// invalid.
    fn rewrite(&mut self, block: &[u8]) -> io::Result<(Vec<u8>, bool)> {
        let (mut literals, mut is_invalid) = (Vec::new(), false);
        let decoded = self.hpack.decode_with_cb(block, |name, value| {
            if *name == *b":authority" {
                is_invalid = http::uri::Authority::try_from(&*value).is_err();
            } else if literals.len() <= BLOCK_BYTES_MAX {
                literals.push(0);
                for text in [name, value] {
                    literals.extend(loona_hpack::encoder::encode_integer(text.len(), 7));
                    literals.extend_from_slice(&text);
                }
            }
        });
        match decoded {
            Ok(()) if literals.len() <= BLOCK_BYTES_MAX => Ok((literals, is_invalid)),
            _ => Err(invalid("malformed or oversized HTTP/2 headers")),
        }
    }
}

impl Decoder for Rewriter {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, received: &mut BytesMut) -> io::Result<Option<Bytes>> {
        if self.state == State::Preface {
            if received.starts_with(PREFACE) {
                self.state = State::Undecided;
                return Ok(Some(received.split_to(PREFACE.len()).freeze()));
            } else if PREFACE.starts_with(received) {
                return Ok(None);
            }
            self.state = State::Transparent;
        }
        if self.state == State::Transparent {
            return Ok(Some(received.split().freeze()).filter(|bytes| !bytes.is_empty()));
        }
        let Some((kind, flags, payload)) = frame(received)? else {
            return Ok(None);
        };
        if kind != HEADERS {
            return Ok(Some(received.split_to(FRAME_HEADER_BYTES + payload.len()).freeze()));
        }
        let Some((block, length)) = header_block(received)? else {
            return Ok(None);
        };
        let original = received.split_to(length).freeze();
        let (literals, is_invalid) = self.rewrite(&block)?;
        if self.state == State::Undecided && !is_invalid {
            self.state = State::Transparent;
            return Ok(Some(original));
        }
        self.state = State::Rewriting;
        let mut rewritten = BytesMut::new();
        rewritten.put_uint(literals.len() as u64, 3);
        rewritten.put_slice(&[HEADERS, flags & END_STREAM | END_HEADERS]);
        rewritten.put_slice(&original[5..FRAME_HEADER_BYTES]);
        rewritten.put_slice(&literals);
        Ok(Some(rewritten.freeze()))
    }
}

impl Connected for Lenient {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Lenient {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Lenient {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn framed(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        [
            &(payload.len() as u32).to_be_bytes()[1..],
            &[kind, flags, 0, 0, 0, stream],
            payload,
        ]
        .concat()
    }

    /// Two requests of one client. The second refers to the dynamic table, and is padded and continued.
    fn requests(authority: &str) -> Vec<u8> {
        let mut encoder = loona_hpack::Encoder::new();
        let headers = [(&b":authority"[..], authority.as_bytes()), (b"x-call", b"list")];
        let (first, second) = (encoder.encode(headers), encoder.encode(headers));
        [
            PREFACE.to_vec(),
            framed(HEADERS, END_HEADERS, 1, &first),
            framed(0, END_STREAM, 1, b"body"),
            framed(HEADERS, PADDED | END_STREAM, 3, &[2, second[0], 0, 0]),
            framed(CONTINUATION, END_HEADERS, 3, &second[1..]),
        ]
        .concat()
    }

    fn pass_bytewise(sent: &[u8]) -> io::Result<Vec<u8>> {
        let (mut rewriter, mut received, mut passed) = (Rewriter::new(), BytesMut::new(), Vec::new());
        for byte in sent {
            received.put_u8(*byte);
            while let Some(bytes) = rewriter.decode(&mut received)? {
                passed.extend(bytes);
            }
        }
        Ok(passed)
    }

    #[test]
    fn a_path_as_authority_is_removed_from_every_request() {
        let rest = b"\0\x06x-call\x04list";
        let expected = [
            PREFACE.to_vec(),
            framed(HEADERS, END_HEADERS, 1, rest),
            framed(0, END_STREAM, 1, b"body"),
            framed(HEADERS, END_HEADERS | END_STREAM, 3, rest),
        ];
        for authority in ["/var/lib/kubelet.sock", "%2Fvar%2Flib%2Fkubelet.sock", ""] {
            assert_eq!(
                pass_bytewise(&requests(authority)).unwrap(),
                expected.concat(),
                "{authority}"
            );
        }
    }

    #[test]
    fn valid_requests_and_other_protocols_pass_unchanged() {
        for sent in [requests("localhost"), b"POST /v3/kv/range HTTP/1.1\r\n\r\n".to_vec()] {
            assert_eq!(pass_bytewise(&sent).unwrap(), sent);
        }
    }

    #[test]
    fn endless_continuations_are_refused() {
        let sent = [
            PREFACE.to_vec(),
            framed(HEADERS, 0, 1, b""),
            framed(CONTINUATION, 0, 1, &[0; 4000]).repeat(5),
        ];
        assert!(pass_bytewise(&sent.concat()).is_err());
    }
}
