//! Sans-I/O SPDY/3.1 frame codec, for the subset that Kubernetes clients and streaming servers use.
//!
//! Every CRI runtime serves its streams over SPDY, and kubectl uses it for port-forward, directly or tunnelled in a
//! WebSocket. The same servers also offer exec over WebSocket, but before Kubernetes 1.30 that protocol has no
//! half-close, so a process would never see EOF on stdin.
//!
//! The usual peer, Go's spdystream, has no flow control and never sends a WINDOW_UPDATE, so waiting for one would block
//! forever. This codec therefore ignores windows and relies on the connection's backpressure. [`window`] is for peers
//! that do enforce flow control.

mod headers;

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use headers::Headers;
use headers::{HeaderDecoder, HeaderEncoder};

/// Maximum size of a control frame. Kubernetes peers send only a few headers.
const CONTROL_BYTES_MAX: usize = 64 * 1024;
/// Maximum payload of one data frame, in bytes.
const DATA_BYTES_MAX: usize = 0x00ff_ffff;
const VERSION: u32 = 3;
const CONTROL: u32 = 1 << 31;
const FIN: u32 = 1;

const SYN_STREAM: u32 = 1;
const SYN_REPLY: u32 = 2;
const RST_STREAM: u32 = 3;
const PING: u32 = 6;
const GOAWAY: u32 = 7;
const HEADERS: u32 = 8;
const WINDOW_UPDATE: u32 = 9;

/// A frame received from the peer.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    /// SYN_STREAM: the peer opens a stream.
    Opened {
        /// Stream ID.
        stream: u32,
        /// Headers that identify the stream's purpose.
        headers: Headers,
        /// True if the peer has already half-closed the stream (FIN).
        end: bool,
    },
    /// SYN_REPLY: the peer accepts a stream.
    Accepted {
        /// Stream ID.
        stream: u32,
    },
    /// Stream data. A long frame is delivered in several parts.
    Data {
        /// Stream ID.
        stream: u32,
        /// Payload.
        data: Bytes,
        /// True for the last data of the stream (FIN).
        end: bool,
    },
    /// RST_STREAM: the peer aborts or refuses a stream.
    Reset {
        /// Stream ID.
        stream: u32,
    },
    /// PING, to be echoed unchanged.
    Ping {
        /// Ping ID. Clients use odd IDs.
        id: u32,
    },
    /// GOAWAY: the peer is closing the connection.
    GoAway,
}

/// Status code of an RST_STREAM frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The peer violated the protocol.
    ProtocolError = 1,
    /// The stream was refused before any processing.
    Refused = 3,
    /// The stream is no longer needed.
    Cancel = 5,
}

/// A SPDY protocol violation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The frame's version is not 3.
    #[error("unsupported SPDY version {0}")]
    Version(u32),
    /// The control frame exceeds the size limit.
    #[error("control frame of {0} bytes is too large")]
    TooLong(usize),
    /// The control frame is shorter than its type requires.
    #[error("truncated control frame of type {0}")]
    Short(u32),
    /// The header block cannot be decompressed or parsed.
    #[error("invalid header block: {0}")]
    Headers(&'static str),
}

/// Incremental frame decoder.
#[derive(Debug, Default)]
pub struct Decoder {
    /// Remainder of a data frame that is delivered as it arrives.
    begun: Option<PartialData>,
    headers: HeaderDecoder,
}

#[derive(Debug)]
struct PartialData {
    stream: u32,
    end: bool,
    left: usize,
}

impl Decoder {
    /// Returns the next frame, or `None` if more input is needed. Unused frame types are skipped.
    ///
    /// # Errors
    /// The input is not valid SPDY/3.1. The connection must be closed.
    pub fn next(&mut self, received: &mut BytesMut) -> Result<Option<Frame>, Malformed> {
        loop {
            if let Some(begun) = &mut self.begun {
                if received.is_empty() && begun.left > 0 {
                    return Ok(None);
                }
                let data = received.split_to(begun.left.min(received.len())).freeze();
                begun.left -= data.len();
                let (stream, end) = (begun.stream, begun.end && begun.left == 0);
                if begun.left == 0 {
                    self.begun = None;
                }
                return Ok(Some(Frame::Data { stream, data, end }));
            }
            if received.len() < 8 {
                return Ok(None);
            }
            let mut head = &received[..8];
            let (first, second) = (head.get_u32(), head.get_u32());
            let (flags, length) = (second >> 24, (second & 0x00ff_ffff) as usize);
            if first & CONTROL == 0 {
                received.advance(8);
                self.begun = Some(PartialData {
                    stream: first,
                    end: flags & FIN != 0,
                    left: length,
                });
                continue;
            }
            let (version, kind) = ((first & !CONTROL) >> 16, first & 0xffff);
            if version != VERSION {
                return Err(Malformed::Version(version));
            }
            if length > CONTROL_BYTES_MAX {
                return Err(Malformed::TooLong(length));
            }
            if received.len() < 8 + length {
                return Ok(None);
            }
            received.advance(8);
            let payload = received.split_to(length);
            if let Some(frame) = self.control(kind, flags & FIN != 0, &payload)? {
                return Ok(Some(frame));
            }
        }
    }

