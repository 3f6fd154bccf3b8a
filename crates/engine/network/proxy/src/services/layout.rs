//! Layout of the nftables table `engenho-services`: verdict maps, entry chains and masquerading.
//!
//! The first packet of a connection traverses a few chains, regardless of the number of Services, because each step is
//! a map lookup. Every map and set exists once per IP family, with the suffix `4` or `6`:
//!
//! | map or set | key | value |
//! |---|---|---|
//! | `services` | Service IP, protocol, port | the next chain |
//! | `node-ports` | protocol, NodePort | the next chain |
//! | `closed`, `closed-ports` | as `services` and `node-ports` | the verdict without endpoints |
//! | `loopback-listeners` | protocol, NodePort that a host process has on 127.0.0.1 | |
//! | `addresses` | cluster IP | |
//! | `guarded` | load balancer IP, protocol, port | the chain for `loadBalancerSourceRanges` |
//! | `loops` | an endpoint IP twice, to detect hairpin traffic | |
//! | `pods-...`, `port-addresses-...` | pod CIDRs; NodePort CIDRs | |
//!
//! The last chain is a [picker](super::picker), which chooses the endpoint through maps of its own.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_nft::{
    Base, Chain, ChainType, ConntrackKey, Element, Expression, Field, Hook, Meta, Protocol, Register, RejectWith, Rule,
    Set, Side, Value, Verdict, Version, priority, steps,
};
use ipnet::IpNet;

use super::picker::{self, EndpointPicker};
use crate::NodePorts;
use crate::desired::NftObject;
use crate::ranges::{self, Range};

/// Packet mark bit that requests masquerading. Same as kube-proxy's.
const MASQUERADE: u32 = 0x4000;

/// The options that shape the table.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub pods: Vec<IpNet>,
    pub node_ports: NodePorts,
}

pub(super) const FIRST: Register = Register::new(0);

fn verdict(verdict: Verdict) -> Expression {
    Expression::Verdict(verdict)
}

/// Marks a packet for masquerading.
fn mark() -> [Expression; 3] {
    [
        Expression::Meta {
            to: FIRST,
            key: Meta::Mark,
        },
        Expression::Bitwise {
            from: FIRST,
            to: FIRST,
            mask: (!MASQUERADE).to_ne_bytes().to_vec(),
            flip: MASQUERADE.to_ne_bytes().to_vec(),
        },
        Expression::SetMark { from: FIRST },
    ]
}

fn lookup(set: String, from: Register, not: bool) -> Expression {
    Expression::Lookup {
        set: set.into(),
        from,
        not,
    }
}

/// Builds a rule that matches only one IP family.
pub(super) fn rule(version: Version, steps: impl IntoIterator<Item = Expression>) -> Rule {
    Rule::new(version.matches(FIRST).into_iter().chain(steps))
}

impl Layout {
    /// Returns the base chains and sets, which exist even without Services.
    pub(crate) fn nft_objects(&self) -> Vec<NftObject> {
        let sets = Version::ALL.into_iter().flat_map(|version| self.sets(version));
        let chains = self
            .chains()
            .into_iter()
            .map(|chain| NftObject::Chain(Arc::new(chain.stamped())));
        sets.chain(chains).collect()
    }

    /// Returns the name of the pod CIDR set, if there are pod CIDRs of this family.
    fn pods(&self, version: Version) -> Option<String> {
        let ranges = ranges::of_nets(&self.pods, version);
        (!ranges.is_empty()).then(|| net_set("pods", version, &ranges))
    }

    /// Returns the name of the set of NodePort addresses, if they are restricted.
    fn port_addresses(&self, version: Version) -> Option<String> {
        match &self.node_ports {
            NodePorts::All => None,
            NodePorts::Only(nets) => Some(net_set("port-addresses", version, &ranges::of_nets(nets, version))),
        }
    }

