//! Comparison with hyper's client, and the limits of the decoder.

use std::time::Duration;

use http::HeaderMap;
use http_body::Body;
use hyper::ext::ReasonPhrase;
use hyper_util::rt::TokioIo;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use tokio::io::DuplexStream;

use super::*;
use crate::proxy::headers::clean_response;

const STARTS: &[&str] = &[
    "HTTP/1.1 200 OK\r\n",
    "HTTP/1.1 200 Fine\n",
    "\r\n\nHTTP/1.1 599\r\n",
    "HTTP/1.1 404 Não\r\n",
    "HTTP/1.0 200 OK\r\n",
    "HTTP/1.1 204 No Content\r\n",
    "HTTP/1.1 304 Not Modified\r\n",
    "HTTP/1.1 101 Switching Protocols\r\n",
    "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nConnection: close\r\n\r\nHTTP/1.1 200 OK\r\n",
];
const FIELDS: &[&str] = &[
    "Set-Cookie: a\r\nset-cookie:\té \n",
    "Empty:\r\n",
    "Connection: Keep-Alive\r\n",
    "Connection: empty, keep-alive\r\n",
    "Connection: a, CLOSE\r\n",
    "Content-Length: 5, 05\r\n",
    "Content-Length: +5\r\n",
    "Content-Length: 18446744073709551615\r\n",
    "Transfer-Encoding: chunked, gzip\r\n",
    "Folded: a\r\n b\r\n",
];
const ENDS: &[&str] = &[
    "\r\n",
    "\nhello",
    "Content-Length: 0\r\n\r\n",
    "Content-Length: 5\r\n\r\nhello",
    "Content-Length: 5\r\n\r\nhelloHTTP/1.1 200 OK\r\n\r\n",
    "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\nA \t;b=c\r\n\r\n0\r\n\r\nabc\r\n0\r\n\r\n",
    "Transfer-Encoding: gzip, Chunked\r\n\r\n000000000000000001\r\na\r\n00\r\nA: b\r\nA: c\r\n\r\n",
    "Transfer-Encoding: chunked\r\n\r\n\r\n\r\n",
    "Transfer-Encoding: chunked\r\n\r\n1\r\nabc0\r\n\r\n",
    "Transfer-Encoding: chunked\r\n\r\n1;\na\r\n0\r\n\r\n",
    "Transfer-Encoding: chunked\r\n\r\n0\r\nA: b\n\r\n",
    "Transfer-Encoding: chunked\r\n\r\n10000000000000000\r\n\r\n",
];

/// A whole response as a client has read it.
#[derive(Debug, Default, PartialEq)]
struct Seen {
    status: u16,
    reason: Option<ReasonPhrase>,
    headers: HeaderMap,
    length: Option<u64>,
    body: Vec<u8>,
    trailers: Option<HeaderMap>,
    is_reusable: bool,
}

async fn collect<E>(
    mut head: http::response::Parts,
    length: Option<u64>,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, E>>>,
) -> Option<Seen> {
    clean_response(&mut head.headers);
    let mut seen = Seen {
        status: head.status.as_u16(),
        reason: head.extensions.remove(),
        headers: head.headers,
        length,
        ..Seen::default()
    };
    while let Some(frame) = poll_fn(&mut poll).await {
        match frame.ok()?.into_data() {
            Ok(data) => seen.body.extend_from_slice(&data),
            Err(frame) => seen.trailers = frame.into_trailers().ok(),
        }
    }
    // Time is paused, so any surplus bytes arrive before this ends.
    tokio::time::sleep(Duration::from_secs(1)).await;
    Some(seen)
}

async fn direct(stream: DuplexStream, request: Request<Upload>) -> Option<Seen> {
    let mut connection = Connection::new(Box::new(stream));
    let (head, ()) = connection.send(&request).await.ok()?.into_parts();
    let seen = collect(head, connection.remaining(), |cx| connection.poll_frame(cx)).await?;
    Some(Seen {
        is_reusable: connection.is_reusable(Waker::noop()),
        ..seen
    })
}