    fn control(&mut self, kind: u32, end: bool, mut payload: &[u8]) -> Result<Option<Frame>, Malformed> {
        if kind == GOAWAY {
            return Ok(Some(Frame::GoAway));
        }
        if !matches!(kind, SYN_STREAM | SYN_REPLY | RST_STREAM | PING | HEADERS) {
            return Ok(None);
        }
        let short = |_| Malformed::Short(kind);
        let id = payload.try_get_u32().map_err(short)?;
        let stream = id & !CONTROL;
        Ok(match kind {
            SYN_STREAM => {
                // Skip the associated stream ID, priority and slot.
                payload = payload.get(6..).ok_or(Malformed::Short(kind))?;
                let headers = self.headers.unpack(payload)?;
                Some(Frame::Opened { stream, headers, end })
            }
            // These headers are unused, but must be decompressed to keep the zlib stream in sync.
            SYN_REPLY => {
                self.headers.unpack(payload)?;
                Some(Frame::Accepted { stream })
            }
            HEADERS => {
                self.headers.unpack(payload)?;
                None
            }
            RST_STREAM => Some(Frame::Reset { stream }),
            _ => Some(Frame::Ping { id }),
        })
    }
}

/// Encoder of the frames that carry headers, which share one zlib stream per connection.
#[derive(Debug, Default)]
pub struct Encoder {
    headers: HeaderEncoder,
}

impl Encoder {
    /// Writes a SYN_STREAM. Header names must be lower case.
    pub fn open(&mut self, stream: u32, headers: &[(&str, &str)], out: &mut BytesMut) {
        let packed = self.headers.pack(headers);
        control(SYN_STREAM, 10 + packed.len(), out);
        out.put_u32(stream);
        // No associated stream, the highest priority, no slot.
        out.put_bytes(0, 6);
        out.put_slice(&packed);
    }

    /// Writes a SYN_REPLY. Peers drop data that is sent on a stream before its reply.
    pub fn accept(&mut self, stream: u32, out: &mut BytesMut) {
        let packed = self.headers.pack(&[]);
        control(SYN_REPLY, 4 + packed.len(), out);
        out.put_u32(stream);
        out.put_slice(&packed);
    }
}

/// Writes data frames, with FIN on the last one if `end` is set.
pub fn data(stream: u32, data: &[u8], end: bool, out: &mut BytesMut) {
    let mut parts = data.chunks(DATA_BYTES_MAX).peekable();
    let mut part = parts.next().unwrap_or_default();
    loop {
        let is_last = end && parts.peek().is_none();
        data_header(stream, part.len(), is_last, out);
        out.put_slice(part);
        let Some(next) = parts.next() else { return };
        part = next;
    }
}

/// Writes the header of a data frame. The caller appends `bytes` of payload, which must be less than 16 MiB.
pub fn data_header(stream: u32, bytes: usize, end: bool, out: &mut BytesMut) {
    out.put_u32(stream);
    out.put_u32(if end { FIN << 24 } else { 0 } | length(bytes));
}

/// Writes an RST_STREAM, which aborts a stream in both directions.
pub fn reset(stream: u32, reason: Reason, out: &mut BytesMut) {
    control(RST_STREAM, 8, out);
    out.put_u32(stream);
    out.put_u32(reason as u32);
}

/// Writes a PING or a ping reply.
pub fn ping(id: u32, out: &mut BytesMut) {
    control(PING, 4, out);
    out.put_u32(id);
}

/// Writes a WINDOW_UPDATE for a stream, or for the whole connection if `stream` is 0.
pub fn window(stream: u32, bytes: u32, out: &mut BytesMut) {
    control(WINDOW_UPDATE, 8, out);
    out.put_u32(stream);
    out.put_u32(bytes);
}

/// Writes a GOAWAY. `last` is the last stream that was accepted from the peer.
pub fn go_away(last: u32, out: &mut BytesMut) {
    control(GOAWAY, 8, out);
    out.put_u32(last);
    out.put_u32(0);
}

fn control(kind: u32, bytes: usize, out: &mut BytesMut) {
    out.put_u32(CONTROL | VERSION << 16 | kind);
    out.put_u32(length(bytes));
}

/// Encodes the 24-bit length field. Callers stay within its range.
fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX) & 0x00ff_ffff
}

#[cfg(test)]
mod tests;
