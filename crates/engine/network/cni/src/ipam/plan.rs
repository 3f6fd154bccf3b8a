//! Allocation of pod IPs from the node's pod CIDRs: a pod's earlier IPs, or else round-robin. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Offset of the first allocatable IP. Offset 0 is the network address and offset 1 the gateway.
const FIRST: u128 = 2;

/// IPs that only one pod may get, each with that pod's UID. No pod may get an IP without one.
pub type AddressClaims = BTreeMap<IpAddr, Option<String>>;

/// The IPs allocated to one attachment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    /// Sandbox ID.
    pub id: String,
    /// Name of the interface in the pod.
    pub interface: String,
    /// Path of the sandbox's network namespace.
    pub netns: PathBuf,
    /// One IP from each of the node's pod CIDRs, in their order.
    pub addresses: Vec<IpAddr>,
    /// True if the pod has host ports.
    pub ports: bool,
}

/// The attachment that requests a lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseRequest<'a> {
    /// Sandbox ID.
    pub id: &'a str,
    /// Name of the interface in the pod.
    pub interface: &'a str,
    /// Path of the sandbox's network namespace.
    pub netns: &'a Path,
    /// True if the pod will have host ports.
    pub ports: bool,
    /// The pod's UID, or an empty string.
    pub uid: &'a str,
}

/// All leases of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Leases {
    /// Leases by the name of the pod's host veth.
    pub held: BTreeMap<String, Lease>,
    /// The most recently allocated IP of each range. Allocation continues after it, so a released IP stays unused for
    /// as long as possible: peers may still have it cached.
    pub last: BTreeMap<IpNet, IpAddr>,
    /// The IPs that endpoints and NetworkPolicies may refer to.
    #[serde(default)]
    pub claims: AddressClaims,
}

/// A range has no free IP, or is too small to have any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RangeExhausted {
    /// The exhausted range.
    pub range: IpNet,
    /// Number of allocatable IPs in the range.
    pub count: u128,
}

impl Leases {
    /// Allocates one IP from each range to the attachment `key`, which keeps the IPs that it already holds.
    /// Otherwise it gets those that its pod claims, if they are free, and never one that has another claim.
    pub(crate) fn take(
        &mut self,
        key: &str,
        ranges: &[IpNet],
        holder: LeaseRequest<'_>,
    ) -> Result<Lease, RangeExhausted> {
        let before = self.held.remove(key);
        let mut taken: BTreeSet<IpAddr> = self
            .held
            .values()
            .flat_map(|lease| lease.addresses.iter().copied())
            .collect();
        let is_own = |(address, uid): &(&IpAddr, &Option<String>)| {
            uid.as_deref() == Some(holder.uid) && !taken.contains(*address)
        };
        let own = Vec::from_iter(self.claims.iter().filter(is_own).map(|(address, _)| *address));
        taken.extend(self.claims.keys());
        let mut addresses = Vec::with_capacity(ranges.len());
        for range in ranges {
            let kept = before
                .iter()
                .flat_map(|lease| &lease.addresses)
                .chain(&own)
                .find(|address| is_allocatable(*range, **address));
            // After a reboot, the highest claim stands in for the last allocation.
            let highest = || self.claims.keys().rfind(|address| range.contains(*address));
            let address = match kept {
                Some(address) => *address,
                None => next(*range, self.last.get(range).or_else(highest).copied(), &taken)?,
            };
            addresses.push(address);
        }
        for (range, address) in ranges.iter().zip(&addresses) {
            if !own.contains(address) {
                self.last.insert(*range, *address);
            }
        }
        self.last.retain(|range, _| ranges.contains(range));
        let lease = Lease {
            id: holder.id.to_owned(),
            interface: holder.interface.to_owned(),
            netns: holder.netns.to_owned(),
            addresses,
            ports: holder.ports,
        };
        self.held.insert(key.to_owned(), lease.clone());
        Ok(lease)
    }

    /// Releases the lease of the attachment `key`.
    pub(crate) fn release(&mut self, key: &str) -> Option<Lease> {
        self.held.remove(key)
    }
}

fn is_allocatable(range: IpNet, address: IpAddr) -> bool {
    let (base, end) = usable(range);
    range.contains(&address) && (FIRST..=end).contains(&(number(address) - base))
}

/// Returns the first free IP after `last`, wrapping around.
fn next(range: IpNet, last: Option<IpAddr>, taken: &BTreeSet<IpAddr>) -> Result<IpAddr, RangeExhausted> {
    let (base, end) = usable(range);
    let count = end.saturating_sub(FIRST - 1);
    let mut offset = last.map_or(FIRST, |last| number(last).wrapping_sub(base).saturating_add(1));
    // Among `taken.len() + 1` candidates, at least one is free.
    for _ in 0..=count.min(taken.len() as u128) {
        if !(FIRST..=end).contains(&offset) {
            offset = FIRST;
        }
        let address = address(range, base + offset.min(end));
        if count > 0 && !taken.contains(&address) {
            return Ok(address);
        }
        offset = offset.wrapping_add(1);
    }
    Err(RangeExhausted { range, count })
}

/// Returns the network address as a number, and the offset of the last allocatable IP. The IPv4 broadcast address is
/// excluded.
fn usable(range: IpNet) -> (u128, u128) {
    let bits = u32::from(range.max_prefix_len() - range.prefix_len());
    let size_less_one = match 1_u128.checked_shl(bits) {
        Some(size) => size - 1,
        None => u128::MAX,
    };
    let broadcast = u128::from(matches!(range, IpNet::V4(_)));
    (number(range.network()), size_less_one.saturating_sub(broadcast))
}

/// Returns the gateway IP, the first after the network address. `None` if the range is too small.
pub(crate) fn gateway(range: IpNet) -> Option<IpAddr> {
    let (base, end) = usable(range);
    (end >= 1).then(|| address(range, base + 1))
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => u128::from(address),
    }
}

fn address(range: IpNet, number: u128) -> IpAddr {
    match range {
        // The number is inside an IPv4 range, so it fits 32 bits.
        IpNet::V4(_) => IpAddr::V4(Ipv4Addr::from(number as u32)),
        IpNet::V6(_) => IpAddr::V6(Ipv6Addr::from(number)),
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
