//! Desired state of the overlay (routes, VXLAN FDB, WireGuard peers, MTU), computed from the Nodes and the host's
//! interfaces. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use foundation::ordered::Order;
use ipnet::IpNet;

use crate::ipam::gateway;
use crate::kernel::{HostInterfaces, NextHop, VxlanLink};
use crate::names::{self, Mac};
use crate::options::Options;
use crate::settings::Settings;
use crate::wireguard::{DesiredPeer, EncryptedPeer, Key, Peer};

/// VXLAN encapsulation overhead (RFC 7348), in bytes: Ethernet, VXLAN, UDP and IP headers.
const OVERHEAD_IPV4: u32 = 14 + 8 + 8 + 20;
const OVERHEAD_IPV6: u32 = 14 + 8 + 8 + 40;
/// WireGuard overhead, in bytes: its header and tag, UDP and IPv6. A peer may roam to either IP family.
const OVERHEAD_WIREGUARD: u32 = 32 + 8 + 40;
/// MTU assumed for a host without any usable interface.
const MTU_USUAL: u32 = 1500;
/// Minimum MTU that every IP stack supports: RFC 791 and RFC 8200.
const MTU_MIN_IPV4: u32 = 576;
const MTU_MIN_IPV6: u32 = 1280;
/// Maximum number of problems that are reported individually.
const PROBLEMS_MAX: usize = 8;

/// The fields of a Node that the overlay uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct NodeInfo {
    /// Pod CIDRs, one per IP family.
    pub ranges: Vec<IpNet>,
    /// Node addresses, in order of preference.
    pub addresses: Vec<IpAddr>,
    /// Creation time, in seconds since the Unix epoch.
    pub created_s: Option<i64>,
    /// False for a new Node, which can get its pod CIDR before its first status.
    pub has_reported: bool,
}

impl NodeInfo {
    /// Returns the preferred node address in the IP family of `range`.
    fn address_for(&self, range: IpNet) -> Option<IpAddr> {
        let same_family = |address: &IpAddr| address.is_ipv4() == range.addr().is_ipv4();
        self.addresses.iter().copied().find(same_family)
    }
}

/// Desired state of this node's pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Settings for attaching local pods.
    pub settings: Settings,
    /// Pod CIDRs of this node and all reachable nodes.
    pub pods: BTreeSet<IpNet>,
    /// VXLAN overlay, if enabled.
    pub tunnel: Option<VxlanPlan>,
    /// Direct routes to nodes on a shared subnet.
    pub direct: BTreeMap<IpNet, NextHop>,
    /// WireGuard, if encryption is on.
    pub encrypted: Option<WireGuardPlan>,
    /// Unreachable pod CIDRs, each with the reason.
    pub problems: Vec<String>,
}

/// The WireGuard peers, and the addresses that must not appear outside WireGuard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct WireGuardPlan {
    /// Peers by public key.
    pub peers: BTreeMap<Key, DesiredPeer>,
    /// Gateway for each remote pod CIDR.
    pub routes: BTreeMap<IpNet, IpAddr>,
    /// Pod CIDRs to protect, including those not yet assigned to a Node.
    pub protected: BTreeSet<IpNet>,
    /// Exceptions: the pod CIDRs of this node and of members that have encryption off.
    pub clear: BTreeSet<IpNet>,
    /// Pod CIDRs that have no route until their member's key is known, as after a reboot while that member is down.
    pub blocked: BTreeSet<IpNet>,
}

impl Plan {
    /// Returns whether VXLAN is needed. Its port closes when all members encrypt.
    pub(crate) fn needs_vxlan(&self) -> bool {
        let is_used = |tunnel: &VxlanPlan| self.encrypted.is_none() || !tunnel.routes.is_empty();
        self.tunnel.as_ref().is_some_and(is_used)
    }
}

/// Desired state of the VXLAN interface and its remote endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VxlanPlan {
    /// Immutable interface parameters.
    pub link: VxlanLink,
    /// MAC address of the local VXLAN interface.
    pub mac: Mac,
    /// MTU, in bytes.
    pub mtu: u32,
    /// FDB: the underlay IP for each remote VXLAN MAC address.
    pub machines: BTreeMap<Mac, IpAddr>,
    /// Neighbour entries: the remote VXLAN MAC address for each remote gateway.
    pub gateways: BTreeMap<IpAddr, Mac>,
    /// Gateway for each remote pod CIDR.
    pub routes: BTreeMap<IpNet, IpAddr>,
    /// This node's addresses that other nodes restore as a source, one per IP family. Empty with encryption.
    pub own_addresses: Vec<IpAddr>,
    /// The node address to restore for each remote gateway. Empty with encryption.
    pub node_addresses: BTreeMap<IpAddr, IpAddr>,
}

