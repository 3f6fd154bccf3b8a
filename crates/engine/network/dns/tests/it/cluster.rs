//! Resolution of names in the cluster domain.

use engenho_client::fake::FakeApi;
use hickory_server::proto::op::{Message, MessageType, ResponseCode};
use serde_json::{Value, json};
use tokio::net::{TcpStream, UdpSocket};

use crate::it::api::fake_api;
use crate::it::client::{DEADLINE, Server, ask_udp, asked, talk, text, wait, with_room};

fn service(name: &str, address: &str) -> Value {
    let ports = json!([{"name": "http", "protocol": "TCP", "port": 80}]);
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": {"clusterIP": address, "ports": ports}})
}

fn slice(service: &str, addresses: impl Iterator<Item = String>) -> Value {
    let labels = json!({"kubernetes.io/service-name": service});
    let endpoints: Vec<Value> = addresses
        .map(|address| json!({"addresses": [address], "conditions": {"ready": true}}))
        .collect();
    json!({
        "metadata": {"name": format!("{service}-x"), "namespace": "default", "labels": labels},
        "addressType": "IPv4", "endpoints": endpoints, "ports": [{"name": "http", "protocol": "TCP", "port": 8080}],
    })
}

async fn start(api: &FakeApi) -> Server {
    Server::start(api, Vec::new(), "/nowhere".into()).await
}

#[tokio::test]
async fn records_track_api_objects() {
    let api = fake_api();
    api.put("services", service("web", "10.96.0.7"));
    let server = start(&api).await;
    server.until("web.default.svc.cluster.local. A", "10.96.0.7").await;
    server.until("late.default.svc.cluster.local. A", "no such name").await;
    assert!(server.dns.ready());
    api.put("services", service("late", "10.96.0.8"));
    server.until("late.default.svc.cluster.local. A", "10.96.0.8").await;
    api.put("services", service("late", "None"));
    api.put("endpointslices", slice("late", ["10.244.1.5".to_owned()].into_iter()));
    server.until("late.default.svc.cluster.local. A", "10.244.1.5").await;
    api.remove("services", "default/late").unwrap();
    server.until("late.default.svc.cluster.local. A", "no such name").await;

    let answer = server.ask("_http._tcp.web.default.svc.cluster.local. SRV").await;
    assert_eq!(text(&answer), "0 100 80 web.default.svc.cluster.local.");
    assert!(answer.metadata.authoritative && answer.metadata.recursion_available);
    let refused = server.ask("late.default.svc.cluster.local. A").await;
    assert_eq!(refused.authorities.len(), 1, "the SOA record gives the negative TTL");
    assert_eq!(text(&server.ask("cluster.local. AXFR").await), "Refused");
    server.stop.cancel();
    server.dns.stopped().await;
    std::net::UdpSocket::bind(server.address).expect("the address is free");
}

#[tokio::test]
async fn repeated_queries_keep_their_case_flags_and_edns() {
    let api = fake_api();
    api.put("services", service("web", "10.96.0.7"));
    let server = start(&api).await;
    server.until("none.default.svc.cluster.local. A", "no such name").await;
    let before = server.dns.counters().read().no_error;
    for _ in 0..3 {
        for name in ["web.default.svc.cluster.local.", "wEb.DEfault.svc.cluster.LOcal."] {
            let plain = asked(&format!("{name} A"));
            let mut iterative = plain.clone();
            iterative.metadata.recursion_desired = false;
            for query in [with_room(plain.clone(), 1232), plain, iterative] {
                let answer = ask_udp(server.address, &query).await;
                assert_eq!(answer.queries[0].name().to_ascii(), name);
                assert_eq!(answer.answers[0].name.to_ascii(), name);
                assert_eq!(answer.edns.is_some(), query.edns.is_some());
                assert_eq!(answer.metadata.recursion_desired, query.metadata.recursion_desired);
            }
        }
    }
    assert_eq!(server.dns.counters().read().no_error - before, 18);
}