async fn with_hyper(stream: DuplexStream, request: Request<Upload>) -> Option<Seen> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    let (head, mut body) = sender.send_request(request).await.ok()?.into_parts();
    let seen = collect(head, body.size_hint().exact(), |cx| Pin::new(&mut body).poll_frame(cx)).await?;
    Some(Seen {
        is_reusable: sender.is_ready(),
        ..seen
    })
}

/// Returns the request that a backend gets, and the client's view of `response`, which arrives in parts of `size`.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn exchange(
    client: impl AsyncFnOnce(DuplexStream) -> Option<Seen>,
    response: &[u8],
    size: usize,
) -> (String, Option<Seen>) {
    let (near, mut far) = tokio::io::duplex(size);
    let backend = async move {
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") {
            request.push(far.read_u8().await.unwrap().into());
        }
        let _ = far.write_all(response).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        request
    };
    tokio::join!(backend, client(near))
}

fn response() -> impl Strategy<Value = Vec<u8>> {
    let parts = (
        select(STARTS),
        prop::collection::vec(select(FIELDS), 0..3),
        select(ENDS),
    );
    let damage = prop::option::weighted(0.3, (any::<Index>(), prop::option::of(select(&b"\r\n\0 ,;:01f"[..]))));
    (parts, damage).prop_map(|((start, fields, end), damage)| {
        let mut bytes = [start, &fields.concat(), end].concat().into_bytes();
        match damage {
            Some((at, Some(byte))) => *at.get_mut(&mut bytes) = byte,
            Some((at, None)) => bytes.truncate(at.index(bytes.len())),
            None => {}
        }
        bytes
    })
}

proptest! {
    #[test]
    fn exchange_is_the_same_as_with_hyper(
        method in select(&["GET", "GET", "POST", "HEAD"][..]),
        target in "/[a/]{0,3}(\\?[a?]{0,2})?",
        field in select(&[("a", "é"), ("b", ""), ("connection", "close"), ("transfer-encoding", "chunked")][..]),
        responses in prop::collection::vec(response(), 1..8),
        size in prop_oneof![1..9_usize, 9..400_usize],
    ) {
        let request = || {
            let head = Request::builder().method(method).uri(&target).header("a", "b");
            head.header(field.0, field.1).body(Upload::default()).unwrap()
        };
        for response in responses {
            let ours = exchange(async |stream| direct(stream, request()).await, &response, size);
            let theirs = exchange(async |stream| with_hyper(stream, request()).await, &response, 1_024);
            prop_assert_eq!(ours, theirs, "{}", response.escape_ascii());
        }
    }
}

#[test]
fn large_body_arrives_whole_and_keeps_the_connection() {
    let body = Vec::from_iter((0..1_000_000).map(|at| (at % 251) as u8));
    let response = [&b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n"[..], &body].concat();
    let (_, seen) = exchange(
        async |stream| direct(stream, Request::default()).await,
        &response,
        300_000,
    );
    assert!(seen.is_some_and(|seen| seen.body == body && seen.is_reusable));
}

#[test]
fn endless_lines_and_other_protocols_fail_without_more_input() {
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    for (start, fitting, excessive) in [
        ("HTTP/1.1 200 OK\r\nA: ".to_owned(), 127 << 10, 128 << 10),
        (format!("{chunked}1;"), 15 << 10, 16 << 10),
        (format!("{chunked}0\r\nA: "), 15 << 10, 16 << 10),
        (String::new(), 0, 1),
    ] {
        let fails = |length: usize| {
            let mut input = BytesMut::from(format!("{start}{}", "a".repeat(length)).as_str());
            let mut decoder = Decoder::default();
            decoder.head(&mut input).is_err() || decoder.frame(&mut input).is_err()
        };
        assert_eq!([fitting, excessive].map(fails), [false, true], "{start}");
    }
}