/// Returns the node's address if the kernel could send from another one, which other nodes would not accept. It prefers
/// a temporary IPv6 address, and the first IPv4 address of a subnet.
fn underlay_source(own: &NodeInfo, machine: &HostInterfaces, over_ipv6: bool) -> Option<IpAddr> {
    let assigned = || machine.interfaces.iter().flat_map(|interface| &interface.addresses);
    let is_local = |address: &IpAddr| address.is_ipv6() == over_ipv6 && machine.with_address(*address).is_some();
    let address = own.addresses.iter().copied().find(is_local)?;
    let first = assigned().find(|subnet| subnet.contains(&address))?;
    (over_ipv6 || first.addr() != address).then_some(address)
}

/// Plans the network of the node `options.node`. Returns `None` while that node has no pod CIDR. `peers` is used only
/// with encryption.
pub(crate) fn plan(
    options: &Options,
    nodes: &BTreeMap<String, NodeInfo>,
    peers: &BTreeMap<String, Peer>,
    machine: &HostInterfaces,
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
            tunnel: options.tunnel.as_ref().map(|tunnel| VxlanPlan {
                link: VxlanLink {
                    vni: tunnel.vni,
                    port: tunnel.port,
                    over_ipv6,
                    source: underlay_source(own, machine, over_ipv6),
                },
                mac: names::tunnel_mac(&options.node),
                mtu,
                machines: BTreeMap::new(),
                gateways: BTreeMap::new(),
                routes: BTreeMap::new(),
                own_addresses: match options.encryption {
                    Some(_) => Vec::new(),
                    None => own.ranges.iter().filter_map(|range| own.address_for(*range)).collect(),
                },
                node_addresses: BTreeMap::new(),
            }),
            direct: BTreeMap::new(),
            encrypted: options.encryption.as_ref().map(|_| WireGuardPlan {
                clear: own.ranges.iter().copied().collect(),
                ..WireGuardPlan::default()
            }),
            problems: Vec::new(),
        },
    };
    let mut problems = Vec::new();
    let mut others: Vec<_> = nodes.iter().filter(|(name, _)| **name != options.node).collect();
    // A kubelet can choose the pod CIDR of a Node that it creates. It must not take over the CIDR of an older Node.
    others.order_by_key(|(_, node)| node.created_s);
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
            if let Err(why) = planner.plan_route(name, node, peer, *range) {
                problems.push(format!("pod CIDR {range} of node {name} is unreachable: {why}"));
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
            "pod traffic to {names} is not encrypted: run `engenho config set pod-encryption on`"
        ));
    }
    planner.plan.problems = problems;
    planner.protect();
    Some(planner.plan)
}

/// Returns the cluster's pod CIDRs that can be blocked. One that overlaps a network of the host would cut the host off.
pub(crate) fn blockable(options: &Options, machine: &HostInterfaces) -> BTreeSet<IpNet> {
    let local = || machine.interfaces.iter().flat_map(|interface| &interface.addresses);
    let is_apart = |range: &&IpNet| !local().any(|net| net.contains(*range) || range.contains(net));
    options.pod_ranges.iter().filter(is_apart).copied().collect()
}