    fn net_sets(&self, version: Version) -> Vec<NftObject> {
        let mut sets = Vec::new();
        if let Some(name) = self.pods(version) {
            sets.push(ranges::nft_object(name, version, &ranges::of_nets(&self.pods, version)));
        }
        if let (Some(name), NodePorts::Only(nets)) = (self.port_addresses(version), &self.node_ports) {
            sets.push(ranges::nft_object(name, version, &ranges::of_nets(nets, version)));
        }
        sets
    }

    fn sets(&self, version: Version) -> Vec<NftObject> {
        let address = version.field();
        let service = [address, Field::Protocol, Field::Port];
        let port = [Field::Protocol, Field::Port];
        let name = |name: &str| format!("{name}-{version}");
        let mut sets = vec![
            Set::verdicts(name("services"), &service),
            Set::verdicts(name("node-ports"), &port),
            Set::verdicts(name("closed"), &service),
            Set::verdicts(name("closed-ports"), &port),
            Set::verdicts(name("guarded"), &service),
            Set::new(name("loopback-listeners"), &port),
            Set::new(name("addresses"), &[address]),
            Set::new(name("loops"), &[address, address]),
        ];
        sets.extend(picker::maps(version));
        let sets = sets.into_iter().map(|set| NftObject::Set(Arc::new(set)));
        sets.chain(self.net_sets(version)).collect()
    }

    fn chains(&self) -> Vec<Chain> {
        let at = |kind, hook, priority| Base { kind, hook, priority };
        let base = |name: &str, at: Base, rules: Vec<Rule>| Chain::base(name, at, rules);
        let new_to = |chain: &str| {
            let new = steps::tracked(ConntrackKey::State, steps::NEW, FIRST);
            vec![Rule::new(new.into_iter().chain([verdict(Verdict::Jump(chain.into()))]))]
        };
        let to_services = || vec![Rule::new([verdict(Verdict::Jump("services".into()))])];
        let closed = Version::ALL
            .into_iter()
            .flat_map(|version| self.dispatch(version, "closed", "closed-ports"));
        // Source ranges are checked before DNAT, against the original destination. The check for missing endpoints runs
        // later, on packets that were not translated.
        let before = priority::DESTINATION_NAT - 10;
        vec![
            Chain::new(
                "services",
                Version::ALL
                    .into_iter()
                    .flat_map(|version| self.dispatch(version, "services", "node-ports")),
            ),
            Chain::new("closed", closed.chain(Version::ALL.map(no_such_port))),
            Chain::new("guarded", Version::ALL.map(|version| by_address(version, "guarded"))),
            Chain::new("refused", refusals()),
            base(
                "guard-arriving",
                at(ChainType::Filter, Hook::Prerouting, before),
                new_to("guarded"),
            ),
            base(
                "guard-own",
                at(ChainType::Filter, Hook::Output, before),
                new_to("guarded"),
            ),
            base(
                "lead-arriving",
                at(ChainType::Nat, Hook::Prerouting, priority::DESTINATION_NAT),
                to_services(),
            ),
            base(
                "lead-own",
                at(ChainType::Nat, Hook::Output, priority::DESTINATION_NAT),
                to_services(),
            ),
            base(
                "lead-loopback",
                at(ChainType::Nat, Hook::Output, priority::DESTINATION_NAT + 5),
                Vec::from_iter(self.loopback_ports()),
            ),
            base(
                "closed-here",
                at(ChainType::Filter, Hook::Input, priority::FILTER),
                new_to("closed"),
            ),
            base(
                "closed-elsewhere",
                at(ChainType::Filter, Hook::Forward, priority::FILTER),
                new_to("closed"),
            ),
            base(
                "closed-own",
                at(ChainType::Filter, Hook::Output, priority::FILTER),
                new_to("closed"),
            ),
            base(
                "leave",
                at(ChainType::Nat, Hook::Postrouting, priority::SOURCE_NAT),
                leave(),
            ),
        ]
    }

