//! Pods of one node: ports, limits, addresses for Services, and what is left afterwards.

use std::time::Duration;

use engenho_cni::{Install, Options, PortMapping, Protocol, missing, reset};

use crate::api::Nodes;
use crate::ground::{Ground, Place, eventually};
use crate::node::Node;

const NODE: [(&str, &str, &str); 1] = [("a", "10.244.1.0/24", "192.168.9.1")];

#[test]
fn host_ports_lead_to_pods_from_everywhere() {
    let Some(mut ground) = Ground::new() else { return };
    let [a, world] = ground.machines(["a", "world"]);
    let a = Node::start(&a, "a", &Nodes::new(&NODE), |_, _| {});
    let ports = [Protocol::Tcp, Protocol::Udp].map(|protocol| PortMapping {
        host_ip: None,
        host_port: 8080,
        protocol,
        container_port: 80,
    });
    let pod = a.attach(ground.place("pod"), &ports, &[]).unwrap();
    let other = a.attach(ground.place("other"), &[], &[]).unwrap();
    assert_eq!(world.ask("192.168.9.1", 8080), "192.168.9.2");
    assert_eq!(other.place.ask("192.168.9.1", 8080), other.addresses[0].to_string());
    assert_eq!(
        pod.place.ask("192.168.9.1", 8080),
        "10.244.1.1",
        "a pod that calls itself"
    );
    assert_eq!(a.place.ask("127.0.0.1", 8080), "10.244.1.1");
    assert!(
        a.attach(ground.place("late"), &ports, &[]).is_err(),
        "the ports are taken"
    );
    assert_eq!(a.ports().len(), 2, "nothing is left of the one that could not come");
    a.detach(&pod);
    a.detach(&pod);
    a.attach(ground.place("next"), &ports, &[]).unwrap();

    // What listens on the machine's 127.0.0.1 is not for pods, though packets to there can be forwarded now.
    a.place.serve("127.0.0.1", 99);
    other.place.ip("addr del 127.0.0.1/8 dev lo");
    other.place.ip("route add 127.0.0.1/32 via 10.244.1.1 dev eth0 onlink");
    other
        .place
        .inside(|| std::fs::write("/proc/sys/net/ipv4/conf/all/route_localnet", "1").unwrap());
    assert!(other.place.ask_once("127.0.0.1".parse().unwrap(), 99).is_err());
}

