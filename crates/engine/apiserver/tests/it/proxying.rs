//! The `proxy` and `log` subresources, against mock backends.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use async_trait::async_trait;
use bytes::Bytes;
use engenho_apiserver::body::{Body, empty, full};
use engenho_apiserver::outbound::{ClientCertificate, Destination, Https, Outbound, OutboundError};
use engenho_apiserver::{ApiServer, Deps, Options, Peer, ProxyCertificate, ServeOptions, serve_stream};
use engenho_store::StoreClient;
use futures_util::StreamExt as _;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_util::sync::CancellationToken;

use crate::it::aggregation::AsAdmin;
use crate::it::harness::{World, create, deps, request, user};
use crate::it::tls_server::{PresentedCertificate, TlsServer, authority};
use crate::it::webhooks::base64;

const PODS: &str = "/api/v1/namespaces/default/pods";
const SERVICES: &str = "/api/v1/namespaces/default/services";

/// Egress dialer that maps cluster addresses to this test's servers, because the API server never proxies to loopback.
struct Network {
    https: Https,
    ports: BTreeMap<(&'static str, u16), u16>,
}

#[async_trait]
impl Outbound for Network {
    async fn send(&self, to: &Destination, request: Request<Body>) -> Result<Response<Body>, OutboundError> {
        let port = self.ports.get(&(to.host.as_str(), to.port));
        let to = Destination {
            host: "127.0.0.1".into(),
            port: port.copied().unwrap_or(1),
            tls: to.tls.clone(),
            node: None,
        };
        self.https.send(&to, request).await
    }
}

/// Provides a fixed kubelet client certificate.
struct KubeletCertificate(ClientCertificate);

impl ProxyCertificate for KubeletCertificate {
    fn current(&self) -> Option<ClientCertificate> {
        None
    }

    fn for_kubelets(&self) -> Option<ClientCertificate> {
        Some(self.0.clone())
    }
}

fn certificate() -> ClientCertificate {
    let (_, issuer) = authority();
    let key = KeyPair::generate().expect("a key");
    let leaf = CertificateParams::default()
        .signed_by(&key, &issuer)
        .expect("a certificate");
    ClientCertificate {
        chain_pem: leaf.pem().into(),
        key_pem: key.serialize_pem().into(),
    }
}

/// Adapts a function to a `tower::Service`.
#[derive(Clone)]
struct FnService<F>(F);

impl<F, A> tower::Service<Request<Body>> for FnService<F>
where
    F: Fn(Request<Body>) -> A,
    A: Future<Output = Response<Body>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let result = (self.0)(request);
        Box::pin(async move { Ok(result.await) })
    }
}

/// Starts a plain HTTP server that runs until the test ends, and returns its port.
async fn plain<F, A>(response: F) -> u16
where
    F: Fn(Request<Body>) -> A + Clone + Send + Sync + 'static,
    A: Future<Output = Response<Body>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = FnService(response.clone());
            tokio::spawn(async move {
                serve_stream(stream, service, &ServeOptions::default(), CancellationToken::new()).await
            });
        }
    });
    port
}

/// Mock backend that reflects requests. Special paths redirect, serve HTML or upgrade the connection.
async fn web(mut sent: Request<Body>) -> Response<Body> {
    let path = sent.uri().to_string();
    let response = Response::builder();
    match path.as_str() {
        "/old" => response.status(302).header("location", "/new?a=b").body(empty()),
        "/page" => response
            .header("content-type", "text/html; charset=utf-8")
            .header("access-control-allow-origin", "*")
            .body(full("<a href='/x'>x</a>")),
        "/large" => response
            .header("content-type", "text/html")
            .body(full("x".repeat(9 << 20))),
        "/br" | "/gzip" => response
            .header("content-type", "text/html")
            .header("content-encoding", &path[1..])
            .body(full("x")),
        "/echo" => {
            let upgrade = hyper::upgrade::on(&mut sent);
            tokio::spawn(async move {
                let mut stream = hyper_util::rt::TokioIo::new(upgrade.await.expect("a stream"));
                let mut bytes = [0; 4];
                stream.read_exact(&mut bytes).await.expect("four bytes");
                stream.write_all(&bytes).await.expect("an echo");
            });
            let headers = response.header("connection", "Upgrade").header("upgrade", "echo");
            headers.status(StatusCode::SWITCHING_PROTOCOLS).body(empty())
        }
        _ => {
            let (sent, incoming) = sent.into_parts();
            let header = |name: &str| {
                sent.headers
                    .get(name)
                    .map(|value| value.to_str().expect("text").to_owned())
            };
            let reply = json!({"method": sent.method.as_str(), "path": path, "host": header("host"),
                "uri": header("x-forwarded-uri"), "for": header("x-forwarded-for"), "user": header("x-remote-user"),
                "bytes": incoming.collect().await.expect("a body").to_bytes().len()});
            response
                .status(if path == "/teapot" { 418 } else { 200 })
                .body(full(reply.to_string()))
        }
    }
    .expect("a response")
}