    /// Looks up a packet by IP and port, then by NodePort if its destination is local.
    fn dispatch(&self, version: Version, services: &str, ports: &str) -> [Rule; 2] {
        let destination = version.load(Side::Destination, FIRST);
        let own: Vec<Expression> = match self.port_addresses(version) {
            // Arriving packets pass here too, so loopback is left to `loopback_ports`.
            None => {
                let not_loopback = match version {
                    Version::V4 => vec![
                        steps::mask(FIRST, [255, 0, 0, 0]),
                        steps::unequal(FIRST, [127, 0, 0, 0]),
                    ],
                    Version::V6 => {
                        let loopback = IpAddr::from(std::net::Ipv6Addr::LOCALHOST);
                        vec![steps::unequal(FIRST, Value::Address(loopback).bytes())]
                    }
                };
                [destination].into_iter().chain(not_loopback).collect()
            }
            Some(addresses) => vec![destination, lookup(addresses, FIRST, false)],
        };
        let by_port = own
            .into_iter()
            .chain(steps::is_own(Side::Destination, FIRST))
            .chain(steps::load_port(FIRST))
            .chain([Expression::VerdictMap {
                map: format!("{ports}-{version}").into(),
                from: FIRST,
            }]);
        [by_address(version, services), rule(version, by_port)]
    }

    /// Looks up the host's own packets to 127.0.0.1 by NodePort. IPv6 has no `route_localnet`, so `::1` cannot work.
    fn loopback_ports(&self) -> Option<Rule> {
        let version = Version::V4;
        let to_loopback = [
            version.load(Side::Destination, FIRST),
            steps::equals(FIRST, [127, 0, 0, 1]),
        ];
        let by_port = to_loopback
            .into_iter()
            .chain(steps::load_port(FIRST))
            .chain([lookup(format!("loopback-listeners-{version}"), FIRST, true)])
            .chain(steps::load_port(FIRST))
            .chain([Expression::VerdictMap {
                map: format!("node-ports-{version}").into(),
                from: FIRST,
            }]);
        (self.node_ports == NodePorts::All).then(|| rule(version, by_port))
    }

    /// Returns the chain that DNATs cluster IP traffic to an endpoint.
    pub(crate) fn inner(&self, choice: EndpointPicker) -> Chain {
        let version = choice.version;
        // Masquerade clients outside the pod CIDRs: a remote endpoint would not route its replies through this node.
        let outsiders = self.pods(version).map(|pods| {
            let outsiders = [version.load(Side::Source, FIRST), lookup(pods, FIRST, true)];
            rule(version, outsiders.into_iter().chain(mark()))
        });
        Chain::new(choice.name(), outsiders.into_iter().chain(choice.rules())).stamped()
    }

    /// Returns the chains that DNAT external traffic to an endpoint, the entry chain first.
    ///
    /// With `local` (`externalTrafficPolicy: Local`), traffic from outside stays on this node and keeps its source IP.
    /// Pods and the node itself still reach all endpoints, as if their traffic had left and returned through another
    /// node.
    pub(crate) fn outer(&self, cluster: EndpointPicker, local: Option<Option<EndpointPicker>>) -> Vec<Chain> {
        let version = cluster.version;
        let go = |choice: &EndpointPicker| verdict(Verdict::Goto(choice.name().into()));
        let mut chains = vec![Chain::new(cluster.name(), cluster.rules())];
        let (name, rules) = match local {
            None => {
                let rules = vec![Rule::new(mark().into_iter().chain([go(&cluster)]))];
                (format!("from-outside-to-{}", cluster.name()), rules)
            }
            Some(local) => {
                let from_pods = self.pods(version).map(|pods| {
                    let source = version.load(Side::Source, FIRST);
                    rule(version, [source, lookup(pods, FIRST, false), go(&cluster)])
                });
                let from_here = steps::is_own(Side::Source, FIRST)
                    .into_iter()
                    .chain(mark())
                    .chain([go(&cluster)]);
                let mut rules: Vec<Rule> = from_pods.into_iter().collect();
                rules.push(rule(version, from_here));
                rules.extend(local.as_ref().map(|local| Rule::new([go(local)])));
                chains.extend(local.map(|local| Chain::new(local.name(), local.rules())));
                let stays = local.map_or_else(|| "nowhere".to_owned(), |local| local.name());
                (format!("from-outside-to-{stays}-or-{}", cluster.name()), rules)
            }
        };
        chains.insert(0, Chain::new(name, rules));
        chains.into_iter().map(Chain::stamped).collect()
    }
}

