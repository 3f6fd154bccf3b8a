//! WireGuard between nodes. Node `a` always runs it in user space; the others use the kernel's if there is one.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Command;
use std::time::Duration;

use boringtun::x25519::{PublicKey, StaticSecret};
use engenho_cni::{EncryptedPeer, Encryption, EncryptionMode, Keyring, MeshTunnel, Network, Peer};
use socket2::{Domain, Socket, Type};

use crate::it::api::Nodes;
use crate::it::node::{Node, Pod};
use crate::it::testbed::{DEADLINE, Netns, Testbed, eventually};

/// Two nodes without encryption, each with a pod.
struct Pair {
    a: Node,
    b: Node,
    a1: Pod,
    b1: Pod,
    nodes: Nodes,
    /// A host on the same link that is not a node.
    outsider: Netns,
    _ground: Testbed,
}

impl Pair {
    fn new([a_ip, b_ip]: [&str; 2]) -> Option<Self> {
        let mut testbed = Testbed::new()?;
        if !std::path::Path::new("/dev/net/tun").exists() {
            println!("skipped: there is no /dev/net/tun");
            return None;
        }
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
        Some(Self {
            a,
            b,
            a1,
            b1,
            nodes,
            outsider,
            _ground: testbed,
        })
    }

    fn encrypted(addresses: [&str; 2]) -> Option<Self> {
        let mut pair = Self::new(addresses)?;
        turn_on(&mut pair.a, &pair.nodes, encrypted("b"));
        turn_on(&mut pair.b, &pair.nodes, encrypted("a"));
        pair.until_encrypted();
        Some(pair)
    }

    fn until_encrypted(&self) {
        for node in [&self.a, &self.b] {
            until_shown(&node.netns, "route", "engenho-wg", true);
            until_shown(
                &node.netns,
                "-6 route show root fd44::/48 proto 101",
                "engenho-wg",
                true,
            );
            until_shown(&node.netns, "link", "engenho-vx", false);
        }
        self.pods_talk();
    }

    /// Asserts connectivity in both directions and IP families, without source NAT and with full-size packets.
    fn pods_talk(&self) {
        for (from, to) in [(&self.a1, &self.b1), (&self.b1, &self.a1)] {
            for (source, destination) in from.addresses.iter().zip(&to.addresses) {
                assert_eq!(from.netns.ask(&destination.to_string(), 80), source.to_string());
                from.netns.echo(*destination, 80, 200_000);
            }
        }
    }
}

fn private_key(node: &str) -> [u8; 32] {
    [node.as_bytes()[0]; 32]
}

pub(crate) fn encrypted(node: &str) -> Peer {
    Peer::Encrypted(EncryptedPeer {
        public_key: PublicKey::from(&StaticSecret::from(private_key(node))).to_bytes(),
        address: None,
        boot_id: String::new(),
        is_alive: true,
    })
}

/// Sets the other node's encryption state in `node`'s keyring.
pub(crate) fn set_peer(node: &Node, peer: Peer) {
    set_keyring(node, EncryptionMode::Partial, peer);
}

fn set_keyring(node: &Node, mode: EncryptionMode, peer: Peer) {
    let other = if node.options.node == "a" { "b" } else { "a" };
    node.network.set_keyring(Keyring {
        mode,
        private_key: private_key(&node.options.node),
        peers: [(other.to_owned(), peer)].into(),
    });
}

fn restart(node: &mut Node, nodes: &Nodes, encryption: Option<Encryption>) {
    node.stop();
    node.options.encryption = encryption;
    node.options.pod_ranges = vec!["10.244.0.0/16".parse().unwrap(), "fd44::/48".parse().unwrap()];
    node.network = Network::open(node.options.clone()).unwrap();
    node.run(nodes);
}

