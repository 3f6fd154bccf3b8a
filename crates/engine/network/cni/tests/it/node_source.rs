//! Source address of a node's connections to its own NodePort, with the real overlay and Service proxy.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use engenho_client::fake::FakeApi;
use engenho_cni::Peer;
use engenho_nft::Table;
use engenho_proxy::{Proxy, ProxySetup};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::it::api::Nodes;
use crate::it::node::{Node, Pod};
use crate::it::testbed::{Netns, Testbed, eventually};
use crate::it::wireguard::{encrypted, set_peer, turn_on, until_shown};

/// An IPv4 and an IPv6 address.
type DualStack = [&'static str; 2];

const A: DualStack = ["192.168.9.1", "fd99::1"];
const B: DualStack = ["192.168.9.2", "fd99::2"];
const C: DualStack = ["192.168.9.3", "fd99::3"];
const GATEWAY_OF_A: DualStack = ["10.244.1.1", "fd44:0:0:1::1"];
const POD_OF_A: DualStack = ["10.244.1.2", "fd44:0:0:1::2"];
const ENDPOINT: DualStack = ["10.244.2.2", "fd44:0:0:2::2"];
const CLUSTER_IP: DualStack = ["10.96.0.1", "fd96::1"];
const NODE_PORT: u16 = 30080;
const HEALTH_PORT: u16 = 31000;

/// Three nodes with strict `rp_filter`, and a Service with the policy `Local` whose only endpoint is on `b`.
struct Cluster {
    _proxies: [(Proxy, Runtime); 3],
    a: Node,
    b: Node,
    c: Node,
    a1: Pod,
    nodes: Nodes,
    api: FakeApi,
    _testbed: Testbed,
}

impl Cluster {
    /// Returns once `a` reaches the endpoint through its own NodePort, from its node address.
    fn new() -> Option<Self> {
        let mut testbed = Testbed::new()?;
        let [a, b, c] = testbed.machines(["a", "b", "c"]);
        let nodes = Nodes::new(&[
            ("a", "10.244.1.0/24 fd44:0:0:1::/64", "192.168.9.1 fd99::1"),
            ("b", "10.244.2.0/24 fd44:0:0:2::/64", "192.168.9.2 fd99::2"),
            ("c", "10.244.3.0/24 fd44:0:0:3::/64", "192.168.9.3 fd99::3"),
        ]);
        let [a, b, c] = [(a, "a"), (b, "b"), (c, "c")].map(|(netns, name)| {
            sysctl(&netns, "ipv4/conf/all/rp_filter", "1");
            sysctl(&netns, "ipv4/conf/eth0/rp_filter", "1");
            netns.ip("route add 10.96.0.0/16 dev eth0");
            netns.ip("route add fd96::/112 dev eth0");
            Node::start(&netns, name, &nodes, |_, _| {})
        });
        let a1 = a.attach(testbed.netns("a1"), &[], &[]).unwrap();
        let b1 = b.attach(testbed.netns("b1"), &[], &[]).unwrap();
        assert_eq!(b1.addresses, ENDPOINT.map(ip));

        let api = FakeApi::default();
        api.put_all([
            json!({"kind": "Namespace", "metadata": {"name": "default"}}),
            json!({
                "kind": "Pod", "metadata": {"namespace": "default", "name": "b1"},
                "spec": {"nodeName": "b", "containers": [{"name": "c"}]},
                "status": {"phase": "Running", "podIP": ENDPOINT[0],
                    "podIPs": [{"ip": ENDPOINT[0]}, {"ip": ENDPOINT[1]}]},
            }),
        ]);
        for (family, address) in ["IPv4", "IPv6"].into_iter().zip(ENDPOINT) {
            api.put_all([json!({
                "kind": "EndpointSlice", "addressType": family,
                "metadata": {"namespace": "default", "name": family.to_lowercase(),
                    "labels": {"kubernetes.io/service-name": "web"}},
                "endpoints": [{"addresses": [address], "nodeName": "b"}],
                "ports": [{"name": "tcp", "port": 80}, {"name": "udp", "port": 80, "protocol": "UDP"}],
            })]);
        }
        let proxies = [(&a, A), (&b, B), (&c, C)].map(|(node, addresses)| start_proxy(node, addresses, &api));
        let cluster = Self {
            _proxies: proxies,
            a,
            b,
            c,
            a1,
            nodes,
            api,
            _testbed: testbed,
        };
        cluster.set_traffic_policy("Local");
        expect(&cluster.a.netns, A, NODE_PORT, Some(A));
        Some(cluster)
    }

    fn set_traffic_policy(&self, policy: &str) {
        let mut spec = json!({
            "type": "LoadBalancer", "clusterIPs": CLUSTER_IP, "externalTrafficPolicy": policy,
            "ports": [{"name": "tcp", "port": 80, "nodePort": NODE_PORT},
                {"name": "udp", "port": 80, "protocol": "UDP", "nodePort": NODE_PORT}],
        });
        if policy == "Local" {
            spec["healthCheckNodePort"] = json!(HEALTH_PORT);
        }
        let service = json!({"kind": "Service", "metadata": {"namespace": "default", "name": "web"}, "spec": spec});
        self.api.put_all([service]);
    }

    /// Isolates the endpoint from all sources but these.
    fn admit_only(&self, [v4, v6]: DualStack) {
        let (v4, v6) = (format!("{v4}/32"), format!("{v6}/128"));
        self.api.put_all([json!({
            "kind": "NetworkPolicy", "metadata": {"namespace": "default", "name": "web"},
            "spec": {"podSelector": {}, "policyTypes": ["Ingress"],
                "ingress": [{"from": [{"ipBlock": {"cidr": v4}}, {"ipBlock": {"cidr": v6}}]}]},
        })]);
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn sysctl(netns: &Netns, path: &str, value: &str) {
    netns.inside(|| std::fs::write(format!("/proc/sys/net/{path}"), value).unwrap());
}

pub(crate) fn start_proxy<const N: usize>(
    node: &Node,
    addresses: [&'static str; N],
    api: &FakeApi,
) -> (Proxy, Runtime) {
    let node_name = node.options.node.clone();
    node.netns.inside(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let guard = runtime.enter();
        let mut options = ProxySetup::new(api.client(), node_name, CancellationToken::new());
        options.node_addresses = addresses.map(ip).to_vec();
        options.pod_cidrs = vec!["10.244.0.0/16".parse().unwrap(), "fd44::/48".parse().unwrap()];
        let proxy = Proxy::start(options).unwrap();
        drop(guard);
        (proxy, runtime)
    })
}

/// Waits until the endpoint sees `source` over TCP and UDP, in both IP families. `None` means no response.
fn expect(from: &Netns, to: DualStack, port: u16, source: Option<DualStack>) {
    for (family, to) in to.into_iter().enumerate() {
        let wanted = source.map(|source| ip(source[family]));
        eventually(
            &format!("{from:?} reaches {to} port {port} as {wanted:?}"),
            || match from.ask_once(ip(to), port) {
                seen if seen.as_ref().ok() == wanted.as_ref() => Ok(()),
                seen => Err(format!("{seen:?}")),
            },
        );
    }
}

/// Returns the HTTP status of a node's `healthCheckNodePort`.
fn health(node: IpAddr) -> Option<u16> {
    let timeout = Duration::from_secs(2);
    let mut stream = TcpStream::connect_timeout(&SocketAddr::new(node, HEALTH_PORT), timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: node\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.split(' ').nth(1)?.parse().ok()
}

fn expect_health(from: &Netns, node: DualStack, wanted: Option<u16>) {
    for address in node.map(ip) {
        eventually(
            &format!("the health check of {address} returns {wanted:?}"),
            || match from.inside(|| health(address)) {
                status if status == wanted => Ok(()),
                status => Err(format!("{status:?}")),
            },
        );
    }
}

#[test]
fn node_ports_and_health_checks_follow_the_traffic_policy() {
    let Some(cluster) = Cluster::new() else { return };
    let host = &cluster.a.netns;
    let expect_local = || {
        for (node, status, source) in [(B, 200, Some(A)), (A, 503, Some(A)), (C, 503, None)] {
            expect_health(host, node, Some(status));
            expect(host, node, NODE_PORT, source);
        }
    };
    expect_local();
    expect(&cluster.c.netns, C, NODE_PORT, Some(C));

    cluster.set_traffic_policy("Cluster");
    for node in [B, A, C] {
        expect_health(host, node, None);
        for address in node {
            host.ask(address, NODE_PORT);
        }
    }
    expect(host, A, NODE_PORT, Some(A));

    cluster.set_traffic_policy("Local");
    expect_local();
    for address in A {
        host.echo(ip(address), NODE_PORT, 200_000);
    }
}

#[test]
fn other_traffic_does_not_get_the_node_address_with_any_hop_limit() {
    let Some(cluster) = Cluster::new() else { return };
    let (host, pod, other_host) = (&cluster.a.netns, &cluster.a1.netns, &cluster.c.netns);
    // With this policy, forwarded clients are masqueraded to the same address as the host.
    cluster.set_traffic_policy("Cluster");
    for hops in ["64", "254", "255"] {
        for netns in [host, pod, other_host] {
            sysctl(netns, "ipv4/ip_default_ttl", hops);
            sysctl(netns, "ipv6/conf/eth0/hop_limit", hops);
        }
        sysctl(host, "ipv6/conf/engenho-vx/hop_limit", hops);
        expect(pod, A, NODE_PORT, Some(GATEWAY_OF_A));
        expect(pod, ENDPOINT, 80, Some(POD_OF_A));
        expect(other_host, A, NODE_PORT, Some(GATEWAY_OF_A));
        expect(host, ENDPOINT, 80, Some(GATEWAY_OF_A));
        expect(host, CLUSTER_IP, 80, Some(GATEWAY_OF_A));
        expect(host, A, NODE_PORT, Some(A));
    }
}

#[test]
fn network_policies_see_the_pod_gateway_address() {
    let Some(cluster) = Cluster::new() else { return };
    cluster.admit_only(A);
    expect(&cluster.a.netns, A, NODE_PORT, None);
    cluster.admit_only(GATEWAY_OF_A);
    expect(&cluster.a.netns, A, NODE_PORT, Some(A));
}

/// Such a node stands in for a member of an earlier release.
#[test]
fn connections_work_if_either_node_lacks_the_rules() {
    let Some(mut cluster) = Cluster::new() else { return };
    let host = cluster.a.netns.clone();
    for node in [&mut cluster.a, &mut cluster.b] {
        node.stop();
        node.netns
            .inside(|| engenho_nft::remove(&Table::inet("engenho-overlay")).unwrap());
        expect(&host, A, NODE_PORT, Some(GATEWAY_OF_A));
        node.run(&cluster.nodes);
        expect(&host, A, NODE_PORT, Some(A));
    }
}

#[test]
fn encrypting_node_does_not_restore_node_addresses() {
    if !std::path::Path::new("/dev/net/tun").exists() {
        println!("skipped: there is no /dev/net/tun");
        return;
    }
    let Some(mut cluster) = Cluster::new() else { return };
    turn_on(&mut cluster.b, &cluster.nodes, Peer::Clear);
    expect(&cluster.a.netns, A, NODE_PORT, Some(GATEWAY_OF_A));

    turn_on(&mut cluster.a, &cluster.nodes, encrypted("b"));
    set_peer(&cluster.b, encrypted("a"));
    for node in [&cluster.a, &cluster.b] {
        until_shown(&node.netns, "link", "engenho-vx", false);
    }
    expect(&cluster.a.netns, A, NODE_PORT, Some(GATEWAY_OF_A));
}

#[test]
fn node_port_answers_on_loopback_without_exposing_loopback_listeners() {
    let Some(cluster) = Cluster::new() else { return };
    let (a, b) = (&cluster.a.netns, &cluster.b.netns);
    assert_eq!(a.ask("127.0.0.1", NODE_PORT), GATEWAY_OF_A[0]);
    assert_eq!(b.ask("127.0.0.1", NODE_PORT), "10.244.2.1");
    for interface in ["all", "eth0"] {
        let path = format!("/proc/sys/net/ipv4/conf/{interface}/route_localnet");
        let read = |netns: &Netns| netns.inside(|| std::fs::read_to_string(&path).unwrap());
        // New namespaces may inherit the machine's value, so compare with a pod's.
        assert_eq!(read(a), read(&cluster.a1.netns), "{interface}");
    }

    // Of two datagrams through the overlay, only the second arrives.
    let bind = |netns: &Netns, address: &str| netns.inside(|| std::net::UdpSocket::bind(address).unwrap());
    let listener = bind(a, "0.0.0.0:99");
    listener.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    b.ip("addr del 127.0.0.1/8 dev lo");
    b.ip("route add 127.0.0.1/32 via 10.244.1.1 dev engenho-vx onlink");
    let sender = bind(b, "10.244.2.1:0");
    sender.send_to(b"loopback", "127.0.0.1:99").unwrap();
    sender.send_to(b"gateway", "10.244.1.1:99").unwrap();
    let mut first = [0; 16];
    let length = listener.recv(&mut first).unwrap();
    assert_eq!(&first[..length], b"gateway");
}
