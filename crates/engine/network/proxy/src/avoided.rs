//! The endpoints that a node avoids, from its own view of the other members' health.

use std::net::IpAddr;

use ipnet::IpNet;

/// Address ranges whose endpoints get traffic only while a Service has no better one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Avoided {
    /// Ranges that this node cannot reach at all. They are the last choice.
    pub unreachable: Vec<IpNet>,
    /// Ranges of unhealthy members, or behind a faulty path.
    pub degraded: Vec<IpNet>,
}

impl Avoided {
    /// The [rank](Self::rank) of an unreachable address.
    pub(crate) const RANK_UNREACHABLE: u8 = 2;

    /// Returns 0 for an address that is not avoided, 1 for a degraded one and 2 for an unreachable one.
    pub fn rank(&self, address: IpAddr) -> u8 {
        let has = |ranges: &[IpNet]| ranges.iter().any(|range| range.contains(&address));
        if has(&self.unreachable) {
            Self::RANK_UNREACHABLE
        } else {
            u8::from(has(&self.degraded))
        }
    }
}