/// Restarts a node with encryption. A thread replaces the helper process.
pub(crate) fn turn_on(node: &mut Node, nodes: &Nodes, peer: Peer) {
    if node.options.node == "a" {
        node.netns.ip("tuntap add engenho-wg mode tun");
    }
    let listener = UnixListener::bind(node.options.state_dir.join("wireguard.sock")).unwrap();
    node.netns
        .inside(|| std::thread::spawn(move || engenho_cni::serve_wireguard(&listener)));
    let encryption = Encryption {
        helper: "/bin/false".into(),
        ..Encryption::default()
    };
    restart(node, nodes, Some(encryption));
    set_peer(node, peer);
}

pub(crate) fn until_shown(netns: &Netns, command: &str, text: &str, is_shown: bool) {
    eventually(&format!("`ip {command}` shows {text}: {is_shown}"), || {
        let output = netns.ip(command);
        if output.contains(text) == is_shown {
            Ok(())
        } else {
            Err(output)
        }
    });
}

fn until_problem(node: &Node, text: &str) {
    eventually(text, || match node.status().problems.join("; ") {
        problems if problems.contains(text) => Ok(()),
        problems => Err(problems),
    });
}

/// A UDP port of a pod.
struct Inbox(UdpSocket);

impl Inbox {
    fn of(pod: &Pod) -> Self {
        let socket = pod.netns.inside(|| UdpSocket::bind((pod.addresses[0], 0))).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        Self(socket)
    }

    fn send(&self, from: &Netns, source: IpAddr, text: &str) {
        let socket = from.inside(|| UdpSocket::bind((source, 0))).unwrap();
        socket.send_to(text.as_bytes(), self.0.local_addr().unwrap()).unwrap();
    }

    /// Sends from a pod until a datagram arrives. Fails if an earlier datagram arrives first.
    fn is_empty_until_reached_by(&self, pod: &Pod) {
        let mut buffer = [0; 64];
        let length = eventually("a datagram arrives", || {
            self.send(&pod.netns, pod.addresses[0], "allowed");
            self.0.recv(&mut buffer)
        });
        assert_eq!(String::from_utf8_lossy(&buffer[..length]), "allowed");
    }
}

const IPV4: [&str; 2] = ["192.168.9.1", "192.168.9.2"];

#[test]
fn connections_survive_turning_encryption_on_and_off() {
    let Some(mut pair) = Pair::new(IPV4) else { return };
    let server = (pair.b1.addresses[0], 80);
    let stream = pair.a1.netns.inside(|| TcpStream::connect(server)).unwrap();
    stream.set_read_timeout(Some(3 * DEADLINE)).unwrap();
    let mut lines = BufReader::new(&stream).lines().skip(1);
    let mut echo = || {
        let line = "x".repeat(20_000);
        writeln!(&stream, "{line}").unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), line);
    };
    echo();

    turn_on(&mut pair.a, &pair.nodes, Peer::Clear);
    until_problem(&pair.a, "pod traffic to b is not encrypted");
    until_shown(&pair.a1.netns, "link", "mtu 1420", true);
    echo();

    turn_on(&mut pair.b, &pair.nodes, encrypted("a"));
    set_peer(&pair.a, encrypted("b"));
    pair.until_encrypted();
    echo();

    restart(&mut pair.b, &pair.nodes, None);
    set_peer(&pair.a, Peer::Clear);
    until_shown(&pair.b.netns, "link", "engenho-wg", false);
    until_shown(&pair.b1.netns, "link", "mtu 1450", true);
    pair.pods_talk();
    echo();

    pair.a.stop();
    let reset = pair
        .a
        .netns
        .block_on(async || engenho_cni::reset(&pair.a.options).await);
    reset.unwrap();
    until_shown(&pair.a.netns, "link", "engenho-wg", false);
    assert!(!pair.a.options.state_dir.exists());
}

#[test]
#[ignore = "needs a kernel with WireGuard; `.ci/extended vm` runs it"]
fn kernel_wireguard_is_preferred_and_talks_to_user_space() {
    let Some(pair) = Pair::encrypted(IPV4) else { return };
    until_shown(&pair.a.netns, "link show type tun", "engenho-wg", true);
    until_shown(&pair.b.netns, "link show type wireguard", "engenho-wg", true);
}

