//! Tests of a running [`Server`] on loopback, with raw clients.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_gateway_config::{Delta, Entries, Entry, Frontend, Socket, Transport};
use http::{Request, Response};
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::limits::{CANCELS_MAX, HEAD_BYTES_MAX};
use crate::server::Server;

const SOON: Duration = Duration::from_secs(20);

struct Site {
    server: Server,
    address: SocketAddr,
    /// For each request that reached the backend: the names of the fields with the value `marked`, then the target,
    /// `X-Forwarded-For` and body.
    seen: Arc<Mutex<Vec<String>>>,
}

async fn backend(listener: TcpListener, seen: Arc<Mutex<Vec<String>>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let seen = Arc::clone(&seen);
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let seen = Arc::clone(&seen);
            async move {
                let (head, body) = request.into_parts();
                if head.uri == "/hang" {
                    std::future::pending::<()>().await;
                }
                if let Ok(body) = body.collect().await {
                    let fields = head.headers.iter().chain(body.trailers().into_iter().flatten());
                    let marked = fields.filter(|(_, value)| *value == "marked");
                    seen.lock().extend(marked.map(|(name, _)| name.to_string()));
                    seen.lock().push(format!(
                        "{} {:?} {:?}",
                        head.uri,
                        head.headers["x-forwarded-for"],
                        body.to_bytes()
                    ));
                }
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::new())))
            }
        });
        tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

fn entry(json: Value) -> Arc<Entry> {
    Arc::new(serde_json::from_value(json).unwrap())
}

impl Site {
    /// Serves everything but `/admin`, with a limit of 8 bytes on bodies.
    async fn start() -> Self {
        Self::start_with(Entries::new()).await
    }

    async fn start_with(more: Entries) -> Self {
        let (upstream, seen) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::default());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap().into_std().unwrap();
        let address = listener.local_addr().unwrap();
        let frontend: Frontend = serde_json::from_value(
            json!({"addresses": [address.ip()], "port": address.port(), "listeners": [{"id": "l"}]}),
        )
        .unwrap();
        let rules = json!([
            {"matches": [{}], "filters": [{"bodyLimit": 8}, {"requestHeaders": {"remove": ["x-user"]}}], "backends": [{"key": "b", "weight": 1}]},
            {"matches": [{"path": {"prefix": "/admin"}}], "filters": [{"respond": 403}]},
        ]);
        // Nothing listens on port 1, so some requests must try the second endpoint.
        let mut entries = Entries::from([
            ("f".into(), Arc::new(Entry::Frontend(frontend))),
            (
                "b".into(),
                entry(json!({"backend": {"endpoints": ["127.0.0.1:1", upstream.local_addr().unwrap()]}})),
            ),
            (
                "r".into(),
                entry(json!({"route": {"name": "r", "attachments": [{"listener": "l"}], "rules": rules}})),
            ),
        ]);
        entries.extend(more);
        tokio::spawn(backend(upstream, Arc::clone(&seen)));
        let (server, transport) = (Server::start(1).unwrap(), Transport::Tcp);
        server
            .update(
                Delta::complete(&entries),
                vec![(Socket { transport, address }, listener.into())],
            )
            .unwrap();
        Self { server, address, seen }
    }

    /// Sends bytes, and returns the status of each response until the gateway closes the connection.
    async fn statuses(&self, request: &str) -> Vec<u16> {
        let (mut stream, mut response) = (TcpStream::connect(self.address).await.unwrap(), Vec::new());
        let _ = stream.write_all(request.replace('\n', "\r\n").as_bytes()).await;
        let _ = timeout(SOON, stream.read_to_end(&mut response)).await.expect(request);
        let response = String::from_utf8_lossy(&response).into_owned();
        response
            .split("HTTP/1.1 ")
            .skip(1)
            .map(|rest| rest[..3].parse().unwrap())
            .collect()
    }

    async fn http2(&self) -> hyper::client::conn::http2::SendRequest<Empty<Bytes>> {
        let stream = TokioIo::new(TcpStream::connect(self.address).await.unwrap());
        let (sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream)
            .await
            .unwrap();
        tokio::spawn(connection);
        sender
    }
}

