//! Deployment planning: rolling updates, Recreate, proportional scaling and revision cleanup.
//!
//! The arithmetic is upstream's, with one addition. A ReplicaSet that was scaled down may still have its Pods. Until
//! its status reflects the change, those Pods count as present when scaling up, and as gone when scaling down. A
//! rollout therefore respects both `maxSurge` and `maxUnavailable` in any interleaving of the controllers.

use std::cmp::Reverse;
use std::sync::Arc;

use engenho_controller_runtime::controller_reference;
use engenho_features::Features;
use foundation::ordered::Order;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, DeploymentStatus, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::annotations;
use super::conditions::{Conditions, PAUSED, PROGRESSING, TIMED_OUT};
use super::sizes::{Part, Sizes, is_rolling, share};
use crate::hash;
use crate::replicas::replicas;

/// Label that distinguishes the ReplicaSets of a Deployment, and their Pods.
const HASH: &str = "pod-template-hash";

/// Inputs of [`plan`].
pub(super) struct View<'v> {
    pub deployment: &'v Deployment,
    /// The ReplicaSets that the Deployment owns.
    pub sets: Vec<Arc<ReplicaSet>>,
    /// Returns whether a ReplicaSet has running or terminating Pods.
    pub has_pods: &'v dyn Fn(&ReplicaSet) -> bool,
    pub features: Features,
    pub now_unix_ms: u64,
}

/// A write to a ReplicaSet.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Write {
    Create(ReplicaSet),
    Replace {
        /// The updated ReplicaSet.
        set: Arc<ReplicaSet>,
        /// Its previous replica count.
        from: i32,
    },
    Delete(Arc<ReplicaSet>),
}

/// The writes of one reconcile.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Plan {
    /// ReplicaSet writes, in order.
    pub writes: Vec<Write>,
    /// The Deployment with its new status and revision, if they changed.
    pub deployment: Option<Deployment>,
    /// Milliseconds until the progress deadline must be checked.
    pub requeue_ms: Option<u64>,
}

/// Computes the next step of a Deployment.
pub(super) fn plan(view: View<'_>) -> Plan {
    let mut rollout = Rollout::new(&view);
    if view.deployment.metadata.deletion_timestamp.is_some() {
        rollout.find_newest();
        return rollout.finish(false);
    }
    let is_paused = rollout.spec.paused == Some(true);
    rollout.note_pause(is_paused);
    if is_paused || rollout.was_scaled() {
        rollout.find_newest();
        rollout.scale();
        if is_paused {
            rollout.clean_up();
        }
        return rollout.finish(false);
    }
    if is_rolling(view.deployment) {
        rollout.roll();
    } else {
        rollout.recreate(view.has_pods);
    }
    rollout.finish(true)
}

/// Returns whether a ReplicaSet has this template, ignoring the `pod-template-hash` label.
pub(super) fn is_same(set: &ReplicaSet, template: &PodTemplateSpec) -> bool {
    let Some(theirs) = set.spec.template.as_ref() else {
        return false;
    };
    let plain = |template: &PodTemplateSpec| {
        let mut metadata = template.metadata.clone().unwrap_or_default();
        let mut labels = metadata.labels.take().unwrap_or_default();
        labels.remove(HASH);
        (labels, metadata)
    };
    theirs.spec == template.spec && plain(theirs) == plain(template)
}

pub(super) struct ReplicaSetState {
    pub before: Option<Arc<ReplicaSet>>,
    /// The desired ReplicaSet; copied on write.
    pub set: Arc<ReplicaSet>,
}

impl ReplicaSetState {
    pub(crate) fn size(&self) -> i32 {
        replicas(&self.set)
    }

    pub(crate) fn seen(&self, count: impl Fn(&k8s_openapi::api::apps::v1::ReplicaSetStatus) -> i32) -> i32 {
        self.set.status.as_ref().map_or(0, count)
    }

    /// Returns the maximum number of Pods that the ReplicaSet may currently have.
    fn held(&self) -> i32 {
        self.size().max(self.seen(|status| status.replicas))
    }

    /// Returns the minimum number of available Pods once the ReplicaSet has reached its desired size.
    fn available(&self) -> i32 {
        self.size()
            .min(self.seen(|status| status.available_replicas.unwrap_or(0)))
    }
}