#[test]
fn wireguard_runs_over_ipv6() {
    let Some(pair) = Pair::encrypted(["fd99::1", "fd99::2"]) else {
        return;
    };
    assert_eq!(pair.b.netns.ask(&pair.a1.addresses[1].to_string(), 80), "fd44:0:0:2::1");
}

#[test]
fn pods_of_an_unknown_member_get_nothing_by_the_default_route() {
    let Some(mut pair) = Pair::new(IPV4) else { return };
    pair.a.netns.ip("route add default via 192.168.9.2");
    let inbox = Inbox::of(&pair.b1);
    turn_on(&mut pair.a, &pair.nodes, Peer::Unknown);
    for (mode, peer) in [
        (EncryptionMode::Partial, Peer::Unknown),
        (EncryptionMode::Required, Peer::Clear),
    ] {
        set_keyring(&pair.a, mode, peer);
        until_problem(&pair.a, "the member's WireGuard key is not known yet");
        inbox.send(&pair.a1.netns, pair.a1.addresses[0], "leaked");
        set_peer(&pair.a, Peer::Clear);
        until_problem(&pair.a, "is not encrypted");
        inbox.is_empty_until_reached_by(&pair.a1);
    }
}

#[test]
fn nothing_takes_the_default_route_before_the_first_sync() {
    let Some(mut pair) = Pair::new(IPV4) else { return };
    pair.a.stop();
    pair.a.netns.ip("route del 10.244.2.0/24");
    pair.a.netns.ip("route add default via 192.168.9.2");
    let send = |netns: &Netns| netns.inside(|| UdpSocket::bind("0.0.0.0:0")?.send_to(b"x", "10.244.2.2:9"));
    send(&pair.a.netns).unwrap();
    pair.a.options.encryption = Some(Encryption::default());
    pair.a.options.pod_ranges = vec!["10.244.0.0/16".parse().unwrap()];
    pair.a.network = Network::open(pair.a.options.clone()).unwrap();
    set_keyring(&pair.a, EncryptionMode::Required, Peer::Unknown);
    pair.a.netns.block_on(async || pair.a.network.confine().await).unwrap();
    assert_eq!(send(&pair.a.netns).unwrap_err().kind(), ErrorKind::PermissionDenied);
    pair.a.netns.ask(&pair.a1.addresses[0].to_string(), 80);
}

/// Runs `nft`. Returns false if it is not installed.
fn nft(netns: &Netns, script: &str) -> bool {
    let Ok(output) = netns.inside(|| Command::new("nft").arg(script).output()) else {
        println!("skipped: there is no nft");
        return false;
    };
    assert!(output.status.success(), "{output:?}");
    true
}

#[test]
fn forwarded_connections_survive_a_change_of_the_mode() {
    let Some(mut pair) = Pair::new(IPV4) else { return };
    let [v4, v6] = [0, 1].map(|family| pair.b1.addresses[family]);
    let node_port = format!(
        "table inet test {{
            chain in {{ type nat hook prerouting priority 0; tcp dport 30080 dnat ip to {v4}:80; tcp dport 30080 dnat ip6 to [{v6}]:80; }};
            chain out {{ type nat hook postrouting priority 0; ct status dnat masquerade fully-random; }};
        }}"
    );
    if !nft(&pair.a.netns, &node_port) {
        return;
    }
    let streams = [IPV4[0], "fd99::1"].map(|node| {
        let stream = pair.outsider.inside(|| TcpStream::connect((node, 30080))).unwrap();
        stream.set_read_timeout(Some(3 * DEADLINE)).unwrap();
        stream
    });
    let mut replies = streams.each_ref().map(|stream| BufReader::new(stream).lines().skip(1));
    let mut echo = || {
        for (mut stream, replies) in streams.iter().zip(&mut replies) {
            let line = "x".repeat(20_000);
            writeln!(stream, "{line}").unwrap();
            assert_eq!(replies.next().unwrap().unwrap(), line);
        }
    };
    echo();
    turn_on(&mut pair.a, &pair.nodes, encrypted("b"));
    turn_on(&mut pair.b, &pair.nodes, encrypted("a"));
    pair.until_encrypted();
    echo();
    for node in [&pair.a, &pair.b] {
        set_keyring(node, EncryptionMode::Off, Peer::Unknown);
        until_shown(&node.netns, "link", "engenho-wg", false);
    }
    echo();
}

