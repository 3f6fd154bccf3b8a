//! The host's links: the choice of an interface, addresses with a lifetime, and the sockets for ARP and NDP.

use std::io::{self, Read};
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6};

use foundation::task;
use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressScope, CacheInfo};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use rustix::thread::CapabilitySet;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::os;
use crate::packets::{self, Heard, Mac, Tag};

/// The label of an IPv4 address, by which the member's detection of its own addresses skips it.
const LABEL: &str = "engenho-vip";
/// Lifetime of an address. The kernel removes it if the speaker is killed.
const LIFETIME_S: u32 = 3;
/// Prefixes of the interfaces of containers and virtual machines.
const INTERNAL: [&str; 8] = [
    "engenho",
    "docker",
    "cni",
    "flannel",
    "cali",
    "cilium",
    "kube-ipvs",
    "virbr",
];

/// Docker names a bridge `br-` and 12 digits of its network's ID. Other such names, like `br-lan`, are the host's own.
fn is_internal(interface: &str) -> bool {
    let is_network_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    interface.strip_prefix("br-").is_some_and(is_network_id)
        || INTERNAL.iter().any(|prefix| interface.starts_with(prefix))
}

/// One address of an Ethernet interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Link {
    pub index: u32,
    pub mac: Mac,
    network: IpNet,
}

/// Returns whether this process may add addresses and send ARP.
pub fn is_permitted() -> bool {
    rustix::thread::capabilities(None).is_ok_and(|sets| {
        sets.effective
            .contains(CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW)
    })
}

/// Returns the host's addresses, with their prefix lengths, on the links where an address can be announced.
pub fn networks() -> Vec<IpNet> {
    links().into_iter().map(|link| link.network).collect()
}

