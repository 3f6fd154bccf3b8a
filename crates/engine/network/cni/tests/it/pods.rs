//! Pods on one node: host ports, bandwidth limits, node-local service addresses and cleanup.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use engenho_cni::{CniInstall, Options, PortMapping, Protocol, missing, reset};
use socket2::{Domain, Socket, Type};

use crate::it::api::Nodes;
use crate::it::node::Node;
use crate::it::testbed::{DEADLINE, Netns, Testbed, eventually};

const NODE: [(&str, &str, &str); 1] = [("a", "10.244.1.0/24", "192.168.9.1")];

#[test]
fn host_ports_are_reachable_from_everywhere() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a, world] = testbed.machines(["a", "world"]);
    let a = Node::start(&a, "a", &Nodes::new(&NODE), |_, _| {});
    let ports = [Protocol::Tcp, Protocol::Udp].map(|protocol| PortMapping {
        host_ip: None,
        host_port: 8080,
        protocol,
        container_port: 80,
    });
    let pod = a.attach(testbed.netns("pod"), &ports, &[]).unwrap();
    let other = a.attach(testbed.netns("other"), &[], &[]).unwrap();
    assert_eq!(world.ask("192.168.9.1", 8080), "192.168.9.2");
    assert_eq!(other.netns.ask("192.168.9.1", 8080), other.addresses[0].to_string());
    assert_eq!(pod.netns.ask("192.168.9.1", 8080), "10.244.1.1", "hairpin traffic");
    assert_eq!(a.netns.ask("127.0.0.1", 8080), "10.244.1.1");
    assert!(
        a.attach(testbed.netns("late"), &ports, &[]).is_err(),
        "the ports are taken"
    );
    assert_eq!(a.ports().len(), 2, "the failed attachment is rolled back");
    a.detach(&pod);
    a.detach(&pod);
    a.attach(testbed.netns("next"), &ports, &[]).unwrap();

    // Pods cannot reach listeners on the host's 127.0.0.1, although `route_localnet` is enabled.
    a.netns.serve("127.0.0.1", 99);
    other.netns.ip("addr del 127.0.0.1/8 dev lo");
    other.netns.ip("route add 127.0.0.1/32 via 10.244.1.1 dev eth0 onlink");
    other
        .netns
        .inside(|| std::fs::write("/proc/sys/net/ipv4/conf/all/route_localnet", "1").unwrap());
    assert!(other.netns.ask_once("127.0.0.1".parse().unwrap(), 99).is_err());
}

#[test]
fn bandwidth_annotations_limit_ingress_and_egress() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let a = Node::start(&a, "a", &Nodes::new(&NODE), |_, _| {});
    let free = a.attach(testbed.netns("free"), &[], &[]).unwrap();
    let slow = |name: &str, testbed: &mut Testbed, direction: &str| {
        let annotation = format!("kubernetes.io/{direction}-bandwidth");
        a.attach(testbed.netns(name), &[], &[(&annotation, "8M")]).unwrap()
    };
    let (receiver, sender) = (
        slow("receiver", &mut testbed, "ingress"),
        slow("sender", &mut testbed, "egress"),
    );
    let bytes = 1_500_000;
    let time = |pod: &crate::it::node::Pod| {
        a.netns.ask(&pod.addresses[0].to_string(), 80);
        a.netns.echo(pod.addresses[0], 80, bytes)
    };
    let (free_time, receiving, sending) = (time(&free), time(&receiver), time(&sender));
    println!("free {free_time:?}, receiving {receiving:?}, sending {sending:?}");
    let least = Duration::from_millis(1000);
    assert!(free_time < least && receiving > least && sending > least);
    assert_eq!(
        a.ports().len(),
        4,
        "the pod with an egress limit also has an ifb interface"
    );
    a.detach(&sender);
    assert_eq!(a.ports().len(), 2);
    let wrong = a.attach(
        testbed.netns("wrong"),
        &[],
        &[("kubernetes.io/egress-bandwidth", "fast")],
    );
    assert!(
        wrong
            .err()
            .unwrap()
            .to_string()
            .contains("kubernetes.io/egress-bandwidth `fast`")
    );
}

