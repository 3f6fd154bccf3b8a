//! Sets of CIDRs.

use std::net::IpAddr;

use ipnet::IpNet;

#[derive(Default)]
pub(crate) struct Ranges(Vec<IpNet>);

impl Ranges {
    /// Returns `None` if one is invalid.
    pub(crate) fn parse(ranges: &[String]) -> Option<Self> {
        let parsed: Option<Vec<IpNet>> = ranges.iter().map(|range| range.parse().ok()).collect();
        parsed.map(Self)
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(&address))
    }
}
