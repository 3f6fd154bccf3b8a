//! The reserved ports of a node, from its own sockets and the members' announcements. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use engenho_cni::Protocol;
use engenho_host::addresses::HostAddress;
use engenho_member::announce::NodeAnnouncement;
use engenho_member::ports::{OVERLAY_PORTS, PortReport, Ports, api_address, member_ports, usual_ports};
use engenho_proxy::{Destination, Holder, Reserved};
use revoada::Announcement;
use revoada_mesh::discovery::{BEACON_GROUP_V4, BEACON_GROUP_V6, BEACON_PORT};

use super::sockets::Socket;
use crate::slot::ClusterNetwork;

/// Maximum number of ports in each list of an announcement. The lowest ones are announced.
const PORTS_MAX: usize = 64;
/// Maximum number of addresses of each kind that are taken from one member.
const ADDRESSES_MAX: usize = 16;

/// This host.
#[derive(Debug, Default)]
pub(crate) struct Host {
    /// Its addresses, without virtual IPs.
    pub addresses: Vec<HostAddress>,
    /// The addresses of the pod bridge.
    pub pod_gateways: Vec<IpAddr>,
    pub node_ips: Vec<IpAddr>,
    pub sockets: Vec<Socket>,
    pub network: ClusterNetwork,
}

/// An admitted member.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    pub is_self: bool,
    pub is_trusted: bool,
    /// Empty until the member is heard from.
    pub announcement: Announcement,
    pub extra: NodeAnnouncement,
    /// Its mesh addresses in the address book.
    pub known_at: Vec<SocketAddr>,
    /// The addresses at which it has proved its key in a connection with this member.
    pub reached_at: Vec<IpAddr>,
}

impl Host {
    /// Returns the ports to announce: the configured TCP `listeners`, and all others that are open on a Node IP.
    pub(crate) fn report(&self, listeners: &[SocketAddr]) -> PortReport {
        let list = |protocol: Protocol, is_ours: bool| {
            let sockets = self.sockets.iter().filter(|socket| {
                (socket.protocol, socket.is_ours) == (protocol, is_ours)
                    && self.node_ips.iter().any(|address| socket.accepts(*address))
            });
            let ports: BTreeSet<u16> = sockets.map(|socket| socket.address.port()).collect();
            ports.into_iter().take(PORTS_MAX).collect()
        };
        let of = |is_ours| Ports {
            tcp: list(Protocol::Tcp, is_ours),
            udp: list(Protocol::Udp, is_ours),
        };
        let reachable = listeners.iter().filter(|listener| !listener.ip().is_loopback());
        PortReport {
            member: Ports {
                tcp: reachable.map(SocketAddr::port).filter(|port| *port != 0).collect(),
                udp: Vec::new(),
            },
            host: of(false),
            gateway: of(true),
        }
    }

    /// Returns whether another load balancer, such as kube-vip, may have added an address for a Service.
    fn is_floating(&self, address: &HostAddress) -> bool {
        let is_single = |address: &HostAddress| address.net.prefix_len() == address.net.max_prefix_len();
        let is_primary = |other: &HostAddress| {
            other.interface == address.interface
                && other.net.addr().is_ipv6() == address.net.addr().is_ipv6()
                && !is_single(other)
        };
        is_single(address) && (address.interface == "lo" || self.addresses.iter().any(is_primary))
    }
}

impl Peer {
    /// A member of the class node could announce any address, and so switch off a Service's port there. It may reserve
    /// other ports than the `usual` ones only on addresses that are proved to be its own.
    fn may_reserve(&self, destination: &Destination, usual: &Ports) -> bool {
        let usual = match destination.protocol {
            Protocol::Udp => &usual.udp,
            _ => &usual.tcp,
        };
        self.is_trusted
            || self.is_self
            || self.reached_at.contains(&destination.address)
            || usual.contains(&destination.port)
    }
}

