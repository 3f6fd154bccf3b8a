//! Compilation of a NetworkPolicy into nftables rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_nft::{Chain, Element, Expression, Field, Name, Protocol, Rule, Set, Value, Verdict, Version, join, steps};

use super::group::Group;
use super::info::{Direction, PodInfo, PolicyRule, Port};
use super::layout::FIRST;
use crate::desired::NftObject;
use crate::ranges;

/// The rules that allow one policy's traffic in one direction.
#[derive(Debug)]
pub(crate) struct Fragment {
    pub rules: Vec<Rule>,
    /// The sets that the rules reference.
    pub sets: BTreeMap<Name, NftObject>,
    /// The peer groups among these sets, by their IPv4 name.
    pub groups: BTreeMap<Name, Arc<Group>>,
}

/// Inclusive port ranges, each with its protocol.
type Numbers = BTreeSet<(Protocol, u16, u16)>;

/// Compiles a policy's rules of one direction, for a pod's IP families and named ports.
pub(crate) fn compile(direction: Direction, pod: &PodInfo, policy: &str, allowed: &[PolicyRule]) -> Fragment {
    let mut writer = Writer {
        direction,
        pod,
        versions: pod.addresses.iter().map(|address| Version::of(*address)).collect(),
        rules: Vec::new(),
        sets: BTreeMap::new(),
        groups: BTreeMap::new(),
    };
    for rule in allowed {
        writer.allow(policy, rule);
    }
    Fragment {
        rules: writer.rules,
        sets: writer.sets,
        groups: writer.groups,
    }
}

/// Returns the chain that drops all traffic that these rules do not allow. Its name is a digest of them.
pub(crate) fn chain(direction: Direction, mut rules: Vec<Rule>) -> Chain {
    rules.push(Rule::new([Expression::Verdict(Verdict::Drop)]));
    let mut bytes = Vec::new();
    for rule in &rules {
        rule.encode(&mut bytes);
        bytes.extend_from_slice(rule.comment.as_deref().unwrap_or_default().as_bytes());
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&bytes);
    Chain::new(format!("{}-{}", direction.name(), ranges::short(&hasher)), rules).stamped()
}

struct Writer<'a> {
    direction: Direction,
    pod: &'a PodInfo,
    versions: BTreeSet<Version>,
    rules: Vec<Rule>,
    sets: BTreeMap<Name, NftObject>,
    groups: BTreeMap<Name, Arc<Group>>,
}