/// Working state of one Deployment reconcile.
pub(super) struct Rollout<'v> {
    pub deployment: &'v Deployment,
    pub spec: DeploymentSpec,
    pub sizes: Sizes,
    /// The ReplicaSets, oldest first.
    pub rows: Vec<ReplicaSetState>,
    pub newest: Option<usize>,
    pub gone: Vec<Arc<ReplicaSet>>,
    pub conditions: Conditions,
    pub revision: Option<i64>,
    pub features: Features,
    pub now_unix_ms: u64,
}

impl<'v> Rollout<'v> {
    fn new(view: &View<'v>) -> Self {
        let mut sets = view.sets.clone();
        sets.order_by(|a, b| {
            let age = |set: &ReplicaSet| set.metadata.creation_timestamp.clone();
            (age(a), &a.metadata.name).cmp(&(age(b), &b.metadata.name))
        });
        let row = |set: Arc<ReplicaSet>| ReplicaSetState {
            before: Some(set.clone()),
            set,
        };
        let status = view.deployment.status.as_ref();
        let conditions = status.and_then(|status| status.conditions.clone()).unwrap_or_default();
        Self {
            deployment: view.deployment,
            spec: view.deployment.spec.clone(),
            sizes: Sizes::new(view.deployment),
            rows: sets.into_iter().map(row).collect(),
            newest: None,
            gone: Vec::new(),
            conditions: Conditions::new(conditions, view.now_unix_ms),
            revision: None,
            features: view.features,
            now_unix_ms: view.now_unix_ms,
        }
    }

    /// Returns `progressDeadlineSeconds`, or `None` if there is no deadline.
    pub(crate) fn deadline_s(&self) -> Option<i32> {
        self.spec
            .progress_deadline_seconds
            .filter(|deadline| *deadline != i32::MAX)
    }

    pub(crate) fn sum(&self, of: impl Fn(&ReplicaSetState) -> i32) -> i32 {
        self.rows.iter().map(of).sum()
    }

    pub(crate) fn old(&self) -> impl Iterator<Item = usize> + use<> {
        let newest = self.newest;
        (0..self.rows.len()).filter(move |row| Some(*row) != newest)
    }

    /// Updates the `Progressing` condition on pause and resume, so that the progress deadline restarts after a pause.
    fn note_pause(&mut self, is_paused: bool) {
        let reason = self.conditions.reason(PROGRESSING);
        if self.deadline_s().is_none() || reason == TIMED_OUT || (reason == PAUSED) == is_paused {
            return;
        }
        let (reason, message) = match is_paused {
            true => (PAUSED, "Deployment is paused"),
            false => ("DeploymentResumed", "Deployment is resumed"),
        };
        self.conditions.set(PROGRESSING, "Unknown", reason, message.to_owned());
    }

    /// Returns whether `spec.replicas` changed since the ReplicaSets were last scaled.
    fn was_scaled(&self) -> bool {
        let mut active = self.rows.iter().filter(|row| row.size() > 0);
        active.any(|row| annotations::desired(&row.set).is_some_and(|desired| desired != self.sizes.wanted))
    }

    /// Finds the ReplicaSet of the current template, and updates its annotations and `minReadySeconds`.
    fn find_newest(&mut self) {
        let template = &self.spec.template;
        self.newest = self.rows.iter().position(|row| is_same(&row.set, template));
        let revision = self.next_revision();
        let Some(newest) = self.newest else { return };
        let set = &mut self.rows[newest].set;
        if let Some(annotations) = annotations::newest(self.deployment, set, revision) {
            Arc::make_mut(set).metadata.annotations = Some(annotations);
        }
        let min_ready_s = |seconds: Option<i32>| seconds.unwrap_or(0);
        let has = set.spec.min_ready_seconds;
        if min_ready_s(has) != min_ready_s(self.spec.min_ready_seconds) {
            Arc::make_mut(set).spec.min_ready_seconds = self.spec.min_ready_seconds;
        }
        self.revision = Some(annotations::revision(set));
        let name = set.metadata.name.clone().unwrap_or_default();
        if self.deadline_s().is_some() && self.conditions.get(PROGRESSING).is_none() {
            let message = format!("Found new replica set \"{name}\"");
            self.conditions.set(PROGRESSING, "True", "FoundNewReplicaSet", message);
        }
    }

