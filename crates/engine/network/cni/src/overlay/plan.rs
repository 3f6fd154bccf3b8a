//! The way to other nodes' pods, decided from what the Nodes say and what the machine has.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use crate::ipam::gateway;
use crate::kernel::{Hop, Machine, TunnelLink};
use crate::names::{self, Mac};
use crate::options::Options;
use crate::settings::Settings;
use crate::wireguard::{EncryptedPeer, Key, Peer, Wanted};

/// What VXLAN puts around a packet (RFC 7348), in bytes: Ethernet, VXLAN, UDP and IP.
const OVERHEAD_IPV4: u32 = 14 + 8 + 8 + 20;
const OVERHEAD_IPV6: u32 = 14 + 8 + 8 + 40;
/// The same for WireGuard: its header and tag, UDP and IPv6. A peer may roam to either IP version.
const OVERHEAD_WIREGUARD: u32 = 32 + 8 + 40;
/// The MTU of a machine of which nothing is known.
const MTU_USUAL: u32 = 1500;
/// The least that every IP stack takes: RFC 791 and RFC 8200.
const MTU_MIN_IPV4: u32 = 576;
const MTU_MIN_IPV6: u32 = 1280;
/// Most problems that are told one by one.
const PROBLEMS_MAX: usize = 8;

/// What a Node says that matters here.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Facts {
    /// The addresses of its pods, one range a family.
    pub ranges: Vec<IpNet>,
    /// Its own addresses, the best first.
    pub addresses: Vec<IpAddr>,
    /// When it was created, in seconds since the Unix epoch.
    pub created_s: Option<i64>,
}

/// How the network of this node should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    /// What its pods get.
    pub settings: Settings,
    /// The addresses of all pods of the cluster.
    pub pods: BTreeSet<IpNet>,
    /// The tunnel, if there is to be one.
    pub tunnel: Option<Tunnel>,
    /// Routes to nodes that are on a network with this one.
    pub direct: BTreeMap<IpNet, Hop>,
    /// WireGuard, if encryption is on.
    pub encrypted: Option<Encrypted>,
    /// What cannot be reached, and why.
    pub problems: Vec<String>,
}

/// The WireGuard peers, and the addresses that must not be seen outside of WireGuard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Encrypted {
    /// The peers by their public keys.
    pub peers: BTreeMap<Key, Wanted>,
    /// Which gateway leads to which pods.
    pub routes: BTreeMap<IpNet, IpAddr>,
    /// Pod addresses, also those that no Node has yet.
    pub protected: BTreeSet<IpNet>,
    /// The exceptions: pods of this node, and of members that have encryption off.
    pub clear: BTreeSet<IpNet>,
}

impl Plan {
    /// Returns whether VXLAN is needed. Its port closes when all members encrypt.
    pub fn needs_vxlan(&self) -> bool {
        let is_used = |tunnel: &Tunnel| self.encrypted.is_none() || !tunnel.routes.is_empty();
        self.tunnel.as_ref().is_some_and(is_used)
    }
}

/// The tunnel, and who is behind it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tunnel {
    /// What kind of tunnel.
    pub link: TunnelLink,
    /// The hardware address of this end.
    pub mac: Mac,
    /// Bytes in a packet.
    pub mtu: u32,
    /// The other ends, by their hardware address: which machine each is on.
    pub machines: BTreeMap<Mac, IpAddr>,
    /// The gateways of other nodes: the hardware address of the end that each is behind.
    pub gateways: BTreeMap<IpAddr, Mac>,
    /// Which gateway leads to which pods.
    pub routes: BTreeMap<IpNet, IpAddr>,
}

