//! nftables rules that keep pod traffic inside WireGuard.
//!
//! Routes alone are not enough: when the interface is down or a member's key is unknown, packets would take the default
//! route. A host on the link could also send unencrypted packets with a pod's source address.

use std::collections::BTreeSet;

use engenho_nft::{
    Base, Chain, ChainType, Error, Expression, Hook, Meta, Protocol, Rule, Side, Table, Verdict, Version, priority,
    steps,
};
use ipnet::IpNet;

use crate::nftables::{FIRST, address_sets, is_in, is_not_in, replace};

const TABLE: &str = "engenho-wireguard";

/// Confines traffic of addresses in `protected` but not in `clear` to the interface `index`. Without an interface it is
/// dropped. Blocking.
pub(crate) fn apply(
    index: Option<u32>,
    port: u16,
    protected: &BTreeSet<IpNet>,
    clear: &BTreeSet<IpNet>,
) -> Result<(), Error> {
    // No interface has this index, the highest that `nft -f` accepts.
    let index = index.unwrap_or(i32::MAX.cast_unsigned()).to_ne_bytes();
    let load = |key| Expression::Meta { to: FIRST, key };
    let drop = || [Expression::Verdict(Verdict::Drop)];
    let confine = |interface: Meta, side: Side| {
        Version::ALL.map(|version| {
            let steps = [load(interface), steps::unequal(FIRST, index)].into_iter();
            Rule::new(
                steps
                    .chain(version.matches(FIRST))
                    .chain(is_in("protected", version, side))
                    .chain(is_not_in("clear", version, side))
                    .chain(drop()),
            )
        })
    };
    // A peer that roamed to an address inside the tunnel would make its packets loop.
    let nested = Rule::new(
        [load(Meta::InputInterface), steps::equals(FIRST, index)]
            .into_iter()
            .chain(steps::load_port(FIRST))
            .chain([
                steps::equals(FIRST, [Protocol::Udp.number()]),
                steps::equals(FIRST.after(1), port.to_be_bytes()),
            ])
            .chain(drop()),
    );
    // Peers accept only this node's pod CIDRs as sources, and a program on the host may bind another of its addresses.
    let from_host = Version::ALL.map(|version| {
        let steps = [load(Meta::OutputInterface), steps::equals(FIRST, index)].into_iter();
        Rule::new(
            steps
                .chain(version.matches(FIRST))
                .chain(is_not_in("clear", version, Side::Source))
                .chain(steps::is_own(Side::Source, FIRST))
                .chain([Expression::Masquerade]),
        )
    });
    let filter = |hook| Base {
        kind: ChainType::Filter,
        hook,
        priority: priority::FILTER,
    };
    let after_services = Base {
        kind: ChainType::Nat,
        hook: Hook::Postrouting,
        priority: priority::SOURCE_NAT + 5,
    };
    let arriving = confine(Meta::InputInterface, Side::Source);
    let leaving = confine(Meta::OutputInterface, Side::Destination);
    let chains = vec![
        Chain::base("arriving", filter(Hook::Prerouting), arriving).stamped(),
        Chain::base("nested", filter(Hook::Input), [nested]).stamped(),
        Chain::base("leaving", filter(Hook::Postrouting), leaving).stamped(),
        Chain::base("from-host", after_services, from_host).stamped(),
    ];
    let sets = [address_sets("protected", protected), address_sets("clear", clear)].concat();
    replace(TABLE, sets, chains)
}

/// Removes the rules.
pub(super) fn remove() -> Result<(), Error> {
    engenho_nft::remove(&Table::inet(TABLE))
}
