//! Forwarding to a server over TLS.
#![allow(clippy::disallowed_methods)]

use std::sync::atomic::{AtomicUsize, Ordering};

use foundation::finding::Findings;
use hickory_server::proto::op::{Message, MessageType, ResponseCode};
use hickory_server::proto::rr::{Record, RecordType};
use rcgen::{CertifiedKey, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

use super::*;
use crate::corefile::{self, Data, Target, name};
use crate::upstream::Upstream;

/// The server hangs up after this many queries on a connection.
const QUERIES_MAX: usize = 3;

fn certificate(name: &str) -> CertifiedKey<KeyPair> {
    rcgen::generate_simple_self_signed([name.to_owned()]).unwrap()
}

async fn answer(acceptor: TlsAcceptor, stream: TcpStream) -> io::Result<()> {
    let mut stream = Box::pin(acceptor.accept(stream)).await?;
    for _ in 0..QUERIES_MAX {
        let mut query = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut query).await?;
        let mut message = Message::from_vec(&query).unwrap();
        message.metadata.message_type = MessageType::Response;
        let (name, address) = (
            message.queries[0].name().clone(),
            std::net::IpAddr::from([192, 0, 2, 7]),
        );
        message.add_answer(Record::from_rdata(name, 300, address.into()));
        let response = message.to_vec().unwrap();
        stream.write_u16(response.len() as u16).await?;
        stream.write_all(&response).await?;
        stream.flush().await?;
    }
    Ok(())
}

/// Starts the server `dns.example`, which needs a client certificate. Returns a forwarder to it with these options, and
/// the count of its connections.
async fn forwarder(options: &str) -> (Upstream, Arc<AtomicUsize>) {
    let (own, client) = (certificate("dns.example"), certificate("client"));
    let (provider, mut clients) = (Arc::new(default_provider()), RootCertStore::empty());
    clients.add(client.cert.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(clients), Arc::clone(&provider));
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(vec![own.cert.der().clone()], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, connections) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let count = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::SeqCst);
            tokio::spawn(answer(acceptor.clone(), stream));
        }
    });

    let options = options.replace('@', "/etc/coredns/custom/");
    let files = [
        ("a.override", format!("forward . tls://192.0.2.1 {{\n{options}\n}}")),
        ("ca", own.cert.pem()),
        ("crt", client.cert.pem()),
        ("key", client.signing_key.serialize_pem()),
    ];
    let custom = Data::from(files.map(|(key, text)| (key.to_owned(), text)));
    let (mut corefile, _) = corefile::load(&name("cluster.local").unwrap(), &[], &Data::new(), &custom);
    let forward = &mut corefile.forwards[0];
    forward.target = Target::Servers(vec![address]);
    forward.tls.as_mut().unwrap().servers[0].0 = address;
    (Upstream::new(Arc::default(), &[], corefile), connections)
}

async fn ask(upstream: &Upstream, number: usize) -> ResponseCode {
    let asked = name(&format!("n{number}.example")).unwrap();
    upstream.ask(&upstream.routing(), 0, &asked, RecordType::A).await.code
}

#[tokio::test]
async fn queries_share_a_connection_until_the_server_closes_it() {
    let (upstream, connections) = forwarder("tls @crt @key @ca\ntls_servername dns.example").await;
    for number in 0..2 * QUERIES_MAX {
        assert_eq!(ask(&upstream, number).await, ResponseCode::NoError, "{number}");
    }
    assert_eq!(connections.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn server_that_is_not_verified_gets_no_query_and_is_reported() {
    for options in [
        "tls @crt @key @ca\ntls_servername other.example",
        "tls @crt @key @ca",
        "tls @crt @key @crt\ntls_servername dns.example",
        "tls @crt @key\ntls_servername dns.example",
    ] {
        let (upstream, _) = forwarder(options).await;
        assert_eq!(ask(&upstream, 0).await, ResponseCode::ServFail, "{options}");
        let findings = Findings::default();
        tokio::select! {
            biased;
            () = findings.changed() => {}
            () = Box::pin(upstream.report_faults(&findings)) => unreachable!(),
        }
        let found = findings.all();
        assert!(found[0].message.contains("certificate"), "{options}: {found:?}");
    }
}
