//! Node address detection. Uses the configured addresses, or else the host's, preferring the interface of the default
//! route.

mod cache;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use foundation::finding::Finding;
use ipnet::IpNet;

use self::cache::NetworkCache;
use crate::announce::OwnAddresses;

/// Maximum number of addresses that a member announces.
const ADDRESSES_MAX: usize = 8;
/// Name prefixes of bridges for virtual machines and containers. Their addresses are the same on many hosts.
const HOST_ONLY_PREFIXES: [&str; 7] = ["virbr", "lxcbr", "lxdbr", "incusbr", "podman", "vboxnet", "vmnet"];
/// Name prefixes of VPN interfaces.
const VPN_PREFIXES: [&str; 6] = ["tailscale", "tun", "tap", "wg", "zt", "nebula"];
/// Flags in `/proc/net/if_inet6` of addresses that are temporary, duplicate, deprecated or tentative.
const UNSTABLE_V6: u32 = 0x01 | 0x08 | 0x20 | 0x40;
const RTF_REJECT: u32 = 0x200;

/// An address of the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    /// The address with its prefix length.
    pub net: IpNet,
    /// Name of the interface.
    pub interface: String,
}

/// The addresses of this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberAddresses {
    /// Addresses for the mesh and the serving certificate.
    pub own: OwnAddresses,
    /// The Node's InternalIPs.
    pub node_ips: Vec<IpAddr>,
}

/// Returns this member's addresses. `advertise`, `given_ips` and `tls_san` are the values of `--advertise`, `--node-ip`
/// and `--tls-san`; `mesh` and `api` are the bound addresses.
pub fn find(
    advertise: &[String],
    given_ips: &[IpAddr],
    tls_san: &[String],
    mesh: SocketAddr,
    api: SocketAddr,
) -> Result<MemberAddresses> {
    let advertised: Vec<IpAddr> = advertise.iter().filter_map(|told| told.parse().ok()).collect();
    let names = advertise.iter().filter(|told| told.parse::<IpAddr>().is_err());
    let detected: Vec<IpAddr> = match advertised[..] {
        [] if mesh.ip().is_unspecified() => of_host()?.iter().map(|address| address.net.addr()).collect(),
        [] => vec![mesh.ip()],
        _ => Vec::new(),
    };
    let bound = Some(api.ip()).filter(|ip| !ip.is_unspecified());

    let mut reached = distinct(advertised.iter().chain(given_ips).chain(&detected).chain(&bound));
    if reached.is_empty() {
        reached.push(Ipv4Addr::LOCALHOST.into());
    }
    // The VXLAN overlay may use any InternalIP, so only the best detected address of each IP family becomes one.
    let best = |is_v6: bool| reached.iter().find(|ip| ip.is_ipv6() == is_v6).copied();
    let node_ips = match (given_ips, &advertised[..]) {
        ([], []) => distinct([best(false), best(true)].iter().flatten()),
        ([], advertised) => distinct(advertised.iter().chain(&bound)),
        (given, _) => given.to_vec(),
    };
    let mesh_ips = match mesh.ip() {
        ip if ip.is_unspecified() => reached.clone(),
        ip => distinct(advertised.iter().chain([&ip])),
    };
    let mut hosts: Vec<String> = names.chain(tls_san).cloned().collect();
    // Announce the API's bind address too, because a replica signs only announced names.
    hosts.extend(
        bound
            .filter(|ip| !node_ips.contains(ip) && !mesh_ips.contains(ip))
            .map(|ip| ip.to_string()),
    );
    let own = OwnAddresses {
        mesh: mesh_ips.iter().map(|ip| SocketAddr::new(*ip, mesh.port())).collect(),
        api_host: bound.unwrap_or(reached[0]),
        ips: node_ips.iter().chain(&mesh_ips).copied().collect(),
        hosts,
    };
    Ok(MemberAddresses { own, node_ips })
}