/// Plans the network of the node `options.node`. Nothing as long as that has no addresses for pods. `peers` count only
/// with encryption.
pub(crate) fn plan(
    options: &Options,
    nodes: &BTreeMap<String, Facts>,
    peers: &BTreeMap<String, Peer>,
    machine: &Machine,
) -> Option<Plan> {
    let own = nodes.get(&options.node).filter(|own| !own.ranges.is_empty())?;
    let over_ipv6 = over_ipv6(nodes);
    let mtu = mtu(options, own, machine, over_ipv6);
    let mut planner = Planner {
        options,
        own,
        machine,
        machines: nodes.values().flat_map(|node| &node.addresses).copied().collect(),
        claimed: BTreeSet::new(),
        plan: Plan {
            settings: Settings {
                bridge: options.bridge.clone(),
                bridge_mac: names::bridge_mac(&options.node),
                ranges: own.ranges.clone(),
                mtu,
            },
            pods: own.ranges.iter().copied().collect(),
            tunnel: options.tunnel.as_ref().map(|tunnel| Tunnel {
                link: TunnelLink {
                    vni: tunnel.vni,
                    port: tunnel.port,
                    over_ipv6,
                    source: own.addresses.iter().find_map(|address| match address {
                        IpAddr::V6(v6) if over_ipv6 && machine.with_address(*address).is_some() => Some(*v6),
                        _ => None,
                    }),
                },
                mac: names::tunnel_mac(&options.node),
                mtu,
                machines: BTreeMap::new(),
                gateways: BTreeMap::new(),
                routes: BTreeMap::new(),
            }),
            direct: BTreeMap::new(),
            encrypted: options.encryption.as_ref().map(|_| Encrypted {
                clear: own.ranges.iter().copied().collect(),
                ..Encrypted::default()
            }),
            problems: Vec::new(),
        },
    };
    let mut problems = Vec::new();
    let mut others: Vec<_> = nodes.iter().filter(|(name, _)| **name != options.node).collect();
    // A kubelet can choose the pod CIDR of a Node that it creates. It must not take that of an older one.
    others.sort_by_key(|(_, node)| node.created_s);
    let mut unencrypted = BTreeSet::new();
    for (name, node) in others {
        let peer = match options.encryption {
            Some(_) => peers.get(name),
            None => Some(&Peer::Clear),
        };
        if options.encryption.is_some() && peer == Some(&Peer::Clear) {
            unencrypted.insert(name.as_str());
        }
        for range in &node.ranges {
            if let Err(why) = planner.lead_to(name, node, peer, *range) {
                problems.push(format!("pods of node {name} ({range}) cannot be reached: {why}"));
            }
        }
    }
    let untold = problems.len().saturating_sub(PROBLEMS_MAX);
    problems.truncate(PROBLEMS_MAX);
    if untold > 0 {
        problems.push(format!("and {untold} more"));
    }
    if !unencrypted.is_empty() {
        let names = listed(&unencrypted);
        problems.push(format!(
            "pod traffic to {names} is not encrypted: give all members `--pod-encryption on`"
        ));
    }
    planner.plan.problems = problems;
    planner.protect();
    Some(planner.plan)
}

/// Lists the first few names.
pub(crate) fn listed(names: &BTreeSet<&str>) -> String {
    let first: Vec<&str> = names.iter().copied().take(PROBLEMS_MAX).collect();
    match names.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Tunnels can only end where there are sockets of the same family. So all nodes choose the same: IPv6 if every node has
/// such an address and some have no other.
fn over_ipv6(nodes: &BTreeMap<String, Facts>) -> bool {
    let mut some = nodes.values().filter(|node| !node.addresses.is_empty()).peekable();
    let any = some.peek().is_some();
    let (mut all_v4, mut all_v6) = (true, true);
    for node in some {
        all_v4 &= node.addresses.iter().any(IpAddr::is_ipv4);
        all_v6 &= node.addresses.iter().any(IpAddr::is_ipv6);
    }
    any && all_v6 && !all_v4
}

/// Bytes in a packet of a pod: what the interface with the node's address takes, less what a tunnel needs.
fn mtu(options: &Options, own: &Facts, machine: &Machine, over_ipv6: bool) -> u32 {
    if let Some(mtu) = options.mtu {
        return mtu;
    }
    let mut own_addresses = own.addresses.iter().filter(|address| address.is_ipv6() == over_ipv6);
    let uplink = own_addresses.find_map(|address| machine.with_address(*address));
    let least = || machine.interfaces.iter().map(|interface| interface.mtu).min();
    let carried = uplink
        .map(|interface| interface.mtu)
        .or_else(least)
        .unwrap_or(MTU_USUAL);
    let overhead = match (&options.tunnel, over_ipv6) {
        _ if options.encryption.is_some() => OVERHEAD_WIREGUARD,
        (None, _) => 0,
        (_, true) => OVERHEAD_IPV6,
        (_, false) => OVERHEAD_IPV4,
    };
    let has_ipv6 = own.ranges.iter().any(|range| matches!(range, IpNet::V6(_)));
    let floor = if has_ipv6 { MTU_MIN_IPV6 } else { MTU_MIN_IPV4 };
    carried.saturating_sub(overhead).max(floor)
}

struct Planner<'a> {
    options: &'a Options,
    own: &'a Facts,
    machine: &'a Machine,
    /// The addresses of all nodes.
    machines: BTreeSet<IpAddr>,
    /// The pod CIDRs of the nodes so far, whether or not they can be reached.
    claimed: BTreeSet<IpNet>,
    plan: Plan,
}

