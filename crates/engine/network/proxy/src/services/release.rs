//! Removal of an earlier run's Service rules from reserved ports, without the API server.
//!
//! Rules stay in the kernel until the proxy has listed all Services. Rules that reject the mesh's packets would
//! prevent that forever.

use std::collections::BTreeSet;

use engenho_nft::reserved::{Holder, Reserved};
use engenho_nft::{Batch, Error, Netlink, Table, Value, Version, join};

/// Deletes the frontends that the proxy would not create with these reserved ports. Blocking.
pub(crate) fn release(reserved: &Reserved) -> Result<(), Error> {
    let (mut netlink, table) = (Netlink::open()?, Table::inet(super::TABLE));
    let is_taken = |holder: Holder| matches!(holder, Holder::Member | Holder::Host);
    let (mut frontends, mut ports, mut addresses) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for (held, _) in reserved.iter().filter(|(_, holder)| is_taken(*holder)) {
        frontends.insert(held.key());
        if reserved.local_holder(held.protocol, held.port).is_some_and(is_taken) {
            ports.insert(join(&[Value::Protocol(held.protocol), Value::Port(held.port)]));
        }
        if reserved.is_member_address(held.address) {
            addresses.insert(Value::Address(held.address).bytes());
        }
    }
    let sets = [
        ("services", &frontends),
        ("closed", &frontends),
        ("guarded", &frontends),
        ("node-ports", &ports),
        ("closed-ports", &ports),
        ("addresses", &addresses),
    ];
    let (mut batch, mut released) = (Batch::new(&table), BTreeSet::new());
    for version in Version::ALL {
        for (set, keys) in sets {
            let set = format!("{set}-{version}");
            let mut elements = netlink.elements(&table, &set)?;
            elements.retain(|element| keys.contains(&*element.key));
            batch.delete_elements(&set, &elements);
            released.extend(elements.into_iter().map(|element| element.key));
        }
    }
    if released.is_empty() {
        return Ok(());
    }
    netlink.commit(batch)?;
    tracing::warn!(count = released.len(), "removed Service rules from reserved ports");
    netlink.delete_translated(|to| released.contains(&*to.key()))
}
