//! The workloads that a machine's loss interrupts, and whether their pods are replaced.
//!
//! The rules follow those of taint eviction, pod failover and volume failover. They say whether a pod is replaced, and
//! not when.

use std::collections::{BTreeMap, BTreeSet};

use engenho_scheduler::Profile;
use engenho_volume_api::DRIVER;

use crate::data::fails_over;
use crate::machine::{Machine, Outage};
use crate::pod::{Owner, Patience, PodFacts};
use crate::report::{Cause, Effect, Outcome, Quorum};
use crate::state::State;
use crate::trial::{Placement, Replacement, Trials};

/// The reason why a pod's replacement is not promised.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Obstacle {
    cause: Cause,
    reason: String,
}

fn obstacle<T>(cause: Cause, reason: impl Into<String>) -> Result<T, Obstacle> {
    Err(Obstacle {
        cause,
        reason: reason.into(),
    })
}

/// The active pods, indexed once for all outages.
pub(crate) struct Placed<'a> {
    state: &'a State,
    by_node: BTreeMap<&'a str, Vec<(&'a str, &'a PodFacts)>>,
    /// The ready pods of each workload.
    serving: BTreeMap<&'a str, Vec<&'a PodFacts>>,
    by_claim: BTreeMap<&'a str, Vec<&'a PodFacts>>,
    /// True if pods of a machine that is not up are still to be replaced. They will take room.
    has_displaced_pods: bool,
    trials: Trials<'a>,
}

/// The pods of one workload that an outage stops.
#[derive(Default)]
struct Hit<'a> {
    namespace: &'a str,
    keeps_serving: bool,
    pods: usize,
    obstacles: Vec<Obstacle>,
    to: BTreeSet<&'a str>,
}

impl<'a> Placed<'a> {
    pub(crate) fn new(state: &'a State, machines: &[Machine]) -> Self {
        let mut placed = Self {
            state,
            by_node: BTreeMap::new(),
            serving: BTreeMap::new(),
            by_claim: BTreeMap::new(),
            has_displaced_pods: false,
            trials: Trials::new(state),
        };
        for (key, pod) in &state.pods {
            if !pod.is_active() || pod.node.is_empty() || pod.owner == Owner::Former {
                continue;
            }
            placed.by_node.entry(&pod.node).or_default().push((key, pod));
            if pod.is_ready {
                placed.serving.entry(&pod.workload).or_default().push(pod);
            }
            for (claim, _) in &pod.template.claims {
                placed.by_claim.entry(claim).or_default().push(pod);
            }
        }
        let down = machines.iter().filter(|machine| !machine.is_up());
        let mut displaced = down.filter_map(|it| placed.by_node.get(it.name.as_str())).flatten();
        placed.has_displaced_pods =
            displaced.any(|(_, pod)| pod.owner == Owner::Replicas && pod.template.patience != Patience::Endless);
        placed
    }

    pub(crate) fn has_pods_on(&self, node: &str) -> bool {
        self.by_node.contains_key(node)
    }

    /// Returns the effects on workloads. `stopped_claims` are those whose volume is lost or stops.
    pub(crate) fn effects(&mut self, outage: &Outage<'_>, quorum: Quorum, stopped_claims: &[&str]) -> Vec<Effect> {
        let lost = outage.lost.name.as_str();
        let stopped_claim = |pod: &PodFacts| {
            let mut claims = pod.template.claims.iter();
            claims.find_map(|(claim, _)| stopped_claims.iter().find(|it| **it == claim.as_str()))
        };
        let survives = |pod: &&PodFacts| outage.survives(&pod.node) && stopped_claim(pod).is_none();
        let own = self.by_node.get(lost).into_iter().flatten().copied();
        // A pod can use a replicated volume whose copies are all on other machines.
        let users = stopped_claims.iter().filter_map(|claim| self.by_claim.get(*claim));
        let remote = users.flatten().filter(|pod| pod.node != lost).map(|pod| ("", *pod));
        let mut hits = BTreeMap::<&str, Hit<'_>>::new();
        let mut replacements = Vec::new();
        for (key, pod) in own.chain(remote) {
            let hit = hits.entry(&pod.workload).or_insert_with(|| Hit {
                namespace: pod.namespace(),
                keeps_serving: self.serving(&pod.workload).iter().any(survives),
                ..Hit::default()
            });
            hit.pods += 1;
            let checked = match stopped_claim(pod) {
                Some(claim) => obstacle(Cause::NeedsLostData, format!("it needs the claim {claim}")),
                None => self.check(pod, outage, quorum),
            };
            match checked {
                Ok((profile, is_force_deleted)) => {
                    let doubt = self.check_doubts(pod, outage, profile).err();
                    hit.obstacles.extend(doubt);
                    replacements.push(Replacement {
                        key,
                        pod,
                        profile,
                        is_needed: !hit.keeps_serving && pod.owner != Owner::Job,
                        is_force_deleted,
                    });
                }
                Err(obstacle) => hit.obstacles.push(obstacle),
            }
            // A Job is no service, and a DaemonSet is meant to lose the pod of a machine.
            if pod.owner == Owner::Job || pod.owner == Owner::Machine && hit.keeps_serving {
                hit.pods = 0;
            }
        }
        for (replacement, placement) in replacements.iter().zip(self.trials.place(outage, &replacements)) {
            if let Some(hit) = hits.get_mut(replacement.pod.workload.as_str()) {
                hit.add(placement);
            }
        }
        let hits = hits.into_iter().filter(|(_, hit)| hit.pods > 0);
        hits.filter_map(|(workload, hit)| hit.effect(workload, self.serving(workload).len()))
            .collect()
    }

