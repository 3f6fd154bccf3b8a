//! Tests of the HTTP/2 server with a raw `h2` client.

use bytes::{BufMut, Bytes};
use engenho_etcd::EtcdOptions;
use engenho_etcd_wire::etcdserverpb as pb;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{Method, Request, StatusCode};
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::it::{DEADLINE, Fixture};

struct Client {
    requests: SendRequest<Bytes>,
    served: JoinHandle<std::io::Result<()>>,
    stop: CancellationToken,
}

impl Client {
    async fn of(fixture: &Fixture) -> Self {
        let (near, far) = tokio::io::duplex(1 << 20);
        let stop = CancellationToken::new();
        let served = tokio::spawn(fixture.etcd.clone().serve(far, stop.clone()));
        // A large connection window keeps an unread stream from blocking the others.
        let mut builder = h2::client::Builder::new();
        let (requests, connection) = builder
            .initial_connection_window_size(1 << 30)
            .initial_max_send_streams(16_384)
            .handshake(near)
            .await
            .unwrap();
        tokio::spawn(connection);
        Self { requests, served, stop }
    }

    async fn open(&self, method: Method, path: &str) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::builder().method(method).uri(format!("http://etcd{path}"));
        let mut requests = self.requests.clone().ready().await.unwrap();
        requests.send_request(request.body(()).unwrap(), false).unwrap()
    }

    async fn call<A: Message + Default>(&self, method: &str, req: &impl Message) -> A {
        let (response, mut stream) = self.open(Method::POST, &format!("/etcdserverpb.KV/{method}")).await;
        // Send the request in two frames, as tonic does.
        stream.send_data(framed(req), false).unwrap();
        stream.send_data(Bytes::new(), true).unwrap();
        let (head, mut body) = response.await.unwrap().into_parts();
        assert_eq!(head.headers.get("grpc-message"), None);
        let all = read(&mut body, usize::MAX).await;
        assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
        A::decode(&all[5..]).unwrap()
    }
}

fn framed(message: &impl Message) -> Bytes {
    let mut bytes = vec![0];
    bytes.put_u32(u32::try_from(message.encoded_len()).unwrap());
    message.encode(&mut bytes).unwrap();
    bytes.into()
}

/// Reads until the end of the body, or until at least `enough` bytes have arrived.
async fn read(body: &mut RecvStream, enough: usize) -> Vec<u8> {
    let mut all = Vec::new();
    while all.len() < enough
        && let Some(data) = tokio::time::timeout(DEADLINE, body.data()).await.unwrap()
    {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        all.extend_from_slice(&data);
    }
    all
}

fn put(key: impl Into<Bytes>, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        value: vec![7; bytes].into(),
        ..Default::default()
    }
}

/// Time is paused, because the server's request timeout would limit how slow the machine may be.
#[tokio::test(start_paused = true)]
async fn connection_handles_thousands_of_calls_and_messages_larger_than_the_window() {
    let fixture = Fixture::new(EtcdOptions::default());
    let client = Client::of(&fixture).await;
    let bytes = |number| if number % 2_000 == 0 { 1 << 20 } else { 10 };
    let puts: Vec<_> = (0..9_000)
        .map(|number| put(format!("k{number:04}"), bytes(number)))
        .collect();
    let calls = puts.iter().map(|put| client.call::<pb::PutResponse>("Put", put));
    tokio::time::timeout(DEADLINE, futures_util::future::join_all(calls))
        .await
        .unwrap();
    let all = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };
    let read: pb::RangeResponse = client.call("Range", &all).await;
    assert!(read.kvs.iter().map(|kv| kv.value.len()).eq((0..9_000).map(bytes)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_watch_blocks_no_calls_and_loses_no_events() {
    const PUTS: usize = 40;
    const BYTES: usize = 100_000;
    let fixture = Fixture::new(EtcdOptions::default());
    let client = Client::of(&fixture).await;
    let (response, mut stream) = client.open(Method::POST, "/etcdserverpb.Watch/Watch").await;
    let create = pb::WatchCreateRequest {
        key: "k".into(),
        ..Default::default()
    };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    stream
        .send_data(framed(&pb::WatchRequest { request_union }), false)
        .unwrap();
    let mut events = response.await.unwrap().into_body();
    read(&mut events, 1).await;
    for _ in 0..PUTS {
        client.call::<pb::PutResponse>("Put", &put("k", BYTES)).await;
    }
    assert!(read(&mut events, PUTS * BYTES).await.len() >= PUTS * BYTES);
}

#[tokio::test]
async fn connection_survives_cancelled_and_rejected_calls() {
    let fixture = Fixture::new(EtcdOptions::default());
    let client = Client::of(&fixture).await;
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"] {
        let (_response, mut stream) = client.open(Method::POST, path).await;
        stream.send_data(framed(&put("k", 10)).slice(..7), false).unwrap();
        tokio::task::yield_now().await;
        stream.send_reset(h2::Reason::CANCEL);
    }
    let refused = client
        .open(Method::POST, "/etcdserverpb.KV/Unknown")
        .await
        .0
        .await
        .unwrap();
    assert_eq!(refused.headers()["grpc-status"], "12");
    assert!(
        refused.body().is_end_stream(),
        "gRPC requires a trailers-only response to be a single frame"
    );
    for (method, text) in [(Method::GET, "ok\n"), (Method::HEAD, "")] {
        let (response, mut stream) = client.open(method, "/livez").await;
        stream.send_data(Bytes::new(), true).unwrap();
        let response = response.await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(read(&mut response.into_body(), usize::MAX).await, text.as_bytes());
    }
    assert_eq!(fixture.client.store.get(b"k"), None);
    assert!(!client.served.is_finished());
    client.stop.cancel();
    client.served.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn unresponsive_client_times_out_but_idle_client_does_not() {
    let fixture = Fixture::new(EtcdOptions::default());
    let idle = Client::of(&fixture).await;
    for said in [&b""[..], b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"] {
        let (mut near, far) = tokio::io::duplex(4096);
        near.write_all(said).await.unwrap();
        let ended = fixture.etcd.clone().serve(far, CancellationToken::new()).await;
        assert_eq!(ended.unwrap_err().kind(), std::io::ErrorKind::TimedOut);
    }
    assert!(!idle.served.is_finished());
}
