//! The way in which each pod leaves a node, and the conditions for the next one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::selects;
use engenho_lifecycle::replacement::{DELETE, EVICT, REPLACE, SURGE, can_surge, workload_of};
use engenho_volume_api::{DRIVER, Volume};
use engenho_volumes::users::volumes;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::fit::{Misfit, Trial};
use super::{Snapshot, condition, is_serving, is_terminating, is_unschedulable, name, node_of, title};

/// The way in which a pod leaves its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It stops once its replacement is available.
    Surge,
    /// It stops before its replacement starts.
    Evict,
    /// It stops together with the other pods of its claims, because their volumes attach to one node.
    Together,
    /// It can run nowhere else, but its workload serves without it.
    Park,
    /// It belongs to the machine: a DaemonSet's pod, or a static one.
    Resident,
    /// Stopping it would lose data, or cause an outage that lasts.
    Stay(String),
}

/// The longest grace period of a pod in a forced drain.
pub(crate) const FORCED_GRACE_S: i64 = 60;

/// The limits of a drain's waits.
#[derive(Clone, Copy, Default)]
pub(crate) struct Patience {
    /// True if budgets are ignored, and so are replacements once they are overdue.
    pub force: bool,
    /// True once the replacements have had their time.
    pub is_overdue: bool,
}

/// The next actions of a drain.
#[derive(Default)]
pub(crate) struct Moves<'a> {
    /// The pods to annotate, each with the value of `REPLACE`.
    pub requests: Vec<(&'a Pod, &'static str)>,
    /// The stopping pods whose grace period is to become [`FORCED_GRACE_S`].
    pub hurried: Vec<&'a Pod>,
    /// The things to wait for. The drain is complete if there are none.
    pub waiting_for: Vec<String>,
}

fn requested(pod: &Pod) -> Option<&str> {
    let mode = pod.metadata.annotations.as_ref()?.get(REPLACE)?;
    [SURGE, EVICT, DELETE].into_iter().find(|known| known == mode)
}

fn writes_to_host(pod: &Pod) -> bool {
    let containers = pod.spec.iter().flat_map(|spec| {
        let init = spec.init_containers.iter().flatten();
        spec.containers.iter().chain(init)
    });
    let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    mounts.any(|mount| {
        let mut all = volumes(pod).iter();
        mount.read_only != Some(true) && all.any(|volume| volume.name == mount.name && volume.host_path.is_some())
    })
}

fn volume_title(volume: &Volume) -> String {
    match &volume.spec.claim {
        Some(claim) => format!("{}/{}", claim.namespace, claim.name),
        None => volume.name().to_owned(),
    }
}

fn allowed(budget: &PodDisruptionBudget) -> usize {
    let allowed = budget
        .status
        .as_ref()
        .map_or(0, |status| status.disruptions_allowed.unwrap_or(0));
    usize::try_from(allowed).unwrap_or(0)
}

fn covers(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    budget.metadata.namespace == pod.metadata.namespace
        && selector.is_some_and(|selector| selects!(selector, pod.metadata.labels.as_ref()))
}

impl Snapshot {
    /// Returns a pod's claims that only one node can mount at a time.
    pub(super) fn exclusive_claims(&self, pod: &Pod) -> BTreeSet<String> {
        let mut claims = self.claims_of(pod);
        claims.retain(|(claim, volume)| {
            let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
            let csi = volume.and_then(|volume| volume.spec.as_ref()?.csi.as_ref());
            !modes.any(|mode| mode.ends_with("Many")) || csi.is_some_and(|csi| csi.driver == DRIVER)
        });
        claims.iter().map(|(claim, _)| title(&claim.metadata)).collect()
    }

    /// Returns the pods that are tied to a pod by such claims, starting with itself. Pending ones are among them.
    fn group_of<'a>(&'a self, pod: &'a Pod) -> Vec<&'a Pod> {
        let mut group = vec![pod];
        let mut claims = self.exclusive_claims(pod);
        if claims.is_empty() {
            return group;
        }
        let mut others = [self.pods_on(node_of(pod)), self.pods_on("")].concat();
        others.retain(|other| other.metadata.namespace == pod.metadata.namespace && !std::ptr::eq(*other, pod));
        while let Some(at) = (others.iter()).position(|other| !self.exclusive_claims(other).is_disjoint(&claims)) {
            let other = others.swap_remove(at);
            claims.extend(self.exclusive_claims(other));
            group.push(other);
        }
        group
    }

