//! The tables of host ports and reserved ports, as read by the real `nft`.

use engenho_nft::hostports::{self, HostPort};
use engenho_nft::reserved::{self, Destination, Holder, Reserved};
use engenho_nft::testing::listing::{address, check, reload};
use engenho_nft::{Chain, Element, Field, Netlink, Protocol, Set, Table, Value, join};
use proptest::prelude::*;

#[test]
fn nft_lists_any_host_ports_and_reserved_ports() {
    let protocol = prop::sample::select(vec![Protocol::Tcp, Protocol::Udp, Protocol::Sctp]);
    let holder = prop::sample::select(vec![Holder::Member, Holder::Host, Holder::Dns, Holder::Gateway]);
    let ports = prop::collection::btree_map(1..=u16::MAX, (address(), protocol, any::<bool>(), holder), 1..8);
    check(ports, |ports| {
        let mut held = Reserved::new(ports.values().map(|port| port.0));
        for (port, (ip, protocol, is_bound, holder)) in ports {
            let host_port = HostPort {
                host_ip: is_bound.then_some(ip),
                host_port: port,
                protocol,
                pod_ip: ip,
                pod_port: 80,
            };
            hostports::add(&format!("pod{port}"), &[host_port]).unwrap();
            held.insert(Destination::new(protocol, (ip, port)), holder);
        }
        reserved::enforce(&held).unwrap();
    });
}

#[test]
fn numbers_keep_their_value_through_a_listing() {
    check(1..100_u32, |number| {
        let number = Value::Number(number);
        let port = Value::Port(80);
        let map = Set::map("indexes", &[Field::Port, Field::Number], &[Field::Port; 2]);
        let sets = vec![
            (
                Set::new("veths", &[Field::Interface]),
                vec![Element::new(number.bytes())],
            ),
            (
                map,
                vec![Element::new(join(&[port, number])).with_value(join(&[port; 2]))],
            ),
        ];
        engenho_nft::replace("engenho-test", sets.clone(), vec![Chain::new("empty", [])]).unwrap();
        reload();
        let mut netlink = Netlink::open().unwrap();
        for (set, elements) in sets {
            assert_eq!(
                netlink.elements(&Table::inet("engenho-test"), &set.name).unwrap(),
                elements
            );
        }
    });
}