async fn set_status(world: &World, path: &str, status: Value) {
    let (_, mut object) = world.call("GET", path, None).await;
    object["status"] = status;
    let (code, response) = world.call("PUT", &format!("{path}/status"), Some(object)).await;
    assert_eq!(code, 200, "{response}");
}

/// Creates a running pod with this IP and container port 8080.
async fn pod(world: &World, name: &str, ip: &str) {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 8080}]}]}});
    create(world, PODS, pod).await;
    let status = json!({"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}]});
    set_status(world, &format!("{PODS}/{name}"), status).await;
}

/// Creates the Service `s` and an EndpointSlice with these pods and IPs.
async fn service(world: &World, pods: &[(&str, &str)]) {
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"},
        "spec": {"selector": {"a": "b"}, "ports": [{"name": "web", "port": 80, "targetPort": 8080}]}});
    create(world, SERVICES, service).await;
    let endpoints = pods.iter().map(|(pod, ip)| {
        json!({"addresses": [ip], "conditions": {"ready": true},
            "targetRef": {"kind": "Pod", "name": pod, "namespace": "default"}})
    });
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "s-1", "labels": {"kubernetes.io/service-name": "s"}},
        "ports": [{"name": "web", "port": 8080}], "endpoints": endpoints.collect::<Vec<_>>()});
    create(
        world,
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
        slice,
    )
    .await;
}

