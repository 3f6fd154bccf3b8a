//! Tests with endpoints that are avoided, removed or dead.

use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::os::silence;
use super::*;

/// Ends a test that hangs. It is shorter than the kernel's own timeout.
const DEADLINE: Duration = Duration::from_secs(50);
const EMPTY: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
/// The address of the endpoint that a test avoids.
const OTHER: &str = "127.0.0.2";

async fn read_head(stream: &mut TcpStream) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
}

impl Site {
    /// Makes a new listener the only endpoint.
    async fn other_backend(&self) -> TcpListener {
        let listener = TcpListener::bind((OTHER, 0)).await.unwrap();
        self.set_endpoints(&[listener.local_addr().unwrap()]);
        listener
    }

    fn set_endpoints(&self, endpoints: &[SocketAddr]) {
        self.change(json!({"b": {"backend": {"endpoints": endpoints}}}));
    }

    fn avoid_other(&self) {
        self.server.avoid(&[format!("{OTHER}/32")], &[]);
    }

    /// Runs `work`, and repeats the list meanwhile as a member does.
    async fn while_avoiding<T>(&self, work: impl Future<Output = T>) -> T {
        let repeating = async {
            loop {
                self.avoid_other();
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            biased;
            () = repeating => unreachable!(),
            output = timeout(DEADLINE, work) => output.unwrap(),
        }
    }

    /// Sends a request, and returns the client's and the backend's connection once its head has arrived.
    async fn begin(&self, backend: &TcpListener, request: &str) -> (TcpStream, TcpStream) {
        let mut client = self.connect().await;
        let request = request.replace('\n', "\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let (mut server, _) = backend.accept().await.unwrap();
        read_head(&mut server).await;
        (client, server)
    }
}

async fn rest(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _ = timeout(DEADLINE, stream.read_to_end(&mut bytes)).await.unwrap();
    String::from_utf8(bytes).unwrap()
}

#[tokio::test]
async fn avoided_endpoint_gets_requests_only_as_the_last_one() {
    let site = Site::with(json!({})).await;
    let other = site.other_backend().await;
    site.avoid_other();
    let (client, mut server) = site.begin(&other, "GET / HTTP/1.0\nHost: a\n\n").await;
    server.write_all(EMPTY).await.unwrap();
    assert!(rest(client).await.contains(" 200 "));
    site.set_endpoints(&[other.local_addr().unwrap(), site.endpoint]);
    for _ in 0..4 {
        expect(site.while_avoiding(site.get("/", "")).await, 200, &["served-by"]);
    }
}

#[tokio::test]
async fn any_request_or_connection_passes_an_endpoint_that_does_not_accept() {
    for mode in ["http", "tcp"] {
        let rule = json!({"timeouts": {"connectMs": 3_600_000}, "options": {"nextUpstream": {"tries": 1}}});
        let site = Site::start(mode, Value::Null, rule).await;
        let other = site.other_backend().await;
        silence(&other);
        site.set_endpoints(&[other.local_addr().unwrap(), site.endpoint]);
        for _ in 0..2 {
            let mut client = site.connect().await;
            let request = b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
            client.write_all(request).await.unwrap();
            expect(rest(client).await, 200, &["served-by"]);
        }
    }
}

#[tokio::test]
async fn only_idempotent_requests_move_from_a_dead_endpoint() {
    let case = async |method: &str, body: &str, status: u16| {
        let site = Site::with(json!({"affinity": {"cookie": "c"}})).await;
        let other = site.other_backend().await;
        let address = other.local_addr().unwrap();
        site.set_endpoints(&[address, site.endpoint]);
        let (id, length) = (crate::tables::backend::affinity_id(address), body.len());
        let head = format!("Host: a\nConnection: close\nCookie: c={id}\nContent-Length: {length}");
        let (client, server) = site
            .begin(&other, &format!("{method} / HTTP/1.1\n{head}\n\n{body}"))
            .await;
        silence(&server);
        expect(site.while_avoiding(rest(client)).await, status, &[]);
    };
    tokio::join!(
        case("GET", "", 200),
        case("PUT", "held", 200),
        case("POST", "", 502),
        case("POST", "sent", 502)
    );
}

#[tokio::test]
async fn request_is_sent_again_only_as_next_upstream_says() {
    const BUSY: &str = "HTTP/1.1 503 Busy\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    // The backend hangs up after its response. Without one, it keeps the gateway waiting.
    let (close, garbage, busy, hang) = (Some(""), Some("nonsense\r\n\r\n"), Some(BUSY), None);
    for (conditions, method, body, response, status, sends) in [
        (json!({}), "DELETE", "", close, 502, 3),
        (json!({}), "POST", "", close, 502, 1),
        (json!({}), "GET", "", garbage, 502, 1),
        (json!({}), "PUT", "x", garbage, 502, 1),
        (json!({}), "GET", "", busy, 503, 1),
        (json!({}), "GET", "", hang, 504, 1),
        (json!({"tries": 1}), "DELETE", "", close, 502, 1),
        (json!({"tries": 2}), "PUT", "x", close, 502, 2),
        (json!({"tries": 0}), "GET", "", close, 502, 10),
        (json!({"onError": false}), "DELETE", "", close, 502, 1),
        (json!({"onInvalidHeader": true}), "GET", "", garbage, 502, 3),
        (json!({"onTimeout": true, "tries": 2}), "GET", "", hang, 504, 2),
        (json!({"codes": [503]}), "GET", "", busy, 503, 3),
        (json!({"codes": [503]}), "POST", "x", busy, 503, 1),
        (
            json!({"codes": [503], "nonIdempotent": true}),
            "POST",
            "x",
            busy,
            503,
            3,
        ),
    ] {
        let timeouts = json!({"idleMs": if response.is_some() { 60_000 } else { 500 }});
        let site = Site::with(json!({"options": {"nextUpstream": conditions}, "timeouts": timeouts})).await;
        let (backend, mut client) = (site.other_backend().await, site.connect().await);
        let head = format!("Host: a\r\nConnection: close\r\nContent-Length: {}", body.len());
        let request = format!("{method} / HTTP/1.1\r\n{head}\r\n\r\n{body}");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut received = Vec::new();
        let serving = async {
            loop {
                let (mut server, _) = backend.accept().await.unwrap();
                read_head(&mut server).await;
                server.read_exact(&mut vec![0; body.len()]).await.unwrap();
                if let Some(response) = response {
                    server.write_all(response.as_bytes()).await.unwrap();
                    server.shutdown().await.unwrap();
                }
                received.push(server);
            }
        };
        tokio::select! {
            biased;
            () = serving => unreachable!(),
            answer = rest(client) => expect(answer, status, &[]),
        }
        assert_eq!(received.len(), sends, "{conditions} {method} {response:?}");
    }
}

#[tokio::test]
async fn pooled_connection_to_a_dead_endpoint_is_left_without_the_members_list() {
    let site = Site::with(json!({})).await;
    let other = site.other_backend().await;
    let (client, mut server) = site.begin(&other, "GET / HTTP/1.0\nHost: a\n\n").await;
    server.write_all(EMPTY).await.unwrap();
    rest(client).await;
    silence(&server);
    silence(&other);
    site.set_endpoints(&[other.local_addr().unwrap(), site.endpoint]);
    for _ in 0..2 {
        expect(site.get("/", "").await, 200, &["served-by"]);
    }
}

#[tokio::test]
async fn removed_endpoint_keeps_its_connections_while_its_kernel_answers() {
    const GET: &str = "GET / HTTP/1.1\nHost: a\nConnection: close\n\n";
    const UPGRADE: &str = "GET / HTTP/1.1\nHost: a\nConnection: upgrade\nUpgrade: websocket\n\n";
    const SWITCH: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    let case = async |mode: &str, request: &str, start: &[u8]| {
        let site = Site::start(mode, Value::Null, json!({})).await;
        let other = site.other_backend().await;
        let (live_client, mut live) = site.begin(&other, request).await;
        let (mut dead_client, mut dead) = site.begin(&other, request).await;
        dead.write_all(start).await.unwrap();
        read_head(&mut dead_client).await;
        site.set_endpoints(&[site.endpoint]);
        silence(&dead);
        // The last chunk would tell the client that the response is complete.
        assert_eq!(site.while_avoiding(rest(dead_client)).await, "");
        live.write_all(&[start, b"late"].concat()).await.unwrap();
        drop(live);
        assert!(rest(live_client).await.contains("late"));
    };
    tokio::join!(
        case("http", GET, b"HTTP/1.1 200 OK\r\n\r\n"),
        case("http", UPGRADE, SWITCH),
        case("tcp", GET, EMPTY)
    );
}

#[tokio::test]
async fn udp_flow_moves_from_an_unreachable_endpoint() {
    let bind = async |address: &str| UdpSocket::bind((address, 0)).await.unwrap();
    let (site, listener) = (Site::with(json!({})).await, bind("127.0.0.1").await);
    let (client, other, healthy) = (bind("127.0.0.1").await, bind(OTHER).await, bind("127.0.0.1").await);
    let (transport, address) = (Transport::Udp, listener.local_addr().unwrap());
    let frontend =
        json!({"addresses": [address.ip()], "port": address.port(), "listeners": [{"id": "l", "mode": "udp"}]});
    let delta = serde_json::from_value(json!({"changes": {"f": {"frontend": frontend}}})).unwrap();
    let sockets = vec![(Socket { transport, address }, listener.into_std().unwrap().into())];
    site.server.update(delta, sockets).unwrap();
    let mut endpoints = Vec::new();
    for backend in [&other, &healthy] {
        endpoints.push(backend.local_addr().unwrap());
        site.set_endpoints(&endpoints);
        let exchange = async {
            client.send_to(b"?", address).await.unwrap();
            let (_, flow) = backend.recv_from(&mut [0]).await.unwrap();
            backend.send_to(b"!", flow).await.unwrap();
            client.recv(&mut [0]).await.unwrap()
        };
        assert_eq!(site.while_avoiding(exchange).await, 1);
    }
}
