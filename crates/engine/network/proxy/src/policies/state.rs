//! Cache of NetworkPolicies, Pods and Namespaces, with tracking of the namespaces whose rules are out of date.
//!
//! Pods and Namespaces are watched only while there are policies. For most pods only the IPs and interned labels are
//! kept. Chains are generated only for local pods, and sets only for the peers that those chains reference.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_apimachinery::selector::Labels;
use engenho_nft::{Name, Version};

use super::group::Group;
use super::hosts::HostInfo;
use super::info::{NamespaceInfo, PodInfo, PolicyInfo, namespace_of};
use super::layout;
use super::plan::{self, Excess, MEMBERS_MAX};
use crate::desired::{DesiredState, Owner};
use crate::events::Warning;
use crate::watch::Update;

/// Time for which the IPs of a pod are kept while the watch has not delivered it.
pub(crate) const LOST_POD_WAIT: Duration = Duration::from_secs(5);

/// A change to the cache. Pod, Namespace and host updates carry the generation of the watch that produced them.
#[derive(Debug)]
pub(crate) enum Change {
    Policy(Update<PolicyInfo>),
    Pod(u32, Update<PodInfo>),
    Namespace(u32, Update<NamespaceInfo>),
    Host(u32, Update<HostInfo>),
    /// A local pod was just assigned these IPs, which are not in its status yet.
    AssignedIps(Owner, Vec<IpAddr>),
}

/// IPs assigned to a local pod that may not be in its status yet.
#[derive(Debug)]
struct AssignedIps {
    addresses: Box<[IpAddr]>,
    /// True if the IPs belong to the next pod of this name, because the current one is terminating.
    next: bool,
    /// The first of the consecutive resyncs at which the pod did not exist.
    lost_since: Option<Instant>,
}

/// A peer group, with the number of namespaces whose rules reference it.
#[derive(Debug)]
struct GroupUse {
    group: Arc<Group>,
    namespaces: usize,
    /// Number of elements that pods and hosts contribute to its sets.
    members: usize,
}

/// The claims of a namespace that has isolated pods.
#[derive(Debug, Default)]
struct Isolated {
    pods: BTreeSet<Owner>,
    groups: BTreeMap<Name, Arc<Group>>,
    refused: BTreeMap<Owner, Excess>,
}

/// All NetworkPolicies, and the pods and namespaces that they may select.
#[derive(Debug, Default)]
pub(crate) struct Policies {
    policies: BTreeMap<Owner, PolicyInfo>,
    pods: BTreeMap<Owner, PodInfo>,
    namespaces: BTreeMap<Owner, NamespaceInfo>,
    /// `None` until the initial list of Nodes.
    hosts: Option<BTreeMap<Owner, HostInfo>>,
    /// Number of policies that have the hosts as a peer.
    selecting_hosts: usize,
    /// Completion of the initial lists of policies, pods and namespaces.
    seen: [bool; 3],
    /// Generation of the Pod and Namespace watches, incremented each time they are stopped.
    generation: u32,
    assigned: BTreeMap<Owner, AssignedIps>,
    /// Namespaces whose rules must be regenerated.
    changed: BTreeSet<Owner>,
    /// By namespace, which is also the owner of the chains and sets that its pods share.
    isolated: BTreeMap<Owner, Isolated>,
    /// Problems that are not reported yet.
    warnings: Vec<Warning>,
    used: BTreeMap<Name, GroupUse>,
    /// True if the base chain and sets are claimed.
    laid_out: bool,
}

/// Iterates over the objects in a namespace.
fn in_namespace<'a, T>(all: &'a BTreeMap<Owner, T>, namespace: &str) -> impl Iterator<Item = (&'a Owner, &'a T)> {
    let from = format!("{namespace}/");
    let range = (Bound::Included(from.as_str()), Bound::Unbounded);
    let found = all
        .range::<str, _>(range)
        .take_while(|(name, _)| name.starts_with(&from));
    found.collect::<Vec<_>>().into_iter()
}

impl Policies {
    /// Returns the generation of the Pod and Namespace watches, or `None` if no policy needs them.
    pub(crate) fn watch_generation(&self) -> Option<u32> {
        (!self.policies.is_empty()).then_some(self.generation)
    }