    fn serving(&self, workload: &str) -> &[&'a PodFacts] {
        self.serving.get(workload).map_or(&[], Vec::as_slice)
    }

    /// Returns the scheduler's profile for a pod's replacement, and whether the old pod is force-deleted.
    fn check(&self, pod: &PodFacts, outage: &Outage<'_>, quorum: Quorum) -> Result<(&'a Profile, bool), Obstacle> {
        let template = &pod.template;
        let not_replaced = |reason: &str| obstacle(Cause::NotReplaced, reason);
        if quorum == Quorum::Lost {
            return obstacle(Cause::NoQuorum, "");
        }
        match pod.owner {
            Owner::None | Owner::Former => return not_replaced("it has no controller"),
            Owner::Machine => return not_replaced("it is a static pod, or its DaemonSet has no other ready pod"),
            Owner::Replicas | Owner::StatefulSet | Owner::Job | Owner::Custom => {}
        }
        let sole_images = outage.lost.sole_images.as_ref();
        if let Some(image) = sole_images.and_then(|images| template.images.intersection(images).next()) {
            return obstacle(Cause::NeedsLostData, format!("it needs the image {image}"));
        }
        if self
            .state
            .controllers
            .get(&pod.controller)
            .is_some_and(|it| it.is_pinned)
        {
            return obstacle(Cause::PlacementRules, "its template sets nodeName");
        }
        if template.patience == Patience::Endless {
            return not_replaced("it tolerates an unreachable node without a limit");
        }
        let is_force_deleted = self.has_volume_failover(pod, outage);
        if pod.owner == Owner::StatefulSet && !is_force_deleted {
            return not_replaced("a StatefulSet's pod fails over only with a replicated volume");
        }
        let name = template.pod.spec.as_ref().and_then(|it| it.scheduler_name.as_deref());
        match self.state.scheduler.as_ref().and_then(|config| config.profile(name)) {
            Some(profile) => Ok((profile, is_force_deleted)),
            None => obstacle(Cause::Unpredictable, "another scheduler places it"),
        }
    }

    /// Fails if a replacement that fits might still not run.
    fn check_doubts(&self, pod: &PodFacts, outage: &Outage<'_>, profile: &Profile) -> Result<(), Obstacle> {
        let doubt = |reason: &str| obstacle(Cause::Unpredictable, reason);
        if let Some(reason) = pod.template.doubt {
            return doubt(reason);
        }
        if pod.owner == Owner::Custom {
            return doubt("its own controller decides on a replacement");
        }
        if outage.lost.sole_images.is_none() {
            return doubt("no other machine is known to have its images");
        }
        if self.has_displaced_pods {
            return doubt("the pods of a machine that is down may take the room first");
        }
        if outage.survivors.len() * 2 < outage.machines.len() {
            return doubt("evictions stop while most machines are down");
        }
        let mut defaults = profile.args.spread_constraints.iter();
        if defaults.any(|constraint| constraint.when_unsatisfiable == "DoNotSchedule") {
            return doubt("the scheduler's profile has default spread constraints");
        }
        for (claim, _) in &pod.template.claims {
            match self.storage_of(claim, outage) {
                Storage::Shared => {}
                Storage::Replicated if self.has_volume_failover(pod, outage) => {}
                Storage::Replicated => return doubt(&format!("volume failover does not move the claim {claim}")),
                Storage::Other => return doubt(&format!("its storage driver must move the claim {claim}")),
            }
        }
        Ok(())
    }