impl Planner<'_> {
    /// Plans the way to the pods of another node, or says why there is none. Without `peer` the Node is no member's.
    fn lead_to(&mut self, name: &str, node: &Facts, peer: Option<&Peer>, range: IpNet) -> Result<(), String> {
        let overlaps = |other: &&IpNet| other.contains(&range) || range.contains(*other);
        if self.own.ranges.iter().any(|own| overlaps(&own)) {
            return Err("this node's pods have the same addresses".to_owned());
        }
        if let Some(other) = self.claimed.iter().find(overlaps) {
            return Err(format!("another node has {other}"));
        }
        self.claimed.insert(range);
        match peer {
            Some(Peer::Encrypted(peer)) => self.encrypt_to(name, node, peer, range)?,
            Some(Peer::Clear) => self.route_to(name, node, range)?,
            Some(Peer::Unknown) => return Err("it is not known yet whether that member encrypts".to_owned()),
            None => return Ok(()),
        }
        self.plan.pods.insert(range);
        Ok(())
    }

    /// Plans the way through WireGuard. The node's addresses are only hints here.
    fn encrypt_to(&mut self, name: &str, node: &Facts, peer: &EncryptedPeer, range: IpNet) -> Result<(), String> {
        let (Some(encryption), Some(encrypted)) = (&self.options.encryption, &mut self.plan.encrypted) else {
            return Err("encryption is off".to_owned());
        };
        let cluster = &self.options.pod_ranges;
        if !cluster.is_empty() && !cluster.iter().any(|cluster| cluster.contains(&range)) {
            return Err("they are outside of the cluster's --pod-cidr".to_owned());
        }
        let mut local = self
            .machine
            .interfaces
            .iter()
            .flat_map(|interface| &interface.addresses);
        if let Some(own) = local.find(|own| range.contains(&own.addr())) {
            return Err(format!("{}, an address of this machine, is among them", own.addr()));
        }
        let via = gateway(range).ok_or("there are too few for a gateway")?;
        let mut endpoints = Vec::new();
        for address in node.addresses.iter().chain(&peer.address) {
            let endpoint = SocketAddr::new(*address, encryption.port);
            let is_own = address.is_loopback() || self.machine.with_address(*address).is_some();
            if !is_own && !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
        }
        let wanted = encrypted.peers.entry(peer.public_key).or_insert_with(|| Wanted {
            name: name.to_owned(),
            ranges: BTreeSet::new(),
            endpoints,
            boot_id: peer.boot_id.clone(),
            is_alive: peer.is_alive,
        });
        if wanted.name != name {
            return Err(format!("it has the WireGuard key of {}", wanted.name));
        }
        wanted.ranges.insert(range);
        encrypted.routes.insert(range, via);
        Ok(())
    }

    /// Lists the protected addresses, once all nodes are planned.
    fn protect(&mut self) {
        let Some(encrypted) = &mut self.plan.encrypted else {
            return;
        };
        // A range that overlaps a network of the host cannot be blocked without cutting the host off.
        let local = || {
            self.machine
                .interfaces
                .iter()
                .flat_map(|interface| &interface.addresses)
        };
        let is_apart = |range: &&IpNet| !local().any(|net| net.contains(*range) || range.contains(net));
        encrypted
            .protected
            .extend(self.options.pod_ranges.iter().filter(is_apart));
        encrypted.protected.extend(encrypted.routes.keys());
        // An endpoint among them would lead WireGuard's own packets into the tunnel.
        for peer in encrypted.peers.values_mut() {
            let is_inside = |endpoint: &SocketAddr| encrypted.routes.keys().any(|range| range.contains(&endpoint.ip()));
            peer.endpoints.retain(|endpoint| !is_inside(endpoint));
        }
    }

    /// Plans a direct route, or the way through VXLAN.
    fn route_to(&mut self, name: &str, node: &Facts, range: IpNet) -> Result<(), String> {
        // Such a route would lead the tunnel's own packets into the tunnel.
        if let Some(machine) = self.machines.iter().find(|machine| range.contains(*machine)) {
            return Err(format!("{machine}, the address of a node, is among them"));
        }
        if node.addresses.is_empty() {
            return Err("the node has no address".to_owned());
        }
        if let Some(own) = node
            .addresses
            .iter()
            .find(|address| self.machine.with_address(**address).is_some())
        {
            return Err(format!("the node has the address {own} of this machine"));
        }
        let via = gateway(range).ok_or("there are too few for a gateway")?;
        if let Some(hop) = self.direct(node, range) {
            self.plan.direct.insert(range, hop);
        } else {
            let Some(tunnel) = &mut self.plan.tunnel else {
                return Err("the node is on no network with this one, and tunnels are off".to_owned());
            };
            let over_ipv6 = tunnel.link.over_ipv6;
            let machine = node.addresses.iter().find(|address| address.is_ipv6() == over_ipv6);
            let family = if over_ipv6 { "IPv6" } else { "IPv4" };
            let machine = machine.ok_or_else(|| format!("the node has no {family} address for the tunnel"))?;
            let mac = names::tunnel_mac(name);
            tunnel.machines.insert(mac, *machine);
            tunnel.gateways.insert(via, mac);
            tunnel.routes.insert(range, via);
        }
        if let Some(encrypted) = &mut self.plan.encrypted {
            encrypted.clear.insert(range);
        }
        Ok(())
    }

    /// A plain route to the range, if the node is on a network with this one.
    fn direct(&self, node: &Facts, range: IpNet) -> Option<Hop> {
        if !self.options.direct_routes {
            return None;
        }
        let same_family = |address: &&IpAddr| address.is_ipv4() == range.addr().is_ipv4();
        let mut addresses = node.addresses.iter().filter(same_family);
        addresses.find_map(|address| {
            let interface = self.machine.neighbour_of(*address)?;
            Some(Hop {
                via: *address,
                index: interface.index,
            })
        })
    }
}

/// What to do so that what is becomes what should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Changes<K, V> {
    /// Entries that are missing or different.
    pub set: Vec<(K, V)>,
    /// Entries that nobody wants any more.
    pub gone: Vec<(K, V)>,
}

/// Compares what is with what should be.
pub(crate) fn changes<K: Ord + Copy, V: PartialEq + Copy>(
    is: &BTreeMap<K, V>,
    should: &BTreeMap<K, V>,
) -> Changes<K, V> {
    let differs = |(key, value): &(&K, &V)| is.get(*key) != Some(*value);
    let unwanted = |(key, _): &(&K, &V)| !should.contains_key(*key);
    let copied = |(key, value): (&K, &V)| (*key, *value);
    Changes {
        set: should.iter().filter(differs).map(copied).collect(),
        gone: is.iter().filter(unwanted).map(copied).collect(),
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
