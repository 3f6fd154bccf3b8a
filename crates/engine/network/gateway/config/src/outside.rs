//! The addresses that the name of a server outside the cluster must not lead to.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::Key;

/// The reason that each outside server gets no requests, by the key of its backend. It follows the name in an Event.
pub type Faults = BTreeMap<Key, String>;

/// The key of a [`Backend`](crate::Backend) that no route uses. Its endpoints are the addresses of nodes, virtual IPs,
/// pods and Services that [`External::denied`](crate::External) does not cover.
pub const CLUSTER_ADDRESSES: &str = "cluster/addresses";

/// In [`CLUSTER_ADDRESSES`], the port of an address that belongs to the cluster as a whole.
pub const ALL_PORTS: u16 = 0;

/// The metadata services of Alibaba Cloud, Azure, AWS and Google Cloud that are not link-local.
const METADATA: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];

/// Returns the IPv4 address inside an IPv4-mapped or NAT64 address, and any other address as it is.
pub fn effective(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(ip) if matches!(ip.segments(), [0x64, 0xff9b, 0 | 1, _, 0, 0, ..]) => {
            Ipv4Addr::from_bits(ip.to_bits() as u32).into()
        }
        _ => address.to_canonical(),
    }
}

/// Returns whether an address is unspecified, loopback, link-local, multicast or that of a cloud's metadata service.
pub fn is_forbidden(address: IpAddr) -> bool {
    let address = effective(address);
    let is_special = match address {
        IpAddr::V4(ip) => matches!(ip.octets(), [0 | 127 | 224..=255, ..] | [169, 254, ..]),
        IpAddr::V6(ip) => ip.segments()[0] == 0 || ip.is_unicast_link_local() || ip.is_multicast(),
    };
    is_special || METADATA.contains(&address)
}