fn distinct<'a>(all: impl Iterator<Item = &'a IpAddr>) -> Vec<IpAddr> {
    let mut distinct = Vec::new();
    for ip in all {
        if !distinct.contains(ip) && distinct.len() < ADDRESSES_MAX {
            distinct.push(*ip);
        }
    }
    distinct
}

/// All addresses of the host, and the result of [`of_host`].
struct Listing {
    all: Vec<if_addrs::Interface>,
    ranked: Vec<HostAddress>,
}

fn listing() -> std::io::Result<Arc<Listing>> {
    static CACHE: NetworkCache<Arc<Listing>> = NetworkCache::new();
    CACHE.get(Instant::now(), || {
        let all = if_addrs::get_if_addrs()?;
        let ranked = usable(all.clone());
        Ok(Arc::new(Listing { all, ranked }))
    })
}

/// Returns the addresses at which other machines may reach this host, in order of preference.
pub fn of_host() -> Result<Vec<HostAddress>> {
    let listing = listing().context("failed to list network interfaces: set the address with --advertise ADDR")?;
    Ok(listing.ranked.clone())
}

fn usable(all: Vec<if_addrs::Interface>) -> Vec<HostAddress> {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let unstable = unstable_v6(&read("if_inet6"));
    let address = |interface: if_addrs::Interface| {
        let prefix = match &interface.addr {
            if_addrs::IfAddr::V4(v4) => v4.prefixlen,
            if_addrs::IfAddr::V6(v6) => v6.prefixlen,
        };
        let is_usable = !interface.is_loopback() && !interface.is_link_local() && !unstable.contains(&interface.ip());
        let net = IpNet::new(interface.ip(), prefix).ok().filter(|_| is_usable)?;
        Some(HostAddress {
            net,
            interface: interface.name,
        })
    };
    let defaults = default_interfaces(&read("route"), &read("ipv6_route"));
    rank(all.into_iter().filter_map(address).collect(), &defaults)
}

/// Returns the addresses of an interface, except link-local ones. Empty if it does not exist.
pub fn of_interface(name: &str) -> Vec<IpAddr> {
    let Ok(listing) = listing() else { return Vec::new() };
    let all = listing.all.iter();
    let named = all.filter(|interface| interface.name == name && !interface.is_link_local());
    named.map(|interface| interface.ip()).collect()
}

/// Orders addresses as the kubelet chooses: IPv4 first, and the default route's interface first. Each interface keeps
/// the kernel's order, in which its primary address precedes a floating one.
fn rank(mut all: Vec<HostAddress>, defaults: &[Option<String>; 2]) -> Vec<HostAddress> {
    let has_prefix =
        |address: &HostAddress, prefixes: &[&str]| prefixes.iter().any(|prefix| address.interface.starts_with(prefix));
    let is_default = |address: &HostAddress| defaults.iter().flatten().any(|name| *name == address.interface);
    all.retain(|address| {
        is_default(address)
            || !revoada_mesh::is_for_containers(&address.interface) && !has_prefix(address, &HOST_ONLY_PREFIXES)
    });
    all.sort_by_key(|address| {
        let is_v6 = address.net.addr().is_ipv6();
        let is_own_default = defaults[usize::from(is_v6)].as_ref() == Some(&address.interface);
        (is_v6, !is_own_default, has_prefix(address, &VPN_PREFIXES))
    });
    all
}

/// Returns the interface of the default route with the lowest metric, for IPv4 and IPv6, from the tables in
/// `/proc/net`.
fn default_interfaces(v4: &str, v6: &str) -> [Option<String>; 2] {
    let hex = |text: &str| u32::from_str_radix(text, 16).ok();
    let route = |line: &str| {
        let (interface, flags, metric) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            [interface, "00000000", _, flags, _, _, metric, "00000000", ..] => (interface, flags, metric.parse().ok()?),
            [_, "00", _, _, _, metric, _, _, flags, interface] => (interface, flags, hex(metric)?),
            _ => return None,
        };
        (hex(flags)? & RTF_REJECT == 0).then(|| (metric, interface.to_owned()))
    };
    [v4, v6].map(|table| table.lines().filter_map(route).min().map(|(_, interface)| interface))
}