#[test]
fn service_addresses_are_bound_on_the_node() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let dual = [("a", "10.244.1.0/24 fd44::/64", "192.168.9.1")];
    let a = Node::start(&a, "a", &Nodes::new(&dual), |_, _| {});
    let pod = a.attach(testbed.netns("pod"), &[], &[]).unwrap();
    let bind = |addresses: &[&str]| {
        let addresses: Vec<std::net::IpAddr> = addresses.iter().map(|text| text.parse().unwrap()).collect();
        a.netns
            .block_on(async || a.network.bind_service_addresses(&addresses).await)
            .unwrap();
    };
    bind(&["10.96.0.10", "fd96::a"]);
    bind(&["10.96.0.10", "fd96::a"]);
    for address in ["10.96.0.10", "fd96::a"] {
        a.netns.serve(address, 53);
        let family = usize::from(address.contains(':'));
        assert_eq!(pod.netns.ask(address, 53), pod.addresses[family].to_string());
        assert_eq!(a.netns.ask(address, 53), address);
    }
    bind(&["10.96.0.11"]);
    assert!(!a.netns.ip("addr show engenho-dns").contains("10.96.0.10"));
    bind(&[]);
    assert!(!a.netns.ip("link").contains("engenho-dns"));
}

#[test]
fn reset_restores_the_host_state() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let before = state(&a);
    let nodes = Nodes::new(&[
        ("a", "10.244.1.0/24 fd44:0:0:1::/64", "192.168.9.1"),
        ("b", "10.244.2.0/24 fd44:0:0:2::/64", "192.168.9.2"),
        ("c", "10.244.3.0/24 fd44:0:0:3::/64", "172.16.0.3"),
    ]);
    let mut a = Node::start(&a, "a", &nodes, |options, dir| {
        options.direct_routes = true;
        options.install = Some(CniInstall {
            program: "/bin/true".into(),
            conf_dir: dir.path().join("net.d"),
            bin_dirs: vec![dir.path().join("bin")],
        });
    });
    let pod = a
        .attach(testbed.netns("pod"), &[], &[("kubernetes.io/egress-bandwidth", "8M")])
        .unwrap();
    a.netns
        .block_on(async || a.network.bind_service_addresses(&["10.96.0.10".parse().unwrap()]).await)
        .unwrap();
    eventually("the routes and the CNI configuration exist", || {
        let made = a.netns.ip("-6 route").contains("fd44:0:0:3::/64") && a.dir.path().join("net.d").exists();
        if made { Ok(()) } else { Err("not yet") }
    });
    assert_ne!(state(&a.netns), before);
    a.stop();
    let options: Options = a.options.clone();
    for _ in 0..2 {
        a.netns.block_on(async || reset(&options).await).unwrap();
    }
    assert_eq!(state(&a.netns), before);
    assert!(!pod.netns.ip("link").contains("eth0"));
    let left = |name: &str| std::fs::read_dir(a.dir.path().join(name)).map_or(0, Iterator::count);
    assert_eq!((left("state"), left("net.d"), left("bin")), (0, 0, 0));
}

/// Returns a host's interfaces, routes, nftables tables and sysctls.
fn state(netns: &Netns) -> Vec<String> {
    let links = netns.ip("-o link");
    let mut state: Vec<String> = links
        .lines()
        .filter_map(|line| line.split(": ").nth(1))
        .map(str::to_owned)
        .collect();
    state.push(netns.ip("-4 route show table all"));
    state.extend(
        netns
            .ip("-6 route")
            .lines()
            .filter(|line| !line.contains("fe80"))
            .map(str::to_owned),
    );
    state.push(netns.run("nft list tables").unwrap_or_default());
    let settings = [
        "ipv4/ip_forward",
        "ipv4/conf/all/send_redirects",
        "ipv6/conf/all/forwarding",
        "ipv6/conf/eth0/accept_ra",
    ];
    let read = |path: &str| std::fs::read_to_string(format!("/proc/sys/net/{path}")).unwrap_or_default();
    state.extend(netns.inside(|| settings.map(read)));
    state
}

#[test]
fn restarted_daemon_adopts_existing_attachments() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let nodes = Nodes::new(&NODE);
    let mut a = Node::start(&a, "a", &nodes, |_, _| {});
    let pod = a.attach(testbed.netns("pod"), &[], &[]).unwrap();
    let gone = a.attach(testbed.netns("gone"), &[], &[]).unwrap();
    a.stop();
    assert_eq!(a.netns.ask(&pod.addresses[0].to_string(), 80), "10.244.1.1");
    // Simulate a new process without an API server.
    let network = engenho_cni::Network::open(a.options.clone()).unwrap();
    assert_eq!(network.status().borrow().waiting, None);
    a.network = network;
    let next = a.attach(testbed.netns("next"), &[], &[]).unwrap();
    assert_eq!(next.addresses[0].to_string(), "10.244.1.4");
    let kept = [pod.id.clone(), next.id.clone()];
    a.netns.block_on(async || a.network.retain(&kept).await).unwrap();
    assert_eq!(a.ports().len(), 2);
    assert!(a.netns.ask_once(gone.addresses[0], 80).is_err());
    assert_eq!(
        pod.netns.ask(&next.addresses[0].to_string(), 80),
        pod.addresses[0].to_string()
    );
}

