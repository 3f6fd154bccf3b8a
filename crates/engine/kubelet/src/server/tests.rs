//! Tests of the kubelet API, against a kubelet whose containers are local processes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use engenho_client::fake::FakeApi;
use engenho_cri::testing::local::Local;
use engenho_podspec::{CgroupVersion, NodeSettings};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::eviction::Thresholds;
use crate::kubelet::Kubelet;
use crate::options::Tuning;

const DEADLINE: Duration = Duration::from_secs(60);

async fn in_time<T>(what: &str, done: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(DEADLINE, done).await;
    done.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// The specs of the TokenReviews and SubjectAccessReviews received.
type Reviews = Arc<Mutex<Vec<Value>>>;

/// A kubelet with one pod, which prints two lines and then echoes its stdin.
struct Fixture {
    server: Server,
    stop: CancellationToken,
    reviews: Reviews,
    dir: tempfile::TempDir,
    groups: Vec<PathBuf>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.stop.cancel();
        self.groups.iter().for_each(|group| remove(group));
    }
}

fn remove(group: &Path) {
    for entry in std::fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove(&entry.path());
        }
    }
    let _ = std::fs::remove_dir(group);
}

/// Returns an API client for which the token `good` belongs to bob, and `best` to alice. bob may read the kubelet's
/// metrics, and alice may do everything.
fn client(api: &FakeApi, reviews: &Reviews) -> engenho_client::Client {
    let reviews = reviews.clone();
    api.client_with(move |request| {
        let mut review = request.path.ends_with("reviews").then(|| request.body.clone())?;
        reviews.lock().push(review["spec"].clone());
        review["status"] = match &review["spec"] {
            spec if spec["token"] == "good" => json!({"authenticated": true, "user": {"username": "bob"}}),
            spec if spec["token"] == "best" => json!({"authenticated": true, "user": {"username": "alice"}}),
            spec if spec["token"].is_string() => json!({"authenticated": false}),
            spec => {
                let subresource = &spec["resourceAttributes"]["subresource"];
                json!({"allowed": spec["user"] == "alice" || *subresource == "metrics"})
            }
        };
        Some((200, review))
    })
}

