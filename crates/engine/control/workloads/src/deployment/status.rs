//! Deployment status: replica counts, rollout progress and failures.

use std::sync::Arc;

use engenho_features::Feature;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet};

use super::annotations;
use super::conditions::{AVAILABLE, Conditions, DONE, PROGRESSING, REPLICA_FAILURE, TIMED_OUT};
use super::plan::{Plan, ReplicaSetState, Rollout, Write};
use crate::replicas::replicas;

impl Rollout<'_> {
    pub(crate) fn is_complete(&self, status: &DeploymentStatus) -> bool {
        let all = Some(self.sizes.wanted).filter(|wanted| *wanted != 0);
        [status.updated_replicas, status.replicas, status.available_replicas] == [all; 3]
            && status.observed_generation.unwrap_or(0) >= self.deployment.metadata.generation.unwrap_or(0)
    }

    fn counted(&self) -> DeploymentStatus {
        let count = |count: i32| Some(count).filter(|count| *count != 0);
        let available = self.sum(|row| row.seen(|status| status.available_replicas.unwrap_or(0)));
        let newest = self.newest.map(|row| &self.rows[row]);
        DeploymentStatus {
            observed_generation: self.deployment.metadata.generation,
            replicas: count(self.sum(|row| row.seen(|status| status.replicas))),
            updated_replicas: count(newest.map_or(0, |row| row.seen(|status| status.replicas))),
            ready_replicas: count(self.sum(|row| row.seen(|status| status.ready_replicas.unwrap_or(0)))),
            available_replicas: count(available),
            unavailable_replicas: count((self.sum(ReplicaSetState::size) - available).max(0)),
            collision_count: self
                .deployment
                .status
                .as_ref()
                .and_then(|status| status.collision_count),
            conditions: None,
            terminating_replicas: self.terminating(),
        }
    }

    /// Returns `terminatingReplicas`. It is unknown while a ReplicaSet that was reconciled before does not report it.
    fn terminating(&self) -> Option<i32> {
        if !self.features.enabled(Feature::DeploymentReplicaSetTerminatingReplicas) {
            return None;
        }
        let mut statuses = self.rows.iter().filter_map(|row| row.set.status.as_ref());
        statuses.try_fold(0_i32, |sum, status| match status.terminating_replicas {
            Some(count) => Some(sum.saturating_add(count)),
            None => (status.observed_generation.unwrap_or(0) == 0).then_some(sum),
        })
    }

    /// Updates the `Progressing` condition.
    fn note_progress(&mut self, status: &DeploymentStatus) {
        let Some(deadline_s) = self.deadline_s() else {
            return self.conditions.remove(PROGRESSING);
        };
        let is_over = status.replicas == status.updated_replicas && self.conditions.reason(PROGRESSING) == DONE;
        if is_over {
            return;
        }
        let newest = self.newest.and_then(|row| self.rows[row].set.metadata.name.as_deref());
        let subject = match newest {
            Some(name) => format!("ReplicaSet \"{name}\""),
            None => format!(
                "Deployment \"{}\"",
                self.deployment.metadata.name.as_deref().unwrap_or_default()
            ),
        };
        let overdue_at = self.conditions.overdue_at(deadline_s);
        if self.is_complete(status) {
            let message = format!("{subject} has successfully progressed.");
            self.conditions.set(PROGRESSING, "True", DONE, message);
        } else if is_progressing(self.deployment.status.as_ref(), status) {
            let message = format!("{subject} is progressing.");
            self.conditions.renew(PROGRESSING, "True", "ReplicaSetUpdated", message);
        } else if overdue_at.is_some_and(|at| at < self.now_unix_ms) && self.conditions.reason(PROGRESSING) != DONE {
            let message = format!("{subject} has timed out progressing.");
            self.conditions.set(PROGRESSING, "False", TIMED_OUT, message);
        }
    }

    pub(crate) fn finish(mut self, is_rollout: bool) -> Plan {
        let mut status = self.counted();
        let (state, reason, message) = match status.available_replicas.unwrap_or(0) >= self.sizes.min_available() {
            true => (
                "True",
                "MinimumReplicasAvailable",
                "Deployment has minimum availability.",
            ),
            false => (
                "False",
                "MinimumReplicasUnavailable",
                "Deployment does not have minimum availability.",
            ),
        };
        self.conditions.set(AVAILABLE, state, reason, message.to_owned());
        if is_rollout {
            self.note_progress(&status);
            let mut order = self.newest.into_iter().chain(self.old());
            let failure = order.find_map(|row| {
                let status = self.rows[row].set.status.as_ref()?;
                let mut conditions = status.conditions.iter().flatten();
                conditions.find(|condition| condition.type_.as_deref() == Some(REPLICA_FAILURE))
            });
            self.conditions.copy_replica_failure(failure);
        }
        let is_settled = self.is_complete(&status) || matches!(self.conditions.reason(PROGRESSING), DONE | TIMED_OUT);
        let overdue_at = self
            .deadline_s()
            .and_then(|deadline_s| self.conditions.overdue_at(deadline_s));
        let requeue_ms = overdue_at
            .filter(|_| is_rollout && !is_settled)
            .map(|at| at.saturating_sub(self.now_unix_ms) + 1000);
        let mut writes = Vec::new();
        for row in self.newest.into_iter().chain(self.old()) {
            let row = &self.rows[row];
            match &row.before {
                None => writes.push(Write::Create(ReplicaSet::clone(&row.set))),
                Some(before) if Arc::ptr_eq(before, &row.set) => {}
                Some(before) => writes.push(Write::Replace {
                    set: row.set.clone(),
                    from: replicas(before),
                }),
            }
        }
        writes.extend(self.gone.into_iter().map(Write::Delete));
        status.conditions = Some(self.conditions.into_list());
        Plan {
            writes,
            deployment: with_status(self.deployment, status, self.revision),
            requeue_ms,
        }
    }
}