/// Returns a set name that includes a digest of the ranges, because the options may differ from an earlier run's.
fn net_set(kind: &str, version: Version, ranges: &[Range]) -> String {
    format!("{kind}-{}-{version}", ranges::digest(ranges))
}

/// Returns the postrouting rules, which masquerade marked and hairpin traffic so that replies return through this node.
fn leave() -> Vec<Rule> {
    let load = || Expression::Meta {
        to: FIRST,
        key: Meta::Mark,
    };
    let marked = Rule::new([
        load(),
        steps::mask(FIRST, MASQUERADE.to_ne_bytes()),
        steps::unequal(FIRST, 0_u32.to_ne_bytes()),
        load(),
        steps::mask(FIRST, (!MASQUERADE).to_ne_bytes()),
        Expression::SetMark { from: FIRST },
        Expression::Masquerade,
    ]);
    let to_itself = |version: Version| {
        let steps = [
            version.load(Side::Source, FIRST),
            version.load(Side::Destination, FIRST.after(version.registers())),
            lookup(format!("loops-{version}"), FIRST, false),
            Expression::Masquerade,
        ];
        rule(version, steps).comment("an endpoint to itself")
    };
    let marked = marked.comment("from elsewhere to an endpoint");
    [marked].into_iter().chain(Version::ALL.map(to_itself)).collect()
}

/// Rejects traffic to a cluster IP on a port that the Service does not have.
fn no_such_port(version: Version) -> Rule {
    let steps = [
        version.load(Side::Destination, FIRST),
        lookup(format!("addresses-{version}"), FIRST, false),
        verdict(Verdict::Goto("refused".into())),
    ];
    rule(version, steps)
}

/// TCP gets a reset. The kernel limits ICMP errors to about one a second, so further SYNs would get no answer.
fn refusals() -> [Rule; 2] {
    let reset = [
        Expression::Meta {
            to: FIRST,
            key: Meta::Protocol,
        },
        steps::equals(FIRST, Value::Protocol(Protocol::Tcp).bytes()),
        Expression::Reject(RejectWith::Reset),
    ];
    [Rule::new(reset), Rule::new([Expression::Reject(RejectWith::Port)])]
}

fn by_address(version: Version, map: &str) -> Rule {
    let steps = [version.load(Side::Destination, FIRST)]
        .into_iter()
        .chain(steps::load_port(FIRST.after(version.registers())))
        .chain([Expression::VerdictMap {
            map: format!("{map}-{version}").into(),
            from: FIRST,
        }]);
    rule(version, steps)
}

/// Returns the name of the chain that enforces `loadBalancerSourceRanges`, with its set and the chain itself.
pub(crate) fn guard(version: Version, allowed: &[Range]) -> (String, [NftObject; 2]) {
    let set = format!("allowed-{}-{version}", ranges::digest(allowed));
    let name = format!("only-{set}");
    let source = version.load(Side::Source, FIRST);
    let allow = rule(
        version,
        [source, lookup(set.clone(), FIRST, false), verdict(Verdict::Return)],
    );
    let chain = Chain::new(name.as_str(), [allow, Rule::new([verdict(Verdict::Drop)])]);
    let nft_objects = [
        ranges::nft_object(set, version, allowed),
        NftObject::Chain(Arc::new(chain.stamped())),
    ];
    (name, nft_objects)
}

/// Builds a verdict map element.
pub(crate) fn verdict_element(key: &[Value], verdict: Verdict, comment: &str) -> Element {
    Element::new(engenho_nft::join(key))
        .with_verdict(verdict)
        .comment(comment)
}