/// A resolver asks for both families in turn, which must not keep one address in front.
#[tokio::test]
async fn addresses_rotate_and_follow_their_endpoints() {
    let api = fake_api();
    let addresses = |count: u8| (1..=count).map(|number| format!("10.244.1.{number}"));
    api.put("services", service("db", "None"));
    api.put("endpointslices", slice("db", addresses(2)));
    let server = start(&api).await;
    let question = "db.default.svc.cluster.local. A";
    server.until("none.default.svc.cluster.local. A", "no such name").await;
    server.until(question, "10.244.1.1 10.244.1.2").await;
    for expected in ["10.244.1.2 10.244.1.1", "10.244.1.1 10.244.1.2"].repeat(3) {
        server.ask("db.default.svc.cluster.local. AAAA").await;
        assert_eq!(text(&server.ask(question).await), expected);
    }
    api.put("endpointslices", slice("db", addresses(1)));
    server.until(question, "10.244.1.1").await;
    assert_eq!(text(&server.ask(question).await), "10.244.1.1");
}

#[tokio::test]
async fn malformed_query_gets_formerr_and_other_messages_get_nothing() {
    let server = start(&fake_api()).await;
    let query = asked("web.default.svc.cluster.local. A");
    let mut response = query.clone();
    response.metadata.message_type = MessageType::Response;
    response.metadata.id = query.metadata.id.wrapping_add(1);
    let response = response.to_vec().unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for message in [
        &[][..],
        &[1],
        &response,
        &response[..20],
        &query.to_vec().unwrap()[..20],
    ] {
        socket.send_to(message, server.address).await.unwrap();
    }
    let mut buffer = [0; 512];
    let received = tokio::time::timeout(DEADLINE, socket.recv(&mut buffer)).await;
    let first = Message::from_vec(&buffer[..received.unwrap().unwrap()])
        .unwrap()
        .metadata;
    assert_eq!(
        (first.id, first.response_code),
        (query.metadata.id, ResponseCode::FormErr)
    );
}

#[tokio::test]
async fn large_responses_are_truncated_over_udp_and_complete_over_tcp() {
    let api = fake_api();
    api.put("services", service("many", "None"));
    api.put(
        "endpointslices",
        slice("many", (1..=100).map(|number| format!("10.244.1.{number}"))),
    );
    let server = start(&api).await;
    let question = "many.default.svc.cluster.local. A";
    let whole = |message: &Message| message.answers.len() == 100;
    let is_whole = || async { whole(&server.ask_tcp(question).await).then_some(()) };
    wait("all 100 records").until_some(is_whole).await.unwrap();
    for (room, least) in [(512, 20), (1200, 60), (9000, 60)] {
        let answer = ask_udp(server.address, &with_room(asked(question), room)).await;
        assert!(answer.metadata.truncation && answer.answers.len() >= least && !whole(&answer));
        assert!(answer.to_vec().unwrap().len() <= usize::from(room).min(1232));
    }
    let plain = server.ask(question).await;
    assert!(plain.metadata.truncation && plain.to_vec().unwrap().len() <= 512);
}

#[tokio::test]
async fn connections_are_bounded_for_each_client() {
    let api = fake_api();
    api.put("services", service("web", "10.96.0.7"));
    let server = start(&api).await;
    server.until("web.default.svc.cluster.local. A", "10.96.0.7").await;
    let question = asked("web.default.svc.cluster.local. A");
    let mut open = Vec::new();
    loop {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        if talk(&mut stream, &question).await.is_none() {
            break;
        }
        open.push(stream);
        assert!(open.len() < 1000, "connections are not limited");
    }
    // Existing connections keep serving queries, and free their permits when they close.
    let mut first = open.swap_remove(0);
    assert!(talk(&mut first, &question).await.is_some());
    drop(open);
    let answer = || async {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        talk(&mut stream, &question).await
    };
    wait("a free permit").until_some(answer).await.unwrap();
}

#[tokio::test]
async fn records_survive_an_api_server_outage() {
    let api = fake_api();
    api.put("services", service("web", "10.96.0.7"));
    api.set_unavailable(true);
    let server = start(&api).await;
    let question = "web.default.svc.cluster.local. A";
    assert_eq!(
        text(&server.ask(question).await),
        "ServFail",
        "the zone has not synced yet"
    );
    assert!(!server.dns.ready());
    api.set_unavailable(false);
    server.until(question, "10.96.0.7").await;
    server.until("other.default.svc.cluster.local. A", "no such name").await;
    api.set_unavailable(true);
    api.put("services", service("other", "10.96.0.9"));
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert_eq!(text(&server.ask(question).await), "10.96.0.7");
    assert!(server.dns.ready());
    api.set_unavailable(false);
    server.until("other.default.svc.cluster.local. A", "10.96.0.9").await;
}
