//! StatefulSet planning. With `OrderedReady`, Pods are created and deleted in ordinal order, each once its predecessors
//! are available; with `Parallel`, all at once. Rolling updates go from the highest ordinal down, within
//! `maxUnavailable`.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::burst_max;
use engenho_features::{Feature, Features, KubernetesVersion};
use foundation::ordered::Order;
use k8s_openapi::api::apps::v1::{RollingUpdateStatefulSetStrategy, StatefulSet, StatefulSetSpec, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec};

use super::identity::{new_pod, ordinal, relabeled, revision, start};
use super::storage::{Owned, claims, is_left_over, owned};
use crate::int_or_percent::{self, Round};
use crate::pods;

/// Maximum number of Pods created per reconcile.
const BURST: usize = 500;

/// Name and template of a ControllerRevision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Revision<'r> {
    pub name: &'r str,
    pub template: &'r PodTemplateSpec,
}

/// Inputs of [`plan`].
pub(super) struct View<'v> {
    pub set: &'v StatefulSet,
    /// The current revision, used for Pods below the partition.
    pub current: Revision<'v>,
    /// The update revision: the StatefulSet's template.
    pub update: Revision<'v>,
    /// The StatefulSet's Pods, including finished and terminating ones.
    pub pods: &'v [Arc<Pod>],
    /// Looks up a claim in the StatefulSet's namespace.
    pub claim: &'v dyn Fn(&str) -> Option<Arc<PersistentVolumeClaim>>,
    pub features: Features,
    pub now_unix_ms: u64,
}

/// One operation on a Pod or its claims.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// Create the claims, then the Pod. `pod` is `None` if the Pod exists and only lacks claims.
    Create {
        claims: Vec<PersistentVolumeClaim>,
        name: String,
        pod: Option<Pod>,
    },
    /// Update a Pod's identity labels.
    Relabel(Pod),
    /// Update a claim's owner references.
    Own(Owned),
    Delete(Arc<Pod>),
}

/// The steps and the resulting status.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Plan {
    /// Set if the steps must run serially.
    pub is_ordered: bool,
    pub steps: Vec<Step>,
    pub status: StatefulSetStatus,
}

struct Planner<'v> {
    view: View<'v>,
    spec: &'v StatefulSetSpec,
    is_ordered: bool,
    steps: Vec<Step>,
    /// The number of further Pods, or of Pods' claims, that may be created. `None` before the first.
    creations_left: Option<usize>,
}

/// Signals that planning must stop until a Pod changes.
struct Wait;

/// Computes the next steps and the status of a StatefulSet.
pub(super) fn plan(view: View<'_>) -> Plan {
    let mut status = status(&view);
    let spec = &view.set.spec;
    let is_terminating = view.set.metadata.deletion_timestamp.is_some();
    let mut planner = Planner {
        view,
        spec,
        is_ordered: spec.pod_management_policy.as_deref() != Some("Parallel"),
        steps: Vec::new(),
        creations_left: None,
    };
    if !is_terminating {
        // `Wait` only ends planning early. The steps so far are already recorded.
        let _: Result<(), Wait> = planner.steps(&mut status);
    }
    complete(planner.spec, planner.view.features, &mut status);
    Plan {
        is_ordered: planner.is_ordered,
        steps: planner.steps,
        status,
    }
}