/// Docker and others set the `FORWARD` policy to `DROP`.
#[test]
fn pod_traffic_passes_an_iptables_forward_drop_policy() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a, world] = testbed.machines(["a", "world"]);
    for program in ["iptables", "ip6tables"] {
        if let Err(error) = a.run(&format!("{program} -P FORWARD DROP")) {
            println!("skipped: {error}");
            return;
        }
    }
    let before = a.run("iptables -S").unwrap();
    let dual = [("a", "10.244.1.0/24 fd44::/64", "192.168.9.1")];
    let mut a = Node::start(&a, "a", &Nodes::new(&dual), |_, _| {});
    let (one, other) = (testbed.netns("one"), testbed.netns("other"));
    let (one, other) = (a.attach(one, &[], &[]).unwrap(), a.attach(other, &[], &[]).unwrap());
    world.serve("192.168.9.2", 80);
    assert_eq!(one.netns.ask("192.168.9.2", 80), "192.168.9.1");
    for (own, address) in one.addresses.iter().zip(&other.addresses) {
        assert_eq!(one.netns.ask(&address.to_string(), 80), own.to_string());
    }
    a.stop();
    a.netns.block_on(async || reset(&a.options).await).unwrap();
    assert_eq!(a.netns.run("iptables -S").unwrap(), before);
}

/// Other programs may enable `bridge-nf-call-iptables` at any time.
#[test]
fn host_ports_work_with_and_without_br_netfilter() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let setting = "/proc/sys/net/bridge/bridge-nf-call-iptables";
    let a = Node::start(&a, "a", &Nodes::new(&NODE), |_, _| {});
    if a.netns.inside(|| std::fs::write(setting, "1")).is_err() {
        println!("skipped: there is no {setting}");
        return;
    }
    let ports = [Protocol::Tcp, Protocol::Udp].map(|protocol| PortMapping {
        host_ip: None,
        host_port: 8080,
        protocol,
        container_port: 80,
    });
    a.attach(testbed.netns("pod"), &ports, &[]).unwrap();
    let other = a.attach(testbed.netns("other"), &[], &[]).unwrap();
    // An unrelated link change triggers a sync.
    a.netns.ip("link add docker0 type bridge");
    assert_eq!(other.netns.ask("192.168.9.1", 8080), other.addresses[0].to_string());
    assert_eq!(
        a.netns.inside(|| std::fs::read_to_string(setting)).unwrap(),
        "1\n",
        "Docker needs it"
    );

    // Disable it again while the pods are attached.
    a.netns.inside(|| std::fs::write(setting, "0")).unwrap();
    a.netns.run("nft flush ruleset").unwrap();
    assert_eq!(other.netns.ask("192.168.9.1", 8080), other.addresses[0].to_string());
}

#[test]
fn probe_finds_no_missing_prerequisites() {
    let Some(mut testbed) = Testbed::new() else { return };
    let netns = testbed.netns("a");
    let options = Options {
        node: "a".to_owned(),
        ..Options::default()
    };
    let missing = netns.block_on(async || missing(&options).await);
    assert_eq!(missing, [], "if the kernel cannot do it, other tests here fail as well");
    assert_eq!(netns.ip("-o link").lines().count(), 1, "the probe interfaces are gone");
}

