//! Range allocator for the pod CIDRs of Nodes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

/// Prefix length of a Node's IPv4 pod CIDR, which has room for 254 Pods.
const NODE_BITS_V4: u8 = 24;
/// Prefix length of a Node's IPv6 pod CIDR.
const NODE_BITS_V6: u8 = 64;
/// A cluster CIDR smaller than one default block is split into 2^`SMALL_BITS` blocks.
const SMALL_BITS: u8 = 3;

/// A cluster CIDR, divided into one block per Node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CidrSet {
    first: u128,
    blocks: u128,
    /// Prefix length of a block, and the address width in bits.
    bits: u8,
    width: u8,
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u32::from(v4).into(),
        IpAddr::V6(v6) => v6.into(),
    }
}

impl CidrSet {
    /// Divides a cluster CIDR such as `10.244.0.0/16`.
    pub(crate) fn new(network: IpNet) -> Self {
        let (usual, width) = match network {
            IpNet::V4(_) => (NODE_BITS_V4, 32),
            IpNet::V6(_) => (NODE_BITS_V6, 128),
        };
        let bits = if network.prefix_len() <= usual {
            usual
        } else {
            (network.prefix_len() + SMALL_BITS).min(width)
        };
        Self {
            first: number(network.network()),
            blocks: 1 << (bits - network.prefix_len()),
            bits,
            width,
        }
    }

    fn block_size(&self) -> u128 {
        1 << (self.width - self.bits)
    }

    fn block(&self, index: u128) -> String {
        let first = self.first + index * self.block_size();
        let address: IpAddr = match u32::try_from(first) {
            Ok(first) if self.width == 32 => Ipv4Addr::from(first).into(),
            _ => Ipv6Addr::from(first).into(),
        };
        format!("{address}/{}", self.bits)
    }

    /// Returns the indexes of the first and last block that overlap `network`.
    fn touched(&self, network: &IpNet) -> Option<(u128, u128)> {
        if network.max_prefix_len() != self.width {
            return None;
        }
        let end = self.first + (self.blocks - 1) * self.block_size() + (self.block_size() - 1);
        let (first, last) = (number(network.network()), number(network.broadcast()));
        if last < self.first || first > end {
            return None;
        }
        let index = |at: u128| (at.clamp(self.first, end) - self.first) / self.block_size();
        Some((index(first), index(last)))
    }
}

/// The allocated blocks of one cluster CIDR, as disjoint inclusive spans of indexes.
struct Allocated<'r> {
    range: &'r CidrSet,
    spans: BTreeMap<u128, u128>,
}

impl<'r> Allocated<'r> {
    fn new(range: &'r CidrSet, networks: &[IpNet]) -> Self {
        let mut touched: Vec<(u128, u128)> = networks.iter().filter_map(|network| range.touched(network)).collect();
        touched.sort_unstable();
        let mut spans: BTreeMap<u128, u128> = BTreeMap::new();
        for (first, last) in touched {
            match spans.last_entry() {
                Some(mut entry) if first <= *entry.get() => {
                    let end = (*entry.get()).max(last);
                    entry.insert(end);
                }
                _ => {
                    spans.insert(first, last);
                }
            }
        }
        Self { range, spans }
    }

    /// Allocates the first free block at or after `from`, wrapping around.
    fn take(&mut self, from: u128) -> Option<u128> {
        let free = self.free(from).or_else(|| self.free(0))?;
        self.spans.insert(free, free);
        Some(free)
    }

    fn free(&self, from: u128) -> Option<u128> {
        let mut at = from;
        if let Some((_, last)) = self.spans.range(..=at).next_back()
            && *last >= at
        {
            at = last + 1;
        }
        for (first, last) in self.spans.range(at..) {
            if *first > at {
                break;
            }
            at = last + 1;
        }
        (at < self.range.blocks).then_some(at)
    }
}

/// Returns a Node's `spec.podCIDRs`.
pub(super) fn blocks(node: &Node) -> &[String] {
    let spec = node.spec.as_ref();
    spec.and_then(|spec| spec.pod_cidrs.as_deref()).unwrap_or_default()
}

/// The Nodes that get new CIDRs, and those for which no CIDR is left.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan<'n> {
    pub assign: Vec<(&'n Node, Vec<String>)>,
    pub exhausted: Vec<&'n Node>,
}

/// Allocates CIDRs to Nodes that have none, avoiding `reserved`. `next` is the allocation cursor of each cluster CIDR,
/// so that a released block is reused as late as possible.
pub(super) fn plan<'n>(nodes: &'n [Arc<Node>], ranges: &[CidrSet], reserved: &[IpNet], next: &mut [u128]) -> Plan<'n> {
    let used = nodes
        .iter()
        .flat_map(|node| blocks(node))
        .filter_map(|block| block.parse::<IpNet>().ok());
    let used: Vec<IpNet> = used.chain(reserved.iter().copied()).collect();
    let mut taken: Vec<Allocated<'_>> = ranges.iter().map(|range| Allocated::new(range, &used)).collect();
    let mut plan = Plan::default();
    let waiting = |node: &&Arc<Node>| blocks(node).is_empty() && node.metadata.deletion_timestamp.is_none();
    for node in nodes.iter().filter(waiting) {
        let indexes: Option<Vec<u128>> = taken
            .iter_mut()
            .zip(&*next)
            .map(|(taken, next)| taken.take(*next))
            .collect();
        let Some(indexes) = indexes else {
            plan.exhausted.push(node);
            continue;
        };
        let given = ranges.iter().zip(&indexes).map(|(range, index)| range.block(*index));
        plan.assign.push((node, given.collect()));
        for (next, index) in next.iter_mut().zip(indexes) {
            *next = index + 1;
        }
    }
    plan
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
