//! The listener, over TLS: authentication and forwarding.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use engenho_apiserver::body::{Body, full};
use engenho_apiserver::listener::PeerCertificate;
use engenho_apiserver::{
    Anonymous, ApiServer, ClientRoots, FrontProxy, Identity, Listener, ListenerDeps, ListenerOptions, Observers,
    RemoteApi, RemoteError, Router, Target, TokenAuthenticator, TokenError,
};
use engenho_authn::Accepted;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use revoada_core::consensus::ProposeError;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use crate::it::harness::{Fixed, World};

struct Local(ApiServer, Option<Arc<dyn RemoteApi>>);

impl Router for Local {
    fn target(&self) -> Target {
        Target::Local(self.0.clone())
    }

    fn others(&self) -> Option<Arc<dyn RemoteApi>> {
        self.1.clone()
    }
}

/// A mock replica that responds with the forwarded user and path.
struct OtherReplica;

#[async_trait]
impl RemoteApi for OtherReplica {
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, RemoteError> {
        let user = request.headers()["x-engenho-user"].to_str().unwrap().to_owned();
        if request.uri().path().ends_with("lost") {
            return Err(RemoteError::NoReplica {
                reason: "nobody".into(),
                missing: Vec::new(),
            });
        }
        Ok(Response::new(full(format!("{user} reads {}", request.uri()))))
    }
}

pub(crate) struct NoReplica;

impl Router for NoReplica {
    fn target(&self) -> Target {
        Target::Unavailable {
            reason: "no replica".into(),
            missing: vec!["web-2".into()],
        }
    }

    fn others(&self) -> Option<Arc<dyn RemoteApi>> {
        None
    }
}

struct OneToken;

#[async_trait]
impl TokenAuthenticator for OneToken {
    async fn authenticate(&self, token: &str, _: &[String]) -> Result<Accepted, TokenError> {
        if token == "good" {
            let identity = Identity {
                user: "bot".into(),
                ..Identity::default()
            };
            return Ok(Accepted {
                identity,
                ..Accepted::default()
            });
        }
        Err(TokenError::Unknown)
    }
}

#[derive(Debug)]
struct OneCertificate(Arc<CertifiedKey>);

impl ResolvesServerCert for OneCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }
}

pub(crate) struct Ca {
    der: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Ca {
    fn new() -> Self {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        let der = params.self_signed(&key).expect("a certificate").der().clone();
        Self {
            der,
            issuer: Issuer::new(params, key),
        }
    }

    fn leaf(&self, name: &str, group: &str) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["localhost".into()]).expect("names");
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.extended_key_usages = vec![
            rcgen::ExtendedKeyUsagePurpose::ClientAuth,
            rcgen::ExtendedKeyUsagePurpose::ServerAuth,
        ];
        let der = params
            .signed_by(&key, &self.issuer)
            .expect("a certificate")
            .der()
            .clone();
        (der, PrivateKeyDer::Pkcs8(key.serialize_der().into()))
    }
}