    /// Returns whether all initial lists have completed. Rules generated earlier would be wrong.
    pub(crate) fn is_complete(&self) -> bool {
        let has_hosts = self.selecting_hosts == 0 || self.hosts.is_some();
        self.seen[0] && has_hosts && (self.policies.is_empty() || self.seen == [true; 3])
    }

    /// Applies a change. Peer sets are updated at once, everything else by [`claim`](Self::claim).
    pub(crate) fn apply(&mut self, change: Change, desired: &mut DesiredState) {
        match change {
            Change::Policy(update) => self.apply_policies(update, desired),
            Change::Pod(generation, update) if self.watch_generation() == Some(generation) => {
                self.seen[1] |= update.is_list();
                self.apply_pods(update, desired);
            }
            Change::Namespace(generation, update) if self.watch_generation() == Some(generation) => {
                self.seen[2] |= update.is_list();
                self.apply_namespaces(update, desired);
            }
            Change::Host(generation, update) if self.watch_generation() == Some(generation) => {
                self.apply_hosts(update, desired);
            }
            // A late update from a watch that was stopped.
            Change::Pod(..) | Change::Namespace(..) | Change::Host(..) => {}
            Change::AssignedIps(pod, addresses) => self.assign_ips(pod, addresses, desired),
        }
    }

    fn apply_policies(&mut self, update: Update<PolicyInfo>, desired: &mut DesiredState) {
        self.seen[0] |= update.is_list();
        let before = self.policies.len();
        update.apply(&mut self.policies, |name, old, new| {
            self.selecting_hosts += usize::from(new.is_some_and(PolicyInfo::selects_hosts));
            self.selecting_hosts -= usize::from(old.is_some_and(PolicyInfo::selects_hosts));
            self.changed.insert(namespace_of(name).into());
        });
        if self.policies.is_empty() && before > 0 {
            self.release_all(desired);
        }
    }

    /// Releases all claims and clears the caches, after the last policy is deleted.
    fn release_all(&mut self, desired: &mut DesiredState) {
        for (namespace, isolated) in take(&mut self.isolated) {
            for owner in isolated.pods.iter().chain([&namespace]) {
                desired.claim(owner, 0, []);
            }
        }
        for used in take(&mut self.used).into_values() {
            Version::ALL
                .iter()
                .for_each(|version| desired.clear(used.group.name(*version)));
        }
        desired.claim(&Owner::default(), i64::MIN, []);
        self.laid_out = false;
        self.pods.clear();
        self.namespaces.clear();
        self.hosts = None;
        self.assigned.clear();
        self.changed.clear();
        (self.seen[1], self.seen[2]) = (false, false);
        self.generation += 1;
    }

    fn apply_pods(&mut self, update: Update<PodInfo>, desired: &mut DesiredState) {
        let update = match update {
            Update::All(pods) => Update::All(pods.into_iter().map(|pod| self.with_assigned_ips(pod)).collect()),
            Update::AllBut(pods, kept) => {
                Update::AllBut(pods.into_iter().map(|pod| self.with_assigned_ips(pod)).collect(), kept)
            }
            Update::One(pod) => Update::One(self.with_assigned_ips(pod)),
            Update::Gone(name) => Update::Gone(name),
        };
        let Self {
            pods,
            namespaces,
            used,
            changed,
            assigned,
            ..
        } = self;
        update.apply(pods, |name, before, now| {
            let labels = namespaces.get(namespace_of(name)).map(|namespace| &namespace.labels);
            for used in used.values_mut() {
                before.iter().for_each(|pod| used.leave(pod, labels, desired));
                now.iter().for_each(|pod| used.join(pod, labels, desired));
            }
            if before.into_iter().chain(now).any(|pod| pod.local) {
                changed.insert(namespace_of(name).into());
            }
            if now.is_none()
                && let Some(of_next) = assigned.get_mut(name)
            {
                if of_next.next {
                    of_next.next = false;
                } else {
                    assigned.remove(name);
                }
            }
        });
    }

    /// Overrides a pod's IPs with the locally assigned ones. Its status may have older IPs, or none.
    fn with_assigned_ips(&mut self, mut pod: PodInfo) -> PodInfo {
        if let Some(assigned) = self
            .assigned
            .get(&pod.name)
            .filter(|assigned| !assigned.next && pod.local)
        {
            if assigned.addresses == pod.addresses {
                self.assigned.remove(&pod.name);
            } else {
                pod.addresses.clone_from(&assigned.addresses);
            }
        }
        pod
    }

