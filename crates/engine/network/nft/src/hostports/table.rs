//! The table that host ports are in.
//!
//! | set | its keys | what they lead to |
//! |---|---|---|
//! | `addresses-4` | address, protocol, port of the host | address and port of the pod |
//! | `ports-4` | protocol, port of any address of the host | address and port of the pod |
//! | `pods-4` | a pod's address twice | |
//!
//! The same ending in `6`. The comment of an element is the owner.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::HostPort;
use super::plan::{Changes, Held};
use crate::expression::{Expression, Register, Side, Tracked, Verdict};
use crate::object::{Base, Chain, Element, Hook, Kind, Rule, Set, Table, Target, priority};
use crate::{Batch, Error, Field, Netlink, Protocol, Value, Version, join, steps};

/// What there is.
pub(super) struct Listed {
    /// The table is there, as it should be.
    pub made: bool,
    pub held: Vec<Held>,
}

pub(super) fn table() -> Table {
    Table::inet("engenho-hostports")
}

/// Reads the table.
pub(super) fn read(netlink: &mut Netlink) -> Result<Listed, Error> {
    let table = table();
    let (chains, sets) = (netlink.chains(&table)?, netlink.sets(&table)?);
    let made = chains_of_table()
        .iter()
        .all(|chain| chains.iter().any(|listed| listed.is_like(chain)))
        && sets_of_table()
            .iter()
            .all(|set| sets.iter().any(|listed| listed.is_like(set)));
    let mut held = Vec::new();
    for version in Version::ALL {
        for name in [addresses(version), ports(version)] {
            let elements = netlink.elements(&table, &name)?;
            held.extend(elements.iter().filter_map(|element| read_port(version, element)));
        }
    }
    Ok(Listed { made, held })
}

/// What makes the changes to a table that is as listed.
pub(super) fn batch(generation: u32, listed: &Listed, changes: &Changes) -> Batch {
    let mut batch = Batch::since(&table(), generation);
    let after = changes.apply(&listed.held);
    if !listed.made {
        batch.add_table();
        // What another release made goes, with the ports in it, which are written again.
        batch.delete_table();
        batch.add_table();
        let (sets, chains) = (sets_of_table(), chains_of_table());
        sets.iter().for_each(|set| batch.add_set(set));
        chains.iter().for_each(|chain| batch.add_chain(chain));
        chains
            .iter()
            .for_each(|chain| batch.add_rules(&chain.name, &chain.rules));
        after.iter().for_each(|held| add_port(&mut batch, held));
        add_pods(&mut batch, pods(&after));
        return batch;
    }
    for held in &changes.remove {
        batch.delete_elements(&door(&held.port), [&element(held)]);
    }
    changes.add.iter().for_each(|held| add_port(&mut batch, held));
    let (before, after) = (pods(&listed.held), pods(&after));
    for pod in before.difference(&after) {
        batch.delete_elements(&pods_of(*pod), [&itself(*pod)]);
    }
    add_pods(&mut batch, after.difference(&before).copied());
    batch
}

fn addresses(version: Version) -> String {
    format!("addresses-{version}")
}

fn ports(version: Version) -> String {
    format!("ports-{version}")
}

fn pods_of(pod: IpAddr) -> String {
    format!("pods-{}", Version::of(pod))
}

fn pods(held: &[Held]) -> BTreeSet<IpAddr> {
    held.iter().map(|held| held.port.pod_ip).collect()
}

fn add_pods(batch: &mut Batch, pods: impl IntoIterator<Item = IpAddr>) {
    for pod in pods {
        batch.add_elements(&pods_of(pod), [&itself(pod)]);
    }
}

fn itself(pod: IpAddr) -> Element {
    Element::new(join(&[Value::Address(pod), Value::Address(pod)]))
}

fn add_port(batch: &mut Batch, held: &Held) {
    batch.add_elements(&door(&held.port), [&element(held)]);
}

/// The map that a port is in.
fn door(port: &HostPort) -> String {
    let version = Version::of(port.pod_ip);
    match port.host_ip {
        Some(_) => addresses(version),
        None => ports(version),
    }
}

fn element(held: &Held) -> Element {
    let port = &held.port;
    let address = port.host_ip.map(Value::Address);
    let key: Vec<Value> = address
        .into_iter()
        .chain([Value::Protocol(port.protocol), Value::Port(port.host_port)])
        .collect();
    Element::new(join(&key))
        .with_value(join(&[Value::Address(port.pod_ip), Value::Port(port.pod_port)]))
        .comment(held.owner.as_str())
}