struct Listening {
    address: std::net::SocketAddr,
    authority: Ca,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

fn listener(router: Arc<dyn Router>) -> (Listener, Ca) {
    listener_with(router, None, Anonymous::Everywhere, Observers::default())
}

/// Returns a listener that rejects anonymous requests.
pub(crate) fn observed_listener(router: Arc<dyn Router>, observers: Observers) -> (Listener, Ca) {
    listener_with(router, None, Anonymous::Nowhere, observers)
}

fn listener_with(
    router: Arc<dyn Router>,
    front_proxy: Option<FrontProxy>,
    anonymous: Anonymous,
    observers: Observers,
) -> (Listener, Ca) {
    let authority = Ca::new();
    let (der, key) = authority.leaf("apiserver", "x");
    let key = rustls::crypto::ring::sign::any_supported_type(&key).expect("a key");
    let deps = ListenerDeps {
        certificates: Arc::new(OneCertificate(Arc::new(CertifiedKey::new(vec![der], key)))),
        client_roots: Arc::new(ClientRoots::new([authority.der.as_ref()]).expect("roots")),
        front_proxy,
        tokens: Arc::new(OneToken),
        router,
        clock: Arc::new(Fixed),
        observers,
    };
    let options = ListenerOptions {
        anonymous,
        drain_timeout: Duration::from_secs(1),
        ..ListenerOptions::default()
    };
    (Listener::new(deps, options).expect("a listener"), authority)
}

async fn listen(router: Arc<dyn Router>) -> Listening {
    let (listener, authority) = listener(router);
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = socket.local_addr().expect("an address");
    let stop = CancellationToken::new();
    let task = tokio::spawn({
        let stop = stop.clone();
        async move { listener.serve(socket, stop).await }
    });
    Listening {
        address,
        authority,
        stop,
        task,
    }
}

impl Listening {
    async fn get(
        &self,
        client: Option<(CertificateDer<'static>, PrivateKeyDer<'static>)>,
        headers: &str,
        body: &str,
    ) -> String {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.authority.der.clone()).expect("a root");
        let builder = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots);
        let config = match client {
            Some((der, key)) => builder.with_client_auth_cert(vec![der], key).expect("a certificate"),
            None => builder.with_no_client_auth(),
        };
        let stream = TcpStream::connect(self.address).await.expect("a connection");
        let name = ServerName::try_from("localhost").expect("a name");
        let mut stream = TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
            .expect("a handshake");
        let head = format!(
            "POST /apis/authentication.k8s.io/v1/selfsubjectreviews HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-type: application/json\r\n{headers}content-length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).await.expect("sent");
        stream.write_all(body.as_bytes()).await.expect("sent");
        let mut reply = Vec::new();
        let read = tokio::time::timeout(Duration::from_secs(5), stream.read_to_end(&mut reply)).await;
        let _ = read.expect("in time");
        String::from_utf8_lossy(&reply).into_owned()
    }
}

const REVIEW: &str = r#"{"apiVersion":"authentication.k8s.io/v1","kind":"SelfSubjectReview"}"#;

#[tokio::test]
async fn certificates_and_tokens_are_authenticated() {
    let w = World::new().await;
    let listener = listen(Arc::new(Local(w.api.clone(), None))).await;
    let alice = listener
        .get(Some(listener.authority.leaf("alice", "devs")), "", REVIEW)
        .await;
    assert!(
        alice.starts_with("HTTP/1.1 201") && alice.contains("alice") && alice.contains("devs"),
        "{alice}"
    );
    let bot = listener.get(None, "authorization: Bearer good\r\n", REVIEW).await;
    assert!(bot.contains("\"bot\"") && bot.contains("system:authenticated"), "{bot}");
    let wrong = listener.get(None, "authorization: Bearer bad\r\n", REVIEW).await;
    assert!(wrong.starts_with("HTTP/1.1 401"), "{wrong}");
    let forged = listener
        .get(
            None,
            "x-engenho-user: root\r\nx-engenho-group: system:masters\r\n",
            REVIEW,
        )
        .await;
    assert!(
        forged.starts_with("HTTP/1.1 403") && forged.contains("system:anonymous"),
        "{forged}"
    );
    let stranger = Ca::new().leaf("alice", "devs");
    let foreign = listener.get(Some(stranger), "", REVIEW).await;
    assert!(foreign.starts_with("HTTP/1.1 401"), "{foreign}");
    listener.stop.cancel();
    tokio::time::timeout(Duration::from_secs(5), listener.task)
        .await
        .expect("drained")
        .expect("no panic");
}

