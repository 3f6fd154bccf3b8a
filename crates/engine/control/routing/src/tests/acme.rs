//! Tests of the ACME controller against an API server, a CA and a name server in this process.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_controller_runtime::Key;
use engenho_controller_testing::World;
use foundation::{Wait, task};
use hickory_proto::op::{Message, OpCode};
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{DNSClass, Name, Record, TSigResponseContext, TSigner};
use k8s_openapi::api::core::v1::Secret;
use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::{ingress, ingresses, lead, one_member, world};
use crate::acme::dns::{read_frame, write_frame};
use crate::acme::progress::{Progress, key_of};

const SYSTEM_SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const TARGET: &str = "/api/v1/namespaces/a/secrets/site";
const HOUR_MS: u64 = 3_600_000;

/// A CA for one name, which accepts every challenge.
#[derive(Default)]
struct Ca {
    base: String,
    host: &'static str,
    /// A path that is answered with 429.
    limited: &'static str,
    wants_renewal: bool,
    /// True if an earlier order has validated the name by DNS-01.
    has_proof: bool,
    is_finalized: bool,
    /// The path and the payload of each request.
    requests: Vec<(String, Value)>,
    updates: Vec<Record>,
}

impl Ca {
    fn payloads(&self, prefix: &str) -> Vec<Value> {
        let matching = self.requests.iter().filter(|(path, _)| path.starts_with(prefix));
        matching.map(|(_, payload)| payload.clone()).collect()
    }

    fn answer(&mut self, path: &str, payload: Value) -> (&'static str, String) {
        self.requests.push((path.to_owned(), payload.clone()));
        if path == self.limited {
            let problem = json!({"type": "urn:ietf:params:acme:error:rateLimited"});
            return ("429 Too Many Requests\r\nretry-after: 7200", problem.to_string());
        }
        self.is_finalized = path == "/finalize" || self.is_finalized && path != "/new";
        let url = |name: &str| format!("{}/{name}", self.base);
        let status = match (payload["status"].as_str(), self.has_proof) {
            (Some(asked), _) => asked,
            (None, true) => "valid",
            (None, false) => "pending",
        };
        let proof = if self.has_proof { "valid" } else { "pending" };
        let progress = if self.is_finalized { "valid" } else { "ready" };
        let challenge = |kind: &str| json!({"type": kind, "url": url(kind), "token": "t", "status": proof});
        let body = match path {
            "/nonce" => return ("200 OK", String::new()),
            "/certificate" => {
                let mut params = rcgen::CertificateParams::new(vec![self.host.to_owned()]).unwrap();
                params.use_authority_key_identifier_extension = true;
                let key = rcgen::KeyPair::generate().unwrap();
                return ("200 OK", params.self_signed(&key).unwrap().pem());
            }
            "/directory" => json!({
                "newNonce": url("nonce"), "newAccount": url("account"), "newOrder": url("new"), "renewalInfo": url("ari"),
            }),
            "/authorization" => json!({
                "identifier": {"type": "dns", "value": self.host.trim_start_matches("*.")},
                "wildcard": self.host.starts_with('*'),
                "status": status,
                "challenges": [challenge("http-01"), challenge("dns-01")],
            }),
            "/http-01" | "/dns-01" => challenge(&path[1..]),
            _ if path.starts_with("/ari/") && self.wants_renewal => {
                json!({"suggestedWindow": {"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00.5+01:00"}})
            }
            _ => json!({
                "status": progress, "authorizations": [url("authorization")], "finalize": url("finalize"),
                "certificate": url("certificate"), "replaces": payload["replaces"],
            }),
        };
        ("200 OK", body.to_string())
    }
}

async fn serve(ca: &Mutex<Ca>, tls: &TlsAcceptor, stream: TcpStream) -> Option<()> {
    let (mut stream, mut head) = (BufReader::new(tls.accept(stream).await.ok()?), String::new());
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.ok().filter(|length| *length > 0)?;
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0_u8; length.unwrap_or("0").parse::<usize>().ok()?];
    stream.read_exact(&mut body).await.ok()?;
    let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
    let payload = signed["payload"].as_str().unwrap_or_default();
    let payload = data_encoding::BASE64URL_NOPAD.decode(payload.as_bytes()).ok()?;
    let payload: Value = serde_json::from_slice(&payload).unwrap_or_default();
    let (status, body) = ca.lock().answer(head.split(' ').nth(1)?, payload);
    let (base, length) = (ca.lock().base.clone(), body.len());
    let headers = format!("connection: close\r\nreplay-nonce: n\r\nlocation: {base}/order\r\ncontent-length: {length}");
    let response = format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).await.ok()?;
    stream.shutdown().await.ok()
}

