//! Minimal SPDY client for tests.

use std::collections::BTreeMap;

use bytes::BytesMut;
use engenho_cri::spdy::{self, Decoder, Encoder, Frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::it::server::Server;

pub(crate) struct Reader {
    half: OwnedReadHalf,
    decoder: Decoder,
    received: BytesMut,
}

pub(crate) struct Writer {
    half: OwnedWriteHalf,
    encoder: Encoder,
    next: u32,
}

/// Requests an upgrade, and returns the response head with both halves of the connection.
pub(crate) async fn connect(server: &Server, path: &str, protocol: &str) -> (String, Reader, Writer) {
    let (mut half, mut writer) = server.connect().await.into_split();
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: x\r\nconnection: Upgrade\r\nupgrade: SPDY/3.1\r\n\
         x-stream-protocol-version: {protocol}\r\ncontent-length: 0\r\n\r\n"
    );
    writer.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(half.read_u8().await.unwrap());
    }
    let reader = Reader {
        half,
        decoder: Decoder::default(),
        received: BytesMut::new(),
    };
    let writer = Writer {
        half: writer,
        encoder: Encoder::default(),
        next: 1,
    };
    (String::from_utf8(head).unwrap(), reader, writer)
}

impl Reader {
    /// Returns the next frame, skipping window updates.
    pub(crate) async fn frame(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.decoder.next(&mut self.received).unwrap() {
                return Some(frame);
            }
            if self.half.read_buf(&mut self.received).await.unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    /// Collects the data of all streams until the server sends GOAWAY.
    pub(crate) async fn rest(&mut self) -> BTreeMap<u32, Vec<u8>> {
        let mut all: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
        loop {
            match self.frame().await {
                Some(Frame::Data { stream, data, .. }) => all.entry(stream).or_default().extend_from_slice(&data),
                Some(Frame::GoAway) => return all,
                None => panic!("connection closed without GOAWAY after {all:?}"),
                Some(_) => {}
            }
        }
    }

    /// Collects one stream's data until it ends, and returns whether it ended without a reset.
    pub(crate) async fn stream(&mut self, wanted: u32) -> (Vec<u8>, bool) {
        let mut all = Vec::new();
        loop {
            match self.frame().await {
                Some(Frame::Data { stream, data, end }) if stream == wanted => {
                    all.extend_from_slice(&data);
                    if end {
                        return (all, true);
                    }
                }
                Some(Frame::Reset { stream }) if stream == wanted => return (all, false),
                None => panic!("unexpected EOF"),
                Some(_) => {}
            }
        }
    }
}

impl Writer {
    /// Opens a stream and waits until it is accepted or refused.
    pub(crate) async fn open(&mut self, reader: &mut Reader, headers: &[(&str, &str)]) -> Result<u32, u32> {
        let id = self.next;
        self.next += 2;
        let mut out = BytesMut::new();
        self.encoder.open(id, headers, &mut out);
        self.half.write_all(&out).await.unwrap();
        loop {
            match reader.frame().await.expect("an answer") {
                Frame::Accepted { stream } if stream == id => return Ok(id),
                Frame::Reset { stream } if stream == id => return Err(id),
                _ => {}
            }
        }
    }

    pub(crate) async fn send(&mut self, stream: u32, data: &[u8], end: bool) {
        for piece in data.chunks(30_000) {
            let mut out = BytesMut::new();
            spdy::data(stream, piece, false, &mut out);
            self.raw(&out).await;
        }
        if end {
            let mut out = BytesMut::new();
            spdy::data(stream, &[], true, &mut out);
            self.raw(&out).await;
        }
    }

    pub(crate) async fn raw(&mut self, bytes: &[u8]) {
        self.half.write_all(bytes).await.unwrap();
    }
}
