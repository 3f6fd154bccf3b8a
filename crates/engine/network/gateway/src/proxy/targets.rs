//! Percent-encoding of the bytes in HTTP/1 request targets that nginx accepts and the `http` crate refuses.
//!
//! The scanner follows the framing only to find request lines. hyper alone decides what a request is, and the scanner
//! stops for good at anything that it does not understand.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::HEAD_BYTES_MAX;

/// The kind of the next line.
#[derive(Clone, Copy, Default, PartialEq)]
enum Expected {
    #[default]
    Request,
    Header,
    ChunkSize,
    Trailer,
    Nothing,
}

#[derive(Default)]
struct Scanner {
    expected: Expected,
    /// Bytes of a body that precede the next line.
    skip: u64,
    /// The start of a line. That of a request line is held back.
    partial: Vec<u8>,
    length: u64,
    is_chunked: bool,
}

impl Scanner {
    /// Returns the replacement of `input`, unless it stays as it is.
    fn feed(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let (mut output, mut copied, mut at) = (Vec::new(), 0, 0);
        while at < input.len() && self.expected != Expected::Nothing {
            let rest = &input[at..];
            if self.skip > 0 {
                let skipped = self.skip.min(rest.len() as u64);
                self.skip -= skipped;
                at += skipped as usize;
                continue;
            }
            let part = memchr::memchr(b'\n', rest).map_or(rest, |end| &rest[..=end]);
            if let Some(replacement) = self.part(part) {
                output.extend_from_slice(&input[copied..at]);
                output.extend_from_slice(&replacement);
                copied = at + part.len();
            }
            at += part.len();
        }
        if copied == 0 {
            return None;
        }
        output.extend_from_slice(&input[copied..]);
        Some(output)
    }

    /// Takes a line or a part of one, and returns its replacement.
    fn part(&mut self, part: &[u8]) -> Option<Vec<u8>> {
        let (is_request, is_end) = (self.expected == Expected::Request, part.ends_with(b"\n"));
        if is_end && self.partial.is_empty() {
            self.expected = self.after(part).unwrap_or(Expected::Nothing);
            let is_odd = |byte: &u8| matches!(*byte, b'"' | b'<' | b'>' | b'`' | 0x80..);
            return (is_request && part.iter().any(is_odd)).then(|| escape(part));
        }
        self.partial.extend_from_slice(part);
        let is_binary = is_request && part.iter().any(|byte| byte.is_ascii_control() && *byte != b'\r');
        if !is_end && !is_binary && self.partial.len() <= HEAD_BYTES_MAX {
            return is_request.then(Vec::new);
        }
        let line = std::mem::take(&mut self.partial);
        self.expected = self.after(&line).filter(|_| is_end).unwrap_or(Expected::Nothing);
        is_request.then(|| escape(&line))
    }

    /// Returns what follows a whole line.
    fn after(&mut self, line: &[u8]) -> Option<Expected> {
        let number = |text: &[u8], radix: u32| u64::from_str_radix(std::str::from_utf8(text).ok()?.trim(), radix).ok();
        let value = |name: &str| {
            let (start, value) = line.split_at_checked(name.len())?;
            start.eq_ignore_ascii_case(name.as_bytes()).then_some(value)
        };
        Some(match (self.expected, matches!(line, b"\r\n" | b"\n")) {
            // Parsers differ on a bare LF in a chunked body.
            (Expected::ChunkSize | Expected::Trailer, _) if !line.ends_with(b"\r\n") => Expected::Nothing,
            (Expected::Request, _) if line.starts_with(b"CONNECT ") => Expected::Nothing,
            (Expected::Request | Expected::Trailer, true) => Expected::Request,
            (Expected::Request, false) => {
                (self.length, self.is_chunked) = (0, false);
                Expected::Header
            }
            (Expected::Header, true) if self.is_chunked => Expected::ChunkSize,
            (Expected::Header, true) => {
                self.skip = self.length;
                Expected::Request
            }
            // Another protocol may follow.
            (Expected::Header, false) if value("upgrade:").is_some() => Expected::Nothing,
            (Expected::Header, false) => {
                if let Some(length) = value("content-length:") {
                    self.length = number(length, 10)?;
                }
                self.is_chunked |= value("transfer-encoding:").is_some();
                Expected::Header
            }
            (Expected::ChunkSize, _) => match number(line.split(|byte| *byte == b';').next()?, 16)? {
                0 => Expected::Trailer,
                size => {
                    self.skip = size.checked_add(2)?;
                    Expected::ChunkSize
                }
            },
            (Expected::Trailer | Expected::Nothing, _) => self.expected,
        })
    }
}

fn escape(line: &[u8]) -> Vec<u8> {
    let (is_utf8, mut escaped) = (std::str::from_utf8(line).is_ok(), Vec::with_capacity(line.len()));
    let (mut is_past_method, mut is_query) = (false, false);
    for &byte in line {
        is_past_method |= byte == b' ';
        is_query |= byte == b'?';
        let is_refused = match byte {
            b'<' | b'>' => true,
            b'"' => is_query,
            b'`' => !is_query,
            _ => !byte.is_ascii() && !is_utf8,
        };
        match is_past_method && is_refused {
            true => escaped.extend_from_slice(percent_encoding::percent_encode_byte(byte).as_bytes()),
            false => escaped.push(byte),
        }
    }
    escaped
}