/// What [`element`] wrote. Nothing if somebody else wrote it.
fn read_port(version: Version, element: &Element) -> Option<Held> {
    let address = |bytes: &[u8]| match version {
        Version::V4 => Some(IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?)),
        Version::V6 => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?)),
    };
    let port = |bytes: &[u8]| Some(u16::from_be_bytes(bytes.get(..2)?.try_into().ok()?));
    let Some(Target::Bytes(target)) = &element.target else {
        return None;
    };
    // Protocol and port take four bytes each, at the end.
    let (host, rest) = element.key.split_at_checked(element.key.len().checked_sub(8)?)?;
    let (pod, pod_port) = target.split_at_checked(target.len().checked_sub(4)?)?;
    let protocol = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp]
        .into_iter()
        .find(|protocol| protocol.number() == rest[0])?;
    Some(Held {
        owner: element.comment.as_deref()?.to_owned(),
        port: HostPort {
            host_ip: if host.is_empty() { None } else { Some(address(host)?) },
            host_port: port(&rest[4..])?,
            protocol,
            pod_ip: address(pod)?,
            pod_port: port(pod_port)?,
        },
    })
}

fn sets_of_table() -> Vec<Set> {
    let sets = Version::ALL.map(|version| {
        let (address, to) = (version.field(), [version.field(), Field::Port]);
        [
            Set::map(addresses(version), &[address, Field::Protocol, Field::Port], &to),
            Set::map(ports(version), &[Field::Protocol, Field::Port], &to),
            Set::new(format!("pods-{version}"), &[address, address]),
        ]
    });
    sets.into_iter().flatten().collect()
}

const FIRST: Register = Register::new(0);

fn chains_of_table() -> Vec<Chain> {
    let at = |kind, hook, priority| Base { kind, hook, priority };
    // Before Services: a port that a pod asks for by number is the more particular one.
    let before = priority::DESTINATION_NAT - 5;
    let lead = || Rule::new([Expression::Verdict(Verdict::Jump("ports".into()))]);
    [
        Chain::new("ports", Version::ALL.into_iter().flat_map(to_pods)),
        Chain::base("prerouting", at(Kind::Nat, Hook::Prerouting, before), [lead()]),
        Chain::base("output", at(Kind::Nat, Hook::Output, before), [lead()]),
        Chain::base(
            "postrouting",
            at(Kind::Nat, Hook::Postrouting, priority::SOURCE_NAT - 5),
            Version::ALL.into_iter().map(from_itself).chain([from_loopback()]),
        ),
    ]
    .map(Chain::stamped)
    .into()
}

/// Leads packets to pods: by address and port, then by port alone.
fn to_pods(version: Version) -> [Rule; 2] {
    let after_address = FIRST.after(version.registers());
    let translate = Expression::Translate {
        side: Side::Destination,
        version,
        address: FIRST,
        port: Some(after_address),
    };
    let lead = |map: String| Expression::Map {
        map: map.into(),
        from: FIRST,
        to: FIRST,
    };
    let by_address = version
        .matches(FIRST)
        .into_iter()
        .chain([version.load(Side::Destination, FIRST)])
        .chain(steps::load_port(after_address))
        .chain([lead(addresses(version)), translate.clone()]);
    // Nothing from ::1 can leave the machine.
    let not_loopback = (version == Version::V6).then(|| {
        let loopback = IpAddr::from(std::net::Ipv6Addr::LOCALHOST);
        let other = steps::unequal(FIRST, Value::Address(loopback).bytes());
        [version.load(Side::Destination, FIRST), other]
    });
    let by_port = version
        .matches(FIRST)
        .into_iter()
        .chain(steps::is_own(Side::Destination, FIRST))
        .chain(not_loopback.into_iter().flatten())
        .chain(steps::load_port(FIRST))
        .chain([lead(ports(version)), translate]);
    [Rule::new(by_address), Rule::new(by_port)]
}

/// A pod that gets to itself needs an answer that comes back the same way.
fn from_itself(version: Version) -> Rule {
    let from_itself = version.matches(FIRST).into_iter().chain([
        version.load(Side::Source, FIRST),
        version.load(Side::Destination, FIRST.after(version.registers())),
        Expression::Lookup {
            set: format!("pods-{version}").into(),
            from: FIRST,
            not: false,
        },
        Expression::Masquerade,
    ]);
    Rule::new(from_itself)
}

/// So does the host if it came from 127.0.0.1.
fn from_loopback() -> Rule {
    let from_loopback = Version::V4.matches(FIRST).into_iter().chain([
        Version::V4.load(Side::Source, FIRST),
        steps::mask(FIRST, [255, 0, 0, 0]),
        steps::equals(FIRST, [127, 0, 0, 0]),
    ]);
    let redirected = steps::tracked(Tracked::Status, steps::REDIRECTED, FIRST);
    Rule::new(from_loopback.chain(redirected).chain([Expression::Masquerade]))
}