    fn has_volume_failover(&self, pod: &PodFacts, outage: &Outage<'_>) -> bool {
        let may_move = |pod: &PodFacts| {
            let can_follow = |(claim, is_read_only): &(String, bool)| match self.storage_of(claim, outage) {
                Storage::Replicated => true,
                Storage::Shared => *is_read_only,
                Storage::Other => false,
            };
            !matches!(pod.owner, Owner::None | Owner::Machine)
                && pod.template.patience == Patience::Default
                && pod.template.claims.iter().all(can_follow)
        };
        let claims = pod.template.claims.iter().map(|(claim, _)| claim.as_str());
        let mut replicated = claims
            .filter(|claim| self.storage_of(claim, outage) == Storage::Replicated)
            .peekable();
        replicated.peek().is_some()
            && replicated.all(|claim| self.by_claim.get(claim).into_iter().flatten().all(|it| may_move(it)))
    }

    fn storage_of(&self, claim: &str, outage: &Outage<'_>) -> Storage {
        let storage = &self.state.cluster.storage;
        let name = storage.claims.get(claim).map(|claim| &claim.volume);
        let name = name.filter(|name| !self.state.host_paths.contains_key(*name));
        let Some(volume) = name.and_then(|name| storage.volumes.get(name)) else {
            return Storage::Other;
        };
        match &volume.csi {
            Some((driver, handle)) if driver == DRIVER => match self.state.volumes.get(handle) {
                Some(volume) if fails_over(volume, outage) => Storage::Replicated,
                _ => Storage::Other,
            },
            _ if volume.modes.contains("ReadWriteMany") || volume.modes.contains("ReadOnlyMany") => Storage::Shared,
            _ => Storage::Other,
        }
    }
}

/// The way in which a claim follows its pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Storage {
    /// A copy on another machine takes over.
    Replicated,
    /// Several nodes can mount it.
    Shared,
    Other,
}

impl<'a> Hit<'a> {
    fn add(&mut self, placement: Placement<'a>) {
        let (cause, reason) = match placement {
            Placement::Fits(nodes) => return self.to.extend(nodes),
            Placement::Untried => (
                Cause::Unpredictable,
                "the cluster has too many such pods to try".to_owned(),
            ),
            Placement::Misfit { reasons, .. } if reasons.is_empty() => {
                (Cause::PlacementRules, "no other machine runs pods".to_owned())
            }
            Placement::Misfit {
                lacks_resources: true,
                reasons,
            } => (Cause::NoRoom, reasons),
            Placement::Misfit { reasons, .. } => (Cause::PlacementRules, reasons),
        };
        self.obstacles.push(Obstacle { cause, reason });
    }

    /// `ready` is the number of the workload's ready pods. One that is down already gets no promise to come back.
    fn effect(self, workload: &str, ready: usize) -> Option<Effect> {
        let is_doubt = |it: &&Obstacle| it.cause == Cause::Unpredictable;
        let is_doubtful = self.obstacles.iter().any(|it| is_doubt(&it));
        let blocked = self.obstacles.iter().filter(|it| !is_doubt(it)).count();
        let mut obstacle = self.obstacles.iter().min();
        let outcome = match (self.keeps_serving, blocked) {
            (true, 0) => Outcome::Continues,
            (true, _) => Outcome::Reduced,
            _ if blocked >= self.pods => Outcome::Stops,
            _ if ready == 0 => return None,
            _ if is_doubtful => {
                obstacle = self.obstacles.iter().find(is_doubt);
                Outcome::Unknown
            }
            _ => Outcome::Returns,
        };
        let mut effect = Effect::new(workload.to_owned(), self.namespace, outcome);
        if !is_doubtful {
            let nodes = self.to.iter().take(crate::trial::CANDIDATES_MAX);
            effect.to = nodes.map(|name| (*name).to_owned()).collect();
        }
        Some(match obstacle {
            Some(obstacle) => effect.because(obstacle.cause, &obstacle.reason),
            None if outcome == Outcome::Returns && ready > 1 => effect.because(Cause::SameMachine, ""),
            None => effect,
        })
    }
}
