//! The nftables objects that one namespace's NetworkPolicies need on this node, within limits. Pure.
//!
//! All namespaces share one table and one sync loop, for which starting pods wait. Older policies are compiled first.
//! A policy beyond a limit fails closed: it isolates its pods and allows nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_nft::{Name, Version};
use foundation::ordered::Order;

use super::group::Group;
use super::info::{Direction, PodInfo, PolicyInfo, PolicyRule, Port};
use super::layout;
use super::rules::{self, Fragment};
use crate::desired::{NftObject, Owner};

/// Maximum number of nftables rules of a namespace. Pods with the same policies share theirs.
pub(crate) const RULES_MAX: usize = 5_000;
/// Maximum number of rules and `ipBlock` ranges of a namespace, plus [`PORT_WEIGHT`] for each port.
pub(crate) const RANGES_MAX: usize = 100_000;
/// The kernel's time to fill a set of port ranges grows with the square of their number.
const PORT_WEIGHT: usize = 10;
/// Maximum number of peer selectors and their terms in a namespace. Each is evaluated for every pod of the cluster.
pub(crate) const TERMS_MAX: usize = 5_000;
/// Maximum number of pod IPs in all peer sets of a namespace.
pub(crate) const MEMBERS_MAX: usize = 250_000;

/// The limit that a policy exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Excess {
    #[error("{RULES_MAX} nftables rules")]
    Rules,
    #[error("{RANGES_MAX} IP ranges, of which a port counts as {PORT_WEIGHT}")]
    Ranges,
    #[error("{TERMS_MAX} terms in peer selectors")]
    Terms,
    #[error("{MEMBERS_MAX} selected peer IPs")]
    Members,
}

/// The rules of one namespace.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The chains and sets, which pods share.
    pub shared: Vec<NftObject>,
    /// The map elements of each isolated pod, with their precedence.
    pub pods: Vec<(Owner, i64, Vec<NftObject>)>,
    /// The peer groups that the chains reference.
    pub groups: BTreeMap<Name, Arc<Group>>,
    /// The policies that allow nothing for at least one pod.
    pub refused: BTreeMap<Owner, Excess>,
}

/// Identifies a compiled policy by its index, the direction, the pod's IP families, and the address of the pod's
/// interned ports if the policy names any.
type FragmentKey = (usize, Direction, [bool; 2], usize);

struct Planner<'a> {
    /// Oldest first.
    policies: &'a [&'a PolicyInfo],
    members_of: &'a dyn Fn(&Group) -> usize,
    fragments: BTreeMap<FragmentKey, Result<Fragment, Excess>>,
    chains: BTreeMap<Vec<FragmentKey>, Name>,
    /// The groups that are included in `members`.
    counted: BTreeSet<Name>,
    rules: usize,
    ranges: usize,
    terms: usize,
    members: usize,
    plan: Plan,
}

/// Plans the isolation of a namespace's local pods. `members_of` returns the number of set elements of a group.
pub(crate) fn plan(pods: &[&PodInfo], mut policies: Vec<&PolicyInfo>, members_of: &dyn Fn(&Group) -> usize) -> Plan {
    policies.order_by_key(|policy| policy.since);
    let names_ports: Vec<bool> = policies.iter().map(|policy| names_own_ports(policy)).collect();
    let mut planner = Planner {
        policies: &policies,
        members_of,
        fragments: BTreeMap::new(),
        chains: BTreeMap::new(),
        counted: BTreeSet::new(),
        rules: 0,
        ranges: 0,
        terms: 0,
        members: 0,
        plan: Plan::default(),
    };
    for pod in pods.iter().filter(|pod| !pod.addresses.is_empty()) {
        let versions = Version::ALL.map(|version| pod.addresses.iter().any(|ip| Version::of(*ip) == version));
        let selecting = (0..policies.len()).filter(|index| policies[*index].pods.matches(&pod.labels));
        let selecting: Vec<usize> = selecting.collect();
        let mut elements = Vec::new();
        for direction in [Direction::Ingress, Direction::Egress] {
            let key = |index: &usize| {
                policies[*index].allowed(direction)?;
                let is_by_pod = direction == Direction::Ingress && names_ports[*index];
                let ports = if is_by_pod { Arc::as_ptr(&pod.ports).addr() } else { 0 };
                Some((*index, direction, versions, ports))
            };
            let keys: Vec<FragmentKey> = selecting.iter().filter_map(key).collect();
            if keys.is_empty() {
                continue;
            }
            let chain = planner.chain(direction, pod, keys);
            for address in &pod.addresses {
                elements.push(layout::isolated(direction, *address, &chain, &pod.name));
                elements.push(layout::talks_to_itself(*address));
            }
        }
        if !elements.is_empty() {
            // A terminating pod loses conflicts, because its IP may already be reassigned.
            let precedence = i64::from(pod.terminating);
            planner.plan.pods.push((pod.name.clone(), precedence, elements));
        }
    }
    planner.plan
}

