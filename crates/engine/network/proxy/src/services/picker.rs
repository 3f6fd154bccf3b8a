//! Pickers: the chains that choose an endpoint and DNAT to it, and their maps.
//!
//! A chain such as `cluster-3-of-service-4` picks one of three endpoints, and serves every port with that many. A port's
//! endpoints are stored once, under its Service key: cluster IP, protocol and port.
//!
//! | map | key | value |
//! |---|---|---|
//! | `service-of-address` | external IP, protocol, port | protocol, Service key |
//! | `service-of-port` | protocol, NodePort | protocol, Service key |
//! | `endpoints`, `local-endpoints` | Service key, index | endpoint |
//! | `affinity-endpoints`, `local-affinity-endpoints` | Service key, index | protocol, endpoint |
//! | `sessions` | Service key, client IP | protocol, endpoint |
//! | `members`, `local-members` | endpoint, Service key | the same endpoint |
//!
//! # Values that become keys
//!
//! libnftables aborts if a key includes the register at which a map's value starts. Such values therefore start with the
//! protocol, as padding. Their other fields overwrite registers that hold packet fields of the same types.
//!
//! `nft` prints those packet fields and omits the lookup, so the rule's comment names the map. A table that was loaded
//! from such a listing lacks the lookups. The syncer rebuilds it, because `nft` gives the index another data type.

use std::time::Duration;

use engenho_nft::{DynamicSet, DynsetOp, Expression, Field, Meta, Name, Register, Rule, Set, Side, Version, steps};

use super::layout::{FIRST, rule};

/// Maximum number of session affinity entries of an IP family. Each takes about 150 bytes of kernel memory.
const SESSIONS_MAX: u32 = 1 << 18;

/// The kind of Service frontend that traffic is addressed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FrontendKind {
    /// A cluster IP.
    Service,
    /// An external IP or load balancer IP.
    Address,
    /// A NodePort.
    Port,
}

/// A traffic policy: all endpoints, or only local ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    Cluster,
    Local,
}

impl Scope {
    /// Returns the name of the map from a Service key and an index to an endpoint.
    pub(crate) fn endpoints(self, version: Version, has_affinity: bool) -> Name {
        self.map_name(
            if has_affinity {
                "affinity-endpoints"
            } else {
                "endpoints"
            },
            version,
        )
    }

    /// Returns the name of the map of the endpoints that sessions may still use.
    pub(crate) fn members(self, version: Version) -> Name {
        self.map_name("members", version)
    }

    fn map_name(self, kind: &str, version: Version) -> Name {
        match self {
            Self::Cluster => format!("{kind}-{version}").into(),
            Self::Local => format!("local-{kind}-{version}").into(),
        }
    }
}

fn sessions(version: Version) -> Name {
    format!("sessions-{version}").into()
}

/// Returns the maps of the pickers.
pub(crate) fn maps(version: Version) -> Vec<Set> {
    let address = version.field();
    let padded_service = [Field::Protocol, address, Field::Protocol, Field::Port];
    let padded_endpoint = [Field::Protocol, address, Field::Port];
    let service = &padded_service[1..];
    let endpoint = &padded_endpoint[1..];
    let indexed = [service, &[Field::Number]].concat();
    let mut maps = vec![
        Set::map(format!("service-of-address-{version}"), service, &padded_service),
        Set::map(format!("service-of-port-{version}"), &service[1..], &padded_service),
        Set {
            written: Some(DynamicSet {
                size: SESSIONS_MAX,
                timeout: None,
            }),
            ..Set::map(sessions(version), &[service, &[address]].concat(), &padded_endpoint)
        },
    ];
    for scope in [Scope::Cluster, Scope::Local] {
        maps.extend([
            Set::map(scope.endpoints(version, false), &indexed, endpoint),
            Set::map(scope.endpoints(version, true), &indexed, &padded_endpoint),
            Set::map(scope.members(version), &[endpoint, service].concat(), endpoint),
        ]);
    }
    maps
}

/// Register allocation, in an order that keeps each key contiguous. [`FIRST`] takes the padding of an endpoint. IPv6
/// needs all 16 registers.
struct RegisterLayout {
    endpoint: Register,
    /// Also takes the padding of a Service key, which is loaded before the endpoint.
    endpoint_port: Register,
    service: Register,
    service_protocol: Register,
    index_or_client: Register,
}

impl RegisterLayout {
    fn new(version: Version) -> Self {
        let endpoint = FIRST.after(1);
        let endpoint_port = endpoint.after(version.registers());
        let service = endpoint_port.after(1);
        let service_protocol = service.after(version.registers());
        Self {
            endpoint,
            endpoint_port,
            service,
            service_protocol,
            index_or_client: service_protocol.after(2),
        }
    }
}

