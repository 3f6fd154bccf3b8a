//! What is known of policies and pods, and which pods have to be looked at again.
//!
//! Without policies pods and namespaces aren't followed. With them there is little of most pods: their addresses, and labels
//! that they share with others. Rules are made for pods of this node only, and sets only of pods that these rules name.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use engenho_apimachinery::selector::Labels;
use engenho_nft::{Name, Version};

use super::facts::{Direction, NamespaceFacts, PodFacts, PolicyFacts, namespace_of};
use super::group::Group;
use super::{layout, rules};
use crate::ledger::{Ledger, Owner, Piece};
use crate::watch::Update;

/// What has changed. Pods and namespaces come with the number of the time that they are followed for.
#[derive(Debug)]
pub enum Change {
    Policy(Update<PolicyFacts>),
    Pod(u32, Update<PodFacts>),
    Namespace(u32, Update<NamespaceFacts>),
    /// A pod of this node has just got these addresses. The API doesn't know them yet.
    Told(Owner, Vec<IpAddr>),
}

/// Addresses that the API may not know yet.
#[derive(Debug)]
struct Told {
    addresses: Box<[IpAddr]>,
    /// They are for the next pod of that name, as the present one is being deleted.
    next: bool,
    /// There was no such pod at the last check.
    lost: bool,
}

/// A group that some pod's rules name.
#[derive(Debug)]
struct Used {
    group: Arc<Group>,
    pods: usize,
}

/// All policies, and the pods that they are about.
#[derive(Debug, Default)]
pub struct Policies {
    policies: BTreeMap<Owner, PolicyFacts>,
    pods: BTreeMap<Owner, PodFacts>,
    namespaces: BTreeMap<Owner, NamespaceFacts>,
    /// Policies, pods and namespaces were all seen.
    seen: [bool; 3],
    /// How often pods and namespaces began to be followed.
    time: u32,
    told: BTreeMap<Owner, Told>,
    /// Pods of this node to look at.
    changed: BTreeSet<Owner>,
    /// Isolated pods with their groups.
    isolated: BTreeMap<Owner, Vec<Arc<Group>>>,
    used: BTreeMap<Name, Used>,
    /// What is in the table for any isolated pod is claimed.
    laid_out: bool,
}

/// The objects of a namespace.
fn in_namespace<'a, T>(all: &'a BTreeMap<Owner, T>, namespace: &str) -> impl Iterator<Item = (&'a Owner, &'a T)> {
    let from = format!("{namespace}/");
    let range = (Bound::Included(from.as_str()), Bound::Unbounded);
    let found = all
        .range::<str, _>(range)
        .take_while(|(name, _)| name.starts_with(&from));
    found.collect::<Vec<_>>().into_iter()
}

impl Policies {
    /// The time that pods and namespaces are followed for, or nothing if there is no policy that needs them.
    pub fn follows(&self) -> Option<u32> {
        (!self.policies.is_empty()).then_some(self.time)
    }

    /// Whether all that there is was seen. Before, rules would come out wrong.
    pub fn is_complete(&self) -> bool {
        self.seen[0] && (self.policies.is_empty() || self.seen == [true; 3])
    }

    /// Takes in what has changed. Groups of the ledger follow at once, the rest with [`claim`](Self::claim).
    pub fn apply(&mut self, change: Change, ledger: &mut Ledger) {
        match change {
            Change::Policy(update) => self.apply_policies(update, ledger),
            Change::Pod(time, update) if self.follows() == Some(time) => {
                self.seen[1] |= matches!(update, Update::All(_));
                self.apply_pods(update, ledger);
            }
            Change::Namespace(time, update) if self.follows() == Some(time) => {
                self.seen[2] |= matches!(update, Update::All(_));
                self.apply_namespaces(update, ledger);
            }
            // They were followed for policies that are gone.
            Change::Pod(..) | Change::Namespace(..) => {}
            Change::Told(pod, addresses) => self.tell(pod, addresses, ledger),
        }
    }

