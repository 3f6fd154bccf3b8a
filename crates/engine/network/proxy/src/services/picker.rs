//! Pickers: the chains that choose an endpoint and DNAT to it.
//!
//! Most ports use a [`SharedPicker`], which needs a copy of the endpoints for each frontend. A port with session affinity
//! or many external IPs has a [`DedicatedPicker`] instead, with rules for each endpoint as in kube-proxy. A map from
//! frontends to Services would serve both, but `nft` cannot read such rules: see [`Expression::Map`].

use std::sync::Arc;
use std::time::Duration;

use engenho_nft::reserved::Destination;
use engenho_nft::{
    Chain, DynamicSet, DynsetOp, Expression, Field, Meta, Name, Rule, Set, Side, Value, Version, join, steps,
};

use super::endpoints::Target;
use super::layout::{FIRST, lookup, rule};
use crate::desired::NftObject;
use crate::ranges;

/// Maximum number of clients with session affinity to one endpoint. The kernel takes the low 16 bits as the size to
/// allocate in advance.
const CLIENTS_MAX: u32 = 1 << 16;

/// The kind of Service frontend that traffic is addressed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FrontendKind {
    /// A cluster IP.
    Service,
    /// An external IP or load balancer IP.
    Address,
    /// A NodePort.
    Port,
}

/// A traffic policy: all endpoints, or only local ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Cluster,
    Local,
}

/// Returns the name of the map from a frontend and an index to an endpoint.
pub fn map_name(frontend: FrontendKind, scope: Scope, version: Version) -> Name {
    let scope = if scope == Scope::Local { "local-" } else { "" };
    let frontend = match frontend {
        FrontendKind::Service => "",
        FrontendKind::Address => "address-",
        FrontendKind::Port => "port-",
    };
    format!("{scope}{frontend}endpoints-{version}").into()
}

/// Returns the maps of the shared pickers.
pub fn maps(version: Version) -> Vec<Set> {
    let key = [version.field(), Field::Protocol, Field::Port, Field::Number];
    let keys = [
        (FrontendKind::Service, &key[..]),
        (FrontendKind::Address, &key[..]),
        (FrontendKind::Port, &key[1..]),
    ];
    let of_scope = |scope| {
        keys.map(|(frontend, key)| Set::map(map_name(frontend, scope, version), key, &[version.field(), Field::Port]))
    };
    [Scope::Cluster, Scope::Local].map(of_scope).concat()
}

/// DNATs to the address and port in the first registers.
fn translate(version: Version) -> Expression {
    Expression::Nat {
        side: Side::Destination,
        version,
        address: FIRST,
        port: Some(FIRST.after(version.registers())),
    }
}

/// A picker for all frontends with `count` endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedPicker {
    pub version: Version,
    pub frontend: FrontendKind,
    pub scope: Scope,
    pub count: u32,
}

impl SharedPicker {
    /// Returns the chain, with a name such as `cluster-3-of-service-4`.
    pub fn chain(self) -> Chain {
        let Self { version, count, .. } = self;
        let scope = match self.scope {
            Scope::Cluster => "cluster",
            Scope::Local => "local",
        };
        let frontend = match self.frontend {
            FrontendKind::Service => "service",
            FrontendKind::Address => "address",
            FrontendKind::Port => "port",
        };
        let (mut pick, port) = match self.frontend {
            FrontendKind::Port => (Vec::new(), FIRST),
            _ => (
                vec![version.load(Side::Destination, FIRST)],
                FIRST.after(version.registers()),
            ),
        };
        pick.extend(steps::load_port(port));
        pick.extend([
            Expression::Random {
                to: port.after(2),
                modulus: count,
            },
            Expression::Map {
                map: map_name(self.frontend, self.scope, version),
                from: FIRST,
                to: FIRST,
            },
            translate(version),
        ]);
        Chain::new(
            format!("{scope}-{count}-of-{frontend}-{version}"),
            [rule(version, pick)],
        )
        .stamped()
    }
}

/// A picker for all frontends of one Service port.
pub struct DedicatedPicker<'a> {
    /// The cluster IP and port.
    pub service: Destination,
    pub targets: &'a [Target],
    pub affinity: Option<Duration>,
}

impl DedicatedPicker<'_> {
    /// Returns the name of the chain, which changes with its rules.
    pub fn chain_name(&self) -> Name {
        let name = self.name("pick", self.targets);
        Name::from(match self.affinity {
            Some(time) => format!("{name}-for-{}", time.as_secs()),
            None => name,
        })
    }

    /// Adds the chain and its sets.
    pub fn add_to(&self, nft_objects: &mut Vec<NftObject>) {
        let version = Version::of(self.service.address);
        let client = || version.load(Side::Source, FIRST);
        // With affinity, the last kind serves new clients while the sets are full.
        let (mut known, mut new, mut any) = (Vec::new(), Vec::new(), Vec::new());
        for (index, target) in self.targets.iter().enumerate() {
            let modulus = u32::try_from(self.targets.len() - index).unwrap_or(u32::MAX);
            let draw = [Expression::Random { to: FIRST, modulus }, steps::equals(FIRST, [0; 4])];
            if self.affinity.is_some() {
                let set = self.name("clients", &[*target]);
                let update = Expression::Dynset {
                    set: set.as_str().into(),
                    how: DynsetOp::Update,
                    key: FIRST,
                    value: None,
                    timeout: self.affinity,
                };
                nft_objects.push(NftObject::Set(Arc::new(Set {
                    written: Some(DynamicSet {
                        size: CLIENTS_MAX,
                        timeout: None,
                    }),
                    ..Set::new(set.as_str(), &[version.field()])
                })));
                known.push(self.rule([client(), lookup(set, FIRST, false), client(), update.clone()], *target));
                new.push(self.rule(draw.clone().into_iter().chain([client(), update]), *target));
            }
            any.push(self.rule(draw, *target));
        }
        let chain = Chain::new(self.chain_name(), known.into_iter().chain(new).chain(any));
        nft_objects.push(NftObject::Chain(Arc::new(chain.stamped())));
    }

    /// Returns a name with a digest of the Service port and of these endpoints.
    fn name(&self, kind: &str, targets: &[Target]) -> String {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.service.key());
        for (address, port) in targets {
            hasher.update(&join(&[Value::Address(*address), Value::Port(*port)]));
        }
        format!(
            "{kind}-{}-{}",
            ranges::short(&hasher),
            Version::of(self.service.address)
        )
    }

    fn rule(&self, conditions: impl IntoIterator<Item = Expression>, (address, port): Target) -> Rule {
        let version = Version::of(address);
        // `nft` allows a port in a DNAT only after a match of the protocol.
        let protocol = [
            Expression::Meta {
                to: FIRST,
                key: Meta::Protocol,
            },
            steps::equals(FIRST, [self.service.protocol.number()]),
        ];
        let go = [
            Expression::Load {
                to: FIRST,
                value: Value::Address(address).bytes(),
            },
            Expression::Load {
                to: FIRST.after(version.registers()),
                value: Value::Port(port).bytes(),
            },
            translate(version),
        ];
        rule(version, protocol.into_iter().chain(conditions).chain(go))
    }
}