impl Planner<'_> {
    fn steps(&mut self, status: &mut StatefulSetStatus) -> Result<(), Wait> {
        let (first, count) = (start(self.spec), self.spec.replicas.unwrap_or(1).max(0));
        // `spec.replicas` can be two billion, so nothing here may take time or memory in proportion to it.
        let wanted = first..first.saturating_add(count);
        let (mut replicas, mut surplus) = (BTreeMap::new(), Vec::new());
        for pod in self.view.pods {
            match ordinal(self.view.set, pod) {
                Some(ordinal) if wanted.contains(&ordinal) => drop(replicas.insert(ordinal, pod.clone())),
                Some(ordinal) => surplus.push((ordinal, pod.clone())),
                None => {}
            }
        }
        let mut next = Some(first);
        while let Some(ordinal) = next.filter(|ordinal| wanted.contains(ordinal)) {
            let outcome = self.replica(ordinal, replicas.get(&ordinal));
            if self.is_ordered {
                outcome?;
            }
            next = match self.creations_left {
                Some(0) => replicas.range(ordinal + 1..).next().map(|(ordinal, _)| *ordinal),
                _ => Some(ordinal + 1),
            };
        }
        surplus.order_by_key(|(ordinal, _)| std::cmp::Reverse(*ordinal));
        for (ordinal, pod) in &surplus {
            self.own_claims(*ordinal, pod);
        }
        self.scale_down(&surplus)?;
        if !is_rolling(self.spec) {
            return Ok(());
        }
        if self.view.features.enabled(Feature::MaxUnavailableStatefulSet) {
            self.update_within_budget(count, &replicas, status);
            return Ok(());
        }
        self.update(wanted, &replicas, status)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        let min_ready_s = self.spec.min_ready_seconds.unwrap_or(0);
        is_running(pod) && !pods::is_terminating(pod) && pods::is_available(pod, min_ready_s, self.view.now_unix_ms)
    }

    fn replica(&mut self, ordinal: i32, replica: Option<&Arc<Pod>>) -> Result<(), Wait> {
        let Some(pod) = replica else {
            self.create(ordinal);
            return Err(Wait);
        };
        if pods::is_finished(pod) {
            // The replacement has the same name, so it is created once this Pod is gone.
            if !pods::is_terminating(pod) {
                self.steps.push(Step::Delete(pod.clone()));
            }
            return Err(Wait);
        }
        if pods::phase(pod) == "Pending" {
            let claims = self.missing_claims(ordinal);
            if !claims.is_empty() && self.take_creation() {
                self.steps.push(Step::Create {
                    claims,
                    name: pod.metadata.name.clone().unwrap_or_default(),
                    pod: None,
                });
            }
        }
        if self.is_ordered && !self.is_available(pod) {
            return Err(Wait);
        }
        self.own_claims(ordinal, pod);
        self.steps.extend(relabeled(pod, ordinal).map(Step::Relabel));
        Ok(())
    }

    fn create(&mut self, ordinal: i32) {
        let set = self.view.set;
        let made_from = if ordinal < start(self.spec).saturating_add(self.kept()) {
            self.view.current
        } else {
            self.view.update
        };
        let pod = new_pod(set, made_from.template, made_from.name, ordinal);
        let mut claims = claims(set, self.spec, ordinal).into_iter();
        let is_left_over = claims.any(|claim| {
            let found = (self.view.claim)(claim.metadata.name.as_deref().unwrap_or_default());
            found.is_some_and(|found| is_left_over(self.spec, &found, &pod))
        });
        if !is_left_over && self.take_creation() {
            self.steps.push(Step::Create {
                claims: self.missing_claims(ordinal),
                name: pod.metadata.name.clone().unwrap_or_default(),
                pod: Some(pod),
            });
        }
    }

    /// Counts one creation, or returns false if the burst is used up.
    fn take_creation(&mut self) -> bool {
        let left = self
            .creations_left
            .unwrap_or_else(|| burst_max(self.view.set).min(BURST));
        self.creations_left = Some(left.saturating_sub(1));
        left > 0
    }

    /// Returns the partition: the number of leading Pods that keep the current revision.
    fn kept(&self) -> i32 {
        self.rolling().and_then(|rolling| rolling.partition).unwrap_or(0)
    }

    fn rolling(&self) -> Option<&RollingUpdateStatefulSetStrategy> {
        self.spec.update_strategy.as_ref()?.rolling_update.as_ref()
    }

    fn missing_claims(&self, ordinal: i32) -> Vec<PersistentVolumeClaim> {
        let mut claims = claims(self.view.set, self.spec, ordinal);
        claims.retain(|claim| (self.view.claim)(claim.metadata.name.as_deref().unwrap_or_default()).is_none());
        claims
    }

    fn own_claims(&mut self, ordinal: i32, pod: &Pod) {
        for claim in claims(self.view.set, self.spec, ordinal) {
            let found = (self.view.claim)(claim.metadata.name.as_deref().unwrap_or_default());
            let changed = found.and_then(|found| owned(self.view.set, self.spec, pod, ordinal, &found));
            self.steps.extend(changed.map(Step::Own));
        }
    }

    /// Deletes excess Pods, from the highest ordinal down.
    fn scale_down(&mut self, surplus: &[(i32, Arc<Pod>)]) -> Result<(), Wait> {
        let first_missing = surplus.iter().rev().position(|(_, pod)| !self.is_available(pod));
        let first_missing = first_missing.map(|place| surplus.len() - 1 - place);
        for (place, (_, pod)) in surplus.iter().enumerate() {
            let is_terminating = pods::is_terminating(pod);
            // An unavailable Pod may be deleted only if it is the lowest unavailable one.
            let may_go = self.is_available(pod) || first_missing == Some(place);
            if self.is_ordered && (is_terminating || !may_go) {
                return Err(Wait);
            }
            if !is_terminating {
                self.steps.push(Step::Delete(pod.clone()));
                if self.is_ordered {
                    return Err(Wait);
                }
            }
        }
        Ok(())
    }

    /// Deletes the outdated Pod with the highest ordinal, once all Pods above it are available.
    fn update(
        &mut self,
        wanted: std::ops::Range<i32>,
        replicas: &BTreeMap<i32, Arc<Pod>>,
        status: &mut StatefulSetStatus,
    ) -> Result<(), Wait> {
        for ordinal in (wanted.start.saturating_add(self.kept().max(0))..wanted.end).rev() {
            let pod = replicas.get(&ordinal).ok_or(Wait)?;
            if self.is_outdated(pod) {
                self.replace(pod, status);
                return Err(Wait);
            }
            if !self.is_available(pod) {
                return Err(Wait);
            }
        }
        Ok(())
    }

    /// Deletes outdated Pods until `maxUnavailable` of the `count` replicas are unavailable. A Pod that is unavailable
    /// anyway costs nothing, so a broken revision cannot block its own replacement.
    fn update_within_budget(&mut self, count: i32, replicas: &BTreeMap<i32, Arc<Pod>>, status: &mut StatefulSetStatus) {
        let given = self.rolling().and_then(|rolling| rolling.max_unavailable.as_ref());
        let unavailable_max = int_or_percent::of(given, count, Round::Down).max(1);
        let available = replicas.values().filter(|pod| self.is_available(pod)).count();
        let unavailable = count - i32::try_from(available).unwrap_or(count);
        let mut budget = unavailable_max - unavailable;
        let first = start(self.spec).saturating_add(self.kept().max(0));
        for pod in replicas.range(first..).rev().map(|(_, pod)| pod) {
            let is_available = self.is_available(pod);
            if self.is_outdated(pod) && (budget > 0 || !is_available) {
                budget -= i32::from(is_available);
                self.replace(pod, status);
            }
        }
    }

    fn is_outdated(&self, pod: &Pod) -> bool {
        revision(pod) != self.view.update.name && !pods::is_terminating(pod)
    }

    /// Deletes an outdated Pod.
    fn replace(&mut self, pod: &Arc<Pod>, status: &mut StatefulSetStatus) {
        // A finished Pod has its step already.
        if !pods::is_finished(pod) {
            self.steps.push(Step::Delete(pod.clone()));
        }
        let current = status.current_replicas.unwrap_or(0) - 1;
        status.current_replicas = Some(current).filter(|count| *count > 0);
    }
}

