//! Forwarding of external names to a fake upstream resolver.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use engenho_dns::{Dns, DnsSetup};
use hickory_server::proto::op::{Message, MessageType, ResponseCode};
use hickory_server::proto::rr::rdata::A;
use hickory_server::proto::rr::{RData, Record, RecordType};
use serde_json::json;
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;

use crate::it::api::fake_api;
use crate::it::client::{Server, text, wait};

/// Starts a resolver that answers `known.example.` with this address, and counts its queries.
async fn resolver(address: SocketAddr, knows: [u8; 4]) -> std::io::Result<(SocketAddr, Arc<AtomicUsize>)> {
    let socket = UdpSocket::bind(address).await?;
    let (address, asked) = (socket.local_addr()?, Arc::new(AtomicUsize::new(0)));
    let count = asked.clone();
    tokio::spawn(async move {
        let mut buffer = vec![0; 4096];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            count.fetch_add(1, Ordering::SeqCst);
            let mut message = Message::from_vec(&buffer[..length]).unwrap();
            message.metadata.message_type = MessageType::Response;
            message.metadata.recursion_available = true;
            let query = message.queries[0].clone();
            match (query.name().to_ascii().as_str(), query.query_type()) {
                ("known.example.", RecordType::A) => {
                    let data = RData::A(A(knows.into()));
                    message.add_answer(Record::from_rdata(query.name().clone(), 300, data));
                }
                ("known.example.", _) => {}
                _ => message.metadata.response_code = ResponseCode::NXDomain,
            }
            let _ = socket.send_to(&message.to_vec().unwrap(), client).await;
        }
    });
    Ok((address, asked))
}

#[tokio::test]
async fn external_names_are_forwarded_once_and_cached() {
    let api = fake_api();
    let spec = json!({"type": "ExternalName", "externalName": "known.example"});
    api.put(
        "services",
        json!({"metadata": {"name": "out", "namespace": "default"}, "spec": spec}),
    );
    let (upstream, asked) = resolver("127.0.0.1:0".parse().unwrap(), [192, 0, 2, 7]).await.unwrap();
    let server = Server::start(&api, vec![upstream], "/nowhere".into()).await;
    let answer = server.ask("known.example. A").await;
    assert_eq!(text(&answer), "192.0.2.7");
    assert!(!answer.metadata.authoritative);
    assert_eq!(text(&server.ask_tcp("known.example. A").await), "192.0.2.7");
    assert_eq!(asked.load(Ordering::SeqCst), 1);
    assert_eq!(text(&server.ask("known.example. AAAA").await), "nothing");
    assert_eq!(text(&server.ask("unknown.example. A").await), "no such name");
    server
        .until("out.default.svc.cluster.local. A", "known.example. 192.0.2.7")
        .await;
    let stats = server.dns.counters().read();
    assert!(
        stats.cache_hits >= 2 && stats.forwarded >= 3 && stats.no_name >= 1,
        "{stats:?}"
    );
    assert_eq!(stats.forward_failures, 0, "{stats:?}");
}

#[tokio::test]
async fn unresponsive_or_missing_upstream_gives_servfail() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let server = Server::start(&fake_api(), vec![silent.local_addr().unwrap()], "/nowhere".into()).await;
    assert_eq!(text(&server.ask("known.example. A").await), "ServFail");
    assert_eq!(server.dns.counters().read().forward_failures, 1);
    let nobody = Server::start(&fake_api(), Vec::new(), "/nowhere".into()).await;
    assert_eq!(text(&nobody.ask("known.example. A").await), "ServFail");
}

#[tokio::test]
async fn no_name_is_forwarded_before_the_settings_are_known() {
    let (api, dir, stop) = (fake_api(), tempfile::tempdir().unwrap(), CancellationToken::new());
    let data = json!({"a.override": "acl private.example {\nblock\n}"});
    let metadata = json!({"name": "coredns-custom", "namespace": "kube-system"});
    api.put("configmaps", json!({"metadata": metadata, "data": data}));
    api.set_unavailable(true);
    let (upstream, asked) = resolver("127.0.0.1:0".parse().unwrap(), [192, 0, 2, 7]).await.unwrap();
    let mut setup = DnsSetup::new("cluster.local", vec!["127.0.0.1:0".parse().unwrap()], stop.clone());
    setup.client = Some(api.client());
    setup.upstreams = vec![upstream];
    setup.memory = Some(dir.path().join("names.json"));
    let dns = Dns::start(setup).await.unwrap();
    let address = dns.addresses()[0];
    let server = Server { dns, address, stop };
    assert_eq!(text(&server.ask("private.example. A").await), "ServFail");
    api.set_unavailable(false);
    server.until("known.example. A", "192.0.2.7").await;
    assert_eq!(text(&server.ask("private.example. A").await), "ServFail");
    assert_eq!(asked.load(Ordering::SeqCst), 1);
}

/// A host's resolvers change when it moves to another network.
#[tokio::test]
async fn resolv_conf_changes_are_picked_up() {
    // Port 53 on loopback addresses unique to this process.
    let [.., high, low] = std::process::id().to_be_bytes();
    let at = |last: u8| SocketAddr::from(([127, high.max(1), low, last], 53));
    let first = resolver(at(1), [192, 0, 2, 1]).await;
    let (Ok(_), Ok((_, asked))) = (first, resolver(at(2), [192, 0, 2, 2]).await) else {
        println!("skipped: this user cannot bind port 53");
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("resolv.conf");
    let write =
        |last: u8| std::fs::write(&path, format!("search example.com\nnameserver {}\n", at(last).ip())).unwrap();
    write(1);
    let server = Server::start(&fake_api(), Vec::new(), path.clone()).await;
    server.until("known.example. A", "192.0.2.1").await;
    write(2);
    // Responses are cached, so each query needs a new name.
    let mut number = 0;
    let attempt = async || {
        number += 1;
        server.ask(&format!("unknown{number}.example. A")).await;
        (asked.load(Ordering::SeqCst) > 0)
            .then_some(())
            .ok_or("it has received none")
    };
    let waiting = wait("a query at the new resolver").every(Duration::from_millis(100));
    waiting.until(attempt).await.unwrap();
    assert_eq!(text(&server.ask("known.example. A").await), "192.0.2.1");
}
