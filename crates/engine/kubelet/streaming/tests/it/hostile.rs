//! Tests with clients that violate the protocol or stay idle.

use std::time::Duration;

use bytes::BytesMut;
use engenho_cri::spdy::{self as frames, Encoder, Frame};
use engenho_streaming::Limits;

use crate::it::server::Server;
use crate::it::{in_time, ports, spdy};

const EXEC: &str = "/exec?output=1&command=sleep&command=100";
const V4: &str = "v4.channel.k8s.io";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_frames_close_the_connection() {
    let server = Server::start(Limits::default()).await;
    let bomb = {
        let mut out = BytesMut::new();
        Encoder::default().open(1, &[("streamtype", &"x".repeat(70_000))], &mut out);
        out.to_vec()
    };
    for nonsense in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0x80, 2, 0, 1, 0, 0, 0, 0], &bomb] {
        let (_, mut reader, mut writer) = spdy::connect(&server, EXEC, V4).await;
        writer.raw(nonsense).await;
        // The first input parses as an endless data frame of an unknown stream.
        if nonsense[0] & 0x80 == 0 {
            drop(writer);
        }
        in_time("the end", async { while reader.frame().await.is_some() {} }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_creation_times_out() {
    let limits = Limits {
        creation: Duration::from_millis(100),
        ..Limits::default()
    };
    let server = Server::start(limits).await;
    let (_, mut reader, mut writer) = spdy::connect(&server, EXEC, V4).await;
    writer.open(&mut reader, &[("streamtype", "error")]).await.unwrap();
    in_time("GOAWAY", reader.rest()).await;

    // For port-forward, only the incomplete pair times out.
    let (_, mut reader, mut writer) = spdy::connect(&server, "/portForward", "portforward.k8s.io").await;
    let headers = [("streamtype", "error"), ("port", "80"), ("requestid", "7")];
    let errors = writer.open(&mut reader, &headers).await.unwrap();
    let (message, _) = in_time("an error", reader.stream(errors)).await;
    assert_eq!(message, b"(request=7) timed out waiting for streams");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connection_is_closed() {
    let limits = Limits {
        idle: Duration::from_millis(300),
        ..Limits::default()
    };
    let server = Server::start(limits).await;
    let (_, mut reader, _writer) = spdy::connect(&server, "/portForward", "portforward.k8s.io").await;
    in_time("the end", async { while reader.frame().await.is_some() {} }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_are_bounded() {
    let limits = Limits {
        streams_max: 4,
        ..Limits::default()
    };
    let server = Server::start(limits).await;
    let port = ports::echo().await.to_string();
    let (_, mut reader, mut writer) = spdy::connect(&server, "/portForward", "portforward.k8s.io").await;
    let mut opened = Vec::new();
    for request in ["0", "1", "2"] {
        for kind in ["error", "data"] {
            let headers = [("streamtype", kind), ("port", &port), ("requestid", request)];
            opened.push(writer.open(&mut reader, &headers).await.is_ok());
        }
    }
    assert_eq!(opened, [true, true, true, true, false, false]);

    // Stream IDs must increase.
    let mut out = BytesMut::new();
    frames::ping(1, &mut out);
    writer.raw(&out).await;
    let pong = in_time("an answer", async {
        loop {
            if let Some(Frame::Ping { id }) = reader.frame().await {
                return id;
            }
        }
    });
    assert_eq!(pong.await, 1);
}