    fn can_surge(&self, pod: &Pod) -> bool {
        let owner = workload_of(pod).map(|owner| &owner.uid);
        let Some(set) = self.sets.iter().find(|set| set.metadata.uid.as_ref() == owner) else {
            return false;
        };
        let mut owners = set.metadata.owner_references.iter().flatten();
        let owner = owners.find(|owner| owner.controller == Some(true)).map(|it| &it.uid);
        let mut deployments = self.deployments.iter();
        deployments.any(|it| it.metadata.uid.as_ref() == owner && can_surge(set, it))
    }

    /// Returns whether a pod's workload has a ready pod on another node.
    fn is_served_elsewhere(&self, pod: &Pod) -> bool {
        let siblings = workload_of(pod).map_or_else(Vec::new, |owner| self.pods_of(&owner.uid));
        (siblings.iter()).any(|other| node_of(other) != node_of(pod) && is_serving(other))
    }

    fn fate(&self, pod: &Pod, trial: &mut Trial<'_>) -> Fate {
        let stay = |reason: &str| Fate::Stay(reason.to_owned());
        let Some(owner) = workload_of(pod) else {
            return stay("no controller would replace it");
        };
        if matches!(owner.kind.as_str(), "DaemonSet" | "Node") {
            return Fate::Resident;
        }
        // Its replacement may have its room already.
        match requested(pod) {
            Some(SURGE) if self.can_surge(pod) => return Fate::Surge,
            Some(EVICT | DELETE) => return Fate::Evict,
            _ => {}
        }
        if writes_to_host(pod) {
            return stay("it writes to a hostPath volume");
        }
        // Any other node would mount an empty directory.
        let mut claims = self.claims_of(pod).into_iter();
        if let Some((claim, _)) = claims.find(|(_, volume)| {
            let spec = volume.and_then(|volume| volume.spec.as_ref());
            spec.is_some_and(|spec| spec.host_path.is_some() && spec.node_affinity.is_none())
        }) {
            return Fate::Stay(format!("its claim {} is a hostPath volume", name(&claim.metadata)));
        }
        if self.was_created_on_its_node(pod) {
            return stay("its workload sets nodeName");
        }
        let is_shared = self.group_of(pod).len() > 1;
        match trial.place(pod) {
            Ok(()) if is_shared => Fate::Together,
            Ok(()) if self.exclusive_claims(pod).is_empty() && self.can_surge(pod) => Fate::Surge,
            Ok(()) => Fate::Evict,
            Err(Misfit::ToleratesCordon) => stay("it tolerates the cordon"),
            Err(_) if !is_shared && owner.kind != "Job" && self.is_served_elsewhere(pod) => Fate::Park,
            Err(Misfit::Devices) => stay("it has a ResourceClaim"),
            Err(Misfit::NoRoom) => stay("it fits on no other node"),
            Err(Misfit::LocalClaim(claim)) => Fate::Stay(format!("the data of its claim {claim} is only there")),
        }
    }

    /// Returns whether no scheduler has placed a pod. Its replacement would get the same node.
    fn was_created_on_its_node(&self, pod: &Pod) -> bool {
        let mut owners = pod.metadata.owner_references.iter().flatten();
        let template = owners.find_map(|owner| {
            let set = self
                .sets
                .iter()
                .find(|set| set.metadata.uid.as_ref() == Some(&owner.uid))?;
            set.spec.template.as_ref()?.spec.as_ref()
        });
        match template {
            Some(template) => template.node_name.as_ref().is_some_and(|node| !node.is_empty()),
            None => condition(pod, "PodScheduled").is_none(),
        }
    }

    /// Decides on the pods of a node. Scarce room goes to those of the highest priority.
    pub(crate) fn fates(&self, node: &str) -> Vec<(&Pod, Fate)> {
        let mut pods = self.pods_on(node);
        pods.retain(|pod| !is_terminating(pod));
        if pods.is_empty() {
            return Vec::new();
        }
        pods.sort_by_key(|pod| Reverse(pod.spec.as_ref().and_then(|spec| spec.priority)));
        let mut trial = Trial::new(self, node);
        let mut fates = Vec::from_iter(pods.into_iter().map(|pod| (pod, self.fate(pod, &mut trial))));
        let staying = fates
            .iter()
            .filter(|(_, it)| matches!(it, Fate::Stay(_) | Fate::Resident));
        for holder in Vec::from_iter(staying.map(|(pod, _)| *pod)) {
            let group = self.group_of(holder);
            for (pod, fate) in &mut fates {
                if *fate == Fate::Together && group.iter().any(|other| std::ptr::eq(*other, *pod)) {
                    *fate = Fate::Stay(format!(
                        "it shares a claim with {}, which stays",
                        name(&holder.metadata)
                    ));
                }
            }
        }
        fates
    }