pub(crate) fn links() -> Vec<Link> {
    let all: Vec<InterfaceAddress> = getifaddrs().into_iter().flatten().collect();
    let ip = |address: Option<nix::sys::socket::SockaddrStorage>| {
        let v4 = address?.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or(address?.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    let link = |entry: &InterfaceAddress| {
        let is_usable = entry
            .flags
            .contains(InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_BROADCAST)
            && !entry.flags.contains(InterfaceFlags::IFF_NOARP)
            && !is_internal(&entry.interface_name);
        let network = IpNet::with_netmask(ip(entry.address)?, ip(entry.netmask)?)
            .ok()
            .filter(|_| is_usable)?;
        let is_subnet = match network {
            IpNet::V4(v4) => !v4.addr().is_link_local() && v4.prefix_len() < 32,
            IpNet::V6(v6) => !v6.addr().is_unicast_link_local() && v6.prefix_len() < 128,
        };
        let mut same = all
            .iter()
            .filter(|other| is_subnet && other.interface_name == entry.interface_name);
        let hardware = same.find_map(|other| other.address?.as_link_addr().copied())?;
        Some(Link {
            index: hardware.ifindex().try_into().ok()?,
            mac: hardware.addr()?,
            network,
        })
    };
    all.iter().filter_map(link).collect()
}

/// Returns the link whose subnet has the address, or else the first of its IP family.
pub(crate) fn link_for(links: &[Link], address: IpAddr) -> Option<Link> {
    let mut of_family = links
        .iter()
        .filter(|link| link.network.addr().is_ipv6() == address.is_ipv6());
    of_family
        .clone()
        .find(|link| link.network.contains(&address))
        .or(of_family.next())
        .copied()
}

/// The sockets through which the speaker changes and watches the links.
pub(crate) struct Kernel {
    netlink: rtnetlink::Handle,
    arp: AsyncFd<Socket>,
    /// `None` on a kernel without IPv6.
    ndp: Option<AsyncFd<Socket>>,
}

fn full_length(address: IpAddr) -> u8 {
    IpNet::from(address).prefix_len()
}

impl Kernel {
    pub(crate) fn open() -> io::Result<Self> {
        let (connection, netlink, _) = rtnetlink::new_connection()?;
        task::critical("virtual IP netlink connection", connection).spawn();
        let arp = Socket::new(
            Domain::PACKET,
            Type::DGRAM.nonblocking(),
            Some(Protocol::from(i32::from(os::ARP))),
        )?;
        let ndp = Socket::new(Domain::IPV6, Type::RAW.nonblocking(), Some(Protocol::ICMPV6)).ok();
        // Neighbours ignore an advertisement with another hop limit.
        ndp.as_ref().map(|ndp| ndp.set_multicast_hops_v6(255)).transpose()?;
        Ok(Self {
            netlink,
            arp: os::awaited(arp)?,
            ndp: ndp.map(os::awaited).transpose()?,
        })
    }

    /// Adds an address, or renews its lifetime. The host never selects it as the source of its own connections.
    pub(crate) async fn renew(&self, link: Link, address: IpAddr) -> io::Result<()> {
        let mut request = self
            .netlink
            .address()
            .add(link.index, address, full_length(address))
            .replace();
        let (message, mut life) = (request.message_mut(), CacheInfo::default());
        life.ifa_valid = LIFETIME_S;
        message
            .attributes
            .retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
        if address.is_ipv4() {
            (message.header.scope, life.ifa_preferred) = (AddressScope::Host, LIFETIME_S);
            message.attributes.push(AddressAttribute::Label(LABEL.to_owned()));
        } else {
            message.header.flags |= AddressHeaderFlags::Nodad;
        }
        message.attributes.push(AddressAttribute::CacheInfo(life));
        request.execute().await.map_err(io::Error::other)
    }

    pub(crate) async fn remove(&self, link: Link, address: IpAddr) -> io::Result<()> {
        let found = self
            .netlink
            .address()
            .get()
            .set_link_index_filter(link.index)
            .set_address_filter(address);
        let found: Vec<_> = found
            .set_prefix_length_filter(full_length(address))
            .execute()
            .try_collect()
            .await
            .map_err(io::Error::other)?;
        for message in found {
            self.netlink
                .address()
                .del(message)
                .execute()
                .await
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    pub(crate) fn announce(&self, link: Link, address: IpAddr) -> io::Result<()> {
        match address {
            IpAddr::V4(address) => {
                let announcements = packets::arp_announcements(address, link.mac);
                announcements.iter().try_for_each(|packet| self.send_arp(link, packet))
            }
            IpAddr::V6(address) => {
                let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
                self.send_ndp(link, &packets::advertisement(address, link.mac), all_nodes)
            }
        }
    }

    /// Asks whether another host has the address.
    pub(crate) fn probe(&self, link: Link, address: IpAddr, tag: Tag) -> io::Result<()> {
        match address {
            IpAddr::V4(address) => self.send_arp(link, &packets::arp_probe(address, link.mac, tag)),
            IpAddr::V6(address) => {
                let (packet, group) = packets::solicitation(address, link.mac, tag);
                self.send_ndp(link, &packet, group)
            }
        }
    }

    fn send_arp(&self, link: Link, packet: &[u8]) -> io::Result<()> {
        let broadcast = os::arp_broadcast(link.index);
        self.arp.get_ref().send_to(packet, &broadcast).map(drop)
    }

    fn send_ndp(&self, link: Link, packet: &[u8], group: Ipv6Addr) -> io::Result<()> {
        let ndp = self.ndp.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let group = SocketAddrV6::new(group, 0, 0, link.index);
        ndp.get_ref().send_to(packet, &group.into()).map(drop)
    }

    /// Returns the next packet of any host about an address.
    pub(crate) async fn next_packet(&self) -> (IpAddr, Heard) {
        tokio::select! {
            heard = next(Some(&self.arp), packets::parse_arp) => heard,
            heard = next(self.ndp.as_ref(), packets::parse_ndp) => heard,
        }
    }
}

async fn next(socket: Option<&AsyncFd<Socket>>, parse: fn(&[u8]) -> Option<(IpAddr, Heard)>) -> (IpAddr, Heard) {
    let Some(socket) = socket else {
        return std::future::pending().await;
    };
    let mut packet = [0; 64];
    loop {
        let read = socket
            .async_io(Interest::READABLE, |mut socket| socket.read(&mut packet))
            .await;
        if let Some(heard) = read.ok().and_then(|length| parse(&packet[..length])) {
            return heard;
        }
        // A flood of packets must not keep the addresses from being renewed.
        tokio::task::consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bridges_of_containers_are_internal() {
        for name in ["br-lan", "br-lan.10", "br-ex", "br-10", "br0", "vmbr0"] {
            assert!(!is_internal(name), "{name}");
        }
        for name in ["br-3f9a0c1de2b4", "docker0", "engenho0", LABEL] {
            assert!(is_internal(name), "{name}");
        }
    }
}
