//! Tests of certificate renewal and of rotation in a running TLS server.

use std::sync::Arc;
use std::time::Duration;

use engenho_pki::{ClusterCa, IssuedCertificate, ServingCertificate, ServingNames, renewal_due, renewal_due_at_ms};
use proptest::prelude::*;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

proptest! {
    #[test]
    fn renewal_is_due_in_the_second_half_of_the_validity_period(
        start in 0u64..u64::MAX / 2, life in 0u64..u64::MAX / 4, jitter: u64, at in 0u64..u64::MAX / 2,
    ) {
        let due = renewal_due_at_ms(start, start + life, jitter);
        prop_assert!(due >= start + life / 2 && due <= start + life);
        prop_assert!(due >= renewal_due_at_ms(start, start + life, jitter.saturating_add(1)));
        prop_assert_eq!(renewal_due(start, start + life, jitter, at), at < start || at >= due);
    }
}

#[test]
fn renewal_is_due_at_two_thirds() {
    assert_eq!(renewal_due_at_ms(0, 30_000, 0), 20_000);
    assert_eq!(renewal_due_at_ms(0, 30_000, 1_000), 19_000);
    assert_eq!(renewal_due_at_ms(0, 30_000, u64::MAX), 17_000);
    assert!(renewal_due(5, 5, 0, 5));
}

const START_MS: u64 = 1_800_000_000_000;

/// The time at which a client verifies certificates, in milliseconds.
#[derive(Debug)]
struct FixedTime(u64);

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(self.0)))
    }
}

fn leaf(ca: &ClusterCa, lifetime: Duration, now_ms: u64) -> IssuedCertificate {
    let names = ServingNames::api_server("cluster.local", &[]).expect("names");
    ca.issue_serving("engenho", &names, lifetime, now_ms).expect("a leaf")
}

async fn echo(listener: TcpListener, acceptor: TlsAcceptor) {
    while let Ok((stream, _)) = listener.accept().await {
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            let Ok(mut tls) = acceptor.accept(stream).await else {
                return;
            };
            let mut buffer = [0u8; 64];
            while let Ok(read) = tls.read(&mut buffer).await {
                if read == 0 || tls.write_all(&buffer[..read]).await.is_err() {
                    return;
                }
            }
        });
    }
}

struct Fixture {
    ca: ClusterCa,
    serving: Arc<ServingCertificate>,
    address: std::net::SocketAddr,
}

async fn fixture(lifetime: Duration) -> Fixture {
    let ca = ClusterCa::generate("cluster-1", START_MS).expect("a CA");
    let serving = Arc::new(ServingCertificate::new(&leaf(&ca, lifetime, START_MS)).expect("usable"));
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_cert_resolver(serving.clone());
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(echo(listener, TlsAcceptor::from(Arc::new(config))));
    Fixture { ca, serving, address }
}

impl Fixture {
    async fn connect(&self, now_ms: u64) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(self.ca.certificate().clone()).expect("a root");
        let config = ClientConfig::builder_with_details(Arc::new(default_provider()), Arc::new(FixedTime(now_ms)))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = TcpStream::connect(self.address).await?;
        let name = ServerName::try_from("kubernetes.default.svc").expect("a name");
        let mut tls = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        ping(&mut tls).await?;
        Ok(tls)
    }
}

async fn ping(tls: &mut TlsStream<TcpStream>) -> std::io::Result<()> {
    tls.write_all(b"ping").await?;
    let mut answer = [0u8; 4];
    let read = tokio::time::timeout(Duration::from_secs(5), tls.read_exact(&mut answer));
    read.await.map_err(std::io::Error::from)??;
    assert_eq!(&answer, b"ping");
    Ok(())
}

fn peer_certificate(tls: &TlsStream<TcpStream>) -> Vec<u8> {
    tls.get_ref().1.peer_certificates().expect("a chain")[0].to_vec()
}

#[tokio::test]
async fn server_keeps_serving_across_certificate_rotations() {
    let lifetime = Duration::from_secs(3);
    let fixture = fixture(lifetime).await;
    let first = leaf(&fixture.ca, lifetime, START_MS);
    fixture.serving.replace(&first).expect("usable");
    let mut open = fixture.connect(START_MS).await.expect("connects");
    assert_eq!(peer_certificate(&open), first.certificate().to_vec());
    let expired_ms = first.not_after_ms() + 1_000;
    assert!(fixture.connect(expired_ms).await.is_err());

    // Rotate as a member does, until the first certificate has expired.
    let mut current = first.clone();
    let mut rotations = 0;
    for now_ms in (START_MS..=expired_ms).step_by(100) {
        if current.renewal_due(0, now_ms) {
            current = leaf(&fixture.ca, lifetime, now_ms);
            fixture.serving.replace(&current).expect("usable");
            rotations += 1;
        }
        let new = fixture
            .connect(now_ms)
            .await
            .expect("a new connection is served at any time");
        assert_eq!(peer_certificate(&new), current.certificate().to_vec());
        ping(&mut open).await.expect("the open connection stays");
    }
    assert!(rotations >= 1);
    ping(&mut open)
        .await
        .expect("the open connection outlives its certificate");
}

#[test]
fn certificate_with_a_mismatched_key_is_rejected() {
    let ca = ClusterCa::generate("cluster-1", START_MS).expect("a CA");
    let [one, two] = [(); 2].map(|()| leaf(&ca, Duration::from_secs(60), START_MS));
    let mixed = format!("{}{}", one.certificate_pem(), *two.key_pem());
    assert!(IssuedCertificate::from_pem(&mixed).is_err());
}
