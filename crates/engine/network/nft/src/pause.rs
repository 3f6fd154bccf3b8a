//! A pause of new TCP connections to some addresses, for the planned move of a virtual IP.
//!
//! The old holder drops each SYN while it finishes the requests in flight. Clients send the SYN again a second later,
//! and reach the new holder.

use std::net::IpAddr;

use crate::{
    Base, Batch, Chain, ChainType, ConntrackKey, Error, Expression, Hook, Meta, Netlink, Protocol, Register, Rule,
    Side, Table, Value, Verdict, Version, priority, steps,
};

const TABLE: &str = "engenho-pause";
const FIRST: Register = Register::new(0);

/// A pause. The kernel ends it when this is dropped, or the process dies.
pub struct Pause {
    _owner: Netlink,
}

impl Pause {
    /// Begins a pause. It fails while another one lasts.
    pub fn begin(addresses: &[IpAddr]) -> Result<Self, Error> {
        let base = Base {
            kind: ChainType::Filter,
            hook: Hook::Prerouting,
            priority: priority::DESTINATION_NAT - 60,
        };
        let chain = Chain::base("prerouting", base, addresses.iter().copied().map(drop_new));
        let mut batch = Batch::new(&Table::inet(TABLE));
        batch.add_owned_table();
        batch.add_chain(&chain);
        batch.add_rules(&chain.name, &chain.rules);
        let mut owner = Netlink::open()?;
        owner.commit(batch)?;
        Ok(Self { _owner: owner })
    }
}

fn drop_new(address: IpAddr) -> Rule {
    let version = if address.is_ipv4() { Version::V4 } else { Version::V6 };
    let is_for_address = [
        version.load(Side::Destination, FIRST),
        steps::equals(FIRST, Value::Address(address).bytes()),
        Expression::Meta {
            to: FIRST,
            key: Meta::Protocol,
        },
        steps::equals(FIRST, Value::Protocol(Protocol::Tcp).bytes()),
    ];
    let matches = version.matches(FIRST).into_iter().chain(is_for_address);
    let matches = matches.chain(steps::tracked(ConntrackKey::State, steps::NEW, FIRST));
    Rule::new(matches.chain([Expression::Verdict(Verdict::Drop)]))
}