/// Returns a server over the store of `world` whose dialer maps `ports`.
fn reaching(world: &World, ports: &[(&'static str, u16, u16)]) -> ApiServer {
    let network = Network {
        https: Https::new(),
        ports: ports.iter().map(|(ip, port, real)| ((*ip, *port), *real)).collect(),
    };
    let client = StoreClient::new(world.store.clone(), world.consensus.clone());
    ApiServer::new(Deps {
        outbound: Some(Arc::new(network)),
        proxy_certificate: Some(Arc::new(KubeletCertificate(certificate()))),
        ..deps(client, Options::new(engenho_features::Features::V1_34))
    })
}

async fn send_request(api: &ApiServer, method: &str, path: &str, body: impl Into<Bytes>) -> (Response<()>, Value) {
    let mut request = request(method, path, "text/plain", None);
    *request.body_mut() = full(body);
    request
        .headers_mut()
        .insert("host", "k8s.example".parse().expect("a value"));
    request
        .headers_mut()
        .insert("accept", "image/png, */*;q=0.1".parse().expect("a value"));
    request.extensions_mut().insert(Peer([192, 0, 2, 7].into()));
    let (parts, response) = api.handle(request).await.into_parts();
    let bytes = response.collect().await.expect("a body").to_bytes();
    let reply = || Value::String(String::from_utf8_lossy(&bytes).into_owned());
    let value = serde_json::from_slice(&bytes).unwrap_or_else(|_| reply());
    (Response::from_parts(parts, ()), value)
}

/// Returns the status code and location of a redirect.
fn moved(head: &Response<()>) -> (u16, String) {
    let location = head.headers()["location"].to_str().expect("text");
    (head.status().as_u16(), location.to_owned())
}

#[tokio::test]
async fn pod_proxy_relays_requests_and_rewrites_links() {
    let world = World::new().await;
    pod(&world, "p", "10.1.0.5").await;
    let api = reaching(&world, &[("10.1.0.5", 8080, plain(web).await)]);
    let proxy = format!("{PODS}/p/proxy");
    let (head, reply) = send_request(
        &api,
        "PATCH",
        &format!("{proxy}/a%20b/?c=d&timeout=1s"),
        vec![0; 5 << 20],
    )
    .await;
    assert_eq!(head.status(), 200, "{reply}");
    let wanted = json!({"method": "PATCH", "path": "/a%20b/?c=d&timeout=1s", "host": "k8s.example",
        "uri": format!("{proxy}/a%20b/"), "for": "192.0.2.7", "user": null, "bytes": 5 << 20});
    assert_eq!(reply, wanted);
    let (head, reply) = send_request(&api, "OPTIONS", &format!("{PODS}/http:p:8080/proxy/teapot"), "").await;
    assert_eq!((head.status().as_u16(), &reply["method"]), (418, &json!("OPTIONS")));
    // Redirects and links are rewritten to go through the proxy.
    let (head, _) = send_request(&api, "GET", &format!("{proxy}?a=b"), "").await;
    assert_eq!(moved(&head), (301, format!("{proxy}/?a=b")));
    let (head, _) = send_request(&api, "GET", &format!("{proxy}/old"), "").await;
    assert_eq!(moved(&head), (302, format!("{proxy}/new?a=b")));
    let (head, page) = send_request(&api, "GET", &format!("{proxy}/page"), "").await;
    assert_eq!(page, json!(format!("<a href=\"{proxy}/x\">x</a>")));
    assert!(!head.headers().contains_key("access-control-allow-origin"));
    assert!(!head.headers().contains_key("warning"));
    for (path, bytes, cause) in [
        ("large", 9 << 20, "exceeds"),
        ("br", 1, "neither"),
        ("gzip", 1, "decoded"),
    ] {
        let (head, page) = send_request(&api, "GET", &format!("{proxy}/{path}"), "").await;
        assert_eq!(page.as_str().map(str::len), Some(bytes));
        let warning = head.headers()["warning"].to_str().expect("text");
        assert!(warning.contains(cause), "{warning}");
    }
    let (head, page) = send_request(&api, "HEAD", &format!("{proxy}/page"), "").await;
    assert_eq!((head.status().as_u16(), page), (200, json!("")));
}

#[tokio::test]
async fn unreachable_backend_gets_upstream_errors() {
    let world = World::new().await;
    pod(&world, "p", "10.1.0.5").await;
    pod(&world, "own", "127.0.0.1").await;
    let api = reaching(&world, &[]);
    let reply = async |path: &str| {
        let (head, status) = send_request(&api, "GET", path, "").await;
        let message = status["message"].as_str().unwrap_or_default().to_owned();
        (head.status().as_u16(), message)
    };
    let wanted = |code, message: &str| (code, message.to_owned());
    assert_eq!(
        reply(&format!("{PODS}/q/proxy/")).await,
        wanted(404, "pods \"q\" not found")
    );
    assert_eq!(
        reply(&format!("{PODS}/ftp:p:1/proxy/")).await,
        wanted(400, "invalid pod request \"ftp:p:1\"")
    );
    assert_eq!(
        reply(&format!("{PODS}/own/proxy/")).await,
        wanted(400, "address not allowed")
    );
    let refused = "error trying to reach service: dial tcp 127.0.0.1:1: connect: connection refused";
    assert_eq!(reply(&format!("{PODS}/p/proxy/")).await, wanted(503, refused));
    assert_eq!(
        reply(&format!("{PODS}/p/proxy/?dryRun=All")).await,
        wanted(400, "dryRun is not supported")
    );
    assert_eq!(
        reply(&format!("{SERVICES}/s/proxy/")).await,
        wanted(404, "endpoints \"s\" not found")
    );
    assert_eq!(
        reply(&format!("{SERVICES}/s:80/proxy/")).await,
        wanted(404, "services \"s\" not found")
    );
    // Of the EndpointSlice's pods, one no longer exists and the other has a different IP.
    service(&world, &[("gone", "10.1.0.9"), ("p", "10.1.0.8")]).await;
    assert_eq!(
        reply(&format!("{SERVICES}/s:web/proxy/")).await,
        wanted(503, "no endpoints available for service \"s:web\"")
    );
    assert_eq!(
        reply(&format!("{SERVICES}/s:81/proxy/")).await,
        wanted(503, "no service port 81 found for service \"s\"")
    );
    assert_eq!(
        reply("/api/v1/nodes/n/proxy/").await,
        wanted(404, "nodes \"n\" not found")
    );
}

#[tokio::test]
async fn service_proxy_spreads_requests_over_its_pods() {
    let world = World::new().await;
    pod(&world, "p", "10.1.0.5").await;
    pod(&world, "q", "10.1.0.6").await;
    service(&world, &[("p", "10.1.0.5"), ("gone", "10.1.0.9"), ("q", "10.1.0.6")]).await;
    let named = |name: &'static str| move |_| async move { Response::new(full(name)) };
    let ports = [
        ("10.1.0.5", 8080, plain(named("p")).await),
        ("10.1.0.6", 8080, plain(named("q")).await),
    ];
    let api = reaching(&world, &ports);
    let mut seen = BTreeMap::new();
    for id in ["s:web", "s:80", "http:s:web"].iter().cycle().take(60) {
        let (head, name) = send_request(&api, "GET", &format!("{SERVICES}/{id}/proxy/"), "").await;
        assert_eq!(head.status(), 200, "{name}");
        *seen.entry(name.to_string()).or_insert(0) += 1;
    }
    assert_eq!(seen.len(), 2, "{seen:?}");
}

#[tokio::test]
async fn node_proxy_presents_the_kubelet_client_certificate() {
    let world = World::new().await;
    create(
        &world,
        "/api/v1/nodes",
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}}),
    )
    .await;
    let status = json!({"addresses": [{"type": "InternalIP", "address": "10.9.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 10251}}});
    set_status(&world, "/api/v1/nodes/n", status).await;
    let kubelet = TlsServer::start(&["n"], |request| async move {
        let shown = request
            .extensions()
            .get::<PresentedCertificate>()
            .is_some_and(|shown| shown.0.is_some());
        Response::new(full(format!("{} {shown}", request.uri())))
    })
    .await;
    let api = reaching(
        &world,
        &[("10.9.0.1", 10251, kubelet.port), ("10.9.0.1", 9100, plain(web).await)],
    );
    let (_, reply) = send_request(&api, "GET", "/api/v1/nodes/n/proxy/stats/summary", "").await;
    assert_eq!(reply, "/stats/summary true");
    let (_, reply) = send_request(&api, "GET", "/api/v1/nodes/n:10251/proxy/pods", "").await;
    assert_eq!(reply, "/pods true");
    let (_, reply) = send_request(&api, "GET", "/api/v1/nodes/n:9100/proxy/metrics", "").await;
    assert_eq!(reply["path"], "/metrics");
}

#[tokio::test]
async fn logs_are_fetched_from_the_kubelet() {
    let world = World::new().await;
    create(
        &world,
        "/api/v1/nodes",
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}}),
    )
    .await;
    let status = json!({"addresses": [{"type": "InternalIP", "address": "10.9.0.1"}]});
    set_status(&world, "/api/v1/nodes/n", status).await;
    pod(&world, "p", "10.1.0.5").await;
    let kubelet = TlsServer::start(&["n"], |request| async move {
        let incoming = request.uri().to_string();
        let mut response = Response::new(full(format!("{incoming}\n")));
        *response.status_mut() = match request.uri().query() {
            Some("previous=true") => StatusCode::BAD_REQUEST,
            Some("tailLines=401") => StatusCode::UNAUTHORIZED,
            Some("tailLines=403") => StatusCode::FORBIDDEN,
            _ => StatusCode::OK,
        };
        response
    })
    .await;
    let api = reaching(&world, &[("10.9.0.1", 10250, kubelet.port)]);
    let log = format!("{PODS}/p/log");
    let (head, reply) = send_request(&api, "GET", &log, "").await;
    assert_eq!(
        (head.status().as_u16(), reply),
        (204, json!("")),
        "the pod is not scheduled yet"
    );
    let (head, reply) = send_request(&api, "POST", &format!("{PODS}/p/exec?command=a"), "").await;
    assert_eq!(head.status(), 400, "{reply}");

    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p"},
        "target": {"kind": "Node", "name": "n"}});
    create(&world, &format!("{PODS}/p/binding"), binding).await;
    let (_, reply) = send_request(&api, "GET", &format!("{log}?tailLines=2&follow=true"), "").await;
    assert_eq!(reply, "/containerLogs/default/p/c?follow=true&tailLines=2\n");
    let (head, reply) = send_request(&api, "GET", &format!("{log}?previous=true"), "").await;
    assert_eq!(head.status(), 400);
    assert_eq!(reply["message"], "/containerLogs/default/p/c?previous=true");
    for (code, reason) in [(401, "Unauthorized"), (403, "Forbidden")] {
        let (head, reply) = send_request(&api, "GET", &format!("{log}?tailLines={code}"), "").await;
        assert_eq!((head.status().as_u16(), &reply["reason"]), (code, &json!(reason)));
    }
    let (head, reply) = send_request(&api, "GET", &format!("{log}?container=x"), "").await;
    assert_eq!(
        (head.status().as_u16(), &reply["message"]),
        (400, &json!("container x is not valid for pod p"))
    );
    let (head, reply) = send_request(&api, "POST", &format!("{PODS}/p/exec?command=a"), "").await;
    assert_eq!(
        (head.status().as_u16(), &reply["message"]),
        (400, &json!("Upgrade request required"))
    );
    let (head, reply) = send_request(&api, "GET", &format!("{log}?tailLines=-1"), "").await;
    assert_eq!(head.status(), 422, "{reply}");

    let line = "/containerLogs/default/p/c\n";
    let binary = [Message::binary(""), Message::binary(line)];
    assert_eq!(read_websocket(&api, &log, Some("binary.k8s.io")).await, binary);
    assert_eq!(read_websocket(&api, &log, None).await, binary);
    assert_eq!(
        read_websocket(&api, &log, Some("other,base64.binary.k8s.io")).await,
        [Message::text(""), Message::text(base64(line.as_bytes()))]
    );
}

