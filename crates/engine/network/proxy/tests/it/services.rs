//! Services with real packets: endpoint selection and source addresses.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use engenho_nft::testing::netns::{eventually, talk_udp};
use serde_json::json;
use socket2::{Domain, Protocol, Socket, Type};

use crate::it::testbed::{Testbed, expect, expect_udp, outcome, service, slice};

#[test]
fn service_is_reachable_from_pods_nodes_and_outside() {
    let Some(testbed) = Testbed::new() else { return };
    let _one = testbed.start("one");
    testbed.api.put_all([
        service("web", &["10.96.0.1", "fd96::1"], json!({"type": "NodePort"})),
        slice("web", &[("two", "10.1.2.1")]),
        slice("web", &[("two", "fd01::2:1")]),
    ]);
    // Pods keep their source IP. Other clients are masqueraded.
    expect(&testbed.b, "10.96.0.1:80", "c 10.1.1.2");
    expect_udp(&testbed.b, "10.96.0.1:80", "c 10.1.1.2");
    expect(&testbed.b, "[fd96::1]:80", "c fd01::1:2");
    expect_udp(&testbed.b, "[fd96::1]:80", "c fd01::1:2");
    expect(&testbed.one, "10.96.0.1:80", "c 192.0.2.1");
    expect(&testbed.client, "10.96.0.1:80", "c 192.0.2.1");
    expect(&testbed.client, "192.0.2.1:30080", "c 192.0.2.1");
    expect_udp(&testbed.client, "192.0.2.1:30080", "c 192.0.2.1");
    expect(&testbed.client, "[2001:db8::1]:30080", "c 2001:db8::1");
    expect(&testbed.one, "192.0.2.1:30080", "c 192.0.2.1");
    expect(&testbed.b, "10.96.0.1:81", "refused");

    // Hairpin: an endpoint reaches itself.
    testbed.api.put_all([slice("web", &[("one", "10.1.1.1")])]);
    expect(&testbed.b, "10.96.0.1:80", "a 10.1.1.2");
    expect(&testbed.a, "10.96.0.1:80", "a 169.254.1.1");

    testbed.api.put_all([slice("web", &[])]);
    expect(&testbed.b, "10.96.0.1:80", "refused");
    expect(&testbed.one, "10.96.0.1:80", "refused");
    expect(&testbed.client, "192.0.2.1:30080", "refused");
    expect_udp(&testbed.b, "10.96.0.1:80", "refused");
    testbed.api.remove("services", "default/web").unwrap();
    expect(&testbed.b, "10.96.0.1:80", "none");
}

#[test]
fn traffic_is_balanced_unless_session_affinity_is_set() {
    let Some(testbed) = Testbed::new() else { return };
    let _one = testbed.start("one");
    testbed.api.put_all([
        service("web", &["10.96.0.1"], json!({})),
        service(
            "kept",
            &["10.96.0.2"],
            json!({"sessionAffinity": "ClientIP", "type": "ClusterIP", "ports": [{"name": "tcp", "port": 80}]}),
        ),
    ]);
    let both = [("one", "10.1.1.1"), ("two", "10.1.2.1")];
    testbed.api.put_all([slice("web", &both), slice("kept", &both)]);
    let answers = |address: &str| -> BTreeSet<String> { (0..30).map(|_| outcome(testbed.b.ask(address))).collect() };
    let all = BTreeSet::from(["a 10.1.1.2".to_owned(), "c 10.1.1.2".to_owned()]);
    eventually(&all, || answers("10.96.0.1:80"));
    eventually(&1, || answers("10.96.0.2:80").len());
    // When its endpoint is removed, a client gets another one and sticks to it.
    let kept = outcome(testbed.b.ask("10.96.0.2:80"));
    let left = if kept.starts_with('a') { both[1] } else { both[0] };
    testbed.api.put_all([slice("kept", &[left])]);
    let other = if kept.starts_with('a') {
        "c 10.1.1.2"
    } else {
        "a 10.1.1.2"
    };
    eventually(&BTreeSet::from([other.to_owned()]), || answers("10.96.0.2:80"));
    testbed.api.put_all([slice("kept", &both)]);
    eventually(&all, || answers("10.96.0.1:80"));
    assert_eq!(answers("10.96.0.2:80"), BTreeSet::from([other.to_owned()]));
}