    fn next_revision(&self) -> i64 {
        let revisions = self.old().map(|row| annotations::revision(&self.rows[row].set));
        revisions.max().unwrap_or(0) + 1
    }

    /// Creates the ReplicaSet of the current template if there is none.
    fn make_newest(&mut self) {
        if self.newest.is_some() {
            return;
        }
        let size = match is_rolling(self.deployment) {
            true => self.sizes.wanted.min(self.room()).max(0),
            false => self.sizes.wanted,
        };
        let revision = self.next_revision();
        let mut set = self.new_set(size);
        set.metadata.annotations = annotations::newest(self.deployment, &set, revision);
        annotations::set_sizes(&mut set, self.sizes.wanted, self.sizes.max());
        if self.deadline_s().is_some() {
            let name = set.metadata.name.as_deref().unwrap_or_default();
            let message = format!("Created new replica set \"{name}\"");
            self.conditions
                .set(PROGRESSING, "True", "NewReplicaSetCreated", message);
        }
        self.revision = Some(revision);
        self.newest = Some(self.rows.len());
        self.rows.push(ReplicaSetState {
            before: None,
            set: Arc::new(set),
        });
    }

    fn new_set(&self, size: i32) -> ReplicaSet {
        let collisions = self
            .deployment
            .status
            .as_ref()
            .and_then(|status| status.collision_count);
        let hash = hash::of(&self.spec.template, collisions.unwrap_or(0));
        let mut template = self.spec.template.clone();
        let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
        labels.insert(HASH.to_owned(), hash.clone());
        let labels = labels.clone();
        let mut selector = self.spec.selector.clone();
        selector
            .match_labels
            .get_or_insert_default()
            .insert(HASH.to_owned(), hash.clone());
        let name = self.deployment.metadata.name.as_deref().unwrap_or_default();
        ReplicaSet {
            metadata: ObjectMeta {
                name: Some(format!("{name}-{hash}")),
                namespace: self.deployment.metadata.namespace.clone(),
                labels: Some(labels),
                owner_references: Some(vec![controller_reference(self.deployment)]),
                ..ObjectMeta::default()
            },
            spec: ReplicaSetSpec {
                replicas: Some(size),
                min_ready_seconds: self.spec.min_ready_seconds,
                selector,
                template: Some(template),
            },
            status: None,
        }
    }

    /// Returns the number of Pods that may be added within `maxSurge`.
    fn room(&self) -> i32 {
        self.sizes.max() - self.sum(ReplicaSetState::held)
    }

    /// Sets a ReplicaSet's replicas. Returns whether they changed.
    fn resize(&mut self, row: usize, size: i32) -> bool {
        let set = &mut self.rows[row].set;
        let is_new = replicas(set) != size;
        if is_new || !annotations::has_sizes(set, self.sizes.wanted, self.sizes.max()) {
            let set = Arc::make_mut(set);
            set.spec.replicas = Some(size);
            annotations::set_sizes(set, self.sizes.wanted, self.sizes.max());
        }
        is_new
    }

    /// Scales the ReplicaSets proportionally, without advancing the rollout.
    fn scale(&mut self) {
        let mut active: Vec<usize> = (0..self.rows.len()).filter(|row| self.rows[*row].size() > 0).collect();
        if active.len() <= 1 {
            let youngest = self.newest.or_else(|| self.rows.len().checked_sub(1));
            if let Some(row) = active.first().copied().or(youngest) {
                self.resize(row, self.sizes.wanted);
            }
            return;
        }
        if self.is_saturated() {
            for row in self.old().filter(|row| active.contains(row)) {
                self.resize(row, 0);
            }
            return;
        }
        if !is_rolling(self.deployment) {
            // The old ReplicaSets will be scaled to zero anyway, so only update the annotations.
            for row in active {
                self.resize(row, self.rows[row].size());
            }
            return;
        }
        let allowed = if self.sizes.wanted == 0 { 0 } else { self.sizes.max() };
        let change = allowed - self.sum(ReplicaSetState::size);
        // Among ReplicaSets of equal size, newer ones grow first and older ones shrink first.
        if change > 0 {
            active.reverse();
        }
        active.order_by_key(|row| Reverse(self.rows[*row].size()));
        let part = |row: &usize| Part {
            size: self.rows[*row].size(),
            max_before: annotations::max(&self.rows[*row].set),
        };
        let parts: Vec<Part> = active.iter().map(part).collect();
        let seen = self
            .deployment
            .status
            .as_ref()
            .and_then(|status| status.replicas)
            .unwrap_or(0);
        for (row, size) in active.into_iter().zip(share(&parts, change, self.sizes, seen)) {
            self.resize(row, size);
        }
    }