#[tokio::test(start_paused = true)]
async fn websocket_watch_sends_one_text_message_for_each_event() {
    let world = World::new().await;
    pod(&world, "a", "10.1.0.5").await;
    pod(&world, "b", "10.1.0.6").await;
    for protocols in [None, Some("base64.binary.k8s.io"), Some("other")] {
        let messages = read_websocket(&world.api, &format!("{PODS}?watch=1&timeoutSeconds=1"), protocols).await;
        assert!(messages.iter().all(Message::is_text));
        let event = |message: Message| serde_json::from_slice::<serde_json::Value>(&message.into_data()).expect("JSON");
        let names = messages
            .into_iter()
            .map(|message| event(message)["object"]["metadata"]["name"].take());
        assert_eq!(names.collect::<Vec<_>>(), ["a", "b"]);
    }
}

/// Opens a WebSocket and returns the messages before the server closes it.
async fn read_websocket(api: &ApiServer, path: &str, protocols: Option<&'static str>) -> Vec<Message> {
    let (near, far) = tokio::io::duplex(4096);
    let service = AsAdmin(api.clone());
    tokio::spawn(async move { serve_stream(far, service, &ServeOptions::default(), CancellationToken::new()).await });
    let mut request = format!("ws://api{path}").into_client_request().expect("a request");
    if let Some(protocols) = protocols {
        request
            .headers_mut()
            .insert("sec-websocket-protocol", http::HeaderValue::from_static(protocols));
    }
    let (mut socket, _) = tokio_tungstenite::client_async(request, near)
        .await
        .expect("a handshake");
    let mut messages = Vec::new();
    loop {
        match socket.next().await.expect("a close frame").expect("a message") {
            Message::Close(_) => return messages,
            message => messages.push(message),
        }
    }
}

