//! Tests of guards, proxy options and trusted proxies, on a running [`Server`].

mod failover;
mod logins;
mod namespaces;
mod nginx;
mod os;
mod transport;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_gateway_config::{Filter, KeyPair, Socket, Transport};
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use crate::server::Server;
use crate::tls::{BackendVerifier, Certificate};

/// Echoes the target and the headers. `/oauth2/auth` responds with the status that the cookie names.
async fn answer(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (headers, mut response) = (request.headers(), Response::builder());
    if request.uri().path() == "/oauth2/auth" {
        response = response
            .status(headers.get("cookie").map_or("401", |cookie| cookie.to_str().unwrap()))
            .header("set-cookie", "renewed=1")
            .header("set-cookie", "second=1")
            .header("remote-user", "ann")
            .header("asked-with", format!("{headers:?}").replace('"', ""))
            .header("asked-for", &headers["x-original-url"]);
    }
    let echo = format!("{} {headers:?}", request.uri()).replace('"', "");
    Ok(response.body(Full::new(Bytes::from(echo))).unwrap())
}

/// Starts a backend, which names its port in `Served-By`.
async fn upstream() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper::service::service_fn(move |request: Request<Incoming>| async move {
                let mut response = answer(request).await?;
                response.headers_mut().insert("served-by", address.port().into());
                Ok::<_, Infallible>(response)
            });
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    address
}

struct Site {
    server: Server,
    endpoint: SocketAddr,
    address: SocketAddr,
}