fn unstable_v6(table: &str) -> Vec<IpAddr> {
    let unstable = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (address, flags) = (
            u128::from_str_radix(fields.first()?, 16).ok()?,
            u32::from_str_radix(fields.get(4)?, 16).ok()?,
        );
        (flags & UNSTABLE_V6 != 0).then(|| Ipv6Addr::from_bits(address).into())
    };
    table.lines().filter_map(unstable).collect()
}

/// Returns a warning for each host network that overlaps the pod or Service CIDRs.
pub fn overlaps(ranges: &[IpNet], host: &[HostAddress]) -> Vec<Finding> {
    let mut found = Vec::new();
    for range in ranges {
        // Other CNI plugins assign addresses from the pod CIDR to their own interfaces.
        let is_of_pods = |address: &HostAddress| {
            address.net.prefix_len() == address.net.max_prefix_len() || address.interface == "weave"
        };
        for address in host.iter().filter(|address| !is_of_pods(address)) {
            if range.contains(&address.net.network()) || address.net.contains(&range.network()) {
                let message = format!(
                    "the cluster CIDR {range} overlaps the host network {} on {}, so addresses in both are unreachable",
                    address.net.trunc(),
                    address.interface
                );
                let remedy = "create the cluster with another --pod-cidr or --service-cidr";
                found.push(Finding::warning("NetworkOverlaps", message, remedy));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(all: &[(&str, &str)]) -> Vec<HostAddress> {
        let address = |(interface, net): &(&str, &str)| HostAddress {
            net: net.parse().unwrap(),
            interface: interface.to_string(),
        };
        all.iter().map(address).collect()
    }

    fn ranked(default: Option<&str>) -> Vec<String> {
        let all = host(&[
            ("tailscale0", "100.64.0.1/32"),
            ("virbr0", "192.168.122.1/24"),
            ("br-3f9a0c1de2b4", "172.18.0.1/16"),
            ("eth1", "10.0.0.5/24"),
            ("br-lan", "fd00::5/64"),
            ("br-lan", "192.168.1.10/24"),
            ("br-lan", "192.168.1.2/32"),
        ]);
        let ranked = rank(all, &[default.map(str::to_owned), None]);
        ranked.iter().map(|address| address.net.addr().to_string()).collect()
    }

    #[test]
    fn primary_address_of_the_default_route_wins_and_a_vpn_comes_last() {
        assert_eq!(
            ranked(Some("br-lan")),
            ["192.168.1.10", "192.168.1.2", "10.0.0.5", "100.64.0.1", "fd00::5"]
        );
        assert_eq!(
            ranked(None),
            ["10.0.0.5", "192.168.1.10", "192.168.1.2", "100.64.0.1", "fd00::5"]
        );
        assert_eq!(ranked(Some("virbr0"))[0], "192.168.122.1");
    }

    #[test]
    fn default_route_is_the_one_with_the_lowest_metric() {
        let v4 = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n\
                  wlan0 00000000 0101A8C0 0003 0 0 600 00000000 0 0 0\n\
                  eth0 00000000 0101A8C0 0003 0 0 100 00000000 0 0 0\n\
                  tun0 00000000 0100080A 0003 0 0 0 00000080 0 0 0\n";
        let zero = "0".repeat(32);
        let v6 = format!("{zero} 00 {zero} 00 {zero} ffffffff 00000001 00000000 00200200 lo\n");
        assert_eq!(default_interfaces(v4, &v6), [Some("eth0".to_owned()), None]);
    }

    #[test]
    fn overlap_is_found_whichever_network_is_larger() {
        let ranges = ["10.244.0.0/16", "10.96.0.0/12"].map(|range| range.parse().unwrap());
        let count = |net| overlaps(&ranges, &host(&[("eth0", net)])).len();
        assert_eq!(["10.100.0.7/24", "10.0.0.7/8", "10.0.0.7/24"].map(count), [1, 2, 0]);
    }
}
