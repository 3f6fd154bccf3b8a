//! Pod connectivity between nodes.

use crate::it::api::Nodes;
use crate::it::node::{Node, Pod};
use crate::it::testbed::{Netns, Testbed, eventually};

/// Asserts that every pod reaches every other pod at each IP, without source NAT.
fn matrix(pods: &[&Pod]) {
    for from in pods {
        for to in pods.iter().filter(|to| to.id != from.id) {
            for (own, address) in from.addresses.iter().zip(&to.addresses) {
                let seen = from.netns.ask(&address.to_string(), 80);
                assert_eq!(seen, own.to_string(), "{} as {} sees it", from.id, to.id);
            }
        }
    }
}

fn has_route(netns: &Netns, range: &str, through: &str) -> bool {
    let routes = netns.ip("route") + &netns.ip("-6 route");
    routes
        .lines()
        .any(|route| route.starts_with(range) && route.contains(through))
}

const ADDRESSES: [(&str, &str, &str); 3] = [
    ("a", "10.244.1.0/24 fd44:0:0:1::/64", "192.168.9.1 fd99::1"),
    ("b", "10.244.2.0/24 fd44:0:0:2::/64", "192.168.9.2 fd99::2"),
    ("c", "10.244.3.0/24 fd44:0:0:3::/64", "192.168.9.3 fd99::3"),
];

#[test]
fn pods_reach_all_nodes_through_the_vxlan_overlay() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a, b, c, world] = testbed.machines(["a", "b", "c", "world"]);
    let nodes = Nodes::new(&ADDRESSES);
    let a = Node::start(&a, "a", &nodes, |_, _| {});
    let b = Node::start(&b, "b", &nodes, |_, _| {});
    let c = Node::start(&c, "c", &nodes, |_, _| {});
    let a1 = a.attach(testbed.netns("a1"), &[], &[]).unwrap();
    let a2 = a.attach(testbed.netns("a2"), &[], &[]).unwrap();
    let b1 = b.attach(testbed.netns("b1"), &[], &[]).unwrap();
    let c1 = c.attach(testbed.netns("c1"), &[], &[]).unwrap();
    matrix(&[&a1, &a2, &b1, &c1]);
    assert_eq!(
        a.netns.ask(&b1.addresses[0].to_string(), 80),
        "10.244.1.1",
        "a host uses its pod gateway as the source address"
    );

    // Traffic that leaves the cluster is masqueraded.
    world.serve("192.168.9.4", 80);
    world.serve("fd99::4", 80);
    assert_eq!(a1.netns.ask("192.168.9.4", 80), "192.168.9.1");
    assert_eq!(a1.netns.ask("fd99::4", 80), "fd99::1");

    // A host changes its address. Delete first: some kernels remove secondary addresses together with the primary one.
    b.netns.ip("addr del 192.168.9.2/24 dev eth0");
    b.netns.ip("addr add 192.168.9.22/24 dev eth0");
    let mut moved = ADDRESSES;
    moved[1].2 = "192.168.9.22 fd99::2";
    nodes.set(&moved);
    matrix(&[&a1, &b1, &c1]);

    // A node leaves.
    assert!(has_route(&a.netns, "10.244.3.0/24", "dev engenho-vx"));
    nodes.set(&moved[..2]);
    eventually("the route to a removed node is deleted", || {
        let left = has_route(&a.netns, "10.244.3.0/24", "") || has_route(&a.netns, "fd44:0:0:3::/64", "");
        if left { Err("there is a route") } else { Ok(()) }
    });
    // FDB entries are deleted after the routes.
    eventually("the FDB entry of a removed node is deleted", || {
        let fdb = a.netns.run("bridge fdb show dev engenho-vx").unwrap();
        if fdb.contains("192.168.9.3") { Err(fdb) } else { Ok(()) }
    });
    assert_eq!(a.status().problems, [""; 0]);

    // Another program deletes the bridge and the VXLAN interface.
    a.netns.ip("link del engenho0");
    a.netns.ip("link del engenho-vx");
    matrix(&[&a1, &a2, &b1]);
}

#[test]
fn nodes_on_one_subnet_use_direct_routes() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a, b] = testbed.machines(["a", "b"]);
    let nodes = Nodes::new(&ADDRESSES[..2]);
    let direct = |options: &mut engenho_cni::Options, _: &tempfile::TempDir| {
        (options.direct_routes, options.tunnel) = (true, None);
    };
    let (a, b) = (
        Node::start(&a, "a", &nodes, direct),
        Node::start(&b, "b", &nodes, direct),
    );
    let a1 = a.attach(testbed.netns("a1"), &[], &[]).unwrap();
    let b1 = b.attach(testbed.netns("b1"), &[], &[]).unwrap();
    matrix(&[&a1, &b1]);
    assert!(has_route(&a.netns, "10.244.2.0/24", "via 192.168.9.2 dev eth0"));
    assert!(a1.netns.ip("link show eth0").contains("mtu 1500"));
    a.netns.ip("route del 10.244.2.0/24");
    matrix(&[&a1, &b1]);
}

#[test]
fn vxlan_uses_an_ipv6_underlay_without_ipv4() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a, b] = testbed.machines(["a", "b"]);
    for (machine, number) in [(&a, 1), (&b, 2)] {
        machine.ip(&format!("addr del 192.168.9.{number}/24 dev eth0"));
    }
    let nodes = Nodes::new(&[("a", "10.244.1.0/24", "fd99::1"), ("b", "10.244.2.0/24", "fd99::2")]);
    let (a, b) = (
        Node::start(&a, "a", &nodes, |_, _| {}),
        Node::start(&b, "b", &nodes, |_, _| {}),
    );
    let a1 = a.attach(testbed.netns("a1"), &[], &[]).unwrap();
    let b1 = b.attach(testbed.netns("b1"), &[], &[]).unwrap();
    matrix(&[&a1, &b1]);
    assert!(a1.netns.ip("link show eth0").contains("mtu 1430"));
    let index = a.netns.ip("-o link show engenho-vx");
    a.netns
        .ip("route add 10.99.0.0/24 via 10.244.2.1 dev engenho-vx onlink");
    eventually("up-to-date state is not recreated", || {
        let same = a.netns.ip("-o link show engenho-vx").split(':').next() == index.split(':').next();
        if same { Ok(()) } else { Err("another tunnel") }
    });
}

#[test]
fn route_localnet_is_off_on_the_uplink_and_on_an_unattended_overlay() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [host] = testbed.machines(["a"]);
    let path = |name: &str| format!("/proc/sys/net/ipv4/conf/{name}/route_localnet");
    // New namespaces may inherit the machine's values.
    for name in ["all", "default", "eth0"] {
        host.inside(|| std::fs::write(path(name), "0").unwrap());
    }
    let is_on = |name: &str| host.inside(|| std::fs::read_to_string(path(name)).unwrap().trim() == "1");
    let nodes = Nodes::new(&ADDRESSES[..2]);
    let mut a = Node::start(&host, "a", &nodes, |options, _| options.direct_routes = true);
    assert!(has_route(&host, "10.244.2.0/24", "via 192.168.9.2 dev eth0"));
    let names = ["all", "eth0", "engenho0", "engenho-vx"];
    assert_eq!(names.map(is_on), [false, false, true, true]);
    a.stop();
    assert_eq!(names.map(is_on), [false, false, true, false]);
}