#[tokio::test]
async fn draining_listener_refuses_new_connections() {
    let (listener, _) = listener(Arc::new(NoReplica));
    let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = socket.local_addr().expect("an address");
    let stop = CancellationToken::new();
    let mut serving = listener.serve(socket, stop.clone());
    let _open = TcpStream::connect(address).await.expect("a connection");
    // The reply to a later connection shows that the first was accepted.
    let mut later = TcpStream::connect(address).await.expect("a connection");
    later.write_all(&[0xff; 64]).await.expect("sent");
    tokio::select! {
        () = &mut serving => panic!("the listener stopped"),
        _ = later.read_u8() => stop.cancel(),
    }
    assert!(futures_util::FutureExt::now_or_never(&mut serving).is_none());
    assert!(std::net::TcpStream::connect(address).is_err());
}

#[tokio::test]
async fn invalid_tls_missing_replica_and_large_body_are_rejected() {
    let listener = listen(Arc::new(NoReplica)).await;
    let mut raw = TcpStream::connect(listener.address).await.expect("a connection");
    raw.write_all(&[0xff; 4096]).await.expect("sent");
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(Duration::from_secs(5), raw.read_to_end(&mut rest))
        .await
        .expect("closed in time");
    let reply = listener.get(None, "", REVIEW).await;
    assert!(reply.starts_with("HTTP/1.1 503") && reply.contains("web-2"), "{reply}");
    let long = listener.get(None, "x: y\r\n", &"a".repeat((3 << 20) + 10)).await;
    assert!(long.starts_with("HTTP/1.1 413"), "{}", &long[..long.len().min(200)]);
}

#[tokio::test(start_paused = true)]
async fn read_on_a_lagging_replica_is_forwarded() {
    let w = World::new().await;
    let (listener, authority) = listener(Arc::new(Local(w.api.clone(), Some(Arc::new(OtherReplica)))));
    let (admin, _) = authority.leaf("root", "system:masters");
    let admin = PeerCertificate::new(vec![admin]);
    let send_request = async |method: &str, path: &str| {
        let request = Request::builder().method(method).uri(path);
        let request = request.header("x-engenho-take-stale", "1").body(full("")).unwrap();
        let response = listener.handle(request, Some(&admin)).await;
        let (head, body) = response.into_parts();
        let internal = head.headers.keys().find(|name| name.as_str().starts_with("x-engenho-"));
        assert_eq!(internal, None, "{path}");
        let warning = head
            .headers
            .get("warning")
            .map(|text| text.to_str().unwrap().to_owned());
        let body = body.collect().await.unwrap().to_bytes();
        (
            head.status.as_u16(),
            warning,
            String::from_utf8_lossy(&body).into_owned(),
        )
    };
    let (code, warning, body) = send_request("GET", "/api/v1/namespaces/default").await;
    assert_eq!((code, warning), (200, None), "{body}");
    // The read index times out although there is a quorum.
    w.consensus.fail_with(Some(ProposeError::Unknown { waited_ms: 1 }));
    let (code, warning, body) = send_request("GET", "/api/v1/namespaces/default?pretty=1").await;
    assert_eq!((code, warning), (200, None));
    assert_eq!(body, "root reads /api/v1/namespaces/default?pretty=1");
    // If no other replica is available, the read fails. The header that asked 0.4.0 for a stale read changes nothing.
    let (code, warning, body) = send_request("GET", "/api/v1/namespaces/lost").await;
    assert_eq!((code, warning), (503, None), "{body}");
    let eviction = send_request("POST", "/api/v1/namespaces/default/pods/a/portforward").await;
    assert_eq!(eviction.0, 503, "{eviction:?}");
}

/// A mock replica that responds with the forwarded headers.
struct HeaderEcho;

#[async_trait]
impl RemoteApi for HeaderEcho {
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, RemoteError> {
        let seen: Vec<String> = request
            .headers()
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
            .collect();
        Ok(Response::new(full(seen.join("; "))))
    }
}

struct Forwarding;

impl Router for Forwarding {
    fn target(&self) -> Target {
        Target::Remote(Arc::new(HeaderEcho))
    }

    fn others(&self) -> Option<Arc<dyn RemoteApi>> {
        None
    }
}

