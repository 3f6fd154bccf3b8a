//! nftables rules that accept VXLAN packets from members only.
//!
//! The kernel decapsulates packets from any sender, which could then reach every pod with a spoofed source address. The
//! rules match the overlay's port and VNI, so that other VXLAN networks on the host are not affected.
//!
//! The same table holds the rules of `node_source`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use engenho_nft::{
    Base, Chain, ChainType, Error, Expression, Header, Hook, Protocol, Rule, Side, Table, Verdict, Version, priority,
    steps,
};
use ipnet::IpNet;

use super::node_source;
use super::plan::VxlanPlan;
use crate::kernel::VxlanLink;
use crate::nftables::{FIRST, address_sets, is_in, is_not_in, replace};

const TABLE: &str = "engenho-overlay";
/// Offset of the VNI from the UDP header (RFC 7348).
const VNI_OFFSET: u32 = 8 + 4;

/// Installs the rules for an overlay whose members have the addresses `members`. Blocking.
pub(crate) fn apply(tunnel: &VxlanPlan, members: &BTreeSet<IpAddr>, pods: &BTreeSet<IpNet>) -> Result<(), Error> {
    let members: Vec<IpNet> = members.iter().copied().map(IpNet::from).collect();
    let sets = [address_sets("members", &members), address_sets("pods", pods)].concat();
    let drop_if = |version: Version, conditions: &[[Expression; 2]]| {
        let steps = version.matches(FIRST).into_iter().chain(is_overlay(tunnel.link));
        Rule::new(
            steps
                .chain(conditions.concat())
                .chain([Expression::Verdict(Verdict::Drop)]),
        )
    };
    let from_outsider = |version| is_not_in("members", version, Side::Source);
    let arriving = Version::ALL.map(|version| drop_if(version, &[from_outsider(version)]));
    // A forwarded packet may be masqueraded, and would then arrive with this member's address.
    let passing = Version::ALL.into_iter().flat_map(|version| {
        let to_member = [from_outsider(version), is_in("members", version, Side::Destination)];
        let of_pod = [
            is_in("pods", version, Side::Source),
            is_not_in("pods", version, Side::Destination),
        ];
        [drop_if(version, &to_member), drop_if(version, &of_pod)]
    });
    let base = |hook| Base {
        kind: ChainType::Filter,
        hook,
        priority: priority::FILTER,
    };
    let chains = vec![
        Chain::base("input", base(Hook::Input), arriving).stamped(),
        Chain::base("forward", base(Hook::Forward), passing).stamped(),
    ];
    let all_sets = [sets.clone(), node_source::sets(tunnel)].concat();
    let all_chains = [chains.clone(), node_source::chains(tunnel)].concat();
    // Some kernels refuse to rewrite headers in a user namespace. The filter must not depend on that.
    replace(TABLE, all_sets, all_chains).or_else(|error| {
        tracing::debug!(%error, "failed to install the rules that preserve node source addresses");
        replace(TABLE, sets, chains)
    })
}

/// Removes the rules.
pub(crate) fn remove() -> Result<(), Error> {
    engenho_nft::remove(&Table::inet(TABLE))
}

fn is_overlay(link: VxlanLink) -> impl Iterator<Item = Expression> {
    let [_, vni @ ..] = link.vni.to_be_bytes();
    steps::load_port(FIRST).into_iter().chain([
        steps::equals(FIRST, [Protocol::Udp.number()]),
        steps::equals(FIRST.after(1), link.port.to_be_bytes()),
        Expression::Payload {
            to: FIRST,
            header: Header::Transport,
            offset: VNI_OFFSET,
            length: 3,
        },
        steps::equals(FIRST, vni),
    ])
}