    /// Returns whether the new ReplicaSet has all desired replicas available.
    fn is_saturated(&self) -> bool {
        let wanted = self.sizes.wanted;
        let newest = self.newest.map(|row| &self.rows[row]);
        newest.is_some_and(|row| {
            let available = row.seen(|status| status.available_replicas.unwrap_or(0));
            row.size() == wanted && annotations::desired(&row.set) == Some(wanted) && available == wanted
        })
    }

    /// Performs one step of a rolling update.
    fn roll(&mut self) {
        self.find_newest();
        self.make_newest();
        if !self.grow_newest() {
            self.shrink_old();
            if self.is_complete(self.deployment.status.as_ref().unwrap_or(&DeploymentStatus::default())) {
                self.clean_up();
            }
        }
    }

    fn grow_newest(&mut self) -> bool {
        let Some(newest) = self.newest else { return false };
        let (size, wanted) = (self.rows[newest].size(), self.sizes.wanted);
        if size == wanted {
            return false;
        }
        let more = (wanted - size).min(self.room().max(0));
        self.resize(newest, size + more)
    }

    fn shrink_old(&mut self) {
        let Some(newest) = self.newest.map(|row| &self.rows[row]) else {
            return;
        };
        let missing = newest.size() - newest.available();
        let mut left = self.sum(ReplicaSetState::size) - self.sizes.min_available() - missing;
        if left <= 0 {
            return;
        }
        // Remove unavailable replicas first, because they would block the rollout.
        for row in self.old() {
            let useless = self.rows[row].size() - self.rows[row].available();
            let fewer = useless.min(left).max(0);
            if fewer > 0 {
                self.resize(row, self.rows[row].size() - fewer);
                left -= fewer;
            }
        }
        let mut left = self.sum(ReplicaSetState::available) - self.sizes.min_available();
        for row in self.old() {
            let fewer = self.rows[row].size().min(left).max(0);
            if fewer > 0 {
                self.resize(row, self.rows[row].size() - fewer);
                left -= fewer;
            }
        }
    }

    /// Performs one step of the Recreate strategy: all old Pods terminate before any new one is created.
    fn recreate(&mut self, has_pods: &dyn Fn(&ReplicaSet) -> bool) {
        self.find_newest();
        let mut is_cleared = true;
        for row in self.old() {
            let is_empty = self.rows[row].held() == 0 && !has_pods(&self.rows[row].set);
            is_cleared &= is_empty;
            if self.rows[row].size() > 0 {
                self.resize(row, 0);
            }
        }
        if !is_cleared {
            return;
        }
        self.make_newest();
        if let Some(newest) = self.newest {
            self.resize(newest, self.sizes.wanted);
        }
        if self.is_complete(self.deployment.status.as_ref().unwrap_or(&DeploymentStatus::default())) {
            self.clean_up();
        }
    }

    /// Deletes old ReplicaSets beyond `revisionHistoryLimit`.
    fn clean_up(&mut self) {
        let Some(limit) = self.spec.revision_history_limit.filter(|limit| *limit != i32::MAX) else {
            return;
        };
        let is_alive = |set: &Arc<ReplicaSet>| set.metadata.deletion_timestamp.is_none();
        let mut old: Vec<_> = self
            .old()
            .map(|row| self.rows[row].set.clone())
            .filter(is_alive)
            .collect();
        old.order_by_key(|set| annotations::revision(set));
        let surplus = old.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
        let is_unused = |set: &Arc<ReplicaSet>| {
            let status = set.status.as_ref();
            let observed = status.and_then(|status| status.observed_generation).unwrap_or(0);
            let is_empty = replicas(set) == 0 && status.is_none_or(|status| status.replicas == 0);
            is_empty && observed >= set.metadata.generation.unwrap_or(0)
        };
        self.gone = old.into_iter().take(surplus).filter(is_unused).collect();
    }
}

#[cfg(test)]
#[path = "rollout_tests.rs"]
mod rollout_tests;
#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
