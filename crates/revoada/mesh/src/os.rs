//! Network interface enumeration, multicast sockets, and the registration of the mesh's socket.
#![allow(unsafe_code)]

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use if_addrs::{IfAddr, IfOperStatus};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::wire::ADDRESSES_MAX;

/// Registers a socket for datagrams and errors only. With an interest in writing, every sent packet would wake the runtime.
pub(crate) fn register_for_reading(socket: UdpSocket) -> io::Result<AsyncFd<UdpSocket>> {
    // SAFETY: a `UdpSocket` keeps one descriptor open for its whole lifetime, and is never taken out of the `AsyncFd`.
    Ok(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE | Interest::ERROR) }?)
}

/// One address of one interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InterfaceAddress {
    pub(crate) ip: IpAddr,
    pub(crate) index: u32,
    pub(crate) loopback: bool,
}

/// Name prefixes of container and Service interfaces. Most have the same addresses on every host.
const CONTAINERS: [&str; 8] = [
    "engenho",
    "docker",
    "cni",
    "flannel",
    "cali",
    "cilium",
    "kube-ipvs",
    "veth",
];

/// Returns true for a container network interface, whose address other hosts cannot reach.
pub fn is_for_containers(interface: &str) -> bool {
    // Docker appends 12 digits of the network's ID. Other such names, like `br-lan`, are the host's own.
    let is_network_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    interface.strip_prefix("br-").is_some_and(is_network_id)
        || CONTAINERS.iter().any(|start| interface.starts_with(start))
}

/// Returns the addresses of all interfaces that are up, except container interfaces. Empty if they cannot be listed.
pub(crate) fn interfaces() -> Vec<InterfaceAddress> {
    let Ok(interfaces) = if_addrs::get_if_addrs() else {
        return Vec::new();
    };
    interfaces
        .into_iter()
        .filter(|interface| interface.is_oper_up() || interface.oper_status == IfOperStatus::Unknown)
        .filter(|interface| !is_for_containers(&interface.name))
        .map(|interface| InterfaceAddress {
            ip: match &interface.addr {
                IfAddr::V4(v4) => IpAddr::V4(v4.ip),
                IfAddr::V6(v6) => IpAddr::V6(v6.ip),
            },
            index: interface.index.unwrap_or(0),
            loopback: interface.is_loopback(),
        })
        .collect()
}

/// Returns the addresses at which peers can reach a socket bound to `local`. For a wildcard, these are all of the
/// host's addresses, with loopback only as a last resort.
pub(crate) fn addresses_of(local: SocketAddr) -> Vec<SocketAddr> {
    if !local.ip().is_unspecified() {
        return vec![SocketAddr::new(local.ip().to_canonical(), local.port())];
    }
    let reachable = |address: &InterfaceAddress| match address.ip {
        IpAddr::V4(v4) => !v4.is_link_local(),
        IpAddr::V6(v6) => local.is_ipv6() && !v6.is_unicast_link_local(),
    };
    let (loopback, mut others): (Vec<_>, Vec<_>) = interfaces()
        .into_iter()
        .filter(reachable)
        .partition(|address| address.loopback);
    if others.is_empty() {
        others = loopback;
    }
    // IPv4 first, because it is more widely routed.
    others.sort_by_key(|address| address.ip.is_ipv6());
    others.dedup();
    others
        .into_iter()
        .take(ADDRESSES_MAX)
        .map(|address| SocketAddr::new(address.ip, local.port()))
        .collect()
}

/// Opens a socket that receives from an IPv4 multicast group. Several processes may each have one.
pub(crate) fn group_socket_v4(group: Ipv4Addr, port: u16) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    // Bind to the group address, so that other traffic to the port is not received.
    socket.bind(&SocketAddr::new(group.into(), port).into())?;
    #[cfg(target_os = "linux")]
    socket.set_multicast_all_v4(false)?;
    Ok(socket)
}

/// Opens a socket that receives from an IPv6 multicast group.
pub(crate) fn group_socket_v6(port: u16) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_only_v6(true)?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port).into())?;
    #[cfg(target_os = "linux")]
    socket.set_multicast_all_v6(false)?;
    Ok(socket)
}

/// Sends one datagram to an IPv4 group through the interface with address `from`, with a TTL of 1 and multicast
/// loopback enabled.
pub(crate) fn send_to_group_v4(from: Ipv4Addr, group: Ipv4Addr, port: u16, datagram: &[u8]) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    socket.set_multicast_if_v4(&from)?;
    socket.set_multicast_loop_v4(true)?;
    socket.set_multicast_ttl_v4(1)?;
    socket.send_to(datagram, &SocketAddr::new(group.into(), port).into())?;
    Ok(())
}

/// Sends one datagram to an IPv6 group through the interface with this index.
pub(crate) fn send_to_group_v6(index: u32, group: Ipv6Addr, port: u16, datagram: &[u8]) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV6, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    socket.set_multicast_if_v6(index)?;
    socket.set_multicast_loop_v6(true)?;
    socket.set_multicast_hops_v6(1)?;
    socket.send_to(datagram, &SocketAddr::new(group.into(), port).into())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_bridges_are_skipped_and_lan_bridges_are_not() {
        let names = ["br-3f9a0c1de2b4", "docker0", "br-lan", "br-10", "br-guest-wifi-5"];
        assert_eq!(names.map(is_for_containers), [true, true, false, false, false]);
    }

    #[test]
    fn wildcard_expands_to_interface_addresses() {
        let bound: SocketAddr = "127.0.0.2:5000".parse().unwrap();
        assert_eq!(addresses_of(bound), [bound]);
        let addresses = addresses_of("0.0.0.0:5000".parse().unwrap());
        assert!(!addresses.is_empty());
        assert!(
            addresses
                .iter()
                .all(|a| a.is_ipv4() && !a.ip().is_unspecified() && a.port() == 5000)
        );
    }
}
