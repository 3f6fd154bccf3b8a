//! Frames of SPDY/3.1, as clients and streaming servers of Kubernetes exchange them. No input or output.
//!
//! Every runtime that speaks the Container Runtime Interface offers its streams in this protocol, and kubectl uses it
//! for ports, inside of a WebSocket or without. The same servers offer WebSockets for commands too, but before
//! Kubernetes 1.30 without a way to close one direction, so that a process would never see the end of its standard
//! input.
//!
//! The usual peer, a library in Go, neither counts what it receives nor opens a window: whoever waited for one would
//! wait for ever. So nobody here does, and the connection itself is the limit. [`window`] is for peers that count.

mod headers;

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use headers::Headers;
use headers::{Packer, Unpacker};

/// Control frames of these peers hold a few headers.
const CONTROL_BYTES_MAX: usize = 64 * 1024;
/// Longest part of a stream in one frame, bytes.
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

/// What a peer sends.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    /// It opens a stream. `end` says that nothing will come in it.
    Opened {
        /// Id of the stream.
        stream: u32,
        /// What the stream is for.
        headers: Headers,
        /// Whether the peer has closed its direction already.
        end: bool,
    },
    /// It takes a stream.
    Accepted {
        /// Id of the stream.
        stream: u32,
    },
    /// Part of a stream, and whether it is the last one. A long frame comes in several parts.
    Data {
        /// Id of the stream.
        stream: u32,
        /// The next bytes.
        data: Bytes,
        /// Whether they are the last ones.
        end: bool,
    },
    /// It gives up a stream, or refuses it.
    Reset {
        /// Id of the stream.
        stream: u32,
    },
    /// To be sent back as it is.
    Ping {
        /// Odd ones are from clients.
        id: u32,
    },
    /// Nothing more comes.
    GoAway,
}

/// Why a stream is given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The peer broke the rules.
    ProtocolError = 1,
    /// Nothing was done with it.
    Refused = 3,
    /// It isn't needed any more.
    Cancel = 5,
}

/// What no peer may send.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// Another protocol.
    #[error("a frame of SPDY version {0}")]
    Version(u32),
    /// More than a few headers.
    #[error("a control frame of {0} bytes")]
    TooLong(usize),
    /// Less than its type needs.
    #[error("a control frame of type {0} that ends early")]
    Short(u32),
    /// Headers that cannot be unpacked or read.
    #[error("headers that cannot be read: {0}")]
    Headers(&'static str),
}

/// Takes frames from what was received.
#[derive(Debug, Default)]
pub struct Decoder {
    /// What is missing of a data frame that is given out as it arrives.
    begun: Option<Begun>,
    headers: Unpacker,
}

#[derive(Debug)]
struct Begun {
    stream: u32,
    end: bool,
    left: usize,
}

impl Decoder {
    /// The next frame, or `None` until more was received. Frames that don't matter to anybody are skipped.
    ///
    /// # Errors
    /// The peer doesn't speak this protocol: the connection is of no use any more.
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
                self.begun = Some(Begun {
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
                // The stream that it belongs to, its priority and slot say nothing here.
                payload = payload.get(6..).ok_or(Malformed::Short(kind))?;
                let headers = self.headers.unpack(payload)?;
                Some(Frame::Opened { stream, headers, end })
            }
            // Their headers say nothing, but those that follow are packed with them.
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

/// Writes the frames that carry headers. These are one zlib stream for the whole connection.
#[derive(Debug, Default)]
pub struct Encoder {
    headers: Packer,
}

impl Encoder {
    /// Asks for a new stream. Names of headers must be in lower case.
    pub fn open(&mut self, stream: u32, headers: &[(&str, &str)], out: &mut BytesMut) {
        let packed = self.headers.pack(headers);
        control(SYN_STREAM, 10 + packed.len(), out);
        out.put_u32(stream);
        // No associated stream, the highest priority, no slot.
        out.put_bytes(0, 6);
        out.put_slice(&packed);
    }

    /// Takes a stream. Peers drop what is sent in it before.
    pub fn accept(&mut self, stream: u32, out: &mut BytesMut) {
        let packed = self.headers.pack(&[]);
        control(SYN_REPLY, 4 + packed.len(), out);
        out.put_u32(stream);
        out.put_slice(&packed);
    }
}

/// Part of a stream, and whether it is the last one.
pub fn data(stream: u32, data: &[u8], end: bool, out: &mut BytesMut) {
    let mut parts = data.chunks(DATA_BYTES_MAX).peekable();
    let mut part = parts.next().unwrap_or_default();
    loop {
        let is_last = end && parts.peek().is_none();
        out.put_u32(stream);
        out.put_u32(if is_last { FIN << 24 } else { 0 } | length(part.len()));
        out.put_slice(part);
        let Some(next) = parts.next() else { return };
        part = next;
    }
}

/// Gives up a stream in both directions.
pub fn reset(stream: u32, reason: Reason, out: &mut BytesMut) {
    control(RST_STREAM, 8, out);
    out.put_u32(stream);
    out.put_u32(reason as u32);
}

/// A ping, or the answer to one.
pub fn ping(id: u32, out: &mut BytesMut) {
    control(PING, 4, out);
    out.put_u32(id);
}

/// Lets the peer send so many bytes more in a stream; in stream 0, on the whole connection.
pub fn window(stream: u32, bytes: u32, out: &mut BytesMut) {
    control(WINDOW_UPDATE, 8, out);
    out.put_u32(stream);
    out.put_u32(bytes);
}

/// Says that nothing more comes. `last` is the last stream of the peer that was taken.
pub fn go_away(last: u32, out: &mut BytesMut) {
    control(GOAWAY, 8, out);
    out.put_u32(last);
    out.put_u32(0);
}

fn control(kind: u32, bytes: usize, out: &mut BytesMut) {
    out.put_u32(CONTROL | VERSION << 16 | kind);
    out.put_u32(length(bytes));
}

/// The length field: 24 bits, which callers keep to.
fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX) & 0x00ff_ffff
}

#[cfg(test)]
mod tests;
