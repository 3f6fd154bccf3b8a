//! The pod network's nftables tables, as read by the real `nft`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use engenho_nft::testing::listing::{address, check};
use ipnet::IpNet;
use proptest::collection::btree_set;
use proptest::prelude::*;

use crate::kernel::VxlanLink;
use crate::pods::source_guard;
use crate::{loopback, masquerade, overlay, wireguard};

fn nets() -> impl Strategy<Value = BTreeSet<IpNet>> {
    let net = |(address, prefix)| IpNet::new(address, prefix).unwrap().trunc();
    btree_set((address(), 8..=32_u8).prop_map(net), 0..4)
}

#[test]
fn nft_lists_the_tables_of_any_pod_network() {
    let values = (
        nets(),
        nets(),
        btree_set(address(), 0..4),
        prop::option::of(address()),
        1..=u16::MAX,
        1..100_u32,
    );
    check(values, |(own, pods, members, dns, port, index)| {
        let mac = [2; 6];
        let dns = dns.map(|address| SocketAddr::new(address, port));
        masquerade::apply(
            masquerade::Bridge { index, mac },
            &Vec::from_iter(own.clone()),
            &pods,
            dns,
        )
        .unwrap();
        let first = |is_of_family: fn(&IpAddr) -> bool| members.iter().copied().find(is_of_family);
        let tunnel = overlay::VxlanPlan {
            link: VxlanLink {
                vni: index,
                port,
                ..VxlanLink::default()
            },
            mac,
            mtu: 1450,
            machines: BTreeMap::new(),
            gateways: BTreeMap::new(),
            routes: pods.iter().map(|net| (*net, net.addr())).collect(),
            own_addresses: first(IpAddr::is_ipv4)
                .into_iter()
                .chain(first(IpAddr::is_ipv6))
                .collect(),
            node_addresses: members.iter().map(|address| (*address, *address)).collect(),
        };
        overlay::guard::apply(&tunnel, &members, &pods).unwrap();
        wireguard::guard::apply(index.is_multiple_of(2).then_some(index), port, &pods, &own).unwrap();
        loopback::guard(index..index + 2).unwrap();
        if let Err(error) = source_guard::sync(tempfile::tempdir().unwrap().path()) {
            assert!(source_guard::is_unsupported(&error), "{error}");
        }
    });
}