/// Starts a CA, and a cluster whose Ingress `a/site` asks it for a certificate.
async fn start(host: &'static str) -> (World, Arc<Mutex<Ca>>) {
    let (world, listener) = (world(&["a"]).await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let base = format!("https://{}", listener.local_addr().unwrap());
    // As from `openssl req -x509`, the server's own certificate is marked as a CA.
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let signing_key = rcgen::KeyPair::generate().unwrap();
    let cert = params.self_signed(&signing_key).unwrap();
    let own = rcgen::CertifiedKey { cert, signing_key };
    let data = json!({"directory": format!("{base}/directory"), "ca.crt": own.cert.pem()});
    let settings = json!({"metadata": {"name": "engenho-acme"}, "data": data});
    world
        .create("/api/v1/namespaces/kube-system/configmaps", settings)
        .await;
    world.create(&ingresses("a"), ingress("site", host)).await;
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key)
        .unwrap();
    let ca = Arc::new(Mutex::new(Ca {
        base,
        host,
        ..Ca::default()
    }));
    let (tls, shared) = (TlsAcceptor::from(Arc::new(config)), Arc::clone(&ca));
    let serving = async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = Box::pin(serve(&shared, &tls, stream)).await;
        }
    };
    task::isolated("test CA", serving).spawn();
    (world, ca)
}

/// Starts a name server that checks signatures and notes the updates. Returns its address.
async fn start_name_server(ca: Arc<Mutex<Ca>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, name) = (listener.local_addr().unwrap(), Name::from_ascii("k.").unwrap());
    let signer = TSigner::new(b"key".to_vec(), TsigAlgorithm::HmacSha256, name, 300).unwrap();
    let serving = async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let bytes = read_frame(&mut stream).await.unwrap();
            let (mac, time, _) = signer.verify_message_byte(&bytes, None, true).unwrap();
            let update = Message::from_vec(&bytes).unwrap();
            ca.lock().updates.extend_from_slice(&update.authorities);
            let mut response = Message::response(update.metadata.id, OpCode::Update);
            let context = TSigResponseContext::new(update.metadata.id, time, signer.clone(), mac, None);
            response.signature = Some(context.sign(&response.to_vec().unwrap()).unwrap());
            let bytes = response.to_vec().unwrap();
            write_frame(&mut stream, &bytes).await.unwrap();
        }
    };
    task::isolated("test name server", serving).spawn();
    address.to_string()
}

/// Returns a member that orders do not wait for, because nothing here applies its configuration.
fn members() -> tokio::sync::watch::Sender<Vec<crate::host::Host>> {
    let hosts = one_member();
    hosts.send_modify(|hosts| hosts[0].health = crate::host::Health::Restarting);
    hosts
}

/// Waits long enough for the many TLS handshakes of an order.
async fn until<T, F: Future<Output = Option<T>>>(what: &str, check: impl FnMut() -> F) -> T {
    Wait::new(what, Duration::from_secs(120))
        .until_some(check)
        .await
        .unwrap()
}

async fn reported(world: &World, text: &str) {
    until(text, || async {
        let events = world.get("/api/v1/namespaces/a/events").await?;
        events.to_string().contains(text).then_some(())
    })
    .await;
}

async fn progress(world: &World) -> Option<Progress> {
    let path = format!("{SYSTEM_SECRETS}/{}", key_of(&Key::new("a", "site")).name);
    Progress::read(&serde_json::from_value::<Secret>(world.get(&path).await?).unwrap())
}

#[tokio::test]
async fn certificate_that_cannot_be_stored_is_delivered_by_the_next_leader() {
    let ((world, ca), hosts) = (Box::pin(start("a.example")).await, members());
    let immutable = json!({"metadata": {"name": "site", "annotations": {"engenho.io/acme": "old"}}, "immutable": true});
    world.create("/api/v1/namespaces/a/secrets", immutable).await;
    let first = lead(&world, &hosts, 1);
    reported(&world, "failed to store the Secret a/site").await;
    first.stop().await;

    world.send("DELETE", TARGET, Value::Null).await;
    world.clock.0.fetch_add(HOUR_MS, Ordering::SeqCst);
    let second = lead(&world, &hosts, 1);
    reported(&world, "CertificateIssued").await;
    assert!(world.get(TARGET).await.is_some() && progress(&world).await.is_none());
    assert_eq!(ca.lock().payloads("/finalize").len(), 1);
    second.stop().await;
}