impl Site {
    /// Serves `/oauth2` to all, and the rest by a rule with these fields.
    async fn start(mode: &str, edge: Value, fields: Value) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap().into_std().unwrap();
        let (address, endpoint) = (listener.local_addr().unwrap(), upstream().await);
        let backends = json!([{"key": "b", "weight": 1}]);
        let open = json!({"matches": [{"path": {"prefix": "/oauth2"}}], "backends": backends});
        let mut rule = json!({"matches": [{}], "backends": backends});
        rule.as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        let frontend = json!({
            "addresses": [address.ip()], "port": address.port(), "isIngress": true, "edge": edge,
            "listeners": [{"id": "l", "mode": mode}],
        });
        let delta = json!({"changes": {
            "f": {"frontend": frontend},
            "b": {"backend": {"endpoints": [endpoint]}},
            "empty": {"backend": {}},
            "external": {"backend": {"external": {"host": "127.0.0.1", "port": endpoint.port()}}},
            "r": {"route": {"name": "r", "attachments": [{"listener": "l"}], "rules": [open, rule]}},
        }});
        let (server, transport) = (Server::start(1).unwrap(), Transport::Tcp);
        server
            .update(
                serde_json::from_value(delta).unwrap(),
                vec![(Socket { transport, address }, listener.into())],
            )
            .unwrap();
        Self {
            server,
            endpoint,
            address,
        }
    }

    async fn with(fields: Value) -> Self {
        Self::start("http", Value::Null, fields).await
    }

    async fn guarded(guards: Value) -> Self {
        Self::with(json!({"filters": [Filter::GUARDED], "guards": guards})).await
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    async fn get(&self, target: &str, headers: &str) -> String {
        exchange(self.connect().await, target, headers).await
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, target: &str, headers: &str) -> String {
    let request = format!("GET {target} HTTP/1.1\nHost: a\nConnection: close\n{headers}\n").replace('\n', "\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut response = Vec::new();
    let _ = tokio::time::timeout(Duration::from_secs(60), stream.read_to_end(&mut response))
        .await
        .unwrap();
    String::from_utf8(response).unwrap()
}

/// A text that begins with `!` must be absent.
#[track_caller]
fn expect(response: String, status: u16, texts: &[&str]) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    for text in texts {
        assert_ne!(
            response.contains(text.trim_start_matches('!')),
            text.starts_with('!'),
            "{text}: {response}"
        );
    }
}

const LOGIN: &str = "Authorization: Basic YW5uOnNlc2FtZQ==\n";

fn basic() -> Value {
    json!({"realm": "Home", "users": [["ann", "{PLAIN}sesame"]]})
}

#[tokio::test]
async fn basic_auth_admits_only_the_password_and_hides_it() {
    let site = Site::guarded(json!({"basic": basic()})).await;
    for _ in 0..2 {
        expect(
            site.get("/", "").await,
            401,
            &["www-authenticate: Basic realm=\"Home\""],
        );
        expect(site.get("/", "Authorization: Basic YW5uOng=\n").await, 401, &[]);
        expect(site.get("/", LOGIN).await, 200, &["!authorization"]);
    }
}

#[tokio::test]
async fn rule_whose_guards_are_lost_or_invalid_fails() {
    for guards in [Value::Null, json!({"allow": ["nonsense"]})] {
        expect(Site::guarded(guards).await.get("/", "").await, 500, &[]);
    }
}

#[tokio::test]
async fn forward_auth_decides_and_alone_names_the_user() {
    for backend in [json!("b"), Value::Null] {
        let forward = json!({
            "backend": backend, "host": "$host", "target": "/oauth2/auth",
            "signin": "https://$host/oauth2/start?rd=$escaped_request_uri",
            "responseHeaders": ["Remote-User", "Remote-Groups", "Asked-For"],
        });
        let site = Site::guarded(json!({"forward": forward})).await;
        expect(
            site.get("/x?y", "").await,
            302,
            &["location: https://a/oauth2/start?rd=%2Fx%3Fy", "renewed"],
        );
        expect(site.get("/", "Cookie: 403\n").await, 403, &["!renewed"]);
        expect(site.get("/", "Cookie: 302\n").await, 500, &[]);
        let claims = "Cookie: 202\nRemote_User: forged\nRemote-Groups: forged\nX-Original-URL: forged\n";
        expect(
            site.get("/x?y", claims).await,
            200,
            &[
                "remote-user: ann",
                "asked-for: http://a/x?y",
                "renewed",
                "second=1",
                "x-request-id",
                "!forged",
            ],
        );
    }
}

#[tokio::test]
async fn forward_auth_fails_without_a_server_of_its_own() {
    for backend in [Value::Null, json!("empty"), json!("missing"), json!("external")] {
        let site = Site::guarded(json!({"forward": {"backend": backend, "host": "$host", "target": "/"}})).await;
        expect(site.get("/", "").await, 500, &[]);
    }
}

#[tokio::test]
async fn satisfy_any_needs_one_guard_and_still_drops_claims() {
    let forward = json!({"backend": "b", "host": "a", "target": "/oauth2/auth", "responseHeaders": ["Remote-User"]});
    for (is_any, range, statuses) in [
        (false, "10.0.0.0/8", [401, 401, 401]),
        (true, "10.0.0.0/8", [401, 200, 200]),
        (true, "127.0.0.0/8", [200, 200, 200]),
    ] {
        let guards = json!({"satisfyAny": is_any, "allow": [range], "basic": basic(), "forward": forward});
        let site = Site::guarded(guards).await;
        for (headers, status) in ["", LOGIN, "Cookie: 200\n"].into_iter().zip(statuses) {
            expect(
                site.get("/", &format!("{headers}Remote-User: forged\n")).await,
                status,
                &["!forged"],
            );
        }
    }
}

#[tokio::test]
async fn only_trusted_proxies_name_the_client_and_the_scheme() {
    let claims = "X-Forwarded-For: 10.9.9.9, 192.0.2.7\nX-Forwarded-Proto: https\n";
    for (trusted, status, text) in [
        ("127.0.0.0/8", 200, "x-real-ip: 192.0.2.7"),
        ("10.0.0.0/8", 308, "https://a/"),
    ] {
        let edge = json!({"trustedProxies": [trusted], "clientHeader": "X-Forwarded-For", "forwardedHeaders": true});
        let site = Site::start(
            "http",
            edge,
            json!({"filters": ["requireTls", {"allow": ["192.0.2.0/24"]}]}),
        )
        .await;
        expect(site.get("/", claims).await, status, &[text]);
    }
}

#[tokio::test]
async fn only_listed_http_proxies_keep_their_claims() {
    let names = [
        "cf-connecting-ip",
        "forwarded",
        "x-auth-request-user",
        "x-forwarded-prefix",
        "x-original-url",
    ];
    let claims = names.map(|name| format!("{name}: vouched\n")).concat() + "Proxy: forged\nX_Real_IP: forged\n";
    for (range, reads_headers, count) in [
        ("127.0.0.0/8", true, names.len()),
        ("127.0.0.0/8", false, 0),
        ("10.0.0.0/8", true, 0),
        ("0.0.0.0/0", true, 0),
    ] {
        let edge = json!({"trustedProxies": [range], "forwardedHeaders": reads_headers});
        let site = Site::start("http", edge, json!({})).await;
        let response = site.get("/", &claims).await;
        assert_eq!(response.matches("vouched").count(), count, "{range}: {response}");
        expect(response, 200, &["!forged"]);
        let question = "X-Sent-From: nginx-ingress-controller\nX-Original-URL: http://b/\n";
        expect(
            site.get("/oauth2/auth", question).await,
            if count > 0 { 401 } else { 400 },
            &[],
        );
    }
}

#[tokio::test]
async fn trusted_proxy_does_not_choose_the_question_or_the_user_of_a_login() {
    let edge = json!({"trustedProxies": ["127.0.0.0/8"], "forwardedHeaders": true});
    let forward = json!({"host": "a", "target": "/oauth2/auth", "responseHeaders": ["Asked-With", "X-Forwarded-User"]});
    let site = Site::start("http", edge, json!({"guards": {"forward": forward}})).await;
    let response = site
        .get("/", "Cookie: 200\nX-Forwarded-Uri: /open\nX-Forwarded-User: eve\n")
        .await;
    // Only the backend gets the first, and only the server the second.
    assert_eq!(
        ["/open", "user: eve"].map(|text| response.matches(text).count()),
        [1, 1],
        "{response}"
    );
}

#[tokio::test]
async fn proxy_protocol_names_the_client() {
    let edge = json!({"trustedProxies": ["127.0.0.0/8"], "proxyProtocol": true});
    let site = Site::start("http", edge, json!({})).await;
    let mut stream = site.connect().await;
    stream
        .write_all(b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 8080\r\n")
        .await
        .unwrap();
    expect(
        exchange(stream, "/", "").await,
        200,
        &["x-real-ip: 192.0.2.7", "x-forwarded-port: 8080"],
    );
    assert_eq!(site.get("/", "").await, "");
}

#[tokio::test]
async fn quotes_in_a_query_reach_the_backend() {
    expect(
        Site::with(json!({})).await.get("/?q=\"a\">1", "").await,
        200,
        &["/?q=%22a%22%3E1"],
    );
}

#[tokio::test]
async fn error_page_and_fallback_replace_a_failed_backend() {
    for (key, options, text) in [
        (
            "external",
            json!({"errorPages": {"codes": [502], "backend": "b"}}),
            "x-code: 502",
        ),
        ("empty", json!({"fallbackBackend": "b"}), "/x {"),
    ] {
        let site = Site::with(json!({"backends": [{"key": key, "weight": 1}], "options": options})).await;
        expect(site.get("/x", "").await, 200, &[text]);
    }
}

#[tokio::test]
async fn client_certificate_is_checked_for_its_host() {
    let [known, other] = ["known", "other"].map(|name| {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        KeyPair {
            chain_pem: made.cert.pem(),
            key_pem: made.signing_key.serialize_pem(),
        }
    });
    let rule = json!({"guards": {"clientCertificate": {"caPem": known.chain_pem}}});
    let site = Site::start("https", json!({"clientCertificateHosts": ["a"]}), rule).await;
    for (name, pair, status, text) in [
        ("a", Some(&known), 200, "ssl-client-subject-dn: CN=rcgen"),
        ("a", Some(&other), 400, "certificate"),
        ("a", None, 400, "certificate"),
        ("b", Some(&known), 421, "of its own"),
    ] {
        let identity = pair.and_then(Certificate::parse);
        let config = BackendVerifier::unverified()
            .p521_config(identity.as_ref(), false)
            .unwrap();
        let handshake =
            TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(name).unwrap(), site.connect().await);
        expect(
            exchange(Box::new(handshake.await.unwrap()), "/", "").await,
            status,
            &[text],
        );
    }
}

#[tokio::test]
async fn client_certificate_may_have_only_so_many_intermediate_cas() {
    let authority = |name: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params
    };
    let [root_key, middle_key, key] = [(); 3].map(|()| rcgen::KeyPair::generate().unwrap());
    let root = rcgen::CertifiedIssuer::self_signed(authority("root"), root_key).unwrap();
    let middle = rcgen::CertifiedIssuer::signed_by(authority("middle"), middle_key, &root).unwrap();
    let leaf = rcgen::CertificateParams::default().signed_by(&key, &middle).unwrap();
    let identity = Certificate::parse(&KeyPair {
        chain_pem: [leaf.pem(), middle.pem(), root.pem()].concat(),
        key_pem: key.serialize_pem(),
    });
    for (depth, status) in [(None, 200), (Some(1), 200), (Some(0), 400)] {
        let rule = json!({"guards": {"clientCertificate": {"caPem": root.pem(), "depthMax": depth}}});
        let site = Site::start("https", json!({"clientCertificateHosts": ["a"]}), rule).await;
        let config = BackendVerifier::unverified().p521_config(identity.as_ref(), false);
        let connector = TlsConnector::from(Arc::new(config.unwrap()));
        let handshake = connector.connect(ServerName::try_from("a").unwrap(), site.connect().await);
        expect(exchange(Box::new(handshake.await.unwrap()), "/", "").await, status, &[]);
    }
}
