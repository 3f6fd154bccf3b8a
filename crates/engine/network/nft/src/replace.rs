//! Tables that are replaced as a whole.

use crate::{Batch, Chain, Element, Error, Netlink, Set, Table};

/// Replaces a table in one transaction, unless it already has this content. Elements must be sorted.
pub fn replace(name: &str, sets: Vec<(Set, Vec<Element>)>, chains: Vec<Chain>) -> Result<(), Error> {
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
