//! Layout of the nftables table `engenho-policies`.
//!
//! Verdict maps send an isolated pod's traffic to a chain that returns for allowed traffic and drops the rest. Pods
//! with the same policies share a chain. Pods that no policy isolates have no entries.
//!
//! | map or set | key | value |
//! |---|---|---|
//! | `ingress`, `egress` | IP of an isolated local pod | jump to its chain |
//! | `itself` | that IP twice, for hairpin traffic | |
//! | `pods-...`, `ports-of-...` | see [`Group`](super::group::Group) | |
//! | `blocks-...`, `ports-...` | `ipBlock` and port ranges | |
//!
//! All but `ports-...` exist once per IP family, with the suffix `4` or `6`.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_nft::{
    Base, Chain, ChainType, ConntrackKey, Element, Expression, Hook, Name, Register, Rule, Set, Side, Value, Verdict,
    Version, join, priority, steps,
};

use super::info::Direction;
use crate::desired::NftObject;

pub(crate) const FIRST: Register = Register::new(0);

impl Direction {
    /// Returns `ingress` or `egress`, the prefix of map and chain names.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }

    /// Returns the side of a packet that is the isolated pod.
    fn side(self) -> Side {
        match self {
            Self::Ingress => Side::Destination,
            Self::Egress => Side::Source,
        }
    }

    /// Returns the side of a packet that is the peer.
    pub(crate) fn peer(self) -> Side {
        match self {
            Self::Ingress => Side::Source,
            Self::Egress => Side::Destination,
        }
    }

    fn map(self, version: Version) -> Name {
        format!("{}-{version}", self.name()).into()
    }
}

fn itself(version: Version) -> Name {
    format!("itself-{version}").into()
}

/// Returns the base chain and sets, which exist while any pod is isolated.
pub(crate) fn nft_objects() -> Vec<NftObject> {
    let sets = Version::ALL.into_iter().flat_map(|version| {
        let address = version.field();
        [
            Set::verdicts(Direction::Ingress.map(version), &[address]),
            Set::verdicts(Direction::Egress.map(version), &[address]),
            Set::new(itself(version), &[address, address]),
        ]
    });
    let forward = Base {
        kind: ChainType::Filter,
        hook: Hook::Forward,
        priority: priority::FILTER,
    };
    let chain = Chain::base("pods", forward, rules()).stamped();
    sets.map(|set| NftObject::Set(Arc::new(set)))
        .chain([NftObject::Chain(Arc::new(chain))])
        .collect()
}

fn rules() -> Vec<Rule> {
    let accept = || Expression::Verdict(Verdict::Accept);
    let answers = steps::tracked(ConntrackKey::State, steps::ESTABLISHED | steps::RELATED, FIRST);
    let mut rules = vec![Rule::new(answers.into_iter().chain([accept()]))];
    for version in Version::ALL {
        let to_itself = [
            version.load(Side::Source, FIRST),
            version.load(Side::Destination, FIRST.after(version.registers())),
            Expression::Lookup {
                set: itself(version),
                from: FIRST,
                not: false,
            },
            accept(),
        ];
        rules.push(Rule::new(version.matches(FIRST).into_iter().chain(to_itself)));
        // Traffic between two local pods must pass both the egress and the ingress chain.
        for direction in [Direction::Egress, Direction::Ingress] {
            let decide = Expression::VerdictMap {
                map: direction.map(version),
                from: FIRST,
            };
            let steps = version.matches(FIRST).into_iter();
            rules.push(Rule::new(steps.chain([version.load(direction.side(), FIRST), decide])));
        }
    }
    rules
}

/// Returns the verdict map element that sends an isolated pod's traffic to its chain.
pub(crate) fn isolated(direction: Direction, address: IpAddr, chain: &Name, pod: &str) -> NftObject {
    let element = Element::new(Value::Address(address).bytes())
        .with_verdict(Verdict::Jump(chain.clone()))
        .comment(pod);
    NftObject::Element(direction.map(Version::of(address)), Arc::new(element))
}

/// Returns the element that allows a pod's traffic to itself, regardless of its policies.
pub(crate) fn talks_to_itself(address: IpAddr) -> NftObject {
    let twice = [Value::Address(address), Value::Address(address)];
    NftObject::Element(itself(Version::of(address)), Arc::new(Element::new(join(&twice))))
}
