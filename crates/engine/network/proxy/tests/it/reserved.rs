//! Reserved ports with real packets: the rules and conntrack entries of an earlier run are overridden.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use engenho_nft::Protocol;
use engenho_nft::hostports::{self, HostPort};
use engenho_nft::testing::netns::talk_udp;
use engenho_proxy::{Destination, Holder, Reserved, reserve_ports};
use serde_json::json;

use crate::it::testbed::{Testbed, expect, expect_udp, outcome, service, slice};

#[test]
fn captured_ports_are_released_without_the_api_server() {
    let Some(testbed) = Testbed::new() else { return };
    let addresses = ["192.0.2.1", "192.0.2.2", "2001:db8::1"];
    for port in [80, 81, 82, 83] {
        testbed.one.serve(&format!("192.0.2.1:{port}"), "one");
        testbed.one.serve(&format!("[2001:db8::1]:{port}"), "one");
        testbed.two.serve(&format!("192.0.2.2:{port}"), "two");
    }
    let earlier = testbed.start("one");
    let empty = json!({"externalIPs": addresses, "ports": [{"port": 81}]});
    testbed.api.put_all([
        service("empty", &["10.96.0.2"], empty),
        service("web", &["10.96.0.1", "fd96::1"], json!({"externalIPs": addresses})),
        slice("web", &[("one", "10.1.1.1")]),
        slice("web", &[("one", "fd01::1:1")]),
    ]);
    let host_port = |host_port| HostPort {
        host_ip: None,
        host_port,
        protocol: Protocol::Tcp,
        pod_ip: "10.1.1.1".parse().unwrap(),
        pod_port: 80,
    };
    let ports = [host_port(82), host_port(83)];
    testbed.one.run(move || hostports::add("pod", &ports)).unwrap();
    expect(&testbed.client, "[2001:db8::1]:80", "a 2001:db8::1");
    expect_udp(&testbed.one, "192.0.2.2:80", "a 169.254.1.1");
    expect(&testbed.client, "192.0.2.1:81", "refused");
    expect(&testbed.client, "192.0.2.1:82", "a 192.0.2.9");
    // Like the mesh, this client keeps its source port.
    let socket = testbed.client.run(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    let steady = || outcome(talk_udp(&socket, "192.0.2.1:80".parse().unwrap()));
    assert_eq!(steady(), "a 169.254.1.1");
    earlier.stop();

    let mut reserved = Reserved::new(["192.0.2.1".parse().unwrap()]);
    for address in addresses.map(|address| address.parse().unwrap()) {
        for (port, holder) in [(80, Holder::Member), (81, Holder::Member), (82, Holder::Host)] {
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                reserved.insert(Destination::new(protocol, SocketAddr::new(address, port)), holder);
            }
        }
    }
    let reserved = Arc::new(reserved);
    let enforce = || {
        let reserved = reserved.clone();
        let found = testbed.one.run(move || reserve_ports(&reserved, None)).unwrap();
        Vec::from_iter(found.iter().map(ToString::to_string))
    };
    assert!(enforce()[0].starts_with("host port 82/TCP does not reach the pod 10.1.1.1"));
    assert_eq!(steady(), "one 192.0.2.9");
    expect(&testbed.client, "[2001:db8::1]:80", "one 2001:db8::9");
    expect_udp(&testbed.one, "192.0.2.2:80", "two 192.0.2.1");
    expect(&testbed.one, "192.0.2.2:81", "two 192.0.2.1");
    expect(&testbed.client, "192.0.2.1:81", "one 192.0.2.9");
    expect(&testbed.client, "192.0.2.1:82", "one 192.0.2.9");
    expect(&testbed.client, "192.0.2.1:83", "a 192.0.2.9");
    expect(&testbed.b, "10.96.0.1:80", "a 10.1.1.2");

    let generation = || testbed.one.run(|| engenho_nft::Netlink::open()?.generation()).unwrap();
    let before = generation();
    enforce();
    assert_eq!(generation(), before, "a repair without drift changes nothing");

    // The table also overrides a proxy that knows no reserved ports.
    let _unaware = testbed.start("one");
    expect(&testbed.client, "192.0.2.1:81", "refused");
    expect(&testbed.client, "192.0.2.1:80", "one 192.0.2.9");
}