/// Parameters of a chain that picks one of `count` endpoints, with session affinity if `affinity` is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EndpointPicker {
    pub version: Version,
    pub frontend: FrontendKind,
    pub scope: Scope,
    pub count: u32,
    pub affinity: Option<Duration>,
}

impl EndpointPicker {
    /// Returns the chain's name, such as `cluster-3-of-service-4` or `local-1-of-port-6-for-10800`.
    pub(crate) fn name(&self) -> String {
        let scope = match self.scope {
            Scope::Cluster => "cluster",
            Scope::Local => "local",
        };
        let frontend = match self.frontend {
            FrontendKind::Service => "service",
            FrontendKind::Address => "address",
            FrontendKind::Port => "port",
        };
        let Self { count, version, .. } = self;
        match self.affinity {
            None => format!("{scope}-{count}-of-{frontend}-{version}"),
            Some(time) => format!("{scope}-{count}-of-{frontend}-{version}-for-{}", time.as_secs()),
        }
    }

    /// Returns the chain's rules.
    pub(crate) fn rules(&self) -> Vec<Rule> {
        let version = self.version;
        let registers = RegisterLayout::new(version);
        let endpoints = self.scope.endpoints(version, self.affinity.is_some());
        let index = Expression::Random {
            to: registers.index_or_client,
            modulus: self.count,
        };
        let Some(time) = self.affinity else {
            let steps = [index].into_iter().chain(self.translate(endpoints, registers.service));
            return vec![self.rule(steps, None)];
        };
        let sessions = sessions(version);
        let client = || version.load(Side::Source, registers.index_or_client);
        let write = |how| Expression::Dynset {
            set: sessions.clone(),
            how,
            key: registers.service,
            value: Some(FIRST),
            timeout: (how == DynsetOp::Update).then_some(time),
        };
        let known = || [client()].into_iter().chain(self.load_endpoint(&sessions));
        let random = || [index.clone()].into_iter().chain(self.load_endpoint(&endpoints));
        let go = || self.translate(self.scope.members(version), registers.endpoint);
        vec![
            self.rule(known().chain([write(DynsetOp::Update)]).chain(go()), Some(&sessions)),
            // The session's endpoint is gone.
            self.rule(known().chain([write(DynsetOp::Delete)]), Some(&sessions)),
            self.rule(
                random().chain([client(), write(DynsetOp::Update)]).chain(go()),
                Some(&endpoints),
            ),
            // There is no room for another session.
            self.rule(random().chain(go()), Some(&endpoints)),
        ]
    }

    /// Builds a rule that loads the Service key and continues with `rest`, which may load an endpoint from `endpoint_map`.
    fn rule(&self, rest: impl Iterator<Item = Expression>, endpoint_map: Option<&Name>) -> Rule {
        let version = self.version;
        let registers = RegisterLayout::new(version);
        let mut find = vec![version.load(Side::Destination, registers.service)];
        find.extend(steps::load_port(registers.service_protocol));
        let service_map = match self.frontend {
            FrontendKind::Service => None,
            FrontendKind::Address => Some((format!("service-of-address-{version}"), registers.service)),
            FrontendKind::Port => Some((format!("service-of-port-{version}"), registers.service_protocol)),
        };
        let mut omitted = Vec::new();
        if let Some((map, from)) = service_map {
            omitted.push(format!("cluster IP and port from @{map}"));
            find.push(Expression::Map {
                map: map.into(),
                from,
                to: registers.endpoint_port,
            });
        }
        omitted.extend(endpoint_map.map(|map| format!("endpoint from @{map}")));
        Rule {
            comment: (!omitted.is_empty()).then(|| format!("not shown: {}", omitted.join(", "))),
            ..rule(version, find.into_iter().chain(rest))
        }
    }

    /// Loads the padded endpoint that a map has for the Service key and the index or client. The other loads are the
    /// packet fields that `nft` prints in its place.
    fn load_endpoint(&self, map: &Name) -> [Expression; 4] {
        let registers = RegisterLayout::new(self.version);
        [
            self.version.load(Side::Destination, registers.endpoint),
            steps::load_destination_port(registers.endpoint_port),
            Expression::Map {
                map: map.clone(),
                from: registers.service,
                to: FIRST,
            },
            Expression::Meta {
                to: FIRST,
                key: Meta::Protocol,
            },
        ]
    }

    /// DNATs to the endpoint that a map has for the key at `from`.
    fn translate(&self, map: Name, from: Register) -> [Expression; 2] {
        [
            Expression::Map { map, from, to: FIRST },
            Expression::Nat {
                side: Side::Destination,
                version: self.version,
                address: FIRST,
                port: Some(FIRST.after(self.version.registers())),
            },
        ]
    }
}
