//! The framing of an HTTP/1 response (RFC 9112, sections 6 and 7), without I/O. httparse parses the lines.

use std::io;
use std::mem::MaybeUninit;

use bytes::{Buf, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body::Frame;
use httparse::Status;
use hyper::ext::ReasonPhrase;

use crate::limits::RESPONSE_HEAD_BYTES_MAX;
use crate::proxy::headers::{FORWARDED_COUNT, items};

/// Number of headers, and of trailers, as in hyper.
const FIELDS_MAX: usize = 100;
/// Size of a chunk's first line, and of the trailers.
const METADATA_BYTES_MAX: usize = 16 * 1024;

/// The next part of a response.
#[derive(Clone, Copy, Default, PartialEq)]
enum Expected {
    #[default]
    Head,
    /// The rest of the body. `Length(0)` is the end of every response.
    Length(u64),
    UntilClose,
    ChunkSize,
    /// The rest of a chunk, and the line break after it.
    Chunk(u64),
    Trailers,
}

/// The decoder of one response. Its methods consume their input, and return `None` if they need more.
#[derive(Default)]
pub(crate) struct Decoder {
    expected: Expected,
    /// Bytes of the input that are known not to end the expected line or section.
    searched: usize,
    answers_head: bool,
    keeps_alive: bool,
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl Decoder {
    pub(crate) fn new(answers_head: bool, keeps_alive: bool) -> Self {
        Self {
            answers_head,
            keeps_alive,
            ..Self::default()
        }
    }

    /// Decodes the head of the final response, and skips informational ones.
    pub(crate) fn head(&mut self, input: &mut BytesMut) -> io::Result<Option<Response<()>>> {
        loop {
            let is_first_part = self.searched == 0;
            let section = self.take_lines(input, RESPONSE_HEAD_BYTES_MAX, ends_section)?;
            // The first part is parsed even if it is incomplete, so that another protocol fails at once.
            let Some(text) = section.as_deref().or(is_first_part.then_some(&input[..])) else {
                return Ok(None);
            };
            let mut fields = [const { MaybeUninit::uninit() }; FIELDS_MAX];
            let mut parsed = httparse::Response::new(&mut []);
            httparse::ParserConfig::default()
                .parse_response_with_uninit_headers(&mut parsed, text, &mut fields)
                .map_err(invalid)?;
            match (&section, parsed.code) {
                (None, _) => return Ok(None),
                (_, None | Some(100 | 102..=199)) => {}
                (Some(section), Some(code)) => return self.begin(section, code, &parsed).map(Some),
            }
        }
    }

    /// Converts a head, and finds the framing of its body.
    fn begin(&mut self, section: &Bytes, code: u16, parsed: &httparse::Response<'_, '_>) -> io::Result<Response<()>> {
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::from_u16(code).map_err(invalid)?;
        if parsed.reason != response.status().canonical_reason() {
            let reason = ReasonPhrase::try_from(parsed.reason.unwrap_or_default().as_bytes());
            response.extensions_mut().insert(reason.map_err(invalid)?);
        }
        let (headers, is_http11) = (response.headers_mut(), parsed.version == Some(1));
        // hyper's server reuses this map for the client's next request.
        headers.reserve(parsed.headers.len() + FORWARDED_COUNT);
        let (mut is_persistent, mut is_chunked, mut length) = (is_http11, None, None);
        for field in &*parsed.headers {
            let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(invalid)?;
            if name == CONNECTION {
                let has = |token: &[u8]| items(field.value).any(|item| item.eq_ignore_ascii_case(token));
                // This value names no further header to remove, so no later stage needs it.
                if field.value.eq_ignore_ascii_case(b"keep-alive") {
                    is_persistent = true;
                    continue;
                }
                is_persistent |= has(b"keep-alive");
                self.keeps_alive &= !has(b"close");
            } else if name == TRANSFER_ENCODING {
                is_chunked = items(field.value)
                    .last()
                    .map(|last| last.eq_ignore_ascii_case(b"chunked"));
            } else if name == CONTENT_LENGTH {
                for number in items(field.value).map(decimal) {
                    length = Some(number.filter(|_| length.is_none_or(|earlier| earlier == number)));
                }
            }
            headers.append(name, value(section, field)?);
        }
        self.expected = match (is_chunked, length) {
            _ if self.answers_head || matches!(code, 101 | 204 | 304) => Expected::Length(0),
            (Some(_), _) if !is_http11 => return Err(invalid("an HTTP/1.0 response has a Transfer-Encoding")),
            (Some(true), _) => Expected::ChunkSize,
            (None, Some(length)) => Expected::Length(length.ok_or_else(|| invalid("invalid Content-Length"))?),
            _ => Expected::UntilClose,
        };
        self.keeps_alive &= is_persistent && code != 101 && self.expected != Expected::UntilClose;
        Ok(response)
    }

    /// Decodes a part of the body. Also returns `None` at its end.
    pub(crate) fn frame(&mut self, input: &mut BytesMut) -> io::Result<Option<Frame<Bytes>>> {
        while !input.is_empty() {
            self.expected = match &mut self.expected {
                Expected::Head | Expected::Length(0) => break,
                Expected::UntilClose => return Ok(Some(Frame::data(input.split().freeze()))),
                Expected::Chunk(0) => match input[..] {
                    [b'\r'] => break,
                    [b'\r', b'\n', ..] => {
                        input.advance(2);
                        Expected::ChunkSize
                    }
                    _ => return Err(invalid("a chunk is longer than its size")),
                },
                Expected::Length(left) | Expected::Chunk(left) => {
                    let taken = (*left).min(input.len() as u64);
                    *left -= taken;
                    return Ok(Some(Frame::data(input.split_to(taken as usize).freeze())));
                }
                Expected::ChunkSize => match self.take_lines(input, METADATA_BYTES_MAX, |_| true)? {
                    Some(line) => after_chunk_size(&line)?,
                    None => break,
                },
                Expected::Trailers => {
                    let Some(section) = self.take_lines(input, METADATA_BYTES_MAX, ends_section)? else {
                        break;
                    };
                    let trailers = (section != "\r\n").then(|| trailers(&section)).transpose()?;
                    self.expected = Expected::Length(0);
                    return Ok(trailers.map(Frame::trailers));
                }
            };
        }
        Ok(None)
    }

    /// Takes the input through the first line feed for which `is_end` accepts the preceding bytes.
    fn take_lines(
        &mut self,
        input: &mut BytesMut,
        bytes_max: usize,
        is_end: fn(&[u8]) -> bool,
    ) -> io::Result<Option<Bytes>> {
        let start = std::mem::take(&mut self.searched);
        let mut feeds = memchr::memchr_iter(b'\n', &input[start..]).map(|at| start + at);
        let end = feeds.find(|at| is_end(&input[..*at]));
        if end.unwrap_or(input.len()) >= bytes_max {
            return Err(invalid(
                "the response's head, chunk extension or trailers are too large",
            ));
        }
        if end.is_none() {
            self.searched = input.len();
        }
        Ok(end.map(|end| input.split_to(end + 1).freeze()))
    }

    /// Takes the end of the stream. Fails if that truncates the response.
    pub(crate) fn close(&mut self) -> io::Result<()> {
        if self.expected != Expected::UntilClose {
            let text = "connection closed before message completed";
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
        self.expected = Expected::Length(0);
        Ok(())
    }

    /// Returns the length of the rest of the body, if it is known.
    pub(crate) fn remaining(&self) -> Option<u64> {
        match self.expected {
            Expected::Length(left) => Some(left),
            _ => None,
        }
    }

    /// Returns true if the response has ended, and allows another request.
    pub(crate) fn is_reusable(&self) -> bool {
        self.keeps_alive && self.expected == Expected::Length(0)
    }
}

/// Returns true if a line feed after these bytes ends an empty line.
fn ends_section(before: &[u8]) -> bool {
    matches!(before, [] | [b'\r'] | [.., b'\n'] | [.., b'\n', b'\r'])
}

fn decimal(digits: &[u8]) -> Option<u64> {
    digits.first().filter(|first| first.is_ascii_digit())?;
    std::str::from_utf8(digits).ok()?.parse().ok().map(i64::cast_unsigned)
}

fn value(section: &Bytes, field: &httparse::Header<'_>) -> io::Result<HeaderValue> {
    HeaderValue::from_maybe_shared(section.slice_ref(field.value)).map_err(invalid)
}

fn after_chunk_size(mut line: &[u8]) -> io::Result<Expected> {
    // httparse limits the number of digits, and takes a line without any for the last chunk.
    while matches!(line, [b'0', next, ..] if next.is_ascii_hexdigit()) {
        line = &line[1..];
    }
    match (
        line.first().is_some_and(u8::is_ascii_hexdigit),
        httparse::parse_chunk_size(line),
    ) {
        (true, Ok(Status::Complete((_, 0)))) => Ok(Expected::Trailers),
        (true, Ok(Status::Complete((_, size)))) => Ok(Expected::Chunk(size)),
        _ => Err(invalid("invalid chunk size")),
    }
}

fn trailers(section: &Bytes) -> io::Result<HeaderMap> {
    let mut fields = vec![httparse::EMPTY_HEADER; FIELDS_MAX];
    let has_bare_feed = memchr::memchr_iter(b'\n', section).any(|at| !section[..at].ends_with(b"\r"));
    let (false, Ok(Status::Complete((_, fields)))) = (has_bare_feed, httparse::parse_headers(section, &mut fields))
    else {
        return Err(invalid("invalid trailers"));
    };
    let convert = |field: &httparse::Header<'_>| {
        Ok((
            HeaderName::try_from(field.name).map_err(invalid)?,
            value(section, field)?,
        ))
    };
    fields.iter().map(convert).collect()
}