#[test]
fn session_affinity_holds_across_the_frontends_of_a_port() {
    let Some(testbed) = Testbed::new() else { return };
    let _one = testbed.start("one");
    let addresses = Vec::from_iter((1..=8).map(|last| format!("203.0.113.{last}")));
    testbed.api.put_all([
        slice("kept", &[("one", "10.1.1.1"), ("two", "10.1.2.1")]),
        service(
            "kept",
            &["10.96.0.2"],
            json!({"sessionAffinity": "ClientIP", "externalIPs": addresses}),
        ),
    ]);
    eventually(&true, || testbed.b.ask("10.96.0.2:80").is_ok());
    let server = |address: &str| testbed.b.ask(&format!("{address}:80")).unwrap().chars().next();
    for address in &addresses {
        assert_eq!(server(address), server("10.96.0.2"));
    }
}

#[test]
fn ipv6_session_affinity_moves_with_its_endpoint_and_holds_for_the_node_port() {
    let Some(testbed) = Testbed::new() else { return };
    let _one = testbed.start("one");
    let both = [("one", "fd01::1:1"), ("two", "fd01::2:1")];
    let spec = json!({"type": "NodePort", "sessionAffinity": "ClientIP"});
    testbed
        .api
        .put_all([service("kept", &["fd96::2"], spec), slice("kept", &both[..1])]);
    expect(&testbed.b, "[fd96::2]:80", "a fd01::1:2");
    testbed.api.put_all([slice("kept", &both[1..])]);
    expect(&testbed.b, "[fd96::2]:80", "c fd01::1:2");
    // The second slice arrives after the first, so its answer shows that both are in force.
    let marker = service("marker", &["fd96::3"], json!({"ports": [{"name": "tcp", "port": 80}]}));
    testbed
        .api
        .put_all([marker, slice("kept", &both), slice("marker", &both[..1])]);
    expect(&testbed.b, "[fd96::3]:80", "a fd01::1:2");
    for frontend in ["[fd96::2]:80", "[2001:db8::1]:30080"].repeat(10) {
        assert!(testbed.b.ask(frontend).unwrap().starts_with('c'), "{frontend}");
    }
}

#[test]
fn external_traffic_policy_local_preserves_the_source_ip() {
    let Some(testbed) = Testbed::new() else { return };
    let (_one, _two) = (testbed.start("one"), testbed.start("two"));
    let mut balanced = service(
        "web",
        &["10.96.0.1"],
        json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": ["192.0.2.0/29"],
            "externalIPs": ["203.0.113.1"],
        }),
    );
    balanced["status"] = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.2", "ipMode": "VIP"}]}});
    testbed
        .api
        .put_all([balanced.clone(), slice("web", &[("one", "10.1.1.1")])]);
    testbed.client.ip("route add 203.0.113.0/24 via 192.0.2.1");
    expect(&testbed.client, "192.0.2.1:30080", "a 192.0.2.9");
    expect(&testbed.client, "203.0.113.1:80", "a 192.0.2.9");
    // The other node has no local endpoint, but its pods and the node itself reach all endpoints.
    expect(&testbed.client, "192.0.2.2:30080", "none");
    expect(&testbed.two, "192.0.2.2:30080", "a 192.0.2.2");
    expect(&testbed.c, "192.0.2.2:30080", "a 10.1.2.1");
    // The client is outside `loadBalancerSourceRanges`.
    expect(&testbed.client, "203.0.113.2:80", "none");
    balanced["spec"]["loadBalancerSourceRanges"] = json!(["192.0.2.0/28"]);
    testbed.api.put_all([balanced]);
    expect(&testbed.client, "203.0.113.2:80", "a 192.0.2.9");
}

