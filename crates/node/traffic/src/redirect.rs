//! The nftables table that redirects the calls of HTTP contracts to this node's data plane.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_gateway_config::{Delta, Entries, Entry, Frontend, Listener, Mode};
use engenho_nft::{
    Base, Chain, ChainType, Element, Error, Expression, Field, Hook, Meta, Protocol, Register, Rule, Set, Side, Table,
    Value, Version, join, priority, steps,
};

const TABLE: &str = "engenho-contracts";
/// The data plane's port. It serves only connections that were redirected to it.
pub(crate) const PORT: u16 = 10_270;
const FIRST: Register = Register::new(0);

/// The interceptions of a node that runs pods.
#[derive(Default)]
pub(crate) struct Redirects {
    entries: Entries,
    /// True if the kernel is known to have no table.
    is_removed: bool,
}

impl Redirects {
    /// Takes note of a change, and adds or removes the frontend that the interceptions need.
    pub(crate) fn follow(&mut self, delta: &mut Delta) {
        let mut own = delta.clone();
        own.changes
            .retain(|_, entry| matches!(entry.as_deref(), None | Some(Entry::Interception(_))));
        own.apply(&mut self.entries);
        let frontend = Frontend {
            port: PORT,
            listeners: vec![Listener {
                mode: Mode::Contracts,
                ..Listener::default()
            }],
            ..Frontend::default()
        };
        delta.changes.insert(
            "contracts".into(),
            (!self.entries.is_empty()).then(|| Arc::new(Entry::Frontend(frontend))),
        );
    }

    /// Updates or repairs the table. Without `has_port` it is removed, because another program may listen there. Blocking.
    pub(crate) fn sync(&mut self, has_port: bool) -> Result<(), Error> {
        if has_port && !self.entries.is_empty() {
            self.is_removed = false;
            // The first translation wins, so this precedes that of Services.
            let base = Base {
                kind: ChainType::Nat,
                hook: Hook::Prerouting,
                priority: priority::DESTINATION_NAT - 5,
            };
            let chain = Chain::base("prerouting", base, Version::ALL.map(rule)).stamped();
            return engenho_nft::replace(
                TABLE,
                Version::ALL.map(|version| self.calls(version)).into(),
                vec![chain],
            );
        }
        if !self.is_removed {
            remove()?;
            self.is_removed = true;
        }
        Ok(())
    }

    fn calls(&self, version: Version) -> (Set, Vec<Element>) {
        let mut elements = BTreeSet::new();
        for entry in self.entries.values() {
            let Entry::Interception(interception) = &**entry else {
                continue;
            };
            for (source, service) in interception
                .pairs()
                .filter(|(source, _)| Version::of(*source) == version)
            {
                let key = [
                    Value::Address(source),
                    Value::Address(service.ip()),
                    Value::Protocol(Protocol::Tcp),
                    Value::Port(service.port()),
                ];
                elements.insert(Element::new(join(&key)));
            }
        }
        (
            Set::new(
                format!("calls-{version}"),
                &[version.field(), version.field(), Field::Protocol, Field::Port],
            ),
            Vec::from_iter(elements),
        )
    }
}

fn rule(version: Version) -> Rule {
    let addresses = [
        version.load(Side::Source, FIRST),
        version.load(Side::Destination, FIRST.after(version.registers())),
    ];
    let redirect = [
        Expression::Lookup {
            set: format!("calls-{version}").into(),
            from: FIRST,
            not: false,
        },
        // `nft -f` accepts a redirect to a port only after a match of the protocol.
        Expression::Meta {
            to: FIRST,
            key: Meta::Protocol,
        },
        steps::equals(FIRST, [Protocol::Tcp.number()]),
        Expression::Load {
            to: FIRST,
            value: PORT.to_be_bytes().into(),
        },
        Expression::Redirect { port: Some(FIRST) },
    ];
    Rule::new(
        version
            .matches(FIRST)
            .into_iter()
            .chain(addresses)
            .chain(steps::load_port(FIRST.after(2 * version.registers())))
            .chain(redirect),
    )
}

pub(crate) fn remove() -> Result<(), Error> {
    engenho_nft::remove(&Table::inet(TABLE))
}

#[cfg(test)]
mod tests {
    use engenho_gateway_config::Interception;
    use proptest::collection::vec;

    use super::*;
    use engenho_nft::testing::listing::{address, check};

    #[test]
    fn nft_lists_any_redirects() {
        check(
            (vec(address(), 0..4), vec((address(), 1..=u16::MAX), 0..4)),
            |(sources, destinations)| {
                let destinations = destinations.into_iter().map(Into::into).collect();
                let entry = Entry::Interception(Interception { sources, destinations });
                let mut redirects = Redirects::default();
                redirects.entries.insert("calls".into(), Arc::new(entry));
                redirects.sync(true).unwrap();
            },
        );
    }
}