    /// Returns, by UID, the number of ready pods of each workload that has one on the node. A Job's pods come and go.
    pub(crate) fn ready_pods(&self, node: &str) -> BTreeMap<String, usize> {
        let serving = self.pods_on(node).into_iter().filter(|pod| is_serving(pod));
        let owners = serving.filter_map(workload_of).filter(|owner| owner.kind != "Job");
        let count = |uid: &str| self.pods_of(uid).into_iter().filter(|pod| is_serving(pod)).count();
        owners.map(|owner| (owner.uid.clone(), count(&owner.uid))).collect()
    }

    /// Returns a pod that a workload lacks for the `ready` pods that it had. One that was scaled down lacks none.
    fn missing_pod(&self, workload: &str, ready: usize, awaits_room: bool) -> Option<&Pod> {
        let (serving, others): (Vec<&Pod>, Vec<&Pod>) =
            self.pods_of(workload).into_iter().partition(|it| is_serving(it));
        let mut missing = others.into_iter().filter(|pod| awaits_room || !is_unschedulable(pod));
        missing.next().filter(|_| serving.len() < ready)
    }

    /// Returns the pods to wait for until each workload has the ready pods that it had.
    pub(crate) fn unready(&self, ready_pods: &BTreeMap<String, usize>, awaits_room: bool) -> Vec<String> {
        let missing = (ready_pods.iter()).filter_map(|(uid, ready)| self.missing_pod(uid, *ready, awaits_room));
        missing
            .map(|pod| format!("pod {} to be ready", title(&pod.metadata)))
            .collect()
    }

    /// Returns the copies to wait for until the volumes on a node are whole.
    pub(crate) fn unsynced(&self, node: &str) -> Vec<String> {
        let is_behind = |volume: &&Volume| {
            volume.spec.replicas > 1
                && !volume.is_deleted()
                && volume.replica_nodes().contains(&node)
                && !volume.in_sync_nodes().contains(&node)
                && volume.in_sync_nodes().len() < usize::from(volume.spec.replicas)
        };
        let behind = self.volumes.iter().filter(is_behind);
        (behind.map(|volume| format!("the copy of {} to be in sync", volume_title(volume)))).collect()
    }

    /// Returns whether a pod on another node writes to a copy on this one.
    pub(crate) fn is_written_to(&self, node: &str) -> bool {
        self.volumes.iter().any(|volume| {
            volume.in_sync_nodes().contains(&node) && volume.spec.attached_node.as_ref().is_some_and(|it| it != node)
        })
    }

    /// Returns the budget that allows no eviction of a pod now.
    pub(crate) fn blocking_budget(&self, pod: &Pod) -> Option<String> {
        let mut budgets = self.budgets.iter();
        let budget = budgets.find(|budget| covers(budget, pod) && allowed(budget) == 0)?;
        Some(title(&budget.metadata))
    }

    /// Returns a pod outside the group that a budget needs first. Without one, waiting cannot help: the group's
    /// replacements start only after all of it has stopped.
    fn awaited_by_group(&self, group: &[&Pod]) -> Option<&Pod> {
        self.budgets.iter().find_map(|budget| {
            let taken = group
                .iter()
                .filter(|pod| covers(budget, pod) && is_serving(pod))
                .count();
            let is_awaited = |pod: &&Pod| {
                covers(budget, pod)
                    && !(is_serving(pod) && requested(pod).is_none()
                        || super::is_finished(pod)
                        || is_unschedulable(pod))
                    && !group.iter().any(|other| std::ptr::eq(*other, *pod))
            };
            self.pods.iter().filter(|_| taken > allowed(budget)).find(is_awaited)
        })
    }

