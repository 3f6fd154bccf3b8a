//! Services, with real packets: who gets them, and what address they come from.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use serde_json::json;
use socket2::{Domain, Protocol, Socket, Type};

use crate::ground::{Ground, expect, expect_udp, service, slice, told};
use crate::space::{eventually, talk_udp};

#[test]
fn a_service_leads_to_its_endpoints_from_everywhere() {
    let Some(ground) = Ground::new() else { return };
    let _one = ground.start("one");
    ground.api.put([
        service("web", &["10.96.0.1", "fd96::1"], json!({"type": "NodePort"})),
        slice("web", &[("two", "10.1.2.1")]),
        slice("web", &[("two", "fd01::2:1")]),
    ]);
    // Pods keep their address; others come through the node and back.
    expect(&ground.b, "10.96.0.1:80", "c 10.1.1.2");
    expect_udp(&ground.b, "10.96.0.1:80", "c 10.1.1.2");
    expect(&ground.b, "[fd96::1]:80", "c fd01::1:2");
    expect_udp(&ground.b, "[fd96::1]:80", "c fd01::1:2");
    expect(&ground.one, "10.96.0.1:80", "c 192.0.2.1");
    expect(&ground.client, "10.96.0.1:80", "c 192.0.2.1");
    expect(&ground.client, "192.0.2.1:30080", "c 192.0.2.1");
    expect_udp(&ground.client, "192.0.2.1:30080", "c 192.0.2.1");
    expect(&ground.client, "[2001:db8::1]:30080", "c 2001:db8::1");
    expect(&ground.one, "192.0.2.1:30080", "c 192.0.2.1");
    expect(&ground.b, "10.96.0.1:81", "refused");

    // An endpoint gets to itself.
    ground.api.put([slice("web", &[("one", "10.1.1.1")])]);
    expect(&ground.b, "10.96.0.1:80", "a 10.1.1.2");
    expect(&ground.a, "10.96.0.1:80", "a 169.254.1.1");

    ground.api.put([slice("web", &[])]);
    expect(&ground.b, "10.96.0.1:80", "refused");
    expect(&ground.one, "10.96.0.1:80", "refused");
    expect(&ground.client, "192.0.2.1:30080", "refused");
    expect_udp(&ground.b, "10.96.0.1:80", "refused");
    ground.api.remove("Service", "default/web");
    expect(&ground.b, "10.96.0.1:80", "none");
}

#[test]
fn all_endpoints_get_their_share_unless_clients_keep_theirs() {
    let Some(ground) = Ground::new() else { return };
    let _one = ground.start("one");
    ground.api.put([
        service("web", &["10.96.0.1"], json!({})),
        service(
            "kept",
            &["10.96.0.2"],
            json!({"sessionAffinity": "ClientIP", "type": "ClusterIP", "ports": [{"name": "tcp", "port": 80}]}),
        ),
    ]);
    let both = [("one", "10.1.1.1"), ("two", "10.1.2.1")];
    ground.api.put([slice("web", &both), slice("kept", &both)]);
    let answers = |address: &str| -> BTreeSet<String> { (0..30).map(|_| told(ground.b.ask(address))).collect() };
    let all = BTreeSet::from(["a 10.1.1.2".to_owned(), "c 10.1.1.2".to_owned()]);
    eventually(&all, || answers("10.96.0.1:80"));
    eventually(&1, || answers("10.96.0.2:80").len());
    // When its endpoint is gone a client gets another one, and keeps that.
    let kept = told(ground.b.ask("10.96.0.2:80"));
    let left = if kept.starts_with('a') { both[1] } else { both[0] };
    ground.api.put([slice("kept", &[left])]);
    let other = if kept.starts_with('a') {
        "c 10.1.1.2"
    } else {
        "a 10.1.1.2"
    };
    eventually(&BTreeSet::from([other.to_owned()]), || answers("10.96.0.2:80"));
    ground.api.put([slice("kept", &both)]);
    eventually(&all, || answers("10.96.0.1:80"));
    assert_eq!(answers("10.96.0.2:80"), BTreeSet::from([other.to_owned()]));
}

#[test]
fn external_traffic_that_stays_local_keeps_its_source() {
    let Some(ground) = Ground::new() else { return };
    let (_one, _two) = (ground.start("one"), ground.start("two"));
    let mut balanced = service(
        "web",
        &["10.96.0.1"],
        json!({
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": ["192.0.2.0/29"],
            "externalIPs": ["203.0.113.1"],
        }),
    );
    balanced["status"] = json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.2", "ipMode": "VIP"}]}});
    ground.api.put([balanced.clone(), slice("web", &[("one", "10.1.1.1")])]);
    ground.client.ip("route add 203.0.113.0/24 via 192.0.2.1");
    expect(&ground.client, "192.0.2.1:30080", "a 192.0.2.9");
    expect(&ground.client, "203.0.113.1:80", "a 192.0.2.9");
    // Nobody is there on the other node, but pods and the node itself get to all.
    expect(&ground.client, "192.0.2.2:30080", "none");
    expect(&ground.two, "192.0.2.2:30080", "a 192.0.2.2");
    expect(&ground.c, "192.0.2.2:30080", "a 10.1.2.1");
    // The client isn't among those who may use the balancer's address.
    expect(&ground.client, "203.0.113.2:80", "none");
    balanced["spec"]["loadBalancerSourceRanges"] = json!(["192.0.2.0/28"]);
    ground.api.put([balanced]);
    expect(&ground.client, "203.0.113.2:80", "a 192.0.2.9");
}

/// Clients of UDP go on from the same port. The kernel has to forget where that led.
#[test]
fn udp_clients_find_new_endpoints() {
    let Some(ground) = Ground::new() else { return };
    let one = ground.start("one");
    let to = "10.96.0.1:80".parse().unwrap();
    let socket = ground.b.run(|| UdpSocket::bind("10.1.1.2:0").unwrap());
    let ask = || talk_udp(&socket, to).unwrap_or_else(|_| "none".to_owned());
    // The first packets leave before there is a Service.
    assert_eq!(ask(), "none");
    ground.api.put([
        service("web", &["10.96.0.1"], json!({})),
        slice("web", &[("one", "10.1.1.1")]),
    ]);
    eventually(&"a 10.1.1.2".to_owned(), ask);
    ground.api.put([slice("web", &[("two", "10.1.2.1")])]);
    eventually(&"c 10.1.1.2".to_owned(), ask);
    assert!(one.proxy.figures().forgotten_flows >= 2);
}

/// The kernels of many machines have no sockets for SCTP, so the packets are made by hand.
#[test]
fn sctp_is_led_as_well() {
    let Some(ground) = Ground::new() else { return };
    let _one = ground.start("one");
    let ports = json!({"ports": [{"name": "sctp", "port": 7777, "protocol": "SCTP"}], "type": "ClusterIP"});
    let mut endpoints = slice("web", &[("one", "10.1.1.1")]);
    endpoints["ports"] = json!([{"name": "sctp", "port": 8888, "protocol": "SCTP"}]);
    ground.api.put([service("web", &["10.96.0.1"], ports), endpoints]);
    let open = || Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(132))).unwrap();
    let mut receiver = ground.a.run(open);
    receiver.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let sender = ground.b.run(open);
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
        // A new association each time: the kernel keeps the way of one that began before the Service's rules were there.
        from += 1;
        sender.send_to(&init(from), &to).unwrap();
        let mut buffer = [0; 128];
        let length = receiver.read(&mut buffer).ok()?;
        // Behind the IP header are the ports.
        (length > 24).then(|| u16::from_be_bytes([buffer[22], buffer[23]]))
    });
}
