//! Source filter of the VXLAN overlay: only packets from members are accepted.

use std::net::UdpSocket;

use crate::it::api::Nodes;
use crate::it::node::Node;
use crate::it::testbed::{Netns, Testbed, eventually};

/// Sends `count` VXLAN packets, each with an Ethernet frame of an experimental type.
fn send(from: &Netns, source: &str, to: &str, node: &Node, count: usize) {
    let tunnel = node.options.tunnel.as_ref().unwrap();
    let header = [[8, 0, 0, 0], (tunnel.vni << 8).to_be_bytes()].concat();
    let packet = [&header[..], &[0xff; 6], &[2, 0, 0, 0, 0, 9], &[0x88, 0xb5], &[0; 46]].concat();
    from.inside(|| {
        let socket = UdpSocket::bind((source, 0)).unwrap();
        for _ in 0..count {
            socket.send_to(&packet, (to, tunnel.port)).unwrap();
        }
    });
}

/// Returns the number of packets that the node's overlay interface has decapsulated.
fn received(node: &Node) -> u64 {
    let links: serde_json::Value = serde_json::from_str(&node.netns.ip("-j -s link show engenho-vx")).unwrap();
    links[0]["stats64"]["rx"]["packets"].as_u64().unwrap()
}

/// Packets in a burst: far more than the members send by themselves meanwhile.
const BURST: usize = 500;

fn only_members_are_accepted([a_ip, b_ip, outsider_ip]: [&str; 3]) {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a, b, outsider] = testbed.machines(["a", "b", "outsider"]);
    let nodes = Nodes::new(&[
        ("a", "10.244.1.0/24 fd44:0:0:1::/64", a_ip),
        ("b", "10.244.2.0/24 fd44:0:0:2::/64", b_ip),
    ]);
    let (a, b) = (
        Node::start(&a, "a", &nodes, |_, _| {}),
        Node::start(&b, "b", &nodes, |_, _| {}),
    );
    let (a1, b1) = (
        a.attach(testbed.netns("a1"), &[], &[]).unwrap(),
        b.attach(testbed.netns("b1"), &[], &[]).unwrap(),
    );
    a1.netns.ask(&b1.addresses[0].to_string(), 80);
    a.netns.serve(a_ip, 80);

    let any = if a_ip.contains(':') { "::" } else { "0.0.0.0" };
    // The pod of the other node is masqueraded to a member's address.
    for from in [&outsider, &a1.netns, &b1.netns] {
        // Resolves the neighbours, and afterwards shows that the burst has passed the same path.
        from.ask(a_ip, 80);
        let before = received(&a);
        send(from, any, a_ip, &a, BURST);
        from.ask(a_ip, 80);
        let arrived = received(&a) - before;
        assert!(
            arrived < BURST as u64 / 10,
            "{arrived} packets of {from:?} were accepted"
        );
    }

    a.network.set_member_addresses([outsider_ip.parse().unwrap()].into());
    eventually("a member's second address is accepted", || {
        let before = received(&a);
        send(&outsider, outsider_ip, a_ip, &a, BURST);
        if received(&a) - before > BURST as u64 / 10 {
            Ok(())
        } else {
            Err("it is dropped")
        }
    });
    assert_eq!(a.status().problems, [""; 0]);
}

#[test]
fn ipv4_overlay_accepts_only_members() {
    only_members_are_accepted(["192.168.9.1", "192.168.9.2", "192.168.9.3"]);
}

#[test]
fn ipv6_overlay_accepts_only_members() {
    only_members_are_accepted(["fd99::1", "fd99::2", "fd99::3"]);
}

#[test]
fn ipv6_overlay_sends_from_the_node_address() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a, b] = testbed.machines(["a", "b"]);
    // Stands in for a temporary address, which the kernel prefers.
    a.ip("addr add fd99::3/128 dev eth0 nodad");
    a.ip("route add fd99::2/128 dev eth0 src fd99::3");
    let nodes = Nodes::new(&[("a", "10.244.1.0/24", "fd99::1"), ("b", "10.244.2.0/24", "fd99::2")]);
    let (a, b) = (
        Node::start(&a, "a", &nodes, |_, _| {}),
        Node::start(&b, "b", &nodes, |_, _| {}),
    );
    let (a1, b1) = (
        a.attach(testbed.netns("a1"), &[], &[]).unwrap(),
        b.attach(testbed.netns("b1"), &[], &[]).unwrap(),
    );
    assert_eq!(
        a1.netns.ask(&b1.addresses[0].to_string(), 80),
        a1.addresses[0].to_string()
    );
}