    /// Returns the next actions for the pods of a node. `ready_pods` is from the start of the drain.
    pub(crate) fn moves<'a>(
        &'a self,
        node: &str,
        fates: &[(&'a Pod, Fate)],
        ready_pods: &BTreeMap<String, usize>,
        Patience { force, is_overdue }: Patience,
    ) -> Moves<'a> {
        let mut moves = Moves::default();
        let evict = if force { DELETE } else { EVICT };
        let leaving = self.pods_on(node);
        let leaving = (leaving.iter()).filter(|pod| is_terminating(pod) || requested(pod).is_some());
        // A workload without a surge loses one pod at a time.
        let mut busy = BTreeSet::from_iter(leaving.filter_map(|pod| workload_of(pod)).map(|owner| &owner.uid));
        let mut has_group = false;
        for (pod, fate) in fates {
            let Some(owner) = workload_of(pod) else { continue };
            let title = title(&pod.metadata);
            let siblings = self.pods_of(&owner.uid);
            let wait = match (fate, requested(pod)) {
                (Fate::Resident | Fate::Stay(_), _) => continue,
                (Fate::Surge, Some(SURGE)) => {
                    let lacks_room = siblings.iter().any(|other| is_unschedulable(other));
                    let is_starting = siblings.iter().any(|it| !is_serving(it) && !is_terminating(it));
                    let kept = siblings.iter().filter(|it| is_serving(it) && requested(it).is_none());
                    let is_replaced = kept.count() >= ready_pods.get(&owner.uid).copied().unwrap_or(0);
                    // A quota allows the replacement only once this pod is gone.
                    let is_stuck = lacks_room || is_overdue && !is_starting && !is_replaced;
                    if force && (lacks_room || is_overdue)
                        || is_stuck && self.is_served_elsewhere(pod) && is_first(pod, fates)
                    {
                        moves.requests.push((pod, evict));
                    }
                    match self.blocking_budget(pod).filter(|_| is_replaced && is_overdue) {
                        Some(budget) => {
                            format!("the PodDisruptionBudget {budget} to allow the eviction of pod {title}")
                        }
                        None if lacks_room => format!("room for the replacement of pod {title}"),
                        None => format!("the replacement of pod {title} to be ready"),
                    }
                }
                (Fate::Surge, _) => {
                    moves.requests.push((pod, SURGE));
                    format!("the replacement of pod {title} to be ready")
                }
                (Fate::Together, _) => {
                    let group = self.group_of(pod);
                    if let Some(other) = self.awaited_by_group(&group).filter(|_| !force) {
                        format!("pod {} to be ready, for the budget of {title}", name(&other.metadata))
                    } else {
                        if !std::mem::replace(&mut has_group, true) {
                            let running = group
                                .into_iter()
                                .filter(|it| node_of(it) == node && !is_terminating(it));
                            moves.requests.extend(running.map(|member| (member, DELETE)));
                        }
                        format!("pod {title} to stop, with the other pods of its claim")
                    }
                }
                (Fate::Evict | Fate::Park, Some(EVICT)) if force => {
                    moves.requests.push((pod, DELETE));
                    format!("the deletion of pod {title}")
                }
                (Fate::Evict | Fate::Park, Some(EVICT | DELETE)) => match self.blocking_budget(pod) {
                    Some(budget) => format!("the PodDisruptionBudget {budget} to allow the eviction of pod {title}"),
                    None => format!("the eviction of pod {title}"),
                },
                (Fate::Evict | Fate::Park, _) => {
                    let ready = ready_pods.get(&owner.uid).copied().unwrap_or(0);
                    let is_whole = force && is_overdue || self.missing_pod(&owner.uid, ready, false).is_none();
                    if owner.kind == "Job" || !is_serving(pod) || is_whole && busy.insert(&owner.uid) {
                        moves.requests.push((pod, evict));
                    }
                    format!("the eviction of pod {title}")
                }
            };
            moves.waiting_for.push(wait);
        }
        let is_slow = |pod: &&Pod| force && pod.metadata.deletion_grace_period_seconds > Some(FORCED_GRACE_S);
        moves.hurried.extend(self.pods_on(node).into_iter().filter(is_slow));
        moves.waiting_for.extend(self.lingering(node, fates));
        if !(force && is_overdue) {
            moves.waiting_for.extend(self.unready(ready_pods, false));
        }
        moves
    }

    /// Returns what is already leaving a node, as things to wait for: stopping pods, and volumes without a pod.
    pub(crate) fn lingering(&self, node: &str, fates: &[(&Pod, Fate)]) -> Vec<String> {
        let stopping = self.pods_on(node).into_iter().filter(|pod| is_terminating(pod));
        let mut lingering = Vec::from_iter(stopping.map(|pod| format!("pod {} to stop", title(&pod.metadata))));
        let kept = BTreeSet::from_iter(fates.iter().flat_map(|(pod, _)| engenho_volumes::users::claims(pod)));
        for volume in &self.volumes {
            let claim = volume.spec.claim.as_ref();
            let is_kept = claim.is_none_or(|it| kept.contains(&engenho_client::Key::new(&it.namespace, &it.name)));
            if volume.spec.attached_node.as_deref() == Some(node) && !is_kept {
                lingering.push(format!("the volume {} to be unmounted", volume_title(volume)));
            }
        }
        lingering
    }
}

/// Returns whether no other pod of this one's workload comes before it, or is being evicted.
fn is_first(pod: &Pod, fates: &[(&Pod, Fate)]) -> bool {
    let uid = |pod: &Pod| workload_of(pod).map(|owner| owner.uid.clone());
    let siblings = Vec::from_iter(fates.iter().filter(|(other, _)| uid(other) == uid(pod)));
    siblings.iter().all(|(_, fate)| *fate != Fate::Evict) && siblings.first().is_some_and(|it| std::ptr::eq(it.0, pod))
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