fn insert(reserved: &mut Reserved, addresses: &[IpAddr], protocol: Protocol, ports: &[u16], holder: Holder) {
    for address in addresses {
        for port in ports.iter().take(PORTS_MAX) {
            reserved.insert(Destination::new(protocol, (*address, *port)), holder);
        }
    }
}

fn insert_both(reserved: &mut Reserved, addresses: &[IpAddr], ports: &Ports, holder: Holder) {
    insert(reserved, addresses, Protocol::Tcp, &ports.tcp, holder);
    insert(reserved, addresses, Protocol::Udp, &ports.udp, holder);
}

/// Returns the reserved ports.
pub(crate) fn plan(host: &Host, members: &[Peer]) -> Reserved {
    let loopback = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let others = || loopback.iter().chain(&host.pod_gateways).chain(&host.node_ips).copied();
    let addresses = |with_floating: bool| -> Vec<IpAddr> {
        let own = host.addresses.iter();
        let own = own.filter(|address| with_floating || !host.is_floating(address));
        own.map(|address| address.net.addr()).chain(others()).collect()
    };
    let (all, fixed) = (addresses(true), addresses(false));
    let mut reserved = Reserved::new(all.iter().copied());
    for socket in &host.sockets {
        let bound = socket.address.ip();
        let holder = match socket.is_ours {
            true if bound.is_loopback() => Holder::Member,
            true => Holder::Gateway,
            false => Holder::Host,
        };
        let mut on: Vec<IpAddr> = fixed.iter().copied().filter(|ip| socket.accepts(*ip)).collect();
        // The gateway also listens on virtual IPs.
        on.extend((bound.is_loopback() || socket.is_ours && !bound.is_unspecified()).then_some(bound));
        insert(&mut reserved, &on, socket.protocol, &[socket.address.port()], holder);
    }
    let groups = [BEACON_GROUP_V4.into(), BEACON_GROUP_V6.into()];
    insert(&mut reserved, &groups, Protocol::Udp, &[BEACON_PORT], Holder::Member);
    let dns = Vec::from_iter(host.network.dns);
    for protocol in [Protocol::Udp, Protocol::Tcp] {
        insert(&mut reserved, &dns, protocol, &[53], Holder::Dns);
        insert(&mut reserved, &dns, protocol, &[crate::dns::PORT], Holder::Member);
    }
    let usual = usual_ports();
    for member in members {
        let mut announced = Reserved::default();
        add_member(&mut announced, host, member);
        for (destination, holder) in announced.iter().filter(|(to, _)| member.may_reserve(to, &usual)) {
            reserved.insert(destination, holder);
        }
        if member.is_self {
            let ports = member_ports(&member.announcement, &member.extra);
            insert_both(&mut reserved, &all, &ports, Holder::Member);
        }
    }
    reserved
}

fn add_member(reserved: &mut Reserved, host: &Host, member: &Peer) {
    let (announcement, extra) = (&member.announcement, &member.extra);
    // A member of the class node must not be able to switch off a Service by announcing its cluster IP.
    let is_credible = |address: &IpAddr| {
        member.is_trusted || member.is_self || !host.network.services.iter().any(|range| range.contains(address))
    };
    let credible = |addresses: &mut dyn Iterator<Item = IpAddr>| -> Vec<IpAddr> {
        let addresses = addresses.map(|address| address.to_canonical());
        addresses.filter(is_credible).take(ADDRESSES_MAX).collect()
    };
    let api = api_address(announcement);
    let mut node_ips = credible(&mut api.map(|api| api.ip()).into_iter().chain(extra.ips.iter().copied()));
    insert_both(reserved, &node_ips, &member_ports(announcement, extra), Holder::Member);
    for (sockets, also) in [
        (&announcement.addresses, &OVERLAY_PORTS[..]),
        (&member.known_at, &OVERLAY_PORTS[..]),
        (&extra.content, &[][..]),
    ] {
        for socket in sockets.iter().take(ADDRESSES_MAX) {
            let (address, ports) = (
                credible(&mut [socket.ip()].into_iter()),
                [also, &[socket.port()]].concat(),
            );
            insert(reserved, &address, Protocol::Udp, &ports, Holder::Member);
        }
    }
    if let (Some(traffic), Some(api), true) = (&extra.traffic, api, member.is_trusted) {
        let addresses = Vec::from_iter(traffic.api_vip.into_iter().chain(traffic.serves_api_at));
        insert(reserved, &addresses, Protocol::Tcp, &[api.port()], Holder::Member);
    }
    if let Some(report) = extra.ports.as_ref().filter(|_| !member.is_self) {
        // A member in another private network can have this host's address, whose own sockets are known.
        node_ips.retain(|address| !host.node_ips.contains(address));
        insert_both(reserved, &node_ips, &report.host, Holder::Host);
        insert_both(reserved, &node_ips, &report.gateway, Holder::Gateway);
    }
}