impl Writer<'_> {
    fn allow(&mut self, policy: &str, rule: &PolicyRule) {
        let Some(ports) = &rule.ports else {
            return self.allow_peers(policy, rule, &[]);
        };
        let (numbers, names) = self.resolve(ports);
        if !numbers.is_empty() {
            let look = self.look_for_ports(&numbers);
            self.allow_peers(policy, rule, &look);
        }
        for (protocol, name) in names {
            // A named port has no meaning for an IP that is not a pod's.
            let group = match &rule.peers {
                None => Group::with_port(protocol, name),
                Some(peers) if peers.pods.is_empty() => continue,
                Some(peers) => Group::new(peers.pods.clone(), Some((protocol, name.into()))),
            };
            self.allow_group(policy, group, &[]);
        }
    }

    /// Splits ports into numeric ranges and named ports that must be resolved per peer.
    fn resolve<'p>(&self, ports: &'p [Port]) -> (Numbers, BTreeSet<(Protocol, &'p str)>) {
        let (mut numbers, mut names) = (Numbers::new(), BTreeSet::new());
        for port in ports {
            match port {
                Port::Numbers(protocol, first, last) => {
                    numbers.insert((*protocol, *first, *last));
                }
                Port::Named(protocol, name) if self.direction == Direction::Egress => {
                    names.insert((*protocol, &**name));
                }
                // For ingress, the name refers to a port of the isolated pod.
                Port::Named(protocol, name) => {
                    let own = self.pod.ports_named(name, *protocol);
                    numbers.extend(own.map(|own| (*protocol, own, own)));
                }
            }
        }
        (numbers, names)
    }

    fn allow_peers(&mut self, policy: &str, rule: &PolicyRule, then: &[Expression]) {
        let Some(peers) = &rule.peers else {
            return self.let_through(policy, then.iter().cloned());
        };
        if !peers.pods.is_empty() {
            self.allow_group(policy, Group::new(peers.pods.clone(), None), then);
        }
        for version in self.versions.clone() {
            let ranges = peers.blocks(version);
            if !ranges.is_empty() {
                let set = format!("blocks-{}-{version}", ranges::digest(ranges));
                let steps = self.look_for_peer(version, &set.as_str().into(), false, then);
                self.sets
                    .insert(set.as_str().into(), ranges::nft_object(set, version, ranges));
                self.let_through(policy, steps);
            }
        }
    }

    fn allow_group(&mut self, policy: &str, group: Group, then: &[Expression]) {
        let group = Arc::new(group);
        for version in self.versions.clone() {
            let name = group.name(version).clone();
            let steps = self.look_for_peer(version, &name, group.port.is_some(), then);
            self.sets
                .insert(name, NftObject::CountedSet(Arc::new(group.set(version))));
            self.let_through(policy, steps);
        }
        self.groups.insert(group.name(Version::V4).clone(), group);
    }

    /// Matches if the peer is in a set: by address, or with `port` by address, protocol and port.
    fn look_for_peer(&self, version: Version, set: &Name, port: bool, then: &[Expression]) -> Vec<Expression> {
        let mut steps: Vec<Expression> = version.matches(FIRST).into();
        steps.push(version.load(self.direction.peer(), FIRST));
        if port {
            // Packets without ports stop matching here.
            steps.extend(steps::load_port(FIRST.after(version.registers())));
        }
        steps.push(Expression::Lookup {
            set: set.clone(),
            from: FIRST,
            not: false,
        });
        steps.extend_from_slice(then);
        steps
    }

    /// Matches if the destination port is in one of these ranges.
    fn look_for_ports(&mut self, numbers: &Numbers) -> Vec<Expression> {
        let numbers = join_numbers(numbers);
        let mut hasher = blake3::Hasher::new();
        let key = |protocol, port| join(&[Value::Protocol(protocol), Value::Port(port)]);
        let element = |&(protocol, first, last): &(Protocol, u16, u16)| {
            let (first, last) = (key(protocol, first), key(protocol, last));
            hasher.update(&first);
            hasher.update(&last);
            Element::ranges(first, last)
        };
        let elements: Arc<[Element]> = numbers.iter().map(element).collect();
        let name: Name = format!("ports-{}", ranges::short(&hasher)).into();
        let set = Set::new(name.clone(), &[Field::Protocol, Field::Port]).of_ranges();
        self.sets
            .insert(name.clone(), NftObject::Constant(Arc::new(set), elements));
        let lookup = Expression::Lookup {
            set: name,
            from: FIRST,
            not: false,
        };
        steps::load_port(FIRST).into_iter().chain([lookup]).collect()
    }

    fn let_through(&mut self, policy: &str, steps: impl IntoIterator<Item = Expression>) {
        let pass = Expression::Verdict(Verdict::Return);
        self.rules
            .push(Rule::new(steps.into_iter().chain([pass])).comment(policy));
    }
}

/// Merges overlapping and adjacent port ranges.
fn join_numbers(numbers: &Numbers) -> Vec<(Protocol, u16, u16)> {
    let mut joined: Vec<(Protocol, u16, u16)> = Vec::new();
    for &(protocol, first, last) in numbers {
        match joined.last_mut() {
            Some((of, _, end)) if *of == protocol && first <= end.saturating_add(1) => *end = last.max(*end),
            _ => joined.push((protocol, first, last)),
        }
    }
    joined
}
