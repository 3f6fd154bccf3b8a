//! IP ranges for nftables interval sets: union and subtraction of CIDRs.
//!
//! Inputs are `ipnet` CIDRs. The results are arbitrary intervals, which `ipnet` cannot represent in one value, and set
//! names are digests of them.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_nft::{Element, Set, Version};
use foundation::ordered::Order;
use ipnet::IpNet;

use crate::desired::NftObject;

/// An inclusive range of addresses of one IP family, as numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Range {
    pub first: u128,
    pub last: u128,
}

impl Range {
    /// Returns the range of a CIDR.
    pub(crate) fn of(net: &IpNet) -> Self {
        Self {
            first: number(net.network()),
            last: number(net.broadcast()),
        }
    }
}

/// Converts an address to a number.
fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn bytes(version: Version, number: u128) -> Vec<u8> {
    let bytes = number.to_be_bytes();
    match version {
        Version::V4 => bytes[12..].to_vec(),
        Version::V6 => bytes.to_vec(),
    }
}

/// Returns the union of the CIDRs of one IP family, as a minimal sorted list of disjoint ranges.
pub(crate) fn of_nets<'a>(nets: impl IntoIterator<Item = &'a IpNet>, version: Version) -> Vec<Range> {
    let nets = nets.into_iter().filter(|net| Version::of(net.addr()) == version);
    join(nets.map(Range::of).collect())
}

/// Merges overlapping and adjacent ranges.
pub(crate) fn join(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.order();
    let mut joined: Vec<Range> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match joined.last_mut() {
            Some(before) if range.first <= before.last.saturating_add(1) => before.last = before.last.max(range.last),
            _ => joined.push(range),
        }
    }
    joined
}

/// Subtracts `others`, which must be [merged](join), from a range.
pub(crate) fn without(range: Range, others: &[Range]) -> Vec<Range> {
    let mut left = Vec::new();
    let mut first = Some(range.first);
    for other in others {
        let Some(from) = first.filter(|&from| from <= range.last) else {
            break;
        };
        if other.last < from || other.first > range.last {
            continue;
        }
        if other.first > from {
            left.push(Range {
                first: from,
                last: other.first - 1,
            });
        }
        first = other.last.checked_add(1);
    }
    let rest = first.filter(|&from| from <= range.last);
    left.extend(rest.map(|first| Range { first, ..range }));
    left
}

/// Returns a constant interval set of these ranges.
pub(crate) fn nft_object(name: String, version: Version, ranges: &[Range]) -> NftObject {
    let elements: Arc<[Element]> = ranges
        .iter()
        .map(|range| Element::range(bytes(version, range.first), bytes(version, range.last)))
        .collect();
    NftObject::Constant(Arc::new(Set::new(name, &[version.field()]).of_ranges()), elements)
}

/// Returns a digest of the ranges, for use in a set name.
pub(crate) fn digest(ranges: &[Range]) -> String {
    let mut hasher = blake3::Hasher::new();
    for range in ranges {
        hasher.update(&range.first.to_be_bytes());
        hasher.update(&range.last.to_be_bytes());
    }
    short(&hasher)
}

/// Returns the first 128 bits of a digest in hex, enough to resist collisions.
pub(crate) fn short(hasher: &blake3::Hasher) -> String {
    hasher.finalize().to_hex()[..32].to_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range() -> impl Strategy<Value = Range> {
        (0_u128..60, 0_u128..20).prop_map(|(first, length)| Range {
            first,
            last: first + length,
        })
    }

    fn has(ranges: &[Range], number: u128) -> bool {
        ranges.iter().any(|range| (range.first..=range.last).contains(&number))
    }

    proptest! {
        /// nftables interval sets need sorted, non-adjacent ranges.
        #[test]
        fn join_preserves_membership(ranges in prop::collection::vec(range(), 0..8)) {
            let joined = join(ranges.clone());
            prop_assert!((0..90).all(|number| has(&joined, number) == has(&ranges, number)));
            prop_assert!(joined.windows(2).all(|pair| pair[0].last + 1 < pair[1].first));
        }

        #[test]
        fn subtraction_removes_exactly_the_excluded_addresses(range in range(), others in prop::collection::vec(range(), 0..8)) {
            let left = without(range, &join(others.clone()));
            prop_assert!((0..90).all(|number| has(&left, number) == (has(&[range], number) && !has(&others, number))));
        }
    }

    #[test]
    fn whole_address_space_does_not_overflow() {
        let all: IpNet = "::/0".parse().unwrap();
        let range = Range::of(&all);
        assert_eq!((range.first, range.last), (0, u128::MAX));
        assert_eq!(join(vec![range, range]), [range]);
        assert_eq!(without(range, &[range]), []);
        let nets = ["10.0.0.0/9".parse().unwrap(), "10.128.0.0/9".parse().unwrap(), all];
        assert_eq!(
            of_nets(&nets, Version::V4),
            [Range {
                first: 10 << 24,
                last: (11 << 24) - 1
            }]
        );
    }
}
