//! Names outside of the cluster, through a resolver that the tests play.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hickory_server::proto::op::{Message, MessageType, ResponseCode};
use hickory_server::proto::rr::rdata::A;
use hickory_server::proto::rr::{RData, Record, RecordType};
use serde_json::json;
use tokio::net::UdpSocket;

use crate::api::Api;
use crate::asking::{DEADLINE, Server, text};

/// A resolver that knows `known.example.` with this address. Counts what it is asked.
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
async fn others_are_asked_once_and_remembered() {
    let api = Api::new();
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
    let figures = server.dns.counters().read();
    assert!(
        figures.cache_hits >= 2 && figures.forwarded >= 3 && figures.no_name >= 1,
        "{figures:?}"
    );
    assert_eq!(figures.forward_failures, 0, "{figures:?}");
}

#[tokio::test]
async fn without_a_resolver_that_answers_there_is_a_failure() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let server = Server::start(&Api::new(), vec![silent.local_addr().unwrap()], "/nowhere".into()).await;
    assert_eq!(text(&server.ask("known.example. A").await), "ServFail");
    assert_eq!(server.dns.counters().read().forward_failures, 1);
    let nobody = Server::start(&Api::new(), Vec::new(), "/nowhere".into()).await;
    assert_eq!(text(&nobody.ask("known.example. A").await), "ServFail");
}

/// The resolvers of a machine change when it gets to another network.
#[tokio::test]
async fn the_resolvers_of_the_machine_are_followed() {
    // Port 53 at addresses of this process alone.
    let [.., high, low] = std::process::id().to_be_bytes();
    let at = |last: u8| SocketAddr::from(([127, high.max(1), low, last], 53));
    let first = resolver(at(1), [192, 0, 2, 1]).await;
    let (Ok(_), Ok((_, asked))) = (first, resolver(at(2), [192, 0, 2, 2]).await) else {
        println!("skipped: port 53 is not for this user");
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("resolv.conf");
    let write =
        |last: u8| std::fs::write(&path, format!("search example.com\nnameserver {}\n", at(last).ip())).unwrap();
    write(1);
    let server = Server::start(&Api::new(), Vec::new(), path.clone()).await;
    server.until("known.example. A", "192.0.2.1").await;
    write(2);
    let begin = Instant::now();
    // What was asked before is remembered, so it has to be another name each time.
    for number in 0.. {
        server.ask(&format!("unknown{number}.example. A")).await;
        if asked.load(Ordering::SeqCst) > 0 {
            break;
        }
        assert!(begin.elapsed() < DEADLINE, "the other resolver is not asked");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(text(&server.ask("known.example. A").await), "192.0.2.1");
}