    fn assign_ips(&mut self, name: Owner, mut addresses: Vec<IpAddr>, desired: &mut DesiredState) {
        if self.watch_generation().is_none() && self.seen[0] {
            return;
        }
        addresses.sort_unstable();
        addresses.dedup();
        let present = self.pods.get(&name).cloned();
        let assigned = AssignedIps {
            addresses: addresses.into(),
            next: present.as_ref().is_some_and(|pod| pod.terminating),
            lost_since: None,
        };
        let next = assigned.next;
        self.assigned.insert(name, assigned);
        if let Some(pod) = present.filter(|_| !next) {
            self.apply_pods(Update::One(pod), desired);
        }
    }

    fn apply_namespaces(&mut self, update: Update<NamespaceInfo>, desired: &mut DesiredState) {
        let Self {
            pods, namespaces, used, ..
        } = self;
        let mut groups: Vec<&mut GroupUse> = used
            .values_mut()
            .filter(|used| used.group.selects_namespaces())
            .collect();
        update.apply(namespaces, |name, before, now| {
            if groups.is_empty() {
                return;
            }
            for (_, pod) in in_namespace(pods, name) {
                for group in &mut groups {
                    group.leave(pod, before.map(|namespace| &namespace.labels), desired);
                    group.join(pod, now.map(|namespace| &namespace.labels), desired);
                }
            }
        });
    }

    fn apply_hosts(&mut self, update: Update<HostInfo>, desired: &mut DesiredState) {
        let Self { hosts, used, .. } = self;
        update.apply(hosts.get_or_insert_default(), |_, before, now| {
            for used in used.values_mut() {
                used.replace_host(before, now, desired);
            }
        });
    }

    fn hosts(&self) -> impl Iterator<Item = &HostInfo> {
        self.hosts.iter().flat_map(BTreeMap::values)
    }

    /// Regenerates the claims of the namespaces that have changed.
    pub(crate) fn claim(&mut self, desired: &mut DesiredState) {
        if !self.is_complete() {
            return;
        }
        for (namespace, isolated) in &self.isolated {
            let groups = isolated.groups.keys().filter_map(|name| self.used.get(name));
            if groups.map(|used| used.members).sum::<usize>() > MEMBERS_MAX {
                self.changed.insert(namespace.clone());
            }
        }
        for namespace in take(&mut self.changed) {
            self.claim_namespace(namespace, desired);
        }
        if self.laid_out == self.isolated.is_empty() {
            self.laid_out = !self.laid_out;
            let common = if self.laid_out {
                layout::nft_objects()
            } else {
                Vec::new()
            };
            desired.claim(&Owner::default(), i64::MIN, common);
        }
    }

    fn claim_namespace(&mut self, namespace: Owner, desired: &mut DesiredState) {
        let pods = in_namespace(&self.pods, &namespace).map(|(_, pod)| pod);
        let pods: Vec<&PodInfo> = pods.filter(|pod| pod.local).collect();
        let policies = in_namespace(&self.policies, &namespace).map(|(_, policy)| policy);
        let plan = plan::plan(&pods, policies.collect(), &|group| self.members_of(group));
        let before = self.isolated.remove(&namespace).unwrap_or_default();
        let now = Isolated {
            pods: plan.pods.iter().map(|(name, ..)| name.clone()).collect(),
            groups: plan.groups,
            refused: plan.refused,
        };
        desired.claim(&namespace, 0, plan.shared);
        for (name, precedence, elements) in plan.pods {
            desired.claim(&name, precedence, elements);
        }
        for name in before.pods.difference(&now.pods) {
            desired.claim(name, 0, []);
        }
        now.groups.values().for_each(|group| self.take_group(group, desired));
        before.groups.values().for_each(|group| self.drop_group(group, desired));
        for (name, excess) in now
            .refused
            .iter()
            .filter(|(name, _)| !before.refused.contains_key(*name))
        {
            self.warnings.push(Warning {
                kind: ("networking.k8s.io/v1", "NetworkPolicy"),
                name: name.clone(),
                uid: self.policies.get(name).and_then(|policy| policy.uid.clone()),
                reason: "LimitExceeded",
                message: format!(
                    "the policy isolates its pods but allows nothing, because the NetworkPolicies of its namespace need \
                     more than {excess}; remove or merge rules"
                ),
            });
        }
        if !now.pods.is_empty() {
            self.isolated.insert(namespace, now);
        }
    }