#[tokio::test]
async fn requests_reach_a_live_endpoint_with_the_real_client_address() {
    let site = Site::start().await;
    let request = "POST /a/../b?c HTTP/1.1\nHost: a\nX-Forwarded-For: 10.0.0.1\nContent-Length: 2\nConnection: close, x-forwarded-for\n\nhi";
    for _ in 0..4 {
        assert_eq!(site.statuses(request).await, [200]);
    }
    assert_eq!(*site.seen.lock(), [r#"/b?c "127.0.0.1" b"hi""#; 4]);
    assert_eq!(site.server.stats()[0].responses[1], 4);
}

#[tokio::test]
async fn claims_of_a_client_reach_no_backend_in_headers_or_trailers() {
    let site = Site::start().await;
    let names = [
        "X_Forwarded_For",
        "X.Real.IP",
        "X-Forwarded-Scheme",
        "X-Scheme",
        "Proxy",
        "Kept",
    ];
    let fields: String = names.iter().map(|name| format!("{name}: marked\n")).collect();
    let request = format!(
        "POST / HTTP/1.1\nHost: a\nConnection: close\nX_User: marked\n{fields}Trailer: {}\n\
         Transfer-Encoding: chunked\n\n1\na\n0\n{fields}\n",
        names.join(", ")
    );
    assert_eq!(site.statuses(&request).await, [200]);
    let request = names.iter().fold(Request::get("http://a/"), |request, name| {
        request.header(*name, "marked")
    });
    let response = site
        .http2()
        .await
        .send_request(request.body(Empty::new()).unwrap())
        .await;
    assert_eq!(response.unwrap().status(), 200);
    site.seen.lock().retain(|seen| !seen.starts_with('/'));
    assert_eq!(*site.seen.lock(), ["kept"; 3]);
}

#[tokio::test]
async fn ambiguous_requests_are_refused_and_reach_no_backend() {
    let site = Site::start().await;
    let oversize = format!("GET / HTTP/1.1\nHost: a\nX: {}\n\n", "x".repeat(HEAD_BYTES_MAX));
    for (request, status) in [
        (
            "POST / HTTP/1.1\nHost: a\nContent-Length: 1\nContent-Length: 2\n\nab",
            400,
        ),
        ("POST / HTTP/1.1\nHost: a\nContent-Length: +1\n\na", 400),
        ("POST / HTTP/1.1\nHost: a\nTransfer-Encoding : chunked\n\n0\n\n", 400),
        (
            "POST / HTTP/1.1\nHost: a\nTransfer-Encoding: gzip, chunked\n\n0\n\n",
            400,
        ),
        (
            "POST / HTTP/1.1\nHost: a\nTransfer-Encoding: chunked\nTransfer-Encoding: chunked\n\n0\n\n",
            400,
        ),
        ("POST / HTTP/1.1\nHost: a\nTransfer-Encoding: chunked\n\nzz\n\n", 400),
        ("GET / HTTP/1.1\nHost: a\nX: a\n b\n\n", 400),
        ("GET / HTTP/1.1\nHost: a\nHost: b\n\n", 400),
        ("GET http://b/ HTTP/1.1\nHost: a\n\n", 400),
        ("GET / HTTP/1.1\nHost: user@a\n\n", 400),
        ("GET / HTTP/1.1\n\n", 400),
        ("GET /a/..%2fadmin HTTP/1.1\nHost: a\n\n", 400),
        ("GET //%61dmin/ HTTP/1.1\nHost: a\nConnection: close\n\n", 403),
        ("CONNECT a:80 HTTP/1.1\nHost: a:80\nConnection: close\n\n", 405),
        (
            "POST / HTTP/1.1\nHost: a\nContent-Length: 9\nConnection: close\n\n123456789",
            413,
        ),
        (
            "POST / HTTP/1.1\nHost: a\nTransfer-Encoding: chunked\nConnection: close\n\n9\n123456789\n0\n\n",
            413,
        ),
        (&oversize, 431),
    ] {
        assert_eq!(site.statuses(request).await, [status], "{request:.80}");
    }
    let conflicting = Request::get("http://a/")
        .header("host", "b")
        .body(Empty::new())
        .unwrap();
    assert_eq!(
        site.http2().await.send_request(conflicting).await.unwrap().status(),
        400
    );
    assert_eq!(*site.seen.lock(), [""; 0]);
}

#[tokio::test]
async fn acme_challenge_precedes_routes_and_redirect_gets_response_headers() {
    let filters =
        json!([{"redirect": {"status": 302, "location": "/moved"}}, {"responseHeaders": {"set": [["x-route", "m"]]}}]);
    let rules = json!([{"matches": [{"path": {"prefix": "/.well-known"}}], "filters": filters}]);
    let route = json!({"route": {"name": "m", "attachments": [{"listener": "l"}], "rules": rules}});
    let challenge = json!({"challenge": {"token": "known", "response": "proof"}});
    let site = Site::start_with(Entries::from([
        ("m".into(), entry(route)),
        ("c".into(), entry(challenge)),
    ]))
    .await;
    let mut client = site.http2().await;
    let get = |token: &str| {
        let request = Request::get(format!("http://a/.well-known/acme-challenge/{token}"));
        request.body(Empty::new()).unwrap()
    };

    let answered = client.send_request(get("known")).await.unwrap();
    assert_eq!(answered.status(), 200);
    assert!(!answered.headers().contains_key("x-route"));
    assert_eq!(answered.into_body().collect().await.unwrap().to_bytes(), "proof");

    let redirected = client.send_request(get("unknown")).await.unwrap();
    assert_eq!(redirected.status(), 302);
    assert_eq!(redirected.headers()["location"], "/moved");
    assert_eq!(redirected.headers()["x-route"], "m");
    assert!(site.seen.lock().is_empty());
}

#[tokio::test]
async fn nothing_is_read_after_a_request_with_two_framings() {
    let site = Site::start().await;
    let request = "POST / HTTP/1.1\nHost: a\nContent-Length: 3\nTransfer-Encoding: chunked\n\n0\n\nGET /hidden HTTP/1.1\nHost: a\n\n";
    assert_eq!(site.statuses(request).await.len(), 1);
    assert!(!site.seen.lock().iter().any(|seen| seen.contains("hidden")));
}

/// Starts a site whose only endpoint is the returned listener.
async fn site_with_raw_backend() -> (Site, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let backend = entry(json!({"backend": {"endpoints": [listener.local_addr().unwrap()]}}));
    (Site::start_with(Entries::from([("b".into(), backend)])).await, listener)
}

/// Reads the head of a request and answers it. Returns false if the gateway has closed the connection instead.
async fn respond(stream: &mut TcpStream, response: &str) -> bool {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { return false };
        head.push(byte);
    }
    stream
        .write_all(response.replace('\n', "\r\n").as_bytes())
        .await
        .is_ok()
}

#[tokio::test]
async fn only_an_idempotent_request_without_any_response_is_repeated() {
    for (method, first, status) in [
        ("GET", "", 204),
        ("POST", "", 502),
        ("GET", "HTTP/1.1 200 OK\nContent-Length: 9\n\ncut", 200),
        ("GET", "HTTP/1.1 200 OK\nTransfer-Encoding: chunked\n\n1\na\nzz\n", 200),
        ("GET", "HTTP/1.1 101 Switching Protocols\n\n", 502),
    ] {
        let (site, listener) = site_with_raw_backend().await;
        tokio::spawn(async move {
            for response in [first, "HTTP/1.1 204 No Content\n\n"] {
                respond(&mut listener.accept().await.unwrap().0, response).await;
            }
        });
        let request = format!("{method} / HTTP/1.1\nHost: a\nConnection: close\n\n");
        assert_eq!(site.statuses(&request).await, [status], "{method} {first}");
    }
}

#[tokio::test]
async fn unread_or_surplus_bytes_of_a_backend_reach_no_other_request() {
    for first in [
        "HTTP/1.1 200 OK\nContent-Length: 9\n\n",
        "HTTP/1.1 200 OK\nContent-Length: 0\n\nHTTP/1.1 418 A\n\n",
    ] {
        let (site, listener) = site_with_raw_backend().await;
        let backend = tokio::spawn(async move {
            let (mut spoiled, _) = listener.accept().await.unwrap();
            assert!(respond(&mut spoiled, first).await && !respond(&mut spoiled, first).await);
            respond(&mut listener.accept().await.unwrap().0, "HTTP/1.1 204 No Content\n\n").await
        });
        let mut client = site.http2().await;
        for status in [200, 204] {
            let request = Request::post("http://a/").body(Empty::new()).unwrap();
            assert_eq!(client.send_request(request).await.unwrap().status(), status);
        }
        assert!(backend.await.unwrap());
    }
}

#[tokio::test]
async fn a_silent_client_is_dropped() {
    assert!(Site::start().await.statuses("").await.is_empty());
}

#[tokio::test]
async fn a_flood_of_resets_ends_only_its_own_connection() {
    let site = Site::start().await;
    let (mut flooder, mut other) = (site.http2().await, site.http2().await);
    let get = |path: &str| Request::get(format!("http://a{path}")).body(Empty::new()).unwrap();
    for _ in 0..20 * CANCELS_MAX {
        if flooder.is_closed() {
            break;
        }
        let _ = timeout(Duration::from_millis(1), flooder.send_request(get("/hang"))).await;
    }
    assert!(flooder.is_closed());
    assert_eq!(other.send_request(get("/")).await.unwrap().status(), 200);
}

#[tokio::test]
async fn only_connections_to_a_leaving_address_are_closed() {
    let site = Site::start().await;
    let mut http2 = site.http2().await;
    let stream = TokioIo::new(TcpStream::connect(site.address).await.unwrap());
    let (mut http1, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = |uri| {
        Request::get(uri)
            .header("host", "a")
            .body(Empty::<Bytes>::new())
            .unwrap()
    };
    site.server.leave(vec![[127, 0, 0, 2].into()]);
    for _ in 0..3 {
        http1.ready().await.unwrap();
        let response = http1.send_request(request("/")).await.unwrap();
        assert!(!response.headers().contains_key("connection"));
        assert_eq!(http2.send_request(request("http://a/")).await.unwrap().status(), 200);
    }
    site.server.leave(vec![site.address.ip()]);
    timeout(SOON, connection).await.unwrap().unwrap().unwrap();
    let closed = foundation::Wait::new("the end of the HTTP/2 connection", SOON);
    closed.until_true(|| http2.is_closed()).await.unwrap();
}
