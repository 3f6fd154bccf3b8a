//! The value of `--lb-pool`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};

/// The addresses for LoadBalancer Services and Gateways: a comma-separated list of ranges, CIDRs and addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pool(Vec<(IpAddr, IpAddr)>);

/// The reason that a text is no [`Pool`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PoolError {
    /// A part has none of the three forms.
    #[error("{0:?} is not a range such as 192.168.1.240-192.168.1.250, a CIDR or an IP address")]
    Syntax(String),
    /// A range ends before it begins, or mixes IP families.
    #[error("the range {0} must go from a lower to a higher address of one IP family")]
    Order(String),
    /// A part has addresses that no host can answer for.
    #[error("{0} contains loopback, link-local, multicast or unspecified addresses")]
    Reserved(String),
}

const RESERVED: [&str; 7] = [
    "0.0.0.0/8",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "224.0.0.0/3",
    "::/64",
    "fe80::/10",
    "ff00::/8",
];

fn range(part: &str) -> Result<(IpAddr, IpAddr), PoolError> {
    let (first, last) = part.split_once('-').unwrap_or((part, part));
    let (first, last) = match (
        part.parse::<IpNet>(),
        first.trim().parse::<IpAddr>(),
        last.trim().parse::<IpAddr>(),
    ) {
        (Ok(net), ..) => (net.network(), net.broadcast()),
        (_, Ok(first), Ok(last)) => (first, last),
        _ => return Err(PoolError::Syntax(part.to_owned())),
    };
    if first > last || first.is_ipv4() != last.is_ipv4() {
        return Err(PoolError::Order(part.to_owned()));
    }
    let overlaps = |net: &&str| {
        net.parse()
            .is_ok_and(|net: IpNet| first <= net.broadcast() && net.network() <= last)
    };
    match RESERVED.iter().any(overlaps) {
        true => Err(PoolError::Reserved(part.to_owned())),
        false => Ok((first, last)),
    }
}

impl FromStr for Pool {
    type Err = PoolError;

    fn from_str(text: &str) -> Result<Self, PoolError> {
        text.split(',')
            .map(|part| range(part.trim()))
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> = self.0.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        f.write_str(&parts.join(","))
    }
}

impl Pool {
    /// Returns whether the pool has this address.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&address))
    }

    /// Returns whether the pool has an address of this network.
    pub fn overlaps(&self, network: &IpNet) -> bool {
        self.0
            .iter()
            .any(|(first, last)| *first <= network.broadcast() && network.network() <= *last)
    }

    /// Returns the part of the pool that none of `networks` contains, if there is one.
    pub fn outside(&self, networks: &[IpNet]) -> Option<Pool> {
        let step = |address: IpAddr, by: i8| match address {
            IpAddr::V4(address) => IpAddr::V4(address.to_bits().wrapping_add_signed(by.into()).into()),
            IpAddr::V6(address) => IpAddr::V6(address.to_bits().wrapping_add_signed(by.into()).into()),
        };
        let mut ranges = self.0.clone();
        for (low, high) in networks.iter().map(|network| (network.network(), network.broadcast())) {
            let parts = ranges.into_iter().flat_map(|(first, last)| {
                let below = (first < low).then(|| (first, if last < low { last } else { step(low, -1) }));
                let above = (high < last).then(|| (if high < first { first } else { step(high, 1) }, last));
                [below, above]
            });
            ranges = parts.flatten().collect();
        }
        (!ranges.is_empty()).then_some(Self(ranges))
    }

    /// Returns the addresses of one IP family, in order.
    pub(crate) fn addresses(&self, is_v6: bool) -> impl Iterator<Item = IpAddr> {
        let ranges = self.0.iter().filter_map(move |range| match (*range, is_v6) {
            ((IpAddr::V4(first), IpAddr::V4(last)), false) => Some(IpAddrRange::from(Ipv4AddrRange::new(first, last))),
            ((IpAddr::V6(first), IpAddr::V6(last)), true) => Some(IpAddrRange::from(Ipv6AddrRange::new(first, last))),
            _ => None,
        });
        ranges.flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_cut_out_of_the_pool() {
        for (pool, networks, expected) in [
            ("192.0.2.8-192.0.2.200", "192.0.2.1/25 192.0.2.129/25", None),
            (
                "192.0.2.8-192.0.2.40",
                "192.0.2.17/28",
                Some("192.0.2.8-192.0.2.15,192.0.2.32-192.0.2.40"),
            ),
            ("192.0.2.8,2001:db8::5", "192.0.2.1/24", Some("2001:db8::5")),
            (
                "192.0.2.8,2001:db8::5",
                "2001:db8::1/64 198.51.100.1/24",
                Some("192.0.2.8"),
            ),
        ] {
            let networks = Vec::from_iter(networks.split(' ').map(|network| network.parse().unwrap()));
            let outside = pool.parse::<Pool>().unwrap().outside(&networks);
            assert_eq!(outside, expected.map(|pool| pool.parse().unwrap()), "{pool}");
        }
    }

    #[test]
    fn ranges_cidrs_and_addresses_are_read() {
        let pool: Pool = "192.0.2.8 - 192.0.2.9, 198.51.100.0/31,2001:db8::5".parse().unwrap();
        assert_eq!(pool.to_string().parse(), Ok(pool.clone()));
        assert_eq!((pool.addresses(false).count(), pool.addresses(true).count()), (4, 1));
        for (text, expected) in [
            ("", "is not a range"),
            ("192.0.2.8-20", "is not a range"),
            ("192.0.2.9-192.0.2.8", "lower to a higher"),
            ("192.0.2.9-2001:db8::1", "lower to a higher"),
            ("0.0.0.0/0", "contains loopback"),
            ("126.0.0.1-128.0.0.1", "contains loopback"),
        ] {
            assert!(
                text.parse::<Pool>().unwrap_err().to_string().contains(expected),
                "{text}"
            );
        }
    }
}
