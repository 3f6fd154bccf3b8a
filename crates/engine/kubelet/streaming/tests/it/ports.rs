//! Tests of port-forward over all protocols.

use bytes::BytesMut;
use engenho_cri::spdy::{self as frames, Decoder, Encoder, Frame};
use engenho_streaming::Limits;
use futures_util::{SinkExt, StreamExt};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket};
use tokio_tungstenite::tungstenite::Message;

use crate::it::commands::websocket;
use crate::it::server::Server;
use crate::it::spdy::{self, Reader, Writer};
use crate::it::{in_time, noise};

const PROTOCOL: &str = "portforward.k8s.io";

/// Starts an echo server and returns its port.
pub(crate) async fn echo() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut reader, mut writer) = connection.split();
                tokio::io::copy(&mut reader, &mut writer).await.unwrap();
                writer.shutdown().await.unwrap();
            });
        }
    });
    port
}

/// Returns a port that nothing listens on, and the socket that keeps other tests from taking it.
fn closed_port() -> (u16, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    (socket.local_addr().unwrap().port(), socket)
}

/// Opens the error and data streams of one connection.
async fn pair(reader: &mut Reader, writer: &mut Writer, port: u16, request: &str) -> (u32, u32) {
    let port = port.to_string();
    let mut ids = Vec::new();
    for kind in ["error", "data"] {
        let headers = [("streamtype", kind), ("port", &port), ("requestid", request)];
        ids.push(writer.open(reader, &headers).await.unwrap());
    }
    writer.send(ids[0], b"", true).await;
    (ids[0], ids[1])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spdy_forwards_concurrent_connections() {
    let server = Server::start(Limits::default()).await;
    let port = echo().await;
    let (_, mut reader, mut writer) = spdy::connect(&server, "/portForward", PROTOCOL).await;
    let (_, first) = pair(&mut reader, &mut writer, port, "0").await;
    let (_, second) = pair(&mut reader, &mut writer, port, "1").await;
    let sent = noise(3 * 1024 * 1024);
    let sending = async {
        writer.send(second, b"hello", false).await;
        writer.send(first, &sent, true).await;
    };
    let both = async { tokio::join!(sending, reader.stream(first)) };
    let ((), (echoed, is_good)) = in_time("an echo", both).await;
    assert!(echoed == sent && is_good, "{} bytes came back", echoed.len());
    writer.send(second, b" again", true).await;
    let (echoed, _) = in_time("the other echo", reader.stream(second)).await;
    // The first part may have arrived while the other stream was being read.
    assert!(echoed.ends_with(b" again"), "{echoed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_port_is_reported_on_the_error_stream() {
    let server = Server::start(Limits::default()).await;
    let (port, _reserved) = closed_port();
    let (_, mut reader, mut writer) = spdy::connect(&server, "/portForward", PROTOCOL).await;
    let (errors, _) = pair(&mut reader, &mut writer, port, "0").await;
    let (message, _) = in_time("an error", reader.stream(errors)).await;
    let message = String::from_utf8(message).unwrap();
    let expected = format!("error forwarding port {port} to pod web, uid u1: ");
    assert!(message.starts_with(&expected), "{message}");
    // Other connections are unaffected.
    let (_, data) = pair(&mut reader, &mut writer, echo().await, "1").await;
    writer.send(data, b"hello", true).await;
    assert_eq!(in_time("an echo", reader.stream(data)).await.0, b"hello");
    // A stream without a valid port is refused.
    let nonsense = [("streamtype", "data"), ("port", "0")];
    assert!(writer.open(&mut reader, &nonsense).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spdy_is_tunnelled_over_websocket() {
    let server = Server::start(Limits::default()).await;
    let port = echo().await.to_string();
    let mut socket = websocket(&server, "/portForward", "SPDY/3.1+portforward.k8s.io").await;
    let (mut encoder, mut out) = (Encoder::default(), BytesMut::new());
    // Real clients wait for each reply, but the server does not require that.
    for (stream, kind) in [(1, "error"), (3, "data")] {
        encoder.open(stream, &[("streamtype", kind), ("port", &port)], &mut out);
    }
    frames::data(3, b"hello", true, &mut out);
    // WebSocket message boundaries are independent of SPDY frames.
    for piece in out.chunks(50) {
        socket.send(Message::binary(piece.to_vec())).await.unwrap();
    }
    let (mut decoder, mut received, mut echoed) = (Decoder::default(), BytesMut::new(), Vec::new());
    in_time("an echo", async {
        loop {
            match decoder.next(&mut received).unwrap() {
                Some(Frame::Data { stream: 3, data, end }) => {
                    echoed.extend_from_slice(&data);
                    if end {
                        return;
                    }
                }
                Some(_) => {}
                None => received.extend_from_slice(&socket.next().await.unwrap().unwrap().into_data()),
            }
        }
    })
    .await;
    assert_eq!(echoed, b"hello");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn channels_begin_with_their_port() {
    let server = Server::start(Limits::default()).await;
    let port = echo().await;
    let (none, _reserved) = closed_port();
    let path = format!("/portForward?port={port}&port={none}");
    let mut socket = websocket(&server, &path, "v4.channel.k8s.io").await;
    socket.send(Message::binary(&b"\0hello"[..])).await.unwrap();
    let mut all: [Vec<u8>; 4] = Default::default();
    in_time("an echo and an error", async {
        while all[0].len() < 7 || all[3].len() < 3 {
            let bytes = socket.next().await.unwrap().unwrap().into_data();
            all[usize::from(bytes[0])].extend_from_slice(&bytes[1..]);
        }
    })
    .await;
    assert_eq!(all[0], [&port.to_le_bytes()[..], b"hello"].concat());
    assert_eq!(all[1], port.to_le_bytes());
    assert!(String::from_utf8_lossy(&all[3][2..]).starts_with("error forwarding port"));
}