/// Stands in for the mesh: carries datagrams between a loopback port of each node.
fn connect_tunnel(pair: &Pair) {
    let sockets = [(&pair.a, "b"), (&pair.b, "a")].map(|(node, other)| {
        let socket = node.netns.inside(|| UdpSocket::bind("127.0.0.1:0")).unwrap();
        socket.connect(("127.0.0.1", Encryption::default().port)).unwrap();
        let tunnel = MeshTunnel {
            endpoint: socket.local_addr().unwrap(),
            is_routable: true,
            is_translated: false,
        };
        node.network.set_mesh_tunnels([(other.to_owned(), tunnel)].into());
        socket
    });
    for ends in [[0, 1], [1, 0]] {
        let [from, to] = ends.map(|end| sockets[end].try_clone().unwrap());
        std::thread::spawn(move || {
            let mut buffer = [0; 2048];
            loop {
                let _ = from.recv(&mut buffer).and_then(|length| to.send(&buffer[..length]));
            }
        });
    }
}

#[test]
fn path_that_drops_large_packets_is_left_for_the_tunnel_until_it_works() {
    let Some(pair) = Pair::encrypted(["fd99::1", "fd99::2"]) else {
        return;
    };
    connect_tunnel(&pair);
    let narrow = "table inet test { chain in { type filter hook input priority 0; \
                  iifname eth0 udp dport 8473 meta length > 1400 drop; }; }";
    if !nft(&pair.b.netns, narrow) {
        return;
    }
    let until_tunnelled = |count: usize| {
        for node in [&pair.a, &pair.b] {
            let tunnelled = node.netns.block_on(async || node.network.tunnelled_nodes().await);
            eventually("the peer moves", || match tunnelled.borrow().len() {
                found if found == count => Ok(()),
                found => Err(format!("{found} peers are in the tunnel")),
            });
        }
    };
    pair.a.network.set_suspects(["10.244.2.0/24".parse().unwrap()].into());
    until_tunnelled(1);
    pair.pods_talk();
    nft(&pair.b.netns, "delete table inet test");
    until_tunnelled(0);
    pair.pods_talk();
}

#[test]
fn pod_addresses_are_accepted_only_from_their_own_peer() {
    let Some(pair) = Pair::encrypted(IPV4) else { return };
    let inbox = Inbox::of(&pair.a1);
    // In clear text on the link, with the address of b's pod. The first request resolves the neighbour.
    pair.outsider.ip("route add 10.244.1.0/24 via 192.168.9.1");
    pair.outsider.ask(&pair.a1.addresses[0].to_string(), 80);
    pair.outsider
        .ip(&format!("addr add {}/32 dev lo", pair.b1.addresses[0]));
    inbox.send(&pair.outsider, pair.b1.addresses[0], "clear text");
    // Through b's tunnel, with an address that is not in b's pod CIDR.
    pair.outsider.ip("route replace 10.244.1.0/24 via 192.168.9.2");
    pair.outsider.ip("neigh flush all");
    pair.b.netns.serve(IPV4[1], 80);
    pair.outsider.ask(IPV4[1], 80);
    inbox.send(&pair.outsider, "192.168.9.3".parse().unwrap(), "foreign source");
    inbox.is_empty_until_reached_by(&pair.b1);

    // The host itself may send from any of its addresses.
    let (inbox, mut buffer) = (Inbox::of(&pair.a1), [0; 64]);
    let (_, source) = eventually("a datagram of the host arrives", || {
        inbox.send(&pair.b.netns, IPV4[1].parse().unwrap(), "host");
        inbox.0.recv_from(&mut buffer)
    });
    assert_eq!(source.ip().to_string(), "10.244.2.1");
}

