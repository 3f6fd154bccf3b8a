//! Table-driven tests of overlay planning.

use proptest::prelude::*;

use super::*;
use crate::kernel::Interface;

/// Plans without peers.
fn plan(options: &Options, nodes: &BTreeMap<String, NodeInfo>, machine: &HostInterfaces) -> Option<Plan> {
    super::plan(options, nodes, &BTreeMap::new(), machine)
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn nodes(table: &[(&str, &str, &str)]) -> BTreeMap<String, NodeInfo> {
    let node_info = |(name, ranges, addresses): &(&str, &str, &str)| {
        let node_info = NodeInfo {
            ranges: ranges.split_whitespace().map(net).collect(),
            addresses: addresses.split_whitespace().map(|text| text.parse().unwrap()).collect(),
            created_s: None,
            has_reported: true,
        };
        ((*name).to_owned(), node_info)
    };
    table.iter().map(node_info).collect()
}

fn machine(table: &[(&str, u32, &str)]) -> HostInterfaces {
    let interface = |(index, (name, mtu, addresses)): (usize, &(&str, u32, &str))| Interface {
        index: index as u32 + 2,
        name: (*name).to_owned(),
        mtu: *mtu,
        addresses: addresses.split_whitespace().map(net).collect(),
    };
    HostInterfaces {
        interfaces: table.iter().enumerate().map(interface).collect(),
    }
}

fn options(direct_routes: bool) -> Options {
    Options {
        node: "a".to_owned(),
        direct_routes,
        ..Options::default()
    }
}

/// Formats every route of a plan, one per line.
fn route_lines(plan: &Plan) -> Vec<String> {
    let direct = plan
        .direct
        .iter()
        .map(|(range, hop)| format!("{range} via {} dev {}", hop.via, hop.index));
    let tunnelled = plan.tunnel.iter().flat_map(|tunnel| {
        tunnel.routes.iter().map(|(range, via)| {
            let machine = tunnel.machines[&tunnel.gateways[via]];
            format!("{range} via {via} in tunnel to {machine}")
        })
    });
    direct.chain(tunnelled).collect()
}

#[test]
fn remote_pod_cidrs_are_routed_via_their_gateways() {
    let nodes = nodes(&[
        ("a", "10.244.1.0/24 fd44:1::/64", "192.168.9.1 fd99::1"),
        ("b", "10.244.2.0/24 fd44:2::/64", "192.168.9.2 fd99::2"),
        ("c", "10.244.3.0/24", "172.16.0.3"),
        ("new", "", "192.168.9.9"),
    ]);
    let machine = machine(&[("eth0", 1500, "192.168.9.1/24 fd99::1/64")]);
    let tunnelled = plan(&options(false), &nodes, &machine).unwrap();
    assert_eq!(
        route_lines(&tunnelled),
        [
            "10.244.2.0/24 via 10.244.2.1 in tunnel to 192.168.9.2",
            "10.244.3.0/24 via 10.244.3.1 in tunnel to 172.16.0.3",
            "fd44:2::/64 via fd44:2::1 in tunnel to 192.168.9.2",
        ]
    );
    assert_eq!((tunnelled.settings.mtu, tunnelled.pods.len()), (1450, 5));
    assert_eq!(tunnelled.problems, [""; 0]);
    let direct = plan(&options(true), &nodes, &machine).unwrap();
    assert_eq!(
        route_lines(&direct),
        [
            "10.244.2.0/24 via 192.168.9.2 dev 2",
            "fd44:2::/64 via fd99::2 dev 2",
            "10.244.3.0/24 via 10.244.3.1 in tunnel to 172.16.0.3",
        ]
    );
}

#[test]
fn first_node_address_of_each_family_is_restored_for_vxlan_peers() {
    let nodes = nodes(&[
        ("a", "10.244.1.0/24 fd44:1::/64", "192.168.9.1 198.51.100.1 fd99::1"),
        ("direct", "10.244.2.0/24", "192.168.9.2"),
        ("dual", "10.244.3.0/24 fd44:3::/64", "fd98::3 172.16.0.3 198.51.100.3"),
        ("no-ipv6", "10.244.4.0/24 fd44:4::/64", "172.16.0.4"),
    ]);
    let machine = machine(&[("eth0", 1500, "192.168.9.1/24 fd99::1/64")]);
    let tunnel = plan(&options(true), &nodes, &machine).unwrap().tunnel.unwrap();
    assert_eq!(format!("{:?}", tunnel.own_addresses), "[192.168.9.1, fd99::1]");
    assert_eq!(
        format!("{:?}", tunnel.node_addresses),
        "{10.244.3.1: 172.16.0.3, 10.244.4.1: 172.16.0.4, fd44:3::1: fd98::3}"
    );
}

#[test]
fn node_without_pod_cidr_has_no_plan() {
    let machine = machine(&[]);
    assert_eq!(
        plan(&options(false), &nodes(&[("b", "10.0.2.0/24", "192.0.2.2")]), &machine),
        None
    );
    assert_eq!(plan(&options(false), &nodes(&[("a", "", "192.0.2.1")]), &machine), None);
}

#[test]
fn mtu_is_derived_from_the_interface_with_the_node_address() {
    let table: [(&[(&str, u32, &str)], &str, Option<u32>, bool, u32); 7] = [
        (
            &[("eth0", 1500, "192.0.2.1/24"), ("eth1", 9000, "198.51.100.1/24")],
            "198.51.100.1",
            None,
            true,
            8950,
        ),
        (
            &[("eth0", 1500, "192.0.2.1/24"), ("eth1", 9000, "198.51.100.1/24")],
            "203.0.113.1",
            None,
            true,
            1450,
        ),
        (&[("eth0", 1500, "192.0.2.1/24")], "192.0.2.1", None, false, 1500),
        (&[("eth0", 1500, "2001:db8::1/64")], "2001:db8::1", None, true, 1430),
        (&[("eth0", 1500, "192.0.2.1/24")], "192.0.2.1", Some(1400), true, 1400),
        (&[("wan", 600, "192.0.2.1/24")], "192.0.2.1", None, true, 576),
        (&[], "192.0.2.1", None, true, 1450),
    ];
    for (interfaces, address, mtu, tunnel, expected) in table {
        let mut options = options(false);
        options.mtu = mtu;
        options.tunnel = options.tunnel.filter(|_| tunnel);
        let plan = plan(&options, &nodes(&[("a", "10.0.1.0/24", address)]), &machine(interfaces)).unwrap();
        assert_eq!(plan.settings.mtu, expected, "{interfaces:?} {address}");
    }
}

#[test]
fn underlay_has_a_fixed_source_where_the_kernel_could_choose_another() {
    let machine = machine(&[
        ("eth0", 1500, "192.0.2.1/24 192.0.2.2/24 192.0.2.3/32 2001:db8::1/64"),
        ("wlan0", 1500, "192.0.2.4/24 198.51.100.1/24"),
    ]);
    for (address, is_fixed) in [
        ("192.0.2.1", false),
        ("192.0.2.2", true),
        ("192.0.2.3", true),
        ("192.0.2.4", true),
        ("192.0.2.9", false),
        ("198.51.100.1", false),
        ("2001:db8::1", true),
    ] {
        let plan = plan(&options(false), &nodes(&[("a", "10.0.1.0/24", address)]), &machine).unwrap();
        assert_eq!(
            plan.tunnel.unwrap().link.source,
            is_fixed.then(|| address.parse().unwrap()),
            "{address}"
        );
    }
}

#[test]
fn all_nodes_choose_the_same_underlay_family() {
    let table = [
        (["192.0.2.1 2001:db8::1", "2001:db8::2 192.0.2.2"], false),
        (["192.0.2.1 2001:db8::1", "2001:db8::2"], true),
        (["192.0.2.1", "2001:db8::2"], false),
        (["2001:db8::1", ""], true),
        (["", ""], false),
    ];
    for ([a, b], expected) in table {
        let nodes = nodes(&[("a", "10.0.1.0/24", a), ("b", "10.0.2.0/24", b)]);
        assert_eq!(over_ipv6(&nodes), expected, "{a} / {b}");
    }
}

#[test]
fn node_before_its_first_status_is_not_a_problem() {
    let mut nodes = nodes(&[("a", "10.0.1.0/24", "192.0.2.1"), ("b", "10.0.2.0/24", "")]);
    nodes.get_mut("b").unwrap().has_reported = false;
    let plan = plan(&options(false), &nodes, &machine(&[("eth0", 1500, "192.0.2.1/24")])).unwrap();
    assert_eq!(plan.problems, [""; 0]);
    assert_eq!(plan.pods, [net("10.0.1.0/24")].into());
}

#[test]
fn unreachable_pod_cidr_is_reported_with_a_reason() {
    let table = [
        ("10.0.1.0/25", "192.0.2.2", "it overlaps this node's pod CIDR"),
        ("192.0.0.0/16", "192.0.2.2", "it contains the node address 192.0.2.1"),
        ("10.0.2.0/24", "", "the node has no address"),
        ("10.0.2.0/24", "192.0.2.1", "the node has this host's address 192.0.2.1"),
        ("10.0.2.0/32", "192.0.2.2", "it is too small for a gateway address"),
        (
            "10.0.2.0/24",
            "2001:db8::2",
            "the node has no IPv4 address for the VXLAN overlay",
        ),
        (
            "10.0.9.0/24",
            "192.0.2.2",
            "it overlaps another node's pod CIDR 10.0.9.0/24",
        ),
    ];
    let machine = machine(&[("eth0", 1500, "192.0.2.1/24")]);
    for (range, address, why) in table {
        let nodes = nodes(&[
            ("a", "10.0.1.0/24", "192.0.2.1"),
            ("a9", "10.0.9.0/24", "192.0.2.9"),
            ("b", range, address),
        ]);
        let plan = plan(&options(false), &nodes, &machine).unwrap();
        assert_eq!(
            plan.problems,
            [format!("pod CIDR {range} of node b is unreachable: {why}")]
        );
        assert_eq!(route_lines(&plan).len(), 1, "other routes are kept: {range}");
    }
    let mut without = options(true);
    without.tunnel = None;
    let many: Vec<(String, String)> = (2..30)
        .map(|n| (format!("n{n:02}"), format!("10.0.{n}.0/24")))
        .collect();
    let mut table = vec![("a", "10.0.1.0/24", "192.0.2.1")];
    table.extend(
        many.iter()
            .map(|(name, range)| (name.as_str(), range.as_str(), "198.51.100.2")),
    );
    let problems = plan(&without, &nodes(&table), &machine).unwrap().problems;
    assert_eq!(problems.len(), PROBLEMS_MAX + 1);
    assert!(
        problems[0].ends_with("the node shares no subnet with this one, and the VXLAN overlay is disabled"),
        "{}",
        problems[0]
    );
    assert_eq!(problems[PROBLEMS_MAX], "and 20 more");
}

#[test]
fn diff_holds_only_changed_and_stale_entries() {
    let is = BTreeMap::from([(1, 'a'), (2, 'b'), (3, 'c')]);
    let should = BTreeMap::from([(2, 'b'), (3, 'x'), (4, 'd')]);
    let expected = Diff {
        set: vec![(3, 'x'), (4, 'd')],
        gone: vec![(1, 'a')],
    };
    assert_eq!(changes(&is, &should), expected);
}

fn encrypted(key: u8, address: &str) -> Peer {
    Peer::Encrypted(EncryptedPeer {
        public_key: [key; 32],
        address: address.parse().ok(),
        boot_id: String::new(),
        is_alive: true,
    })
}

fn plan_encrypted(nodes: &BTreeMap<String, NodeInfo>, peers: &[(&str, Peer)], addresses: &str) -> Plan {
    let options = Options {
        encryption: Some(crate::Encryption::default()),
        pod_ranges: vec![net("10.244.0.0/16")],
        ..options(true)
    };
    let peers = peers.iter().map(|(name, peer)| ((*name).to_owned(), peer.clone()));
    super::plan(
        &options,
        nodes,
        &peers.collect(),
        &machine(&[("eth0", 1500, addresses)]),
    )
    .unwrap()
}

#[test]
fn configured_mtu_is_capped_to_leave_room_for_wireguard() {
    let machine = machine(&[("eth0", 1500, "192.0.2.1/24"), ("vpn", 1280, "198.51.100.1/24")]);
    let table = [
        ("192.0.2.1", "10.0.1.0/24", 1450, true, 1420),
        ("192.0.2.1", "10.0.1.0/24", 1400, true, 1400),
        ("192.0.2.1", "10.0.1.0/24", 1500, false, 1500),
        ("198.51.100.1", "10.0.1.0/24", 1400, true, 1200),
        ("198.51.100.1", "fd00:1::/64", 1400, true, 1280),
        // No interface has the node's address.
        ("203.0.113.1", "10.0.1.0/24", 1400, true, 1400),
    ];
    for (address, range, mtu, is_encrypted, expected) in table {
        let options = Options {
            mtu: Some(mtu),
            encryption: is_encrypted.then(crate::Encryption::default),
            ..options(false)
        };
        let plan = plan(&options, &nodes(&[("a", range, address)]), &machine).unwrap();
        assert_eq!(plan.settings.mtu, expected, "{address} {range} {mtu}");
    }
}

#[test]
fn unknown_member_blocks_only_addresses_of_pods() {
    let nodes = nodes(&[
        ("a", "10.244.1.0/24", "192.168.9.1"),
        ("outside", "172.16.0.0/24", "192.168.9.2"),
        ("overlapping", "10.244.1.0/25", "192.168.9.3"),
        ("with-host", "10.244.4.0/24", "10.244.4.9"),
    ]);
    let peers = ["outside", "overlapping", "with-host"].map(|name| (name, Peer::Unknown));
    let plan = plan_encrypted(&nodes, &peers, "192.168.9.1/24");
    assert_eq!(plan.encrypted.unwrap().blocked, [].into());
}

#[test]
fn only_members_known_to_have_encryption_off_get_clear_text() {
    let nodes = nodes(&[
        ("a", "10.244.1.0/24", "192.168.9.1"),
        ("off", "10.244.2.0/24", "172.16.0.2"),
        ("on", "10.244.3.0/24", "192.168.9.3"),
        ("stranger", "10.244.4.0/24", "192.168.9.4"),
        ("unheard", "10.244.5.0/24", "192.168.9.5"),
    ]);
    let peers = [
        ("on", encrypted(1, "192.0.2.3")),
        ("unheard", Peer::Unknown),
        ("off", Peer::Clear),
    ];
    let plan = plan_encrypted(&nodes, &peers, "192.168.9.1/24");
    assert_eq!(
        route_lines(&plan),
        ["10.244.2.0/24 via 10.244.2.1 in tunnel to 172.16.0.2"]
    );
    assert_eq!(plan.settings.mtu, 1420);
    assert!(plan.needs_vxlan());
    let wireguard = plan.encrypted.as_ref().unwrap();
    let peer = &wireguard.peers[&[1; 32]];
    assert_eq!(peer.ranges, [net("10.244.3.0/24")].into());
    assert_eq!(format!("{:?}", peer.endpoints), "[192.168.9.3:8473, 192.0.2.3:8473]");
    assert_eq!(wireguard.clear, [net("10.244.1.0/24"), net("10.244.2.0/24")].into());
    assert!(wireguard.protected.contains(&net("10.244.0.0/16")));
    assert_eq!(wireguard.blocked, [net("10.244.5.0/24")].into());
    assert!(matches!(&plan.problems[..], [unheard, off]
        if unheard.contains("node unheard") && off.contains("to off is not encrypted")));
    assert!(!plan_encrypted(&nodes, &peers[..2], "192.168.9.1/24").needs_vxlan());
    // The host's own network stays reachable.
    let overlapping = plan_encrypted(&nodes, &peers, "10.244.200.1/24").encrypted.unwrap();
    assert_eq!(overlapping.protected, [net("10.244.3.0/24")].into());
}

#[test]
fn newer_node_takes_neither_the_pod_cidr_nor_the_key_of_an_older_one() {
    let mut nodes = nodes(&[
        ("a", "10.244.1.0/24", "192.168.9.1"),
        ("b", "10.244.2.0/25", "10.244.2.200"),
        ("c", "10.244.3.0/24", "192.168.9.3"),
        ("d", "172.16.0.0/12", "192.168.9.4"),
        ("older", "10.244.2.0/24", "192.168.9.2"),
    ]);
    for (name, node) in &mut nodes {
        node.created_s = Some(if name == "older" { 1 } else { 2 });
    }
    let peers = [
        ("older", encrypted(1, "")),
        ("b", encrypted(2, "")),
        ("c", encrypted(1, "")),
        ("d", encrypted(3, "")),
    ];
    let plan = plan_encrypted(&nodes, &peers, "192.168.9.1/24");
    let peers = plan.encrypted.unwrap().peers;
    assert_eq!(peers.len(), 1);
    assert_eq!(peers[&[1; 32]].ranges, [net("10.244.2.0/24")].into());
    assert!(matches!(&plan.problems[..], [b, c, d]
        if b.ends_with("another node's pod CIDR 10.244.2.0/24") && c.ends_with("the WireGuard key of older") && d.contains("outside")));
}

proptest! {
    /// For any Nodes, no route covers this node's pod CIDR or a node address, no two routes overlap, and each has a
    /// next hop.
    #[test]
    fn routes_are_disjoint_and_never_cover_node_addresses(
        others in prop::collection::vec((0_u8..6, 16_u8..=32, 0_u8..6), 0..8),
        direct in any::<bool>(),
    ) {
        let mut all = nodes(&[("a", "10.1.0.0/24", "10.9.0.1")]);
        for (number, (range, prefix, address)) in others.iter().enumerate() {
            let range = IpNet::new(IpAddr::from([10, *range, 0, 0]), *prefix).unwrap().trunc();
            let node_info = NodeInfo { ranges: vec![range], addresses: vec![IpAddr::from([10, 9, 0, *address])], ..NodeInfo::default() };
            all.insert(format!("b{number}"), node_info);
        }
        let plan = plan(&options(direct), &all, &machine(&[("eth0", 1500, "10.9.0.1/24")])).unwrap();
        let tunnel = plan.tunnel.as_ref().unwrap();
        let routes: Vec<IpNet> = plan.direct.keys().chain(tunnel.routes.keys()).copied().collect();
        for (at, route) in routes.iter().enumerate() {
            let overlaps = |other: &IpNet| other.contains(route) || route.contains(other);
            prop_assert!(!overlaps(&net("10.1.0.0/24")) && !overlaps(&net("10.9.0.0/29")));
            prop_assert!(!routes[..at].iter().any(overlaps));
        }
        for via in tunnel.routes.values() {
            prop_assert!(tunnel.machines.contains_key(&tunnel.gateways[via]));
        }
        prop_assert_eq!(routes.len() + 1, plan.pods.len());
    }
}