/// The proxy only masquerades. The pod network restores the node's address: see docs/adr/0013.
#[test]
fn request_to_own_node_port_has_the_address_of_the_outgoing_interface() {
    let Some(testbed) = Testbed::new() else { return };
    for node in [&testbed.one, &testbed.two] {
        node.sysctl(&["net/ipv4/conf/all/rp_filter=1", "net/ipv4/conf/eth0/rp_filter=1"]);
    }
    let (_one, _two) = (testbed.start("one"), testbed.start("two"));
    let local = json!({"type": "NodePort", "externalTrafficPolicy": "Local"});
    testbed.api.put_all([
        service("web", &["10.96.0.1", "fd96::1"], local),
        slice("web", &[("one", "10.1.1.1")]),
        slice("web", &[("one", "fd01::1:1")]),
    ]);
    let check = |to: &str, answer: &str| {
        expect(&testbed.two, to, answer);
        expect_udp(&testbed.two, to, answer);
    };
    // Direct routes.
    check("192.0.2.2:30080", "a 192.0.2.2");
    check("[2001:db8::2]:30080", "a 2001:db8::2");

    for (node, own, other) in [(&testbed.one, 1, 2), (&testbed.two, 2, 1)] {
        node.ip(&format!(
            "link add overlay type vxlan id 1 dstport 8472 remote 192.0.2.{other}
            addr add 10.1.{own}.254/32 dev overlay
            addr add fd01::{own}:fe/128 dev overlay nodad
            addr add fe80::{own}/64 dev overlay nodad
            link set overlay up
            route replace 10.1.{other}.0/24 via 10.1.{other}.254 dev overlay onlink
            -6 route replace fd01::{other}:0/112 via fe80::{other} dev overlay"
        ));
    }
    check("192.0.2.2:30080", "a 10.1.2.254");
    check("[2001:db8::2]:30080", "a fd01::2:fe");
    // A request to the endpoint's node does not use the overlay, and keeps its source.
    check("192.0.2.1:30080", "a 192.0.2.2");
    check("[2001:db8::1]:30080", "a 2001:db8::2");
}

/// A UDP client keeps its source port, so its conntrack entry must be deleted.
#[test]
fn udp_clients_find_new_endpoints() {
    let Some(testbed) = Testbed::new() else { return };
    let one = testbed.start("one");
    let to = "10.96.0.1:80".parse().unwrap();
    let socket = testbed.b.run(|| UdpSocket::bind("10.1.1.2:0").unwrap());
    let ask = || talk_udp(&socket, to).unwrap_or_else(|_| "none".to_owned());
    // The kernel tracks flows only once the proxy's rules are installed.
    testbed.api.put_all([
        service("other", &["10.96.0.2"], json!({})),
        slice("other", &[("one", "10.1.1.1")]),
    ]);
    expect(&testbed.b, "10.96.0.2:80", "a 10.1.1.2");
    // The first packets are sent before the Service exists.
    assert_eq!(ask(), "none");
    testbed.api.put_all([
        service("web", &["10.96.0.1"], json!({})),
        slice("web", &[("one", "10.1.1.1")]),
    ]);
    eventually(&"a 10.1.1.2".to_owned(), ask);
    testbed.api.put_all([slice("web", &[("two", "10.1.2.1")])]);
    eventually(&"c 10.1.1.2".to_owned(), ask);
    // The counter is updated after the deletion.
    eventually(&true, || one.proxy.stats().forgotten_flows >= 2);
}