    fn apply_policies(&mut self, update: Update<PolicyFacts>, ledger: &mut Ledger) {
        self.seen[0] |= matches!(update, Update::All(_));
        let before = self.policies.len();
        let mut namespaces = BTreeSet::new();
        update.apply(&mut self.policies, |name, _, _| {
            namespaces.insert(namespace_of(name).to_owned());
        });
        for namespace in namespaces {
            let local = in_namespace(&self.pods, &namespace).filter(|(_, pod)| pod.local);
            self.changed.extend(local.map(|(name, _)| name.clone()));
        }
        if self.policies.is_empty() && before > 0 {
            self.let_all_go(ledger);
        }
    }

    /// Forgets all pods, as there is no policy any more.
    fn let_all_go(&mut self, ledger: &mut Ledger) {
        for name in take(&mut self.isolated).into_keys() {
            ledger.claim(&name, 0, []);
        }
        for used in take(&mut self.used).into_values() {
            Version::ALL
                .iter()
                .for_each(|version| ledger.clear(used.group.name(*version)));
        }
        ledger.claim(&Owner::default(), i64::MIN, []);
        self.laid_out = false;
        self.pods.clear();
        self.namespaces.clear();
        self.told.clear();
        self.changed.clear();
        (self.seen[1], self.seen[2]) = (false, false);
        self.time += 1;
    }

    fn apply_pods(&mut self, update: Update<PodFacts>, ledger: &mut Ledger) {
        let update = match update {
            Update::All(pods) => Update::All(pods.into_iter().map(|pod| self.with_told(pod)).collect()),
            Update::One(pod) => Update::One(self.with_told(pod)),
            Update::Gone(name) => Update::Gone(name),
        };
        let Self {
            pods,
            namespaces,
            used,
            changed,
            told,
            ..
        } = self;
        update.apply(pods, |name, before, now| {
            let labels = namespaces.get(namespace_of(name)).map(|namespace| &namespace.labels);
            for used in used.values() {
                before.iter().for_each(|pod| leave(&used.group, pod, labels, ledger));
                now.iter().for_each(|pod| join(&used.group, pod, labels, ledger));
            }
            if before.into_iter().chain(now).any(|pod| pod.local) {
                changed.insert(name.clone());
            }
            if now.is_none()
                && let Some(of_next) = told.get_mut(name)
            {
                if of_next.next {
                    of_next.next = false;
                } else {
                    told.remove(name);
                }
            }
        });
    }

    /// The pod with the addresses that were told. The API may know older ones, or none.
    fn with_told(&mut self, mut pod: PodFacts) -> PodFacts {
        if let Some(told) = self.told.get(&pod.name).filter(|told| !told.next && pod.local) {
            if told.addresses == pod.addresses {
                self.told.remove(&pod.name);
            } else {
                pod.addresses.clone_from(&told.addresses);
            }
        }
        pod
    }

    fn tell(&mut self, name: Owner, mut addresses: Vec<IpAddr>, ledger: &mut Ledger) {
        if self.follows().is_none() && self.seen[0] {
            return;
        }
        addresses.sort_unstable();
        addresses.dedup();
        let present = self.pods.get(&name).cloned();
        let told = Told {
            addresses: addresses.into(),
            next: present.as_ref().is_some_and(|pod| pod.ending),
            lost: false,
        };
        let next = told.next;
        self.told.insert(name, told);
        if let Some(pod) = present.filter(|_| !next) {
            self.apply_pods(Update::One(pod), ledger);
        }
    }

    fn apply_namespaces(&mut self, update: Update<NamespaceFacts>, ledger: &mut Ledger) {
        let Self {
            pods, namespaces, used, ..
        } = self;
        let groups: Vec<&Group> = used
            .values()
            .map(|used| &*used.group)
            .filter(|group| group.selects_namespaces())
            .collect();
        update.apply(namespaces, |name, before, now| {
            if groups.is_empty() {
                return;
            }
            for (_, pod) in in_namespace(pods, name) {
                for group in &groups {
                    leave(group, pod, before.map(|namespace| &namespace.labels), ledger);
                    join(group, pod, now.map(|namespace| &namespace.labels), ledger);
                }
            }
        });
    }

