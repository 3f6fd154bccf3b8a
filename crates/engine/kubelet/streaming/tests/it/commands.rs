//! Tests of exec and attach over all protocols.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use engenho_streaming::Limits;
use futures_util::{SinkExt, Stream, StreamExt};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::it::server::Server;
use crate::it::{in_time, noise, spdy};

/// Larger than all intermediate buffers together.
const LONG: usize = 3 * 1024 * 1024;

pub(crate) async fn websocket(server: &Server, path: &str, protocol: &str) -> WebSocketStream<TcpStream> {
    let mut request = format!("ws://{}{path}", server.address).into_client_request().unwrap();
    let protocol = protocol.parse().unwrap();
    request.headers_mut().insert("sec-websocket-protocol", protocol);
    let connected = tokio_tungstenite::client_async(request, server.connect().await).await;
    connected.unwrap().0
}

fn exec(streams: &str, script: &str) -> String {
    let script: String = form_urlencoded::byte_serialize(script.as_bytes()).collect();
    format!("/exec?{streams}&command=sh&command=-c&command={script}")
}

fn exit_code(status: &[u8]) -> i64 {
    let status: Value = serde_json::from_slice(status).unwrap();
    if status["status"] == "Success" {
        return 0;
    }
    assert_eq!(status["reason"], "NonZeroExitCode", "{status}");
    let cause = &status["details"]["causes"][0];
    assert_eq!(cause["reason"], "ExitCode");
    cause["message"].as_str().unwrap().parse().unwrap()
}