/// Many kernels lack SCTP sockets, so the test builds raw packets.
#[test]
fn sctp_is_translated() {
    let Some(testbed) = Testbed::new() else { return };
    let _one = testbed.start("one");
    let ports = json!({"ports": [{"name": "sctp", "port": 7777, "protocol": "SCTP"}], "type": "ClusterIP"});
    let mut endpoints = slice("web", &[("one", "10.1.1.1")]);
    endpoints["ports"] = json!([{"name": "sctp", "port": 8888, "protocol": "SCTP"}]);
    testbed.api.put_all([service("web", &["10.96.0.1"], ports), endpoints]);
    let open = || Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(132))).unwrap();
    let mut receiver = testbed.a.run(open);
    receiver.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let sender = testbed.b.run(open);
    // An INIT chunk (RFC 9260), as the first packet of an association.
    let init = |from: u16| {
        let mut packet = [
            &from.to_be_bytes()[..],
            &7777_u16.to_be_bytes(),
            &[0; 8],
            &[1, 0, 0, 20],
        ]
        .concat();
        packet.extend([0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1]);
        let sum = crc32c::crc32c(&packet).to_le_bytes();
        packet[8..12].copy_from_slice(&sum);
        packet
    };
    let to = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 1), 0).into();
    let mut from = 5000;
    eventually(&Some(8888), || {
        // Use a new association each time: conntrack keeps the path of one that began before the Service's rules
        // existed.
        from += 1;
        sender.send_to(&init(from), &to).unwrap();
        let mut buffer = [0; 128];
        let length = receiver.read(&mut buffer).ok()?;
        // The ports follow the IP header.
        (length > 24).then(|| u16::from_be_bytes([buffer[22], buffer[23]]))
    });
}

/// Returns whether conntrack has an unanswered connection that goes to this address without NAT.
fn is_untranslated(testbed: &Testbed, to: SocketAddrV4) -> bool {
    testbed.one.run(move || {
        let mut netlink = engenho_nft::Netlink::open().unwrap();
        let flows = netlink.unreplied_flows(engenho_nft::Version::V4, engenho_nft::Protocol::Tcp);
        flows.unwrap().iter().any(|flow| flow.reply.source == to.into())
    })
}

/// The first endpoint of a Service causes no cleanup, so none may be left to do.
#[test]
fn service_without_endpoints_leaves_no_conntrack_entry() {
    let Some(testbed) = Testbed::new() else { return };
    let _one = testbed.start("one");
    testbed.api.put_all([service("first", &["10.96.0.2"], json!({}))]);
    expect(&testbed.b, "10.96.0.2:80", "refused");
    let to = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 1), 80);
    // Closed at once, so that no retransmitted SYN can end the entry.
    let socket = testbed.b.run(|| Socket::new(Domain::IPV4, Type::STREAM, None)).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket.connect(&to.into()).unwrap_err();
    eventually(&true, || is_untranslated(&testbed, to));
    drop(socket);
    testbed.api.put_all([service("web", &["10.96.0.1"], json!({}))]);
    eventually(&false, || is_untranslated(&testbed, to));
    expect(&testbed.b, "10.96.0.1:80", "refused");
    assert!(!is_untranslated(&testbed, to));
}

#[test]
fn connection_opened_before_the_service_exists_reaches_it() {
    let Some(testbed) = Testbed::new() else { return };
    let _one = testbed.start("one");
    testbed.api.put_all([
        service("first", &["10.96.0.2"], json!({})),
        slice("first", &[("one", "10.1.1.1")]),
        slice("web", &[("one", "10.1.1.1")]),
    ]);
    expect(&testbed.b, "10.96.0.2:80", "a 10.1.1.2");
    // The default route leads to a host that drops the SYN without an answer.
    let socket = testbed.b.run(|| Socket::new(Domain::IPV4, Type::STREAM, None)).unwrap();
    let to = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 1), 80);
    socket.set_nonblocking(true).unwrap();
    socket.connect(&to.into()).unwrap_err();
    eventually(&true, || is_untranslated(&testbed, to));
    testbed.api.put_all([service("web", &["10.96.0.1"], json!({}))]);
    eventually(&true, || socket.peer_addr().is_ok());
    socket.set_nonblocking(false).unwrap();
    assert_eq!(
        outcome(engenho_nft::testing::netns::talk(&mut socket.into())),
        "a 10.1.1.2"
    );
}