#[tokio::test]
async fn next_leader_honours_retry_after_and_resumes_the_order() {
    let ((world, ca), hosts) = (Box::pin(start("a.example")).await, members());
    ca.lock().limited = "/certificate";
    let first = lead(&world, &hosts, 1);
    reported(&world, "rateLimited").await;
    first.stop().await;
    let failed_unix_ms = world.clock.0.fetch_add(HOUR_MS, Ordering::SeqCst);
    assert_eq!(
        progress(&world).await.unwrap().retry_unix_ms,
        failed_unix_ms + 2 * HOUR_MS
    );

    // The Event about another Ingress shows that the new leader has checked the orders.
    let requests = ca.lock().requests.len();
    world.create(&ingresses("a"), ingress("other", "*.b.example")).await;
    let second = lead(&world, &hosts, 1);
    reported(&world, "needs DNS-01").await;
    world.settled(&second).await;
    second.stop().await;
    assert_eq!(ca.lock().requests.len(), requests);

    ca.lock().limited = "";
    world.clock.0.fetch_add(HOUR_MS, Ordering::SeqCst);
    let third = lead(&world, &hosts, 1);
    until("the certificate", || world.get(TARGET)).await;
    assert_eq!(ca.lock().payloads("/new").len(), 1);
    third.stop().await;
}

#[tokio::test]
async fn renewal_information_replaces_a_certificate_early() {
    let ((world, ca), hosts) = (Box::pin(start("a.example")).await, members());
    ca.lock().wants_renewal = true;
    let term = lead(&world, &hosts, 1);
    let polls = || ca.lock().payloads("/ari/").len();
    until("a poll for each certificate", || {
        std::future::ready((polls() >= 2).then_some(()))
    })
    .await;
    term.stop().await;
    let orders = ca.lock().payloads("/new");
    assert_eq!(orders.len(), 2);
    let replaced = format!("/ari/{}", orders[1]["replaces"].as_str().unwrap());
    assert_eq!(ca.lock().payloads(&replaced).len(), 1);
    assert!(progress(&world).await.unwrap().early_from_unix_ms > world.clock.0.load(Ordering::SeqCst));
}

#[tokio::test]
async fn wildcard_is_issued_to_a_bound_account_once_it_is_granted() {
    let ((world, ca), hosts) = (Box::pin(start("*.a.example")).await, members());
    let binding = json!({"metadata": {"name": "engenho-acme-eab"}, "stringData": {"key-id": "i", "hmac-key": "a2V5"}});
    world.create(SYSTEM_SECRETS, binding).await;
    let term = lead(&world, &hosts, 1);
    reported(&world, "needs DNS-01").await;

    let nameserver = start_name_server(Arc::clone(&ca)).await;
    let zone = json!({"metadata": {"name": "engenho-acme-dns"}, "stringData": {
        "zone": "a.example", "nameserver": nameserver, "tsig-key-name": "k", "tsig-secret": "a2V5",
        "wildcard-namespaces": "a", "propagation-seconds": "0",
    }});
    world.create(SYSTEM_SECRETS, zone).await;
    until("the certificate", || world.get(TARGET)).await;
    let removed = until("the removal", || std::future::ready(ca.lock().updates.get(1).cloned())).await;
    term.stop().await;
    let ca = ca.lock();
    let added = &ca.updates[0];
    assert_eq!(added.name.to_ascii(), "_acme-challenge.a.example.");
    assert_eq!((added.dns_class, removed.dns_class), (DNSClass::IN, DNSClass::NONE));
    assert_eq!(added.data, removed.data);
    assert_eq!(ca.payloads("/dns-01").len(), 1);
    assert!(ca.payloads("/account")[0]["externalAccountBinding"].is_object());
}

#[tokio::test]
async fn cached_dns_proof_is_not_used_without_a_grant() {
    let ((world, ca), hosts) = (Box::pin(start("a.example")).await, members());
    ca.lock().has_proof = true;
    let term = lead(&world, &hosts, 1);
    reported(&world, "which this namespace may not use").await;
    term.stop().await;
    assert!(ca.lock().payloads("/finalize").is_empty());
}
