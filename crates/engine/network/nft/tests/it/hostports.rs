//! Host ports, with real packets.

use std::net::UdpSocket;

use engenho_nft::hostports::{self, HostPort};
use engenho_nft::testing::netns::{Netns, eventually, talk_udp};
use engenho_nft::{Protocol, Version};

/// Creates a client, a node, and a pod behind the node.
fn network() -> Option<[Netns; 3]> {
    let namespaces = [crate::it::netns()?, crate::it::netns()?, crate::it::netns()?];
    let [client, node, pod] = &namespaces;
    client.join(
        "eth0",
        &["192.0.2.2/24", "2001:db8::2/64"],
        node,
        "eth0",
        &["192.0.2.1/24", "2001:db8::1/64"],
    );
    pod.join(
        "eth0",
        &["10.9.0.2/24", "fd09::2/64"],
        node,
        "pod",
        &["10.9.0.1/24", "fd09::1/64"],
    );
    for netns in [client, pod] {
        let v4 = if std::ptr::eq(netns, client) {
            "192.0.2.1"
        } else {
            "10.9.0.1"
        };
        let v6 = if std::ptr::eq(netns, client) {
            "2001:db8::1"
        } else {
            "fd09::1"
        };
        netns.ip(&format!("route add default via {v4}\n-6 route add default via {v6}"));
    }
    node.sysctl(&[
        "net/ipv4/ip_forward=1",
        "net/ipv6/conf/all/forwarding=1",
        "net/ipv4/conf/all/route_localnet=1",
    ]);
    pod.serve("10.9.0.2:80", "pod");
    pod.serve("[fd09::2]:80", "pod");
    Some(namespaces)
}

fn port(host_port: u16, protocol: Protocol, pod: &str) -> HostPort {
    HostPort {
        host_ip: None,
        host_port,
        protocol,
        pod_ip: pod.parse().unwrap(),
        pod_port: 80,
    }
}

#[test]
fn host_ports_are_reachable_from_everywhere() {
    let Some([client, node, pod]) = network() else { return };
    let ports = [
        port(8080, Protocol::Tcp, "10.9.0.2"),
        port(8080, Protocol::Udp, "10.9.0.2"),
        port(8080, Protocol::Tcp, "fd09::2"),
        HostPort {
            host_ip: Some("192.0.2.1".parse().unwrap()),
            ..port(9090, Protocol::Tcp, "10.9.0.2")
        },
    ];
    assert!(client.ask("192.0.2.1:8080").is_err());
    node.run(move || {
        hostports::add("sandbox", &ports).unwrap();
        hostports::add("sandbox", &ports).unwrap();
        let taken = hostports::add("other", &ports[..1]).unwrap_err();
        assert_eq!(taken.to_string(), "host port 8080/TCP is already in use by sandbox");
    });
    assert_eq!(client.ask("192.0.2.1:8080").unwrap(), "pod 192.0.2.2");
    assert_eq!(client.ask("192.0.2.1:9090").unwrap(), "pod 192.0.2.2");
    assert_eq!(client.ask_udp("192.0.2.1:8080").unwrap(), "pod 192.0.2.2");
    // A new interface starts neighbour discovery only after duplicate address detection, which takes a second.
    eventually(&Some("pod 2001:db8::2".to_owned()), || {
        client.ask("[2001:db8::1]:8080").ok()
    });
    // From the node, from its loopback address, and from the pod to itself (hairpin).
    assert!(node.ask("192.0.2.1:8080").unwrap().starts_with("pod "));
    assert_eq!(node.ask("127.0.0.1:8080").unwrap(), "pod 10.9.0.1");
    assert_eq!(pod.ask("192.0.2.1:8080").unwrap(), "pod 10.9.0.1");
    // A port with a host IP is closed on the node's other addresses.
    assert!(pod.ask("10.9.0.1:9090").is_err());

    node.run(|| hostports::retain(&["sandbox"]).unwrap());
    assert!(client.ask("192.0.2.1:8080").is_ok());
    node.run(|| hostports::remove("sandbox").unwrap());
    assert!(client.ask("192.0.2.1:8080").is_err());
    node.run(|| {
        hostports::remove("sandbox").unwrap();
        hostports::reset().unwrap();
        hostports::reset().unwrap();
        hostports::remove("sandbox").unwrap();
    });
}

/// A client that sent to the port before the pod existed keeps its source port.
#[test]
fn existing_udp_flow_reaches_a_new_pod() {
    let Some([client, node, _pod]) = network() else { return };
    let to = "192.0.2.1:8080".parse().unwrap();
    let socket = client.run(|| UdpSocket::bind("192.0.2.2:0").unwrap());
    assert!(talk_udp(&socket, to).is_err());
    node.run(|| {
        let mut netlink = engenho_nft::Netlink::open().unwrap();
        hostports::add("other", &[port(8080, Protocol::Udp, "10.9.0.77")]).unwrap();
        assert!(netlink.flows(Version::V6, Protocol::Udp).unwrap().is_empty());
    });
    assert!(talk_udp(&socket, to).is_err());
    node.run(move || {
        let mut netlink = engenho_nft::Netlink::open().unwrap();
        let flows = netlink.flows(Version::V4, Protocol::Udp).unwrap();
        assert!(
            flows
                .iter()
                .any(|flow| flow.original.destination == to && flow.reply.source.port() == 80),
            "{flows:?}"
        );
        hostports::remove("other").unwrap();
        hostports::add("sandbox", &[port(8080, Protocol::Udp, "10.9.0.2")]).unwrap();
    });
    eventually(&Some("pod 192.0.2.2".to_owned()), || talk_udp(&socket, to).ok());
}

/// Each CNI plugin invocation is a separate process, and many pods start at once.
#[test]
fn concurrent_changes_are_all_applied() {
    let Some(node) = crate::it::netns() else { return };
    node.run(|| {
        let adding = |number: u16| {
            let owner = format!("sandbox-{number}");
            let ports = [port(1000 + number, Protocol::Tcp, &format!("10.9.0.{number}"))];
            std::thread::spawn(move || hostports::add(&owner, &ports).unwrap())
        };
        let threads: Vec<_> = (1..20).map(adding).collect();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let error = hostports::add("late", &[port(1019, Protocol::Tcp, "10.9.0.1")]).unwrap_err();
        assert!(error.to_string().contains("sandbox-19"), "{error}");
    });
}
