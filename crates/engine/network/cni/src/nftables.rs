//! nftables tables that are replaced as a whole, and their address sets.

use engenho_nft::{Batch, Chain, Element, Error, Expression, Netlink, Register, Set, Side, Table, Value, Version};
use ipnet::IpNet;

/// The register that the rules use.
pub(crate) const FIRST: Register = Register::new(0);

/// Replaces a table in one transaction, unless it already has this content. Blocking.
pub(crate) fn replace(name: &str, sets: Vec<(Set, Vec<Element>)>, chains: Vec<Chain>) -> Result<(), Error> {
    let table = Table::inet(name);
    let mut netlink = Netlink::open()?;
    if is_made(&mut netlink, &table, &sets, &chains)? {
        return Ok(());
    }
    let mut batch = Batch::new(&table);
    // Add the table first, because deleting a missing table fails.
    batch.add_table();
    batch.delete_table();
    batch.add_table();
    for (set, elements) in &sets {
        batch.add_set(set);
        batch.add_elements(&set.name, elements);
    }
    for chain in &chains {
        batch.add_chain(chain);
        batch.add_rules(&chain.name, &chain.rules);
    }
    netlink.commit(batch)
}

fn is_made(
    netlink: &mut Netlink,
    table: &Table,
    sets: &[(Set, Vec<Element>)],
    chains: &[Chain],
) -> Result<bool, Error> {
    let listed = netlink.chains(table)?;
    if listed.len() != chains.len()
        || !chains
            .iter()
            .all(|chain| listed.iter().any(|listed| listed.is_like(chain)))
    {
        return Ok(false);
    }
    for (set, elements) in sets {
        let mut listed = netlink.elements(table, &set.name)?;
        listed.sort();
        if listed != *elements {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns a set of this name for each IP version.
pub(crate) fn address_sets<'a>(
    name: &str,
    nets: impl IntoIterator<Item = &'a IpNet> + Copy,
) -> [(Set, Vec<Element>); 2] {
    Version::ALL.map(|version| {
        let nets = nets.into_iter().filter(|net| Version::of(net.addr()) == version);
        let element = |net: IpNet| {
            Element::range(
                Value::Address(net.network()).bytes(),
                Value::Address(net.broadcast()).bytes(),
            )
        };
        // Aggregate adjacent and overlapping CIDRs.
        let mut elements: Vec<Element> = IpNet::aggregate(&nets.copied().collect())
            .into_iter()
            .map(element)
            .collect();
        elements.sort();
        (
            Set::new(format!("{name}-{version}"), &[version.field()]).of_ranges(),
            elements,
        )
    })
}

/// Matches if an address of the packet is in one of the [`address_sets`].
pub(crate) fn is_in(name: &str, version: Version, side: Side) -> [Expression; 2] {
    lookup(name, version, side, false)
}

/// The negation of [`is_in`].
pub(crate) fn is_not_in(name: &str, version: Version, side: Side) -> [Expression; 2] {
    lookup(name, version, side, true)
}

fn lookup(name: &str, version: Version, side: Side, not: bool) -> [Expression; 2] {
    let set = format!("{name}-{version}").into();
    [version.load(side, FIRST), Expression::Lookup { set, from: FIRST, not }]
}