#[test]
fn pods_cannot_send_from_other_addresses() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let nodes = Nodes::new(&[("a", "10.244.1.0/24 fd44::/64", "192.168.9.1")]);
    let mut a = Node::start(&a, "a", &nodes, |_, _| {});
    a.netns
        .inside(|| std::fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "2").unwrap());
    a.netns.ip("route add default via 192.168.9.254");
    let [sender, neighbour, victim] =
        ["sender", "neighbour", "victim"].map(|name| a.attach(testbed.netns(name), &[], &[]).unwrap());
    let forged = [
        neighbour.addresses[0],
        neighbour.addresses[1],
        "192.168.9.77".parse().unwrap(),
        "fd99::77".parse().unwrap(),
    ];
    for address in forged {
        let quick = if address.is_ipv6() { "nodad" } else { "" };
        sender.netns.ip(&format!("addr add {address} dev lo {quick}"));
    }
    // Returns whether a datagram with a forged source arrives before one from the pod's own address.
    let arrives = |source: IpAddr| {
        let family = usize::from(source.is_ipv6());
        let bind = |netns: &Netns, address: IpAddr| netns.inside(|| UdpSocket::bind((address, 0)).unwrap());
        sender.netns.ask(&victim.addresses[family].to_string(), 80);
        let receiver = bind(&victim.netns, victim.addresses[family]);
        receiver.set_read_timeout(Some(DEADLINE)).unwrap();
        for source in [source, sender.addresses[family]] {
            let socket = bind(&sender.netns, source);
            socket.send_to(b"?", receiver.local_addr().unwrap()).unwrap();
        }
        receiver.recv_from(&mut [0; 8]).unwrap().1.ip() == source
    };
    assert_eq!(forged.map(arrives), [false; 4]);

    // Running pods are covered after an upgrade or a flush of the ruleset, too.
    a.stop();
    let table = engenho_nft::Table {
        family: engenho_nft::Family::Bridge,
        name: "engenho-sources".into(),
    };
    a.netns.inside(|| engenho_nft::remove(&table)).unwrap();
    assert_eq!(forged.map(arrives), [true; 4]);
    a.run(&nodes);
    eventually("forged packets are dropped", || match forged.map(arrives) {
        [false, false, false, false] => Ok(()),
        arrived => Err(format!("{arrived:?}")),
    });
}

#[test]
fn pods_cannot_attract_the_traffic_of_other_addresses() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a] = testbed.machines(["a"]);
    let nodes = Nodes::new(&[("a", "10.244.1.0/24 fd44::/64", "192.168.9.1")]);
    let mut a = Node::start(&a, "a", &nodes, |_, _| {});
    let [sender, other] = ["sender", "other"].map(|name| a.attach(testbed.netns(name), &[], &[]).unwrap());
    let (free, gateway): (Ipv6Addr, Ipv6Addr) = ("fd44::99".parse().unwrap(), "fd44::1".parse().unwrap());
    let bridge = a.options.bridge.clone();
    let host = a.netns.clone();
    host.ask(&sender.addresses[1].to_string(), 80);
    let receiver = host.inside(|| UdpSocket::bind((gateway, 0)).unwrap());
    receiver.set_read_timeout(Some(DEADLINE)).unwrap();
    // Sends a datagram to the host, which arrives after the pod's earlier frames.
    let flush = || {
        let socket = sender
            .netns
            .inside(|| UdpSocket::bind((sender.addresses[1], 0)).unwrap());
        socket.send_to(b"?", receiver.local_addr().unwrap()).unwrap();
        receiver.recv(&mut [0; 8]).unwrap();
    };
    let is_advertisement_believed = || {
        host.ip(&format!(
            "neigh replace {free} lladdr 02:00:00:00:00:01 dev {bridge} nud stale"
        ));
        let raw = || Socket::new(Domain::IPV6, Type::RAW, Some(socket2::Protocol::ICMPV6)).unwrap();
        let socket = sender.netns.inside(raw);
        socket.set_unicast_hops_v6(255).unwrap();
        // The header with the override flag, the target, and the option with its MAC address.
        let packet = [
            &[136, 0, 0, 0, 0x20, 0, 0, 0][..],
            &free.octets(),
            &[2, 1, 2, 0, 0, 0, 0, 2],
        ]
        .concat();
        socket.send_to(&packet, &SocketAddr::from((gateway, 0)).into()).unwrap();
        flush();
        host.ip(&format!("neigh show {free}")).contains("02:00:00:00:00:02")
    };
    assert!(!is_advertisement_believed());

    a.stop();
    let table = engenho_nft::Table {
        family: engenho_nft::Family::Bridge,
        name: "engenho-sources".into(),
    };
    host.inside(|| engenho_nft::remove(&table)).unwrap();
    eventually("an advertisement takes effect without the rules", || {
        is_advertisement_believed()
            .then_some(())
            .ok_or("the neighbour entry is unchanged")
    });

    // Even then, the bridge does not learn another pod's MAC address.
    let link = other.netns.ip("-br link show eth0");
    let mac = link.split_whitespace().nth(2).unwrap();
    sender.netns.ip(&format!("link set eth0 address {mac}"));
    let bridge_link = host.ip(&format!("-br link show {bridge}"));
    let bridge_mac = bridge_link.split_whitespace().nth(2).unwrap();
    sender
        .netns
        .ip(&format!("neigh replace {gateway} lladdr {bridge_mac} dev eth0"));
    flush();
    assert_eq!(host.ask(&other.addresses[1].to_string(), 80), gateway.to_string());
}