/// The stream of an HTTP/1 client, with escaped targets.
pub(crate) struct Escaping<S> {
    stream: S,
    scanner: Scanner,
    ready: Bytes,
}

impl<S> Escaping<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            scanner: Scanner::default(),
            ready: Bytes::new(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Escaping<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.ready.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            let Some(replacement) = self.scanner.feed(&buffer.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };
            buffer.set_filled(start);
            self.ready = replacement.into();
        }
        let length = self.ready.len().min(buffer.remaining());
        buffer.put_slice(&self.ready.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Escaping<S> {
    crate::tcp::write_to_stream!(S::poll_write_vectored);
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use hyper::body::Incoming;
    use hyper_util::rt::TokioIo;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    /// Valid and invalid framings. `@` stands for [`BODY`], which has 25 or 0x19 bytes.
    const FRAMINGS: &[&str] = &[
        "\r\n",
        "\n\r\n\n",
        "Content-Length: 25\r\n\r\n@",
        "content-LENGTH:\t025 \nContent-Length:25\n\n@",
        "Content-Length: 25\r\nContent-Length: 0\r\n\r\n@",
        "Content-Length: 25, 25\r\n\r\n@",
        "Content-Length : 25\r\n\r\n@",
        "Content-Length:\r\n 25\r\n\r\n@",
        " Content-Length: 25\r\n\r\n@",
        "A: <\rContent-Length: 25\r\n\r\n@",
        "Upgrade: h2c\r\nContent-Length: 25\r\n\r\n@",
        "Transfer-Encoding: chunked\r\n\r\n19\r\n@\r\n019 ;a=\"<\"\r\n@\r\n00\r\nA: <\r\n\r\n",
        "Transfer-Encoding: gzip, Chunked\r\nContent-Length: 4\r\n\r\n19\r\n@\r\n0\r\n\r\n",
        "Transfer-Encoding: identity\r\nContent-Length: 30\r\n\r\n0\r\n\r\n@",
        "Transfer-Encoding: chunked\r\n\r\n19\n@\n0\n\n",
        "Transfer-Encoding: chunked\r\n\r\n0\r\nA: b\n\nC: <\r\n\r\n",
    ];
    const BODY: &str = "\r\n\r\nGET /<ab HTTP/1.1\r\n\r\n";

    /// Returns the head, the trailers and the body of each whole request that hyper finds.
    fn parsed(input: &[u8]) -> Vec<(String, Bytes)> {
        let (sender, found) = std::sync::mpsc::channel::<(String, Bytes)>();
        let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
            let sender = sender.clone();
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await?;
                let fields = format!("{} {:?} {:?}", head.uri, head.headers, body.trailers());
                sender.send((fields, body.to_bytes())).unwrap();
                Ok::<_, hyper::Error>(http::Response::new(String::new()))
            }
        });
        let stream = TokioIo::new(tokio::io::join(io::Cursor::new(input.to_vec()), tokio::io::sink()));
        let mut builder = hyper::server::conn::http1::Builder::new();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _ = runtime.block_on(builder.half_close(true).serve_connection(stream, service));
        found.try_iter().collect()
    }

    proptest! {
        #[test]
        fn hyper_finds_the_same_requests(framings in prop::collection::vec(select(FRAMINGS), 1..5), size in 1..200_usize) {
            let mut sent = String::from("GET / HTTP/1.1\r\n\r\n");
            for framing in framings {
                sent.push_str("PUT / HTTP/1.1\r\n");
                sent.push_str(&framing.replace('@', BODY));
            }
            let (mut scanner, mut output) = (Scanner::default(), Vec::<u8>::new());
            for part in sent.as_bytes().chunks(size) {
                output.extend(scanner.feed(part).unwrap_or_else(|| part.to_vec()));
            }
            let expected = parsed(sent.as_bytes());
            prop_assert!(!expected.is_empty());
            prop_assert_eq!(parsed(&output), expected);
        }

        #[test]
        fn only_targets_change_however_the_stream_is_split(body in "(GET /<|\r\n|\"|0){1,6}", size in 1..400_usize) {
            let length = body.len();
            let stream = |target: &str| [
                format!("PUT {target} HTTP/1.1\r\nETag: \"<\"\r\nContent-Length: {length}\r\n\r\n{body}\r\n"),
                format!("PUT {target} HTTP/1.1\nTransfer-Encoding: chunked\n\n{length:x};a\r\n{body}\r\n0\r\nA: <\r\n\r\n"),
                format!("GET {target} HTTP/1.1\r\nUpgrade: websocket\r\n\r\n{body}"),
            ].concat().into_bytes();
            let (mut scanner, mut output) = (Scanner::default(), Vec::<u8>::new());
            for part in stream("/é`\"<?`\">").chunks(size) {
                output.extend(scanner.feed(part).unwrap_or_else(|| part.to_vec()));
            }
            prop_assert_eq!(output, stream("/é%60\"%3C?`%22%3E"));
        }

        #[test]
        fn any_target_without_controls_is_accepted(bytes in prop::collection::vec(0x21..=0xFF_u8, 0..24)) {
            let mut line = b"GET /".to_vec();
            line.extend(bytes.into_iter().filter(|byte| *byte != 0x7F));
            prop_assert!(http::Uri::try_from(&escape(&line)[4..]).is_ok());
        }
    }
}
