//! Packet filter rules for this node's pods: what they send out of the cluster leaves with the machine's address, as
//! nobody out there knows the way to a pod. And `127.0.0.1` stays out of their reach although host ports are open there.
//! The same table redirects port 53 of the cluster's DNS address.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use engenho_nft::{
    Base, Chain, Element, Error, Expression, Header, Hook, Kind, Meta, Protocol, Rule, Set, Side, Table, Value,
    Verdict, Version, priority, steps,
};
use ipnet::IpNet;

use crate::names::Mac;
use crate::table::{FIRST, address_sets, is_in, is_not_in, replace};

/// The table that the rules are in.
const TABLE: &str = "engenho-pods";
/// Before anything looks at a packet, connection tracking included.
const RAW: i32 = -300;

/// The interface that this node's pods are behind.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bridge {
    pub index: u32,
    pub mac: Mac,
}

/// Makes the rules for a node whose pods have the addresses `own`, in a cluster whose pods have the addresses `pods`.
/// Blocks for the kernel's work.
pub(crate) fn apply(
    bridge: Bridge,
    own: &[IpNet],
    pods: &BTreeSet<IpNet>,
    dns: Option<SocketAddr>,
) -> Result<(), Error> {
    replace(
        TABLE,
        sets(own, pods),
        chains(bridge)
            .into_iter()
            .chain(dns.into_iter().flat_map(dns_chains))
            .collect(),
    )
}

/// Makes only the DNS redirect, for a node whose pods are connected by another plugin.
pub(crate) fn apply_dns(dns: Option<SocketAddr>) -> Result<(), Error> {
    match dns {
        Some(dns) => replace(TABLE, Vec::new(), dns_chains(dns).into()),
        None => remove(),
    }
}

/// Makes a table of this name that only masquerades what leaves `range`.
pub(crate) fn apply_to_range(name: &str, range: IpNet) -> Result<(), Error> {
    replace(name, sets(&[range], &[range].into()), vec![leaving()])
}

/// Removes the rules.
pub(crate) fn remove() -> Result<(), Error> {
    engenho_nft::remove(&Table::inet(TABLE))
}

fn sets(own: &[IpNet], pods: &BTreeSet<IpNet>) -> Vec<(Set, Vec<Element>)> {
    [address_sets("own", own), address_sets("pods", pods)].concat()
}

fn bytes(address: IpAddr) -> Vec<u8> {
    Value::Address(address).bytes()
}

fn leaving() -> Chain {
    let base = Base {
        kind: Kind::Nat,
        hook: Hook::Postrouting,
        priority: priority::SOURCE_NAT,
    };
    Chain::base("leaving", base, Version::ALL.map(out_of_the_cluster)).stamped()
}

fn chains(bridge: Bridge) -> [Chain; 2] {
    let arriving = Base {
        kind: Kind::Filter,
        hook: Hook::Prerouting,
        priority: RAW,
    };
    [
        leaving(),
        Chain::base("arriving", arriving, [to_loopback(bridge.index), past_the_node(bridge)]).stamped(),
    ]
}

/// From a pod of this node to somewhere that is no pod.
fn out_of_the_cluster(version: Version) -> Rule {
    let steps = (version.matches(FIRST).into_iter())
        .chain(is_in("own", version, Side::Source))
        .chain(is_not_in("pods", version, Side::Destination));
    Rule::new(steps.chain([Expression::Masquerade]))
}

/// From a pod to 127.0.0.0/8.
fn to_loopback(bridge: u32) -> Rule {
    let interface = Expression::Meta {
        to: FIRST,
        key: Meta::InputInterface,
    };
    let from_pod = [interface, steps::equals(FIRST, bridge.to_ne_bytes())]
        .into_iter()
        .chain(Version::V4.matches(FIRST));
    Rule::new(from_pod.chain([
        Version::V4.load(Side::Destination, FIRST),
        steps::mask(FIRST, [255, 0, 0, 0]),
        steps::equals(FIRST, [127, 0, 0, 0]),
        Expression::Verdict(Verdict::Drop),
    ]))
}

/// Drops what a pod addresses to another pod's MAC. That would skip the check of its source address where the bridge's ports
/// cannot be isolated.
fn past_the_node(bridge: Bridge) -> Rule {
    let destination = |length| Expression::Payload {
        to: FIRST,
        header: Header::Link,
        offset: 0,
        length,
    };
    Rule::new([
        Expression::Meta {
            to: FIRST,
            key: Meta::InputInterface,
        },
        steps::equals(FIRST, bridge.index.to_ne_bytes()),
        // Not multicast, which neighbour discovery needs.
        destination(1),
        steps::mask(FIRST, [1]),
        steps::equals(FIRST, [0]),
        destination(6),
        steps::unequal(FIRST, bridge.mac),
        Expression::Verdict(Verdict::Drop),
    ])
}

/// After Services, so that a Service with this address and with endpoints goes first.
fn dns_chains(dns: SocketAddr) -> [Chain; 2] {
    let version = Version::of(dns.ip());
    let port = FIRST.after(version.registers());
    let redirect = |protocol: Protocol| {
        let address = [
            version.load(Side::Destination, FIRST),
            steps::equals(FIRST, bytes(dns.ip())),
        ];
        let rest = [
            steps::equals(FIRST, [protocol.number()]),
            steps::equals(FIRST.after(1), 53_u16.to_be_bytes()),
            Expression::Load {
                to: FIRST,
                value: bytes(dns.ip()),
            },
            Expression::Load {
                to: port,
                value: dns.port().to_be_bytes().into(),
            },
            Expression::Translate {
                side: Side::Destination,
                version,
                address: FIRST,
                port: Some(port),
            },
        ];
        let matches = version.matches(FIRST).into_iter().chain(address);
        Rule::new(matches.chain(steps::load_port(FIRST)).chain(rest))
    };
    [("dns-of-pods", Hook::Prerouting), ("dns-of-host", Hook::Output)].map(|(name, hook)| {
        let base = Base {
            kind: Kind::Nat,
            hook,
            priority: priority::DESTINATION_NAT + 5,
        };
        Chain::base(name, base, [Protocol::Udp, Protocol::Tcp].map(redirect)).stamped()
    })
}
