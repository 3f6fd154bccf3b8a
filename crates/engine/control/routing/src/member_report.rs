//! The members' reports to the leader: their hosts' addresses, and the outside servers that their gateways refuse.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engenho_gateway_config::outside::{Faults, is_forbidden};
use serde::{Deserialize, Serialize};

const ADDRESSES_MAX: usize = 256;
const FAULTS_MAX: usize = 512;

/// The last report of each member, by its name.
pub type MemberReports = BTreeMap<String, MemberReport>;

/// One member's report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberReport {
    /// The addresses of all its interfaces, including those of VPNs.
    pub addresses: BTreeSet<IpAddr>,
    /// The faults of outside servers at its gateway.
    pub faults: Faults,
}

impl MemberReport {
    /// Creates a report of limited size. It leaves out the addresses that are refused anyway, such as link-local ones.
    pub fn new(addresses: impl IntoIterator<Item = IpAddr>, faults: Faults) -> Self {
        let routable = addresses.into_iter().filter(|address| !is_forbidden(*address));
        Self {
            addresses: routable.take(ADDRESSES_MAX).collect(),
            faults: faults.into_iter().take(FAULTS_MAX).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_addresses_do_not_count_towards_the_limit() {
        let many = |network: u16| (0..1_000).map(move |host| IpAddr::from([network, 0, 0, 0, 0, 0, 0, host]));
        let report = MemberReport::new(many(0xfe80).chain(many(0xfd00)), Faults::new());
        assert_eq!(report.addresses, many(0xfd00).take(ADDRESSES_MAX).collect());
    }
}