#[cfg(test)]
mod tests {
    use engenho_cni::{Encryption, VxlanOptions};
    use serde_json::json;

    use super::*;

    fn member(number: u8, mesh: u16, api: u16, extra: serde_json::Value) -> Peer {
        let mut extra: NodeAnnouncement = serde_json::from_value(extra).unwrap();
        extra.ips.push([192, 0, 2, number].into());
        Peer {
            is_self: number == 1,
            is_trusted: number < 3,
            announcement: Announcement {
                addresses: vec![([192, 0, 2, number], mesh).into()],
                api: format!("https://192.0.2.{number}:{api}"),
                ..Announcement::default()
            },
            extra,
            known_at: Vec::new(),
            reached_at: vec![[192, 0, 2, number].into()],
        }
    }

    fn host() -> Host {
        let address = |net: &str, interface: &str| HostAddress {
            net: net.parse().unwrap(),
            interface: interface.to_owned(),
        };
        let socket = |address: &str, is_ours| Socket {
            protocol: Protocol::Tcp,
            address: address.parse().unwrap(),
            is_ours,
        };
        Host {
            addresses: vec![
                address("192.0.2.1/24", "eth0"),
                address("192.0.2.99/32", "eth0"),
                address("100.64.0.1/32", "tailscale0"),
            ],
            pod_gateways: vec![[10, 244, 0, 1].into()],
            node_ips: vec![[192, 0, 2, 1].into()],
            sockets: vec![
                socket("0.0.0.0:22", false),
                socket("127.0.0.53:53", false),
                socket("10.96.0.10:53", false),
                socket("127.0.0.1:7445", true),
                socket("[::]:443", true),
                socket("192.0.2.200:80", true),
            ],
            network: ClusterNetwork {
                dns: Some([10, 96, 0, 10].into()),
                services: vec!["10.96.0.0/12".parse().unwrap()],
            },
        }
    }

    #[test]
    fn each_members_ports_are_reserved_on_its_own_addresses() {
        let second = json!({"content": ["192.0.2.2:40000"], "etcd": "https://192.0.2.2:2379",
            "traffic": {"servesApiAt": "192.0.2.50"}, "ports": {"member": {"tcp": [9100]}, "host": {"tcp": [2222]}}});
        let silent = Peer {
            known_at: vec!["192.0.2.4:7600".parse().unwrap()],
            reached_at: vec![[192, 0, 2, 4].into()],
            ..Peer::default()
        };
        let members = [
            member(1, 7443, 6443, json!({"agent": {}})),
            member(2, 7500, 6444, second),
            member(
                3,
                7443,
                443,
                json!({"ips": ["10.96.0.1"], "traffic": {"apiVip": "192.0.2.51"}}),
            ),
            silent,
        ];
        let reserved = plan(&host(), &members);
        let expected = [
            (
                Some(Holder::Member),
                "udp/192.0.2.1:7443 udp/100.64.0.1:7443 udp/192.0.2.1:8472 192.0.2.1:6443 192.0.2.99:6443 \
                 10.244.0.1:10270 127.0.0.1:7445 udp/10.96.0.10:10253 udp/239.255.71.29:26471 udp/192.0.2.2:7500 \
                 udp/192.0.2.2:40000 192.0.2.2:6444 192.0.2.2:2379 192.0.2.2:9100 192.0.2.50:6444 192.0.2.3:443 \
                 udp/192.0.2.4:7600 udp/192.0.2.4:8473",
            ),
            (Some(Holder::Dns), "10.96.0.10:53 udp/10.96.0.10:53"),
            (
                Some(Holder::Host),
                "192.0.2.1:22 100.64.0.1:22 127.0.0.53:53 192.0.2.2:2222",
            ),
            (Some(Holder::Gateway), "192.0.2.1:443 192.0.2.200:80"),
            (
                None,
                "192.0.2.1:7443 udp/192.0.2.2:7443 192.0.2.1:53 192.0.2.1:7445 192.0.2.99:22 192.0.2.1:80 \
                 192.0.2.200:6443 10.96.0.1:443 192.0.2.51:443",
            ),
        ];
        for (holder, destinations) in expected {
            for text in destinations.split(' ') {
                let (protocol, address) = text.split_once('/').unwrap_or(("tcp", text));
                let destination = Destination::new(protocol.parse().unwrap(), address.parse::<SocketAddr>().unwrap());
                assert_eq!(reserved.holder(&destination), holder, "{text}");
            }
        }
    }