    /// Returns the problems that are new since the last call.
    pub(crate) fn take_warnings(&mut self) -> Vec<Warning> {
        take(&mut self.warnings)
    }

    fn labels_of_namespace(&self, pod: &PodInfo) -> Option<&Labels> {
        let namespace = self.namespaces.get(namespace_of(&pod.name));
        namespace.map(|namespace| &namespace.labels)
    }

    fn members_of(&self, group: &Group) -> usize {
        if let Some(used) = self.used.get(group.name(Version::V4)) {
            return used.members;
        }
        let of_pod = |pod: &PodInfo| group.elements(pod, self.labels_of_namespace(pod)).len();
        let of_hosts = self.hosts().map(|host| group.host_elements(host).len());
        self.pods.values().map(of_pod).chain(of_hosts).sum()
    }

    fn take_group(&mut self, group: &Arc<Group>, desired: &mut DesiredState) {
        let name = group.name(Version::V4);
        if let Some(used) = self.used.get_mut(name) {
            used.namespaces += 1;
            return;
        }
        let mut used = GroupUse {
            group: group.clone(),
            namespaces: 1,
            members: 0,
        };
        for pod in self.pods.values() {
            used.join(pod, self.labels_of_namespace(pod), desired);
        }
        for host in self.hosts() {
            used.replace_host(None, Some(host), desired);
        }
        self.used.insert(name.clone(), used);
    }

    fn drop_group(&mut self, group: &Group, desired: &mut DesiredState) {
        let name = group.name(Version::V4);
        let Some(used) = self.used.get_mut(name) else { return };
        used.namespaces -= 1;
        if used.namespaces == 0 {
            self.used.remove(name);
            Version::ALL
                .iter()
                .for_each(|version| desired.clear(group.name(*version)));
        }
    }

    /// Returns whether a waiting pod's policies are fully enforced once the current claims are committed.
    pub(crate) fn is_settled(&self, pod: &str) -> bool {
        let untouched = || in_namespace(&self.policies, namespace_of(pod)).next().is_none();
        let known = || self.pods.get(pod).is_some_and(|pod| !pod.terminating);
        self.seen[0] && (untouched() || (self.is_complete() && known()))
    }

    /// Returns whether IPs are assigned to a pod that has not appeared, so that [`Self::check`] has work.
    pub(crate) fn has_lost_pods(&self) -> bool {
        self.assigned.keys().any(|name| !self.pods.contains_key(name))
    }

    /// Drops assigned IPs of pods that have been missing for [`LOST_POD_WAIT`].
    pub(crate) fn check(&mut self, now: Instant) {
        let pods = &self.pods;
        self.assigned.retain(|name, assigned| {
            assigned.lost_since = (!pods.contains_key(name)).then(|| assigned.lost_since.unwrap_or(now));
            assigned.lost_since.is_none_or(|since| now < since + LOST_POD_WAIT)
        });
    }

    /// Returns the number of policies and the number of isolated local pods.
    pub(crate) fn len(&self) -> (usize, usize) {
        let pods = self.isolated.values().map(|isolated| isolated.pods.len());
        (self.policies.len(), pods.sum())
    }
}

impl GroupUse {
    fn replace_host(&mut self, before: Option<&HostInfo>, now: Option<&HostInfo>, desired: &mut DesiredState) {
        let group = &self.group;
        for (set, key) in before.map(|host| group.host_elements(host)).unwrap_or_default() {
            desired.remove(set, key);
            self.members = self.members.saturating_sub(1);
        }
        for (set, key) in now.map(|host| group.host_elements(host)).unwrap_or_default() {
            desired.add(set, key);
            self.members += 1;
        }
    }

    fn join(&mut self, pod: &PodInfo, namespace: Option<&Labels>, desired: &mut DesiredState) {
        for (set, key) in self.group.elements(pod, namespace) {
            desired.add(set, key);
            self.members += 1;
        }
    }

    fn leave(&mut self, pod: &PodInfo, namespace: Option<&Labels>, desired: &mut DesiredState) {
        for (set, key) in self.group.elements(pod, namespace) {
            desired.remove(set, key);
            self.members = self.members.saturating_sub(1);
        }
    }
}