/// Formats the first few names and a count of the rest.
pub(crate) fn listed(names: &BTreeSet<&str>) -> String {
    let first: Vec<&str> = names.iter().copied().take(PROBLEMS_MAX).collect();
    match names.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Returns whether the VXLAN underlay is IPv6. Both ends need sockets of the same family, so all nodes apply one rule:
/// IPv6 if every node has an IPv6 address and some have no IPv4 address.
fn over_ipv6(nodes: &BTreeMap<String, NodeInfo>) -> bool {
    let mut some = nodes.values().filter(|node| !node.addresses.is_empty()).peekable();
    let any = some.peek().is_some();
    let (mut all_v4, mut all_v6) = (true, true);
    for node in some {
        all_v4 &= node.addresses.iter().any(IpAddr::is_ipv4);
        all_v6 &= node.addresses.iter().any(IpAddr::is_ipv6);
    }
    any && all_v6 && !all_v4
}

/// Returns the pod MTU: the MTU of the interface with the node's address, minus the encapsulation overhead.
///
/// With encryption, that also caps a configured MTU. It may have been chosen for VXLAN's smaller overhead, and every
/// full WireGuard packet would then need two fragments, which many networks drop.
fn mtu(options: &Options, own: &NodeInfo, machine: &HostInterfaces, over_ipv6: bool) -> u32 {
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
    let fitting = carried.saturating_sub(overhead).max(floor);
    match options.mtu {
        // Without an uplink, `fitting` is a guess.
        Some(mtu) if options.encryption.is_some() && uplink.is_some() => mtu.min(fitting),
        Some(mtu) => mtu,
        None => fitting,
    }
}

struct Planner<'a> {
    options: &'a Options,
    own: &'a NodeInfo,
    machine: &'a HostInterfaces,
    /// The addresses of all nodes.
    machines: BTreeSet<IpAddr>,
    /// Pod CIDRs of the nodes planned so far, reachable or not.
    claimed: BTreeSet<IpNet>,
    plan: Plan,
}