#[test]
fn malformed_datagrams_and_a_stalled_or_restarted_daemon_leave_the_tunnel_working() {
    let Some(mut pair) = Pair::encrypted(IPV4) else { return };
    let socket = pair.outsider.inside(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    for kind in 0..6 {
        for length in [0, 3, 31, 32, 64, 92, 148, 60_000] {
            // The index of the first session with the first peer.
            let mut datagram = vec![kind, 0, 0, 0, 1, 1, 0, 0, 1, 1, 0, 0];
            datagram.resize(length, 0x55);
            socket
                .send_to(&datagram, (IPV4[0], Encryption::default().port))
                .unwrap();
        }
    }
    let encryption = pair.a.options.encryption.clone();
    pair.a.stop();
    pair.pods_talk();
    // A busy daemon can stall between the parts of a call.
    let mut call = UnixStream::connect(pair.a.options.state_dir.join("wireguard.sock")).unwrap();
    call.write_all(b"\"Re").unwrap();
    pair.pods_talk();
    call.write_all(b"ad\"").unwrap();
    call.shutdown(Shutdown::Write).unwrap();
    assert!(std::io::read_to_string(call).unwrap().contains(r#""device":{"Ok""#));
    restart(&mut pair.a, &pair.nodes, encryption);
    set_peer(&pair.a, Peer::Unknown);
    // Repairing the route shows that the new daemon remembers the peer.
    pair.a.netns.ip("route del 10.244.2.0/24");
    pair.until_encrypted();
}

#[test]
fn offloads_keep_streams_whole_with_small_segments_and_on_a_narrow_path() {
    let Some(pair) = Pair::encrypted(IPV4) else { return };
    let sent: Vec<u8> = (0..500_000u32).flat_map(u32::to_be_bytes).collect();
    let transfer = |segment_bytes: u32| {
        for to in &pair.b1.addresses {
            let to = SocketAddr::new(*to, 80);
            let open = || Socket::new(Domain::for_address(to), Type::STREAM, None).unwrap();
            let socket = pair.a1.netns.inside(open);
            socket.set_tcp_mss(segment_bytes).unwrap();
            socket.connect_timeout(&to.into(), DEADLINE).unwrap();
            socket.set_read_timeout(Some(DEADLINE)).unwrap();
            socket.set_write_timeout(Some(DEADLINE)).unwrap();
            let mut echoed = Vec::new();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    (&socket).write_all(&sent).unwrap();
                    socket.shutdown(Shutdown::Write).unwrap();
                });
                (&socket).read_to_end(&mut echoed).unwrap();
            });
            assert!(echoed.ends_with(&sent), "to {to} in segments of {segment_bytes}");
        }
    };
    until_shown(&pair.a.netns, "-d link show engenho-wg", "gso_max_segs 64 ", true);
    transfer(1460);
    transfer(200);
    pair.a.netns.ip(&format!("route add {} dev eth0 mtu 1000", IPV4[1]));
    transfer(1460);
}

#[test]
fn an_ipv6_datagram_whose_checksum_is_zero_arrives() {
    let Some(pair) = Pair::encrypted(IPV4) else { return };
    const PORT: u16 = 7000;
    let mut words = vec![17, 10, PORT, PORT, 10];
    let [from, to] = [&pair.a1, &pair.b1].map(|pod| {
        let IpAddr::V6(address) = pod.addresses[1] else {
            panic!("the pod has no IPv6 address")
        };
        words.extend(address.segments());
        pod.netns.inside(|| UdpSocket::bind((address, PORT)).unwrap())
    });
    // The payload is the complement of the sum of the pseudo-header and the header.
    let payload = (!(words.into_iter().map(u32::from).sum::<u32>() % 0xffff) as u16).to_be_bytes();
    from.send_to(&payload, to.local_addr().unwrap()).unwrap();
    to.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut received = [0; 2];
    to.recv(&mut received).unwrap();
    assert_eq!(received, payload);
}