/// Returns whether more Pods are updated, ready or available than before, or fewer are old.
fn is_progressing(before: Option<&DeploymentStatus>, now: &DeploymentStatus) -> bool {
    let counts = |status: &DeploymentStatus| {
        let [all, updated, ready, available] = [
            status.replicas,
            status.updated_replicas,
            status.ready_replicas,
            status.available_replicas,
        ]
        .map(|count| count.unwrap_or(0));
        [updated, updated - all, ready, available]
    };
    let before = before.map_or([0; 4], counts);
    counts(now).iter().zip(before).any(|(now, before)| *now > before)
}

/// Returns the Deployment with this status and revision, or `None` if both are unchanged.
fn with_status(deployment: &Deployment, status: DeploymentStatus, revision: Option<i64>) -> Option<Deployment> {
    let revision = revision.map(|revision| revision.to_string());
    let annotations = deployment.metadata.annotations.as_ref();
    let had = annotations.and_then(|annotations| annotations.get(annotations::REVISION));
    let is_same_revision = revision.is_none() || had == revision.as_ref();
    if deployment.status.as_ref() == Some(&status) && is_same_revision {
        return None;
    }
    let mut changed = deployment.clone();
    changed.status = Some(status);
    if let Some(revision) = revision {
        let annotations = changed.metadata.annotations.get_or_insert_default();
        annotations.insert(annotations::REVISION.to_owned(), revision);
    }
    Some(changed)
}

/// Returns the updated Deployment and the Event message after its new ReplicaSet could not be created.
pub(super) fn refused(deployment: &Deployment, set: &str, why: &str, now_unix_ms: u64) -> (Deployment, String) {
    let message = format!("Failed to create new replica set \"{set}\": {why}");
    let mut changed = deployment.clone();
    let status = changed.status.get_or_insert_default();
    let mut conditions = Conditions::new(status.conditions.take().unwrap_or_default(), now_unix_ms);
    let deadline_s = deployment.spec.progress_deadline_seconds;
    if deadline_s.is_some_and(|deadline_s| deadline_s != i32::MAX) {
        conditions.set(PROGRESSING, "False", REFUSED, message.clone());
    }
    status.conditions = Some(conditions.into_list());
    (changed, message)
}

/// Event and condition reason for a failure to create the new ReplicaSet.
pub(super) const REFUSED: &str = "ReplicaSetCreateError";

/// Returns the Deployment with `collisionCount` incremented, which gives the next ReplicaSet another name.
pub(super) fn collided(deployment: &Deployment) -> Deployment {
    let mut changed = deployment.clone();
    let count = &mut changed.status.get_or_insert_default().collision_count;
    *count = Some(count.unwrap_or(0).saturating_add(1));
    changed
}