fn named_ports(rule: &PolicyRule) -> usize {
    let ports = rule.ports.iter().flatten();
    ports.filter(|port| matches!(port, Port::Named(..))).count()
}

fn names_own_ports(policy: &PolicyInfo) -> bool {
    policy.ingress.iter().flatten().any(|rule| named_ports(rule) > 0)
}

impl Planner<'_> {
    /// Returns the name of the chain that allows what these policies allow.
    fn chain(&mut self, direction: Direction, pod: &PodInfo, keys: Vec<FragmentKey>) -> Name {
        if let Some(name) = self.chains.get(&keys) {
            return name.clone();
        }
        let mut allowing = Vec::new();
        for key in &keys {
            let policy = self.policies[key.0];
            if !self.fragments.contains_key(key) {
                let compiled = self.compile(direction, pod, policy);
                self.fragments.insert(*key, compiled);
            }
            let fragment = match &self.fragments[key] {
                Ok(fragment) if self.rules + fragment.rules.len() <= RULES_MAX => fragment,
                refused => {
                    let excess = refused.as_ref().err().copied().unwrap_or(Excess::Rules);
                    self.plan.refused.insert(policy.name.clone(), excess);
                    continue;
                }
            };
            self.rules += fragment.rules.len();
            allowing.extend_from_slice(&fragment.rules);
            self.plan.shared.extend(fragment.sets.values().cloned());
            self.plan.groups.extend(fragment.groups.clone());
        }
        let chain = rules::chain(direction, allowing);
        let name = chain.name.clone();
        self.plan.shared.push(NftObject::Chain(Arc::new(chain)));
        self.chains.insert(keys, name.clone());
        name
    }

    /// Compiles a policy if it fits. The work is charged even if a later limit refuses the policy.
    fn compile(&mut self, direction: Direction, pod: &PodInfo, policy: &PolicyInfo) -> Result<Fragment, Excess> {
        let allowed = policy.allowed(direction).unwrap_or_default();
        let (mut ranges, mut terms) = (self.ranges, self.terms);
        if allowed.len() > RULES_MAX {
            return Err(Excess::Rules);
        }
        for rule in allowed {
            // Each named port of an egress rule needs its own group.
            let named = if direction == Direction::Egress {
                named_ports(rule)
            } else {
                0
            };
            ranges += 1 + PORT_WEIGHT * rule.ports.as_ref().map_or(0, Vec::len);
            match &rule.peers {
                Some(peers) => {
                    ranges += peers.blocks(Version::V4).len() + peers.blocks(Version::V6).len();
                    terms = terms.saturating_add(peers.terms.saturating_mul(1 + named));
                }
                None => terms = terms.saturating_add(named),
            }
        }
        if ranges > RANGES_MAX {
            return Err(Excess::Ranges);
        }
        if terms > TERMS_MAX {
            return Err(Excess::Terms);
        }
        (self.ranges, self.terms) = (ranges, terms);
        let fragment = rules::compile(direction, pod, &policy.name, allowed);
        let mut members = self.members;
        for (_, group) in fragment.groups.iter().filter(|(name, _)| !self.counted.contains(*name)) {
            members += (self.members_of)(group);
            if members > MEMBERS_MAX {
                return Err(Excess::Members);
            }
        }
        self.members = members;
        self.counted.extend(fragment.groups.keys().cloned());
        Ok(fragment)
    }
}