#[tokio::test]
async fn pod_proxy_relays_connection_upgrades() {
    let world = World::new().await;
    pod(&world, "p", "10.1.0.5").await;
    let api = reaching(&world, &[("10.1.0.5", 8080, plain(web).await)]);
    let (mut near, far) = tokio::io::duplex(4096);
    let stop = CancellationToken::new();
    tokio::spawn(async move { serve_stream(far, AsAdmin(api), &ServeOptions::default(), stop).await });
    let head = format!("GET {PODS}/p/proxy/echo HTTP/1.1\r\nhost: x\r\nconnection: Upgrade\r\nupgrade: echo\r\n\r\n");
    near.write_all(head.as_bytes()).await.expect("sent");
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(near.read_u8().await.expect("a byte"));
    }
    let response = String::from_utf8(response).expect("text");
    assert!(response.starts_with("HTTP/1.1 101 "), "{response}");
    near.write_all(b"ping").await.expect("sent");
    let mut bytes = [0; 4];
    near.read_exact(&mut bytes).await.expect("an echo");
    assert_eq!(&bytes, b"ping");
}

#[tokio::test]
async fn proxy_method_is_authorized_as_its_verb() {
    let world = World::new().await;
    pod(&world, "p", "10.1.0.5").await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "r"},
        "rules": [{"apiGroups": [""], "resources": ["pods/proxy"], "verbs": ["get"]}]});
    create(&world, &format!("{rbac}/roles"), role).await;
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "b"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ann"}]});
    create(&world, &format!("{rbac}/rolebindings"), binding).await;
    let api = reaching(&world, &[("10.1.0.5", 8080, plain(web).await)]);
    let code = async |method: &str, path: &str| {
        let mut request = request(method, path, "text/plain", None);
        request.extensions_mut().insert(user("ann", &[]));
        api.handle(request).await.status().as_u16()
    };
    assert_eq!(code("GET", &format!("{PODS}/p/proxy/")).await, 200);
    assert_eq!(code("HEAD", &format!("{PODS}/p/proxy/")).await, 200);
    assert_eq!(code("POST", &format!("{PODS}/p/proxy/")).await, 403);
    assert_eq!(code("GET", &format!("{PODS}/p")).await, 403);
    assert_eq!(code("GET", &format!("{SERVICES}/s/proxy/")).await, 403);
}