impl Planner<'_> {
    /// Plans the route to a pod CIDR of another node, or returns why there is none. `peer` is `None` if the Node
    /// belongs to no member.
    fn plan_route(&mut self, name: &str, node: &NodeInfo, peer: Option<&Peer>, range: IpNet) -> Result<(), String> {
        let overlaps = |other: &&IpNet| other.contains(&range) || range.contains(*other);
        if self.own.ranges.iter().any(|own| overlaps(&own)) {
            return Err("it overlaps this node's pod CIDR".to_owned());
        }
        if let Some(other) = self.claimed.iter().find(overlaps) {
            return Err(format!("it overlaps another node's pod CIDR {other}"));
        }
        self.claimed.insert(range);
        match peer {
            Some(Peer::Encrypted(peer)) => self.encrypt_to(name, node, peer, range)?,
            Some(Peer::Clear) if node.addresses.is_empty() && !node.has_reported => return Ok(()),
            Some(Peer::Clear) => self.route_to(name, node, range)?,
            Some(Peer::Unknown) => {
                self.block(range);
                return Err("the member's WireGuard key is not known yet".to_owned());
            }
            None => return Ok(()),
        }
        self.plan.pods.insert(range);
        Ok(())
    }

    /// Records a pod CIDR as blocked, unless it could hold other addresses than those of pods.
    fn block(&mut self, range: IpNet) {
        let cluster = &self.options.pod_ranges;
        let is_inside = cluster.is_empty() || cluster.iter().any(|cluster| cluster.contains(&range));
        let has_machine = self.machines.iter().any(|machine| range.contains(machine));
        if let Some(encrypted) = self.plan.encrypted.as_mut().filter(|_| is_inside && !has_machine) {
            encrypted.blocked.insert(range);
        }
    }

    /// Plans a route through WireGuard. The node's addresses are only endpoint hints here.
    fn encrypt_to(&mut self, name: &str, node: &NodeInfo, peer: &EncryptedPeer, range: IpNet) -> Result<(), String> {
        let (Some(encryption), Some(encrypted)) = (&self.options.encryption, &mut self.plan.encrypted) else {
            return Err("encryption is off".to_owned());
        };
        let cluster = &self.options.pod_ranges;
        if !cluster.is_empty() && !cluster.iter().any(|cluster| cluster.contains(&range)) {
            return Err("it is outside the cluster's --pod-cidr".to_owned());
        }
        let mut local = self
            .machine
            .interfaces
            .iter()
            .flat_map(|interface| &interface.addresses);
        if let Some(own) = local.find(|own| range.contains(&own.addr())) {
            return Err(format!("it contains this host's address {}", own.addr()));
        }
        let via = gateway(range).ok_or("it is too small for a gateway address")?;
        let mut endpoints = Vec::new();
        for address in node.addresses.iter().chain(&peer.address) {
            let endpoint = SocketAddr::new(*address, encryption.port);
            let is_own = address.is_loopback() || self.machine.with_address(*address).is_some();
            if !is_own && !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
        }
        let wanted = encrypted.peers.entry(peer.public_key).or_insert_with(|| DesiredPeer {
            name: name.to_owned(),
            ranges: BTreeSet::new(),
            endpoints,
            boot_id: peer.boot_id.clone(),
            is_alive: peer.is_alive,
            tunnel: None,
        });
        if wanted.name != name {
            return Err(format!("the node has the WireGuard key of {}", wanted.name));
        }
        wanted.ranges.insert(range);
        encrypted.routes.insert(range, via);
        Ok(())
    }

    /// Computes the protected CIDRs, after all nodes are planned.
    fn protect(&mut self) {
        let Some(encrypted) = &mut self.plan.encrypted else {
            return;
        };
        encrypted.protected = blockable(self.options, self.machine);
        encrypted.protected.extend(encrypted.routes.keys());
        // An endpoint inside a routed CIDR would send WireGuard's own packets into the tunnel.
        for peer in encrypted.peers.values_mut() {
            let is_inside = |endpoint: &SocketAddr| encrypted.routes.keys().any(|range| range.contains(&endpoint.ip()));
            peer.endpoints.retain(|endpoint| !is_inside(endpoint));
        }
    }

    /// Plans a direct route, or a route through VXLAN.
    fn route_to(&mut self, name: &str, node: &NodeInfo, range: IpNet) -> Result<(), String> {
        // Such a route would send the overlay's own packets into the overlay.
        if let Some(machine) = self.machines.iter().find(|machine| range.contains(*machine)) {
            return Err(format!("it contains the node address {machine}"));
        }
        if node.addresses.is_empty() {
            return Err("the node has no address".to_owned());
        }
        if let Some(own) = node
            .addresses
            .iter()
            .find(|address| self.machine.with_address(**address).is_some())
        {
            return Err(format!("the node has this host's address {own}"));
        }
        let via = gateway(range).ok_or("it is too small for a gateway address")?;
        if let Some(hop) = self.direct(node, range) {
            self.plan.direct.insert(range, hop);
        } else {
            let Some(tunnel) = &mut self.plan.tunnel else {
                return Err("the node shares no subnet with this one, and the VXLAN overlay is disabled".to_owned());
            };
            let over_ipv6 = tunnel.link.over_ipv6;
            let machine = node.addresses.iter().find(|address| address.is_ipv6() == over_ipv6);
            let family = if over_ipv6 { "IPv6" } else { "IPv4" };
            let machine = machine.ok_or_else(|| format!("the node has no {family} address for the VXLAN overlay"))?;
            let mac = names::tunnel_mac(name);
            tunnel.machines.insert(mac, *machine);
            tunnel.gateways.insert(via, mac);
            tunnel.routes.insert(range, via);
            if self.options.encryption.is_none()
                && let Some(address) = node.address_for(range)
            {
                tunnel.node_addresses.insert(via, address);
            }
        }
        if let Some(encrypted) = &mut self.plan.encrypted {
            encrypted.clear.insert(range);
        }
        Ok(())
    }

    /// Returns a direct next hop for `range`, if the node is on a directly connected subnet.
    fn direct(&self, node: &NodeInfo, range: IpNet) -> Option<NextHop> {
        if !self.options.direct_routes {
            return None;
        }
        let same_family = |address: &&IpAddr| address.is_ipv4() == range.addr().is_ipv4();
        let mut addresses = node.addresses.iter().filter(same_family);
        addresses.find_map(|address| {
            let interface = self.machine.neighbour_of(*address)?;
            Some(NextHop {
                via: *address,
                index: interface.index,
            })
        })
    }
}

/// The difference between the current and the desired entries of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Diff<K, V> {
    /// Entries that are missing or different.
    pub set: Vec<(K, V)>,
    /// Entries that are no longer desired.
    pub gone: Vec<(K, V)>,
}

/// Compares the current entries (`is`) with the desired ones (`should`).
pub(crate) fn changes<K: Ord + Copy, V: PartialEq + Copy>(is: &BTreeMap<K, V>, should: &BTreeMap<K, V>) -> Diff<K, V> {
    let differs = |(key, value): &(&K, &V)| is.get(*key) != Some(*value);
    let unwanted = |(key, _): &(&K, &V)| !should.contains_key(*key);
    let copied = |(key, value): (&K, &V)| (*key, *value);
    Diff {
        set: should.iter().filter(differs).map(copied).collect(),
        gone: is.iter().filter(unwanted).map(copied).collect(),
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