#[test]
fn annotations_limit_what_a_pod_sends_and_receives() {
    let Some(mut ground) = Ground::new() else { return };
    let [a] = ground.machines(["a"]);
    let a = Node::start(&a, "a", &Nodes::new(&NODE), |_, _| {});
    let free = a.attach(ground.place("free"), &[], &[]).unwrap();
    let slow = |name: &str, ground: &mut Ground, direction: &str| {
        let annotation = format!("kubernetes.io/{direction}-bandwidth");
        a.attach(ground.place(name), &[], &[(&annotation, "8M")]).unwrap()
    };
    let (receiver, sender) = (
        slow("receiver", &mut ground, "ingress"),
        slow("sender", &mut ground, "egress"),
    );
    let bytes = 1_500_000;
    let time = |pod: &crate::node::Pod| {
        a.place.ask(&pod.addresses[0].to_string(), 80);
        a.place.echo(pod.addresses[0], 80, bytes)
    };
    let (free_time, receiving, sending) = (time(&free), time(&receiver), time(&sender));
    println!("free {free_time:?}, receiving {receiving:?}, sending {sending:?}");
    let least = Duration::from_millis(1000);
    assert!(free_time < least && receiving > least && sending > least);
    assert_eq!(a.ports().len(), 4, "one more for the pod whose sending is limited");
    a.detach(&sender);
    assert_eq!(a.ports().len(), 2);
    let wrong = a.attach(
        ground.place("wrong"),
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
fn addresses_for_services_are_on_the_node_itself() {
    let Some(mut ground) = Ground::new() else { return };
    let [a] = ground.machines(["a"]);
    let dual = [("a", "10.244.1.0/24 fd44::/64", "192.168.9.1")];
    let a = Node::start(&a, "a", &Nodes::new(&dual), |_, _| {});
    let pod = a.attach(ground.place("pod"), &[], &[]).unwrap();
    let bind = |addresses: &[&str]| {
        let addresses: Vec<std::net::IpAddr> = addresses.iter().map(|text| text.parse().unwrap()).collect();
        a.place
            .block_on(async || a.network.bind_service_addresses(&addresses).await)
            .unwrap();
    };
    bind(&["10.96.0.10", "fd96::a"]);
    bind(&["10.96.0.10", "fd96::a"]);
    for address in ["10.96.0.10", "fd96::a"] {
        a.place.serve(address, 53);
        let family = usize::from(address.contains(':'));
        assert_eq!(pod.place.ask(address, 53), pod.addresses[family].to_string());
        assert_eq!(a.place.ask(address, 53), address);
    }
    bind(&["10.96.0.11"]);
    assert!(!a.place.ip("addr show engenho-dns").contains("10.96.0.10"));
    bind(&[]);
    assert!(!a.place.ip("link").contains("engenho-dns"));
}

#[test]
fn nothing_is_left_after_a_reset() {
    let Some(mut ground) = Ground::new() else { return };
    let [a] = ground.machines(["a"]);
    let before = state(&a);
    let nodes = Nodes::new(&[
        ("a", "10.244.1.0/24 fd44:0:0:1::/64", "192.168.9.1"),
        ("b", "10.244.2.0/24 fd44:0:0:2::/64", "192.168.9.2"),
        ("c", "10.244.3.0/24 fd44:0:0:3::/64", "172.16.0.3"),
    ]);
    let mut a = Node::start(&a, "a", &nodes, |options, dir| {
        options.direct_routes = true;
        options.install = Some(Install {
            program: "/bin/true".into(),
            conf_dir: dir.path().join("net.d"),
            bin_dirs: vec![dir.path().join("bin")],
        });
    });
    let pod = a
        .attach(ground.place("pod"), &[], &[("kubernetes.io/egress-bandwidth", "8M")])
        .unwrap();
    a.place
        .block_on(async || a.network.bind_service_addresses(&["10.96.0.10".parse().unwrap()]).await)
        .unwrap();
    eventually("all is made", || {
        let made = a.place.ip("-6 route").contains("fd44:0:0:3::/64") && a.dir.path().join("net.d").exists();
        if made { Ok(()) } else { Err("not yet") }
    });
    assert_ne!(state(&a.place), before);
    a.stop();
    let options: Options = a.options.clone();
    for _ in 0..2 {
        a.place.block_on(async || reset(&options).await).unwrap();
    }
    assert_eq!(state(&a.place), before);
    assert!(!pod.place.ip("link").contains("eth0"));
    let left = |name: &str| std::fs::read_dir(a.dir.path().join(name)).map_or(0, Iterator::count);
    assert_eq!((left("state"), left("net.d"), left("bin")), (0, 0, 0));
}

/// Interfaces, routes, packet filter and settings of a machine.
fn state(place: &Place) -> Vec<String> {
    let links = place.ip("-o link");
    let mut state: Vec<String> = links
        .lines()
        .filter_map(|line| line.split(": ").nth(1))
        .map(str::to_owned)
        .collect();
    state.push(place.ip("-4 route show table all"));
    state.extend(
        place
            .ip("-6 route")
            .lines()
            .filter(|line| !line.contains("fe80"))
            .map(str::to_owned),
    );
    state.push(place.run("nft list tables").unwrap_or_default());
    let settings = [
        "ipv4/ip_forward",
        "ipv4/conf/all/send_redirects",
        "ipv6/conf/all/forwarding",
        "ipv6/conf/eth0/accept_ra",
    ];
    let read = |path: &str| std::fs::read_to_string(format!("/proc/sys/net/{path}")).unwrap_or_default();
    state.extend(place.inside(|| settings.map(read)));
    state
}

#[test]
fn a_daemon_that_was_away_finds_everything_in_place() {
    let Some(mut ground) = Ground::new() else { return };
    let [a] = ground.machines(["a"]);
    let nodes = Nodes::new(&NODE);
    let mut a = Node::start(&a, "a", &nodes, |_, _| {});
    let pod = a.attach(ground.place("pod"), &[], &[]).unwrap();
    let gone = a.attach(ground.place("gone"), &[], &[]).unwrap();
    a.stop();
    assert_eq!(a.place.ask(&pod.addresses[0].to_string(), 80), "10.244.1.1");
    // Another process, and no API to ask.
    let network = engenho_cni::Network::open(a.options.clone()).unwrap();
    assert_eq!(network.status().borrow().waiting, None);
    a.network = network;
    let next = a.attach(ground.place("next"), &[], &[]).unwrap();
    assert_eq!(next.addresses[0].to_string(), "10.244.1.4");
    let kept = [pod.id.clone(), next.id.clone()];
    a.place.block_on(async || a.network.retain(&kept).await).unwrap();
    assert_eq!(a.ports().len(), 2);
    assert!(a.place.ask_once(gone.addresses[0], 80).is_err());
    assert_eq!(
        pod.place.ask(&next.addresses[0].to_string(), 80),
        pod.addresses[0].to_string()
    );
}

/// Docker and others drop what a machine forwards, unless a rule says otherwise.
#[test]
fn pods_get_through_the_firewall_of_others() {
    let Some(mut ground) = Ground::new() else { return };
    let [a, world] = ground.machines(["a", "world"]);
    for program in ["iptables", "ip6tables"] {
        if let Err(error) = a.run(&format!("{program} -P FORWARD DROP")) {
            println!("skipped: {error}");
            return;
        }
    }
    let before = a.run("iptables -S").unwrap();
    let dual = [("a", "10.244.1.0/24 fd44::/64", "192.168.9.1")];
    let mut a = Node::start(&a, "a", &Nodes::new(&dual), |_, _| {});
    let (one, other) = (ground.place("one"), ground.place("other"));
    let (one, other) = (a.attach(one, &[], &[]).unwrap(), a.attach(other, &[], &[]).unwrap());
    world.serve("192.168.9.2", 80);
    assert_eq!(one.place.ask("192.168.9.2", 80), "192.168.9.1");
    for (own, address) in one.addresses.iter().zip(&other.addresses) {
        assert_eq!(one.place.ask(&address.to_string(), 80), own.to_string());
    }
    a.stop();
    a.place.block_on(async || reset(&a.options).await).unwrap();
    assert_eq!(a.place.run("iptables -S").unwrap(), before);
}

/// Other programs want bridges to show their packets to the rules for IP, and switch that on at any time.
#[test]
fn pods_need_no_rules_on_bridges() {
    let Some(mut ground) = Ground::new() else { return };
    let [a] = ground.machines(["a"]);
    let setting = "/proc/sys/net/bridge/bridge-nf-call-iptables";
    let a = Node::start(&a, "a", &Nodes::new(&NODE), |_, _| {});
    if a.place.inside(|| std::fs::write(setting, "1")).is_err() {
        println!("skipped: there is no {setting}");
        return;
    }
    let ports = [Protocol::Tcp, Protocol::Udp].map(|protocol| PortMapping {
        host_ip: None,
        host_port: 8080,
        protocol,
        container_port: 80,
    });
    a.attach(ground.place("pod"), &ports, &[]).unwrap();
    let other = a.attach(ground.place("other"), &[], &[]).unwrap();
    // Something that has nothing to do with pods, to have it look at everything again.
    a.place.ip("link add docker0 type bridge");
    assert_eq!(other.place.ask("192.168.9.1", 8080), other.addresses[0].to_string());
    assert_eq!(
        a.place.inside(|| std::fs::read_to_string(setting)).unwrap(),
        "1\n",
        "Docker needs it"
    );

    // And back, with the pods in place.
    a.place.inside(|| std::fs::write(setting, "0")).unwrap();
    a.place.run("nft flush ruleset").unwrap();
    assert_eq!(other.place.ask("192.168.9.1", 8080), other.addresses[0].to_string());
}

#[test]
fn this_machine_lacks_nothing() {
    let Some(mut ground) = Ground::new() else { return };
    let place = ground.place("a");
    let options = Options {
        node: "a".to_owned(),
        ..Options::default()
    };
    let missing = place.block_on(async || missing(&options).await);
    assert_eq!(missing, [], "if the kernel cannot do it, other tests here fail as well");
    assert_eq!(place.ip("-o link").lines().count(), 1, "what was tried is gone");
}
