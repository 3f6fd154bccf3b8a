//! Tests of timeouts, certificates and external backends.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::*;

/// Ends a test that hangs.
const DEADLINE: Duration = Duration::from_secs(120);

impl Site {
    pub(super) fn change(&self, changes: Value) {
        let delta = serde_json::from_value(json!({"changes": changes})).unwrap();
        self.server.update(delta, Vec::new()).unwrap();
    }

    /// Replaces the backend with a socket that nobody serves.
    async fn silent_backend(&self) -> TcpListener {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.change(json!({"b": {"backend": {"endpoints": [listener.local_addr().unwrap()]}}}));
        listener
    }
}

#[tokio::test]
async fn send_timeout_ends_an_upload_that_the_backend_does_not_read() {
    let site = Site::with(json!({"timeouts": {"idleMs": 0}, "options": {"sendMs": 200}})).await;
    let _backend = site.silent_backend().await;
    let (mut reader, mut writer) = site.connect().await.into_split();
    let head = b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 9999999999\r\n\r\n";
    writer.write_all(head).await.unwrap();
    tokio::spawn(async move { tokio::io::copy(&mut tokio::io::repeat(0), &mut writer).await });
    let mut status = [0_u8; 12];
    tokio::time::timeout(DEADLINE, reader.read_exact(&mut status))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(&status, b"HTTP/1.1 504");
}

#[tokio::test]
async fn idle_timeout_applies_once_the_body_is_sent() {
    let site = Site::with(json!({"timeouts": {"idleMs": 200}, "options": {"sendMs": 3_600_000}})).await;
    let _backend = site.silent_backend().await;
    expect(site.get("/", "Content-Length: 4\n\nab").await, 504, &[]);
}

#[tokio::test]
async fn read_timeout_aborts_a_response_that_stands_still() {
    let site = Site::with(json!({"options": {"readMs": 1_000}})).await;
    let backend = site.silent_backend().await;
    let answering = async {
        let (mut stream, _) = backend.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        let start = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n";
        stream.write_all(start).await.unwrap();
        stream
    };
    let (response, open) = tokio::join!(site.get("/", ""), tokio::time::timeout(DEADLINE, answering));
    assert!(open.is_ok());
    expect(response, 200, &["half", "!\r\n0\r\n"]);
}

#[tokio::test]
async fn download_may_pause_for_the_configured_time() {
    for (edge, seconds) in [(Value::Null, 60), (json!({"pauseMs": 3_600_000}), 3_600)] {
        let site = Site::start("http", edge, json!({})).await;
        // The test accepts the connection, so that it can read the options of the gateway's end.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, peer) = listener.accept().await.unwrap();
        let (accepted, worker) = (accepted.into_std().unwrap(), site.server.worker());
        let permit = worker.shared.connections.admit(peer.ip()).unwrap();
        let socket = Socket {
            transport: Transport::Tcp,
            address: site.address,
        };
        tokio::spawn(crate::connection::serve(
            worker,
            socket,
            accepted.try_clone().unwrap(),
            peer,
            permit,
        ));
        expect(exchange(client, "/", "").await, 200, &[]);
        let pause = socket2::SockRef::from(&accepted).tcp_user_timeout().unwrap();
        assert_eq!(pause, Some(Duration::from_secs(seconds)));
    }
}

#[tokio::test]
async fn default_certificate_follows_its_secret() {
    let site = Site::start("https", json!({"defaultCertificate": "c"}), json!({})).await;
    let made = rcgen::generate_simple_self_signed(["default".to_owned()]).unwrap();
    let entry = json!({"certificate": {"chainPem": made.cert.pem(), "keyPem": made.signing_key.serialize_pem()}});
    for entry in [entry, Value::Null] {
        site.change(json!({"c": entry}));
        // An address is not sent in SNI.
        for name in ["unknown", "127.0.0.1"] {
            let config = BackendVerifier::unverified().client_config(None, false).unwrap();
            let (name, stream) = (ServerName::try_from(name).unwrap(), site.connect().await);
            let stream = TlsConnector::from(Arc::new(config))
                .connect(name, stream)
                .await
                .unwrap();
            let leaf = &stream.get_ref().1.peer_certificates().unwrap()[0];
            assert_eq!(leaf == made.cert.der(), !entry.is_null());
        }
    }
}

#[tokio::test]
async fn external_backend_is_served_unless_it_is_local_or_a_loop() {
    let reset = json!({"requestHeaders": {"set": [["x-engenho-hops", "0"]]}});
    let site = Site::with(json!({"backends": [{"key": "external", "weight": 1}], "filters": [reset]})).await;
    expect(site.get("/", "").await, 502, &[]);
    let tables = site.server.worker().shared.tables.load_full();
    let external = tables.backends["external"].external.as_ref().unwrap();
    external.set_answer(&[site.endpoint], &[]).await;
    expect(site.get("/x", "").await, 200, &["/x {", "x-engenho-hops: 1"]);
    external.set_answer(&[site.address], &[]).await;
    expect(site.get("/", "").await, 508, &[]);
}

#[tokio::test]
async fn unverified_backend_may_have_a_version_1_or_p521_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let openssl = |arguments: &str| {
        let mut command = Command::new("openssl");
        command.args(arguments.split(' ')).current_dir(dir.path());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        command
    };
    let Ok(help) = openssl("req -help").output().await else {
        return eprintln!("skipped: openssl is not in PATH");
    };
    // Releases without this flag write version 1 if there are no extensions.
    let has_flag = String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains("-x509v1");
    let kind = if has_flag { "-x509v1" } else { "-x509" };
    let page = "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 6\r\n\r\nserved";
    std::fs::write(dir.path().join("page"), page).unwrap();
    let site = Site::with(json!({"unverifiedTls": true})).await;
    for key in ["rsa:2048", "ec -pkeyopt ec_paramgen_curve:P-521"] {
        let create = format!("req {kind} -config /dev/null -subj /CN=nas -nodes -newkey {key} -keyout key -out crt");
        let created = openssl(&create).output().await.unwrap();
        assert!(created.status.success(), "{created:?}");
        for version in ["-tls1_2", "-tls1_3"] {
            let serve = format!("s_server -accept 127.0.0.1:0 -cert crt -key key -HTTP {version}");
            let mut server = openssl(&serve).spawn().unwrap();
            let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
            let endpoint = loop {
                let line = tokio::time::timeout(DEADLINE, lines.next_line()).await.unwrap();
                if let Some(endpoint) = line.unwrap().unwrap().strip_prefix("ACCEPT ") {
                    break endpoint.to_owned();
                }
            };
            site.change(json!({"b": {"backend": {"endpoints": [endpoint]}}}));
            expect(site.get("/page", "").await, 200, &["served"]);
        }
    }
}