async fn send_through(
    listener: &Listener,
    headers: &[(&str, &str)],
    path: &str,
    certificate: Option<&PeerCertificate>,
) -> (u16, String) {
    let mut request = Request::builder().uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = listener.handle(request.body(full("")).unwrap(), certificate).await;
    let code = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (code, String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test]
async fn member_without_a_replica_forwards_unknown_tokens() {
    let (listener, _) = listener(Arc::new(Forwarding));
    let sent = async |token: &str| {
        let headers = [
            ("authorization", token),
            ("x-engenho-user", "root"),
            ("x-remote-user", "root"),
        ];
        send_through(&listener, &headers, "/api", None).await.1
    };
    assert_eq!(sent("Bearer unknown").await, "authorization: Bearer unknown");
    let known = sent("Bearer good").await;
    assert_eq!(known, "x-engenho-user: bot; x-engenho-group: system:authenticated");
    assert!(sent("Basic YTpi").await.contains("system:anonymous"));
}

#[tokio::test]
async fn front_proxy_headers_are_trusted_only_from_allowed_proxies() {
    let proxies = Ca::new();
    let front_proxy = FrontProxy {
        roots: Arc::new(ClientRoots::new([proxies.der.as_ref()]).expect("roots")),
        allowed_names: vec!["front".into()],
        reads_uid: false,
    };
    let nowhere = Anonymous::Paths(["/livez".to_owned()].into());
    let (listener, authority) = listener_with(Arc::new(Forwarding), Some(front_proxy), nowhere, Observers::default());
    let peer = |leaf: (CertificateDer<'static>, PrivateKeyDer<'static>)| PeerCertificate::new(vec![leaf.0]);
    let (front, other) = (peer(proxies.leaf("front", "x")), peer(proxies.leaf("other", "x")));
    let alice = peer(authority.leaf("alice", "devs"));
    let send_request = async |headers: &[(&str, &str)], path: &str, certificate: Option<&PeerCertificate>| {
        send_through(&listener, headers, path, certificate).await
    };
    let jane = [
        ("x-remote-user", "jane"),
        ("x-remote-uid", "7"),
        ("x-remote-group", "ops"),
        ("x-remote-extra-a", "b"),
    ];
    let (code, seen) = send_request(&jane, "/api", Some(&front)).await;
    assert_eq!(code, 200);
    assert_eq!(
        seen,
        "x-engenho-user: jane; x-engenho-group: ops; x-engenho-group: system:authenticated; x-engenho-extra: a=b"
    );
    assert_eq!(send_request(&jane, "/api", Some(&other)).await.0, 401);
    assert!(
        send_request(&jane, "/api", Some(&alice))
            .await
            .1
            .contains("x-engenho-user: alice")
    );
    assert_eq!(
        send_request(&jane, "/api", None).await.0,
        401,
        "anonymous only at one path"
    );
    assert!(send_request(&jane, "/livez", None).await.1.contains("system:anonymous"));
    assert_eq!(
        send_request(&[], "/api", Some(&front)).await.0,
        401,
        "the proxy sent no user"
    );
}

#[tokio::test]
async fn http2_connection_closes_after_an_unauthenticated_request() {
    let w = World::new().await;
    let listener = listen(Arc::new(Local(w.api.clone(), None))).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(listener.authority.der.clone()).unwrap();
    let mut config = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    for last in [("", 200), ("Bearer bad", 401)] {
        let stream = TcpStream::connect(listener.address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        let stream = TokioIo::new(connector.connect(name, stream).await.unwrap());
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake::<_, _, String>(TokioExecutor::new(), stream)
                .await
                .unwrap();
        let connection = tokio::spawn(connection);
        for (authorization, code) in [("Bearer good", 200), ("Bearer good", 200), last] {
            let request = Request::get("https://localhost/version").header("authorization", authorization);
            let response = sender.send_request(request.body(String::new()).unwrap()).await.unwrap();
            assert_eq!(response.status().as_u16(), code);
            response.into_body().collect().await.unwrap();
        }
        assert!(tokio::time::timeout(Duration::from_secs(30), connection).await.is_ok());
    }
}
