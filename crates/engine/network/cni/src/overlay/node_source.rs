//! nftables rules that preserve the source address of a node's connections to its own NodePorts. See docs/adr/0013.
//!
//! Such a connection is masqueraded to the node's pod gateway address, which keeps the replies in the overlay. The
//! sender tags its packets with a hop limit (TTL) of 255, and the pod's node translates their source back to the
//! sender's node address. Forwarding decrements the hop limit, so pods and other hosts cannot set the tag.

use std::net::IpAddr;

use engenho_nft::{
    Base, Chain, ChainType, ConntrackKey, Element, Expression, Hook, Rule, Set, Side, Value, Version, priority, steps,
};
use ipnet::IpNet;

use super::plan::VxlanPlan;
use crate::nftables::{FIRST, address_sets, is_in};

/// Hop limit of tagged packets. Members of different releases must agree on it.
const TAG: u8 = u8::MAX;

/// Returns the sets that [`chains`] need, in addition to the table's `pods`.
pub(super) fn sets(tunnel: &VxlanPlan) -> Vec<(Set, Vec<Element>)> {
    let remote: Vec<IpNet> = tunnel.routes.keys().copied().collect();
    let nodes = Version::ALL.map(|version| {
        let elements: Vec<Element> = (tunnel.node_addresses.iter())
            .filter(|(gateway, _)| Version::of(**gateway) == version)
            .map(|(gateway, node)| Element::new(bytes(*gateway)).with_value(bytes(*node)))
            .collect();
        let address = [version.field()];
        (Set::map(format!("nodes-{version}"), &address, &address), elements)
    });
    [address_sets("remote-pods", &remote), nodes].concat()
}

/// Returns the sender's chain and the receiver's.
pub(super) fn chains(tunnel: &VxlanPlan) -> Vec<Chain> {
    // A filter chain, because a NAT chain would miss a retransmitted SYN.
    let after_dnat = Base {
        kind: ChainType::Filter,
        hook: Hook::Output,
        priority: priority::FILTER,
    };
    let after_services = Base {
        kind: ChainType::Nat,
        hook: Hook::Postrouting,
        priority: priority::SOURCE_NAT + 5,
    };
    let mut sending = Vec::from(Version::ALL.map(untag));
    sending.extend(tunnel.own_addresses.iter().copied().map(tag));
    vec![
        Chain::base("tag-node-source", after_dnat, sending).stamped(),
        Chain::base("restore-node-source", after_services, Version::ALL.map(restore)).stamped(),
    ]
}

fn bytes(address: IpAddr) -> Vec<u8> {
    Value::Address(address).bytes()
}

/// Removes the tag from packets that have it by chance, as on a host whose default TTL is 255.
fn untag(version: Version) -> Rule {
    Rule::new(
        (version.matches(FIRST).into_iter())
            .chain(steps::has_hop_limit(version, TAG, FIRST))
            .chain(is_in("remote-pods", version, Side::Destination))
            .chain(steps::set_hop_limit(version, TAG - 1, FIRST)),
    )
}

/// Tags packets from the node address `own` to itself that were DNATed to a pod behind VXLAN.
fn tag(own: IpAddr) -> Rule {
    let version = Version::of(own);
    let to_itself = [
        version.load(Side::Source, FIRST),
        steps::equals(FIRST, bytes(own)),
        Expression::OriginalDestination { to: FIRST, version },
        steps::equals(FIRST, bytes(own)),
    ];
    Rule::new(
        (version.matches(FIRST).into_iter())
            .chain(steps::tracked(ConntrackKey::Status, steps::REDIRECTED, FIRST))
            .chain(to_itself)
            .chain(is_in("remote-pods", version, Side::Destination))
            .chain(steps::set_hop_limit(version, TAG, FIRST)),
    )
}

/// SNATs a tagged connection from another node's pod gateway address to that node's address.
fn restore(version: Version) -> Rule {
    let translate = [
        version.load(Side::Source, FIRST),
        Expression::Map {
            map: format!("nodes-{version}").into(),
            from: FIRST,
            to: FIRST,
        },
        Expression::Nat {
            side: Side::Source,
            version,
            address: FIRST,
            port: None,
        },
    ];
    // This node has already decremented the hop limit.
    Rule::new(
        (version.matches(FIRST).into_iter())
            .chain(steps::has_hop_limit(version, TAG - 1, FIRST))
            .chain(is_in("pods", version, Side::Destination))
            .chain(translate),
    )
}