    #[test]
    fn node_reserves_ports_of_its_choice_only_where_it_was_reached() {
        let extra = json!({"agent": {}, "ips": ["192.0.2.1", "192.0.2.2", "192.0.2.201", "fd00::3"],
            "content": ["192.0.2.201:53"], "ports": {"member": {"tcp": [80]}, "host": {"tcp": [8080]}}});
        let reserved = plan(&host(), &[member(3, 7443, 6443, extra)]);
        let holder = |protocol, address: &str, port| {
            reserved.holder(&Destination::new(protocol, (address.parse::<IpAddr>().unwrap(), port)))
        };
        let of = |address| [80, 8080, 10_250].map(|port| holder(Protocol::Tcp, address, port));
        assert_eq!(
            of("192.0.2.3"),
            [Holder::Member, Holder::Host, Holder::Member].map(Some)
        );
        for address in ["192.0.2.1", "192.0.2.2", "192.0.2.201", "fd00::3"] {
            assert_eq!(of(address), [None, None, Some(Holder::Member)], "{address}");
        }
        assert_eq!(holder(Protocol::Udp, "192.0.2.201", 53), None);
    }

    #[test]
    fn only_ports_that_are_open_on_a_node_ip_are_announced() {
        let report = host().report(&["0.0.0.0:9100", "127.0.0.1:2379"].map(|text| text.parse().unwrap()));
        let lists = [report.member.tcp, report.host.tcp, report.gateway.tcp];
        assert_eq!(lists, [[9100], [22], [443]]);
    }

    #[test]
    fn fixed_ports_match_those_of_the_components() {
        assert_eq!(
            OVERLAY_PORTS,
            [VxlanOptions::default().port, Encryption::default().port]
        );
        let node = member(1, 7443, 6443, json!({"agent": {}}));
        let ports = member_ports(&node.announcement, &node.extra);
        assert!(ports.tcp.contains(&engenho_host::runtime::KUBELET_PORT) && ports.tcp.contains(&crate::dns::PORT));
        assert!(
            !ports.tcp.contains(&engenho_volume_agent::PORT),
            "held only with volumes"
        );
        assert!(ports.udp.contains(&BEACON_PORT) && ports.udp.contains(&crate::dns::PORT));
    }

    #[test]
    fn host_port_of_a_member_with_the_same_address_stays_free_here() {
        let twin = member(
            2,
            7443,
            6443,
            json!({"ips": ["192.0.2.1"], "ports": {"host": {"tcp": [8080]}}}),
        );
        let reserved = plan(&host(), &[twin]);
        let holder = |last| reserved.holder(&Destination::new(Protocol::Tcp, ([192, 0, 2, last], 8080)));
        assert_eq!([holder(1), holder(2)], [None, Some(Holder::Host)]);
    }
}