/// Collects each channel's data until the server closes the connection, which must be a normal closure.
async fn channels(socket: &mut (impl Stream<Item = Result<Message, Error>> + Unpin)) -> [Vec<u8>; 5] {
    let mut all: [Vec<u8>; 5] = Default::default();
    loop {
        match socket.next().await.expect("a message").unwrap() {
            Message::Binary(bytes) => all[usize::from(bytes[0])].extend_from_slice(&bytes[1..]),
            Message::Close(Some(close)) => {
                assert_eq!(u16::from(close.code), 1000);
                return all;
            }
            Message::Pong(_) => {}
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_v5_half_closes_stdin() {
    let server = Server::start(Limits::default()).await;
    let path = exec("input=1&output=1&error=1", "cat; echo end >&2; exit 9");
    let (mut sink, mut stream) = websocket(&server, &path, "v5.channel.k8s.io").await.split();
    let sent = noise(LONG);
    let sending = async {
        for piece in sent.chunks(30_000) {
            let message = [&[0][..], piece].concat();
            sink.send(Message::binary(message)).await.unwrap();
        }
        sink.send(Message::binary(vec![255, 0])).await.unwrap();
    };
    let ((), all) = in_time("the end", async { tokio::join!(sending, channels(&mut stream)) }).await;
    assert!(all[1] == sent, "{} of {LONG} bytes came back", all[1].len());
    assert_eq!((&all[2][..], exit_code(&all[3])), (&b"end\n"[..], 9));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_is_interleaved_with_pongs_and_the_connection_outlasts_it() {
    let server = Server::start(Limits::default()).await;
    let path = exec("output=1", &format!("head -c {LONG} /dev/zero"));
    let mut socket = websocket(&server, &path, "v5.channel.k8s.io").await;
    let mut since_pong = 0;
    let mut total = 0;
    while let Some(message) = in_time("a message", socket.next()).await {
        match message.unwrap() {
            Message::Binary(bytes) if bytes[0] == 1 => {
                since_pong += bytes.len() - 1;
                total += bytes.len() - 1;
            }
            Message::Pong(_) => since_pong = 0,
            _ => {}
        }
        assert!(since_pong <= 128 * 1024);
    }
    assert_eq!(total, LONG);
    // A closed socket would answer with a reset.
    in_time("the writes", socket.get_mut().write_all(&noise(8 * LONG)))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_websocket_protocols_are_served() {
    let server = Server::start(Limits::default()).await;
    let path = exec("output=1&error=1", "echo out; echo err >&2");
    let mut socket = websocket(&server, &path, "v4.channel.k8s.io").await;
    let all = in_time("the end", channels(&mut socket)).await;
    assert_eq!((&all[1][..], &all[2][..]), (&b"out\n"[..], &b"err\n"[..]));
    assert_eq!(exit_code(&all[3]), 0);

    let path = exec("input=1&output=1", "read word; echo got $word; exit 3");
    let mut socket = websocket(&server, &path, "v4.base64.channel.k8s.io").await;
    let word = format!("0{}", STANDARD.encode("this\n"));
    socket.send(Message::text(word)).await.unwrap();
    let mut said = Vec::new();
    let status = in_time("the end", async {
        loop {
            let Message::Text(text) = socket.next().await.unwrap().unwrap() else {
                panic!("not text")
            };
            let data = STANDARD.decode(&text[1..]).unwrap();
            match text.as_bytes()[0] {
                b'1' => said.extend(data),
                b'3' => return data,
                other => panic!("channel {other}"),
            }
        }
    });
    assert_eq!(exit_code(&status.await), 3);
    assert_eq!(said, b"got this\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spdy_half_closes_stdin() {
    let server = Server::start(Limits::default()).await;
    let path = exec("input=1&output=1&error=1", "cat; echo end >&2; exit 9");
    let (head, mut reader, mut writer) = spdy::connect(&server, &path, "v4.channel.k8s.io").await;
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    let mut ids = Vec::new();
    for kind in ["error", "stdin", "stdout", "stderr"] {
        let id = writer.open(&mut reader, &[("streamtype", kind)]).await;
        ids.push(id.unwrap());
    }
    let sent = noise(LONG);
    let sending = writer.send(ids[1], &sent, true);
    let ((), all) = in_time("the end", async { tokio::join!(sending, reader.rest()) }).await;
    assert!(all[&ids[2]] == sent, "{} of {LONG} bytes came back", all[&ids[2]].len());
    assert_eq!((&all[&ids[3]][..], exit_code(&all[&ids[0]])), (&b"end\n"[..], 9));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tty_receives_resize_events() {
    let server = Server::start(Limits::default()).await;
    let path = exec("input=1&output=1&error=1&tty=1", "read word; echo $word");
    let (_, mut reader, mut writer) = spdy::connect(&server, &path, "v4.channel.k8s.io").await;
    let mut ids = Vec::new();
    for kind in ["error", "stdin", "stdout", "resize"] {
        ids.push(writer.open(&mut reader, &[("streamtype", kind)]).await.unwrap());
    }
    writer.send(ids[3], b"{\"Width\":80,\"Hei", false).await;
    writer.send(ids[3], b"ght\":24}\n", false).await;
    let screen = in_time("a size", async {
        loop {
            if let Some(engenho_cri::spdy::Frame::Data { data, .. }) = reader.frame().await {
                return data;
            }
        }
    });
    assert_eq!(screen.await, "80x24\n");
    writer.send(ids[1], b"hello\n", false).await;
    let all = in_time("the end", reader.rest()).await;
    assert_eq!(all[&ids[2]], b"hello\n");
    assert_eq!(exit_code(&all[&ids[0]]), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_failure_is_reported_on_the_error_stream() {
    let server = Server::start(Limits::default()).await;
    let path = "/exec?output=1&command=/no/such/program";
    let mut socket = websocket(&server, path, "v5.channel.k8s.io").await;
    let all = in_time("the end", channels(&mut socket)).await;
    let status: Value = serde_json::from_slice(&all[3]).unwrap();
    assert_eq!(
        (&status["reason"], &status["code"]),
        (&"InternalError".into(), &500.into())
    );
    let message = status["message"].as_str().unwrap();
    assert!(message.contains("/no/such/program"), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn background_process_does_not_hold_the_session_open() {
    let server = Server::start(Limits::default()).await;
    // The background process runs until the test removes this directory, so a session that waits for it never ends.
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        "echo here; while [ -d '{}' ]; do sleep 1; done & exit 4",
        dir.path().display()
    );
    let path = exec("output=1", &script);
    let mut socket = websocket(&server, &path, "v5.channel.k8s.io").await;
    let all = in_time("the end", channels(&mut socket)).await;
    assert_eq!((&all[1][..], exit_code(&all[3])), (&b"here\n"[..], 4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_clients_attach_to_one_container() {
    let server = Server::start(Limits::default()).await;
    let mut listener = websocket(&server, "/attach?output=1", "v5.channel.k8s.io").await;
    // The listener is attached once it receives the empty message.
    let greeting = in_time("the greeting", listener.next()).await;
    assert_eq!(greeting.unwrap().unwrap(), Message::binary(&b"\x01"[..]));
    let mut talker = websocket(&server, "/attach?input=1&output=1", "v5.channel.k8s.io").await;
    talker.send(Message::binary(&b"\0hello\n"[..])).await.unwrap();
    let heard = in_time("the echoed input", listener.next()).await;
    assert_eq!(heard.unwrap().unwrap(), Message::binary(&b"\x01hello\n"[..]));
    talker.send(Message::binary(&b"\xff\0"[..])).await.unwrap();
    for socket in [&mut talker, &mut listener] {
        let all = in_time("the end of the container", channels(socket)).await;
        assert_eq!(exit_code(&all[3]), 0);
    }
}