fn is_running(pod: &Pod) -> bool {
    pods::phase(pod) == "Running" && pods::is_ready(pod)
}

fn is_rolling(spec: &StatefulSetSpec) -> bool {
    let strategy = spec
        .update_strategy
        .as_ref()
        .and_then(|strategy| strategy.type_.as_deref());
    strategy != Some("OnDelete")
}

fn status(view: &View<'_>) -> StatefulSetStatus {
    let before = view.set.status.as_ref();
    let min_ready_s = view.set.spec.min_ready_seconds.unwrap_or(0);
    let count = |counts: &dyn Fn(&Pod) -> bool| {
        let count = view.pods.iter().filter(|pod| counts(pod)).count();
        i32::try_from(count).ok().filter(|count| *count != 0)
    };
    let is_available = |pod: &Pod| is_running(pod) && pods::is_available(pod, min_ready_s, view.now_unix_ms);
    let is_of = |pod: &Pod, name: &str| !pods::is_terminating(pod) && revision(pod) == name;
    StatefulSetStatus {
        observed_generation: view.set.metadata.generation,
        replicas: count(&|_| true).unwrap_or(0),
        ready_replicas: count(&is_running),
        available_replicas: Some(count(&is_available).unwrap_or(0)),
        current_replicas: count(&|pod| is_of(pod, view.current.name)),
        updated_replicas: count(&|pod| is_of(pod, view.update.name)),
        current_revision: Some(view.current.name.to_owned()),
        update_revision: Some(view.update.name.to_owned()),
        collision_count: Some(before.and_then(|status| status.collision_count).unwrap_or(0)),
        conditions: before.and_then(|status| status.conditions.clone()),
    }
}

/// Promotes the update revision to current once all Pods are updated and ready. Before 1.37, not with `OnDelete`.
fn complete(spec: &StatefulSetSpec, features: Features, status: &mut StatefulSetStatus) {
    let wanted = spec.replicas.unwrap_or(1);
    let counts = [
        status.updated_replicas.unwrap_or(0),
        status.ready_replicas.unwrap_or(0),
        status.replicas,
    ];
    let promotes = is_rolling(spec) || features.version() >= KubernetesVersion::V1_37;
    if promotes && counts == [wanted; 3] {
        status.current_replicas = status.updated_replicas;
        status.current_revision = status.update_revision.clone();
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