    /// Lets the pods that have changed claim what they need.
    pub fn claim(&mut self, ledger: &mut Ledger) {
        if !self.is_complete() {
            return;
        }
        for name in take(&mut self.changed) {
            let (mut pieces, mut groups) = (Vec::new(), BTreeMap::new());
            let pod = self.pods.get(&name).filter(|pod| pod.local);
            if let Some(pod) = pod {
                self.isolate(pod, &mut pieces, &mut groups);
            }
            // Who is being deleted may have given its address back already.
            let precedence = i64::from(pod.is_some_and(|pod| pod.ending));
            let isolated = !pieces.is_empty();
            ledger.claim(&name, precedence, pieces);
            groups.values().for_each(|group| self.take_group(group, ledger));
            for group in self.isolated.remove(&name).unwrap_or_default() {
                self.drop_group(&group, ledger);
            }
            if isolated {
                self.isolated.insert(name, groups.into_values().collect());
            }
        }
        if self.laid_out == self.isolated.is_empty() {
            self.laid_out = !self.laid_out;
            let common = if self.laid_out { layout::pieces() } else { Vec::new() };
            ledger.claim(&Owner::default(), i64::MIN, common);
        }
    }

    fn isolate(&self, pod: &PodFacts, pieces: &mut Vec<Piece>, groups: &mut BTreeMap<Name, Arc<Group>>) {
        let policies = in_namespace(&self.policies, namespace_of(&pod.name)).map(|(_, policy)| policy);
        let policies: Vec<&PolicyFacts> = policies.filter(|policy| policy.pods.matches(&pod.labels)).collect();
        for direction in [Direction::Ingress, Direction::Egress] {
            let Some(isolation) = rules::isolate(direction, pod, &policies).filter(|_| !pod.addresses.is_empty())
            else {
                continue;
            };
            for address in &pod.addresses {
                pieces.push(layout::isolated(direction, *address, &isolation.chain, &pod.name));
                pieces.push(layout::talks_to_itself(*address));
            }
            pieces.extend(isolation.pieces);
            groups.extend(
                isolation
                    .groups
                    .into_iter()
                    .map(|group| (group.name(Version::V4).clone(), group)),
            );
        }
    }

    fn take_group(&mut self, group: &Arc<Group>, ledger: &mut Ledger) {
        let name = group.name(Version::V4);
        if let Some(used) = self.used.get_mut(name) {
            used.pods += 1;
            return;
        }
        for (name, pod) in &self.pods {
            let namespace = self.namespaces.get(namespace_of(name));
            join(group, pod, namespace.map(|namespace| &namespace.labels), ledger);
        }
        let used = Used {
            group: group.clone(),
            pods: 1,
        };
        self.used.insert(name.clone(), used);
    }

    fn drop_group(&mut self, group: &Group, ledger: &mut Ledger) {
        let name = group.name(Version::V4);
        let Some(used) = self.used.get_mut(name) else { return };
        used.pods -= 1;
        if used.pods == 0 {
            self.used.remove(name);
            Version::ALL
                .iter()
                .for_each(|version| ledger.clear(group.name(*version)));
        }
    }

    /// Whether a pod that waits has all that its policies say, once the table holds what is claimed.
    pub fn is_settled(&self, pod: &str) -> bool {
        let untouched = || in_namespace(&self.policies, namespace_of(pod)).next().is_none();
        let known = || self.pods.get(pod).is_some_and(|pod| !pod.ending);
        self.seen[0] && (untouched() || (self.is_complete() && known()))
    }

    /// Forgets addresses of pods that never came. To be called now and then.
    pub fn check(&mut self) {
        let pods = &self.pods;
        self.told.retain(|name, told| {
            let lost = !pods.contains_key(name);
            !(std::mem::replace(&mut told.lost, lost) && lost)
        });
    }

    /// How many policies there are, and how many pods they isolate here.
    pub fn len(&self) -> (usize, usize) {
        (self.policies.len(), self.isolated.len())
    }
}

fn join(group: &Group, pod: &PodFacts, namespace: Option<&Labels>, ledger: &mut Ledger) {
    for (set, key) in group.elements(pod, namespace) {
        ledger.add(set, key);
    }
}

fn leave(group: &Group, pod: &PodFacts, namespace: Option<&Labels>, ledger: &mut Ledger) {
    for (set, key) in group.elements(pod, namespace) {
        ledger.remove(set, key);
    }
}