impl Fixture {
    /// Returns `None` if cgroups cannot be created on this host.
    async fn new(name: &str) -> Option<Self> {
        let unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
        let cgroup = format!("engenho-server-test-{}-{name}", std::process::id());
        let controllers: &[&str] = if unified {
            &[""]
        } else {
            &["cpu", "memory", "pids", "hugetlb"]
        };
        let roots = controllers
            .iter()
            .map(|controller| Path::new("/sys/fs/cgroup").join(controller));
        let groups: Vec<PathBuf> = roots
            .filter(|root| root.is_dir())
            .map(|root| root.join(&cgroup))
            .collect();
        if let Err(error) = groups.iter().try_for_each(std::fs::create_dir_all) {
            println!("skipped: failed to create cgroups: {error}");
            return None;
        }
        let (api, reviews, dir) = (FakeApi::default(), Reviews::default(), tempfile::tempdir().unwrap());
        let amounts = json!({"cpu": "4", "memory": "4Gi", "pods": "110", "ephemeral-storage": "10Gi"});
        let status = json!({"allocatable": amounts, "capacity": amounts});
        api.put(
            "nodes",
            json!({"metadata": {"name": "n1", "uid": "node"}, "status": status}),
        );
        let script = "echo hello; echo oops; exec cat";
        let container = json!({"name": "web", "image": "a", "stdin": true, "command": ["sh", "-c", script]});
        api.put(
            "pods",
            json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": "web", "namespace": "default", "uid": "uid-web", "generation": 1},
                "spec": {"nodeName": "n1", "containers": [container]},
                "status": {"phase": "Pending"},
            }),
        );
        let settings = NodeSettings {
            name: "n1".to_owned(),
            addresses: vec!["192.0.2.1".parse().unwrap()],
            capacity: engenho_apimachinery::quantity::amounts::read(&amounts),
            allocatable: engenho_apimachinery::quantity::amounts::read(&amounts),
            cgroup_version: if unified { CgroupVersion::V2 } else { CgroupVersion::V1 },
            cgroup_root: format!("/{cgroup}"),
            log_root: dir.path().join("logs"),
            ..NodeSettings::new(engenho_features::Features::V1_34)
        };
        let stop = CancellationToken::new();
        let root = dir.path().join("kubelet");
        let kubelet = Kubelet::start(crate::options::KubeletSetup {
            tuning: Tuning {
                // Disable eviction, so that the test does not depend on the host's disk usage.
                eviction: Thresholds {
                    hard: BTreeMap::new(),
                    transition_ms: 0,
                    ..Thresholds::default()
                },
                ..Tuning::default()
            },
            ..crate::options::KubeletSetup::new(client(&api, &reviews), Local::new(), settings, root, stop.clone())
        });
        let options = ServerOptions {
            kubelet: kubelet.unwrap().handle(),
        };
        let fixture = Self {
            server: Server::new(options).unwrap(),
            stop,
            reviews,
            dir,
            groups,
        };
        let begun = async {
            while fixture.get("/containerLogs/default/web/web").await != (200, "hello\noops\n".to_owned()) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        in_time("the container's output", begun).await;
        Some(fixture)
    }

    async fn ask(&self, method: &str, path: &str) -> (u16, String) {
        let request = Request::builder().method(method).uri(path).body(()).unwrap();
        let response = self.server.handle(request, &Caller::ApiServer).await;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    async fn get(&self, path: &str) -> (u16, String) {
        self.ask("GET", path).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_return_upstream_statuses_and_messages() {
    let Some(fixture) = Fixture::new("paths").await else {
        return;
    };
    let table = [
        ("GET", "/healthz", 200, "ok"),
        ("GET", "/healthz/syncloop", 200, "ok"),
        ("GET", "/containerLogs/default/web/web?tailLines=1", 200, "oops\n"),
        (
            "GET",
            "/containerLogs/default/web/x",
            404,
            "container \"x\" not found in pod \"web\"",
        ),
        ("GET", "/containerLogs/default/x/web", 404, "pod \"x\" does not exist"),
        (
            "GET",
            "/containerLogs/default/web/web?previous=true",
            400,
            "previous terminated container \"web\" in pod \"web\" not found",
        ),
        (
            "GET",
            "/containerLogs/default/web/web?tailLines=-1",
            422,
            "{\"message\": \"Invalid request.\"}",
        ),
        ("POST", "/run/default/web/web?cmd=echo%20hi", 200, "hi\n"),
        (
            "POST",
            "/run/default/web/uid-web/web?cmd=false",
            500,
            "command 'false' exited with 1: ",
        ),
        (
            "POST",
            "/run/default/web/other-uid/web?cmd=true",
            404,
            "pod does not exist",
        ),
        (
            "GET",
            "/exec/default/web/x?output=1",
            500,
            "container not found (\"x\")",
        ),
        (
            "GET",
            "/exec/default/web/web",
            400,
            "you must specify at least 1 of stdin, stdout, stderr",
        ),
        ("GET", "/exec/default/web/web?output=1", 400, "Upgrade request required"),
        ("GET", "/portForward/default/x", 404, "pod does not exist"),
        ("GET", "/checkpoint/default/web/web", 404, "404: Page Not Found"),
    ];
    for (method, path, status, expected) in table {
        assert_eq!(fixture.ask(method, path).await, (status, expected.to_owned()), "{path}");
    }
    let object = async |path: &str| -> Value {
        let (status, text) = fixture.get(path).await;
        assert_eq!(status, 200, "{path}: {text}");
        serde_json::from_str(&text).unwrap()
    };
    assert_eq!(object("/pods").await["items"][0]["metadata"]["name"], "web");
    let running = object("/runningpods/").await;
    assert_eq!(running["items"][0]["spec"]["containers"][0]["image"], "a");
    let summary = object("/stats/summary").await;
    assert_eq!(
        summary["pods"][0]["containers"][0]["memory"]["workingSetBytes"],
        1 << 20
    );
    assert!(summary["node"]["fs"].is_object());
    assert!(object("/stats/summary?only_cpu_and_memory=true").await["node"]["fs"].is_null());
    assert_eq!(object("/configz").await["kubeletconfig"]["containerLogMaxFiles"], 5);

    let used = "container_cpu_usage_seconds_total{container=\"web\",namespace=\"default\",pod=\"web\"} 2 ";
    for (path, expected) in [
        ("/metrics/resource", used),
        ("/metrics/cadvisor", "image=\"a\""),
        ("/metrics/cadvisor", "machine_cpu_cores 4\n"),
        ("/metrics", "kubelet_http_requests_total{"),
    ] {
        let (_, text) = fixture.get(path).await;
        assert!(text.contains(expected), "{expected} in {path}: {text}");
    }
    assert_eq!(fixture.get("/metrics/probes").await.0, 200);
    assert!(fixture.reviews.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attach_and_followed_logs_stream_until_the_container_exits() {
    let Some(fixture) = Fixture::new("streams").await else {
        return;
    };
    // A followed log ends when its container exits.
    let path = "/containerLogs/default/web/web?follow=true&tailLines=1&timestamps=true";
    let request = Request::get(path).body(()).unwrap();
    let mut followed = fixture.server.handle(request, &Caller::ApiServer).await.into_body();
    let mut next = async || -> Option<Bytes> {
        let frame = in_time("the next log frame", followed.frame()).await?;
        frame.unwrap().into_data().ok()
    };
    assert!(next().await.unwrap().ends_with(b"Z oops\n"));

    let (mut client, connection) = tokio::io::duplex(100_000);
    let server = fixture.server.clone();
    tokio::spawn(async move { server.serve_trusted(connection).await });
    let upgrade = "GET /attach/default/web/web?input=1&output=1 HTTP/1.1\r\nhost: x\r\nconnection: Upgrade\r\n\
        upgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
        sec-websocket-protocol: v5.channel.k8s.io\r\n\r\n";
    client.write_all(upgrade.as_bytes()).await.unwrap();
    // Two WebSocket messages with an all-zero mask: `again`, then the end of stdin.
    client.write_all(b"\x82\x87\0\0\0\0\0again\n").await.unwrap();
    assert!(next().await.unwrap().ends_with(b"Z again\n"));
    client.write_all(b"\x82\x82\0\0\0\0\xff\0").await.unwrap();
    let mut said = Vec::new();
    in_time("the attach stream to close", client.read_to_end(&mut said))
        .await
        .unwrap();
    let said = String::from_utf8_lossy(&said);
    assert!(said.starts_with("HTTP/1.1 101 Switching Protocols\r\n"), "{said}");
    assert!(
        said.contains("again\n") && said.contains("\"status\":\"Success\""),
        "{said}"
    );
    assert_eq!(next().await, None);
}

/// Returns a client or server certificate and its key.
fn leaf(name: &str, issuer: &Issuer<'_, KeyPair>) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    let signed = params.signed_by(&key, issuer).unwrap();
    (signed.into(), PrivateKeyDer::try_from(key.serialize_der()).unwrap())
}

#[tokio::test]
async fn component_port_checks_access_and_fails_with_its_component() {
    let Some(fixture) = Fixture::new("component").await else {
        return;
    };
    for (is_protected, is_working, path, token, expected) in [
        (true, true, "/metrics", "best", 200),
        (true, true, "/metrics", "good", 403),
        (true, true, "/metrics", "bad", 401),
        (true, true, "/healthz", "bad", 200),
        (true, false, "/metrics", "best", 503),
        (true, false, "/healthz", "bad", 503),
        (false, true, "/metrics", "bad", 200),
        (false, true, "/pods", "best", 404),
    ] {
        let metrics: MetricsSource = Arc::new(move || match is_working {
            true => Ok("a 1\n".to_owned()),
            false => Err("no leader".to_owned()),
        });
        let request = Request::get(path).header("authorization", format!("Bearer {token}"));
        let (component, caller) = (Component { metrics, is_protected }, Caller::Other(None));
        let handled = fixture
            .server
            .handle_component(&component, request.body(()).unwrap(), &caller);
        let response = handled.await.unwrap_or_else(RequestError::into_response);
        assert_eq!(response.status().as_u16(), expected, "{path} {token}");
    }
    let asked = fixture.reviews.lock().clone();
    let url = json!({"path": "/metrics", "verb": "get"});
    assert!(asked.iter().any(|spec| spec["nonResourceAttributes"] == url));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubelet_port_authenticates_and_authorises_clients() {
    let Some(fixture) = Fixture::new("access").await else {
        return;
    };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let mut roots = RootCertStore::empty();
    roots.add(params.self_signed(&key).unwrap().into()).unwrap();
    let (roots, issuer) = (Arc::new(roots), Issuer::new(params, key));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let verifier = verifier.allow_unauthenticated().build().unwrap();
    let (certificate, key) = leaf("n1", &issuer);
    let config = ServerConfig::builder_with_provider(provider.clone());
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![certificate], key)
        .unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (server, stop) = (fixture.server.clone(), CancellationToken::new());
    let (stopping, revoke) = (stop.clone(), CancellationToken::new());
    let revoked = revoke.clone();
    server.close_when_revoked(move |_| Box::pin(revoked.clone().cancelled_owned()));
    let listening = tokio::spawn(async move { server.listen(listener, Arc::new(config), stopping).await });

    let connect = async |name: Option<&str>| {
        let config = ClientConfig::builder_with_provider(provider.clone());
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_root_certificates(roots.clone());
        let config = match name.map(|name| leaf(name, &issuer)) {
            Some((certificate, key)) => config.with_client_auth_cert(vec![certificate], key).unwrap(),
            None => config.with_no_client_auth(),
        };
        let tcp = TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap()
    };
    let ask = async |path: &str, token: &str, name: Option<&str>| -> (u16, String) {
        let mut tls = connect(name).await;
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\nconnection: close\r\n\r\n");
        tls.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        // The connection may close without a TLS close_notify.
        let _ = in_time("the response", tls.read_to_end(&mut answer)).await;
        let answer = String::from_utf8(answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    };
    assert_eq!(ask("/healthz", "bad", None).await, (401, "Unauthorized".to_owned()));
    let forbidden = "Forbidden (user=bob, verb=get, resource=nodes, subresource(s)=[pods proxy])\n";
    assert_eq!(ask("/pods", "good", None).await, (403, forbidden.to_owned()));
    assert_eq!(ask("/metrics/probes", "good", None).await.0, 200);
    assert_eq!(ask("/healthz", "", Some("alice")).await, (200, "ok".to_owned()));

    // Reviews are cached.
    let asked = fixture.reviews.lock().len();
    assert_eq!(ask("/pods", "good", None).await.0, 403);
    assert_eq!(fixture.reviews.lock().len(), asked);
    let last = fixture.reviews.lock().last().cloned().unwrap();
    let attributes =
        json!({"verb": "get", "version": "v1", "resource": "nodes", "subresource": "healthz", "name": "n1"});
    assert_eq!(last["resourceAttributes"], attributes);
    assert_eq!(last["groups"], json!(["system:authenticated"]));

    // A revocation closes an open connection, long before its idle timeout.
    let mut open = connect(Some("alice")).await;
    open.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .unwrap();
    let mut status = [0; 12];
    in_time("the response", open.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    revoke.cancel();
    let _ = in_time("the connection to close", open.read_to_end(&mut Vec::new())).await;
    assert_eq!(ask("/metrics/probes", "good", None).await.0, 200);
    stop.cancel();
    in_time("the listener to stop", listening).await.unwrap();
}

/// Returns the CPU time and RSS of this process.
fn used() -> (Duration, u64) {
    let own = procfs::process::Process::myself().and_then(|own| own.stat()).unwrap();
    let ticks = (own.utime + own.stime) as f64 / procfs::ticks_per_second() as f64;
    (Duration::from_secs_f64(ticks), own.rss * procfs::page_size())
}

/// Measures the cost of serving logs: `cargo test -p engenho-kubelet --lib -- --ignored measure_logs --nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "benchmark"]
async fn measure_logs() {
    use std::io::Write;

    const LINES_PER_PIECE: usize = 1000;
    let Some(fixture) = Fixture::new("measure").await else {
        return;
    };
    let logs = fixture.dir.path().join("logs/default_web_uid-web/web/0.log");
    let piece = format!("2025-01-01T00:00:00.123456789Z stdout F {}\n", "x".repeat(59)).repeat(LINES_PER_PIECE);
    let megabytes = |pieces: usize| pieces * piece.len() / 1_000_000;
    let write = |pieces: usize, pause: Duration| {
        let (mut log, piece) = (
            std::fs::File::options().append(true).open(&logs).unwrap(),
            piece.clone(),
        );
        move || {
            for _ in 0..pieces {
                log.write_all(piece.as_bytes()).unwrap();
                std::thread::sleep(pause);
            }
        }
    };
    let ask = async |query: &str| {
        let request = Request::get(format!("/containerLogs/default/web/web?{query}"));
        let response = fixture
            .server
            .handle(request.body(()).unwrap(), &Caller::ApiServer)
            .await;
        response.into_body()
    };

    // 10 MB a second.
    let (pieces, pause) = (500, Duration::from_millis(10));
    let mut followed = ask("follow=true&tailLines=0").await;
    let begun = used();
    let writing = tokio::task::spawn_blocking(write(pieces, pause));
    let (mut seen, wanted) = (0, pieces * LINES_PER_PIECE * 60);
    while seen < wanted {
        let frame = in_time("the next log frame", followed.frame()).await.unwrap().unwrap();
        seen += frame.into_data().unwrap().len();
    }
    writing.await.unwrap();
    println!("following {} MB: {:?} of a core", megabytes(pieces), used().0 - begun.0);

    let pieces = 10_000;
    tokio::task::spawn_blocking(write(pieces, Duration::ZERO))
        .await
        .unwrap();
    let (begun, mut most) = (used(), 0);
    let mut read = ask("").await;
    while let Some(frame) = read.frame().await {
        drop(frame.unwrap());
        most = most.max(used().1);
    }
    let grown = most.saturating_sub(begun.1) >> 20;
    println!(
        "reading {} MB: {:?} of a core, {grown} MiB",
        megabytes(pieces),
        used().0 - begun.0
    );
    let begun = used();
    ask("tailLines=10").await.collect().await.unwrap();
    println!("the last lines: {:?} of a core", used().0 - begun.0);
}
