//! Deployment conditions: `Available`, `Progressing` and `ReplicaFailure`.

use engenho_controller_runtime::times;
use k8s_openapi::api::apps::v1::{DeploymentCondition, ReplicaSetCondition};

pub(super) const PROGRESSING: &str = "Progressing";
pub(super) const AVAILABLE: &str = "Available";
pub(super) const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Reason of a complete rollout: all Pods are updated and available.
pub(super) const DONE: &str = "NewReplicaSetAvailable";
/// Reason of a rollout that exceeded its progress deadline.
pub(super) const TIMED_OUT: &str = "ProgressDeadlineExceeded";
/// Reason of a paused rollout.
pub(super) const PAUSED: &str = "DeploymentPaused";

/// A Deployment's conditions, with the current time for their timestamps.
#[derive(Debug, Clone)]
pub(super) struct Conditions {
    list: Vec<DeploymentCondition>,
    now_unix_ms: u64,
}

impl Conditions {
    pub(crate) fn new(list: Vec<DeploymentCondition>, now_unix_ms: u64) -> Self {
        Self { list, now_unix_ms }
    }

    pub(crate) fn into_list(self) -> Vec<DeploymentCondition> {
        self.list
    }

    pub(crate) fn get(&self, name: &str) -> Option<&DeploymentCondition> {
        self.list
            .iter()
            .find(|condition| condition.type_.as_deref() == Some(name))
    }

    /// Returns a condition's reason, or "" if there is none.
    pub(crate) fn reason(&self, name: &str) -> &str {
        let reason = self.get(name).and_then(|condition| condition.reason.as_deref());
        reason.unwrap_or_default()
    }

    /// Sets a condition, unless it already has this status and reason.
    pub(crate) fn set(&mut self, name: &str, status: &str, reason: &str, message: String) {
        if self.get(name).is_some_and(|had| had.status.as_deref() == Some(status)) && self.reason(name) == reason {
            return;
        }
        self.renew(name, status, reason, message);
    }

    /// Sets a condition and its `lastUpdateTime`, even if nothing else changes.
    pub(crate) fn renew(&mut self, name: &str, status: &str, reason: &str, message: String) {
        let now = times::typed(self.now_unix_ms);
        let had = self.get(name).filter(|had| had.status.as_deref() == Some(status));
        let since = had.and_then(|had| had.last_transition_time.clone());
        self.replace(DeploymentCondition {
            type_: Some(name.to_owned()),
            status: Some(status.to_owned()),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: since.or_else(|| Some(now.clone())),
            last_update_time: Some(now),
        });
    }

    /// Copies a ReplicaSet's `ReplicaFailure` condition, or removes the condition if `failure` is `None`.
    pub(crate) fn copy_replica_failure(&mut self, failure: Option<&ReplicaSetCondition>) {
        let Some(failure) = failure else {
            return self.remove(REPLICA_FAILURE);
        };
        let reason = failure.reason.as_deref().unwrap_or_default();
        let had = self.get(REPLICA_FAILURE);
        if had.is_some_and(|had| had.status == failure.status) && self.reason(REPLICA_FAILURE) == reason {
            return;
        }
        self.replace(DeploymentCondition {
            type_: Some(REPLICA_FAILURE.to_owned()),
            status: failure.status.clone(),
            reason: failure.reason.clone(),
            message: failure.message.clone(),
            last_transition_time: failure.last_transition_time.clone(),
            last_update_time: failure.last_transition_time.clone(),
        });
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.list.retain(|condition| condition.type_.as_deref() != Some(name));
    }

    fn replace(&mut self, condition: DeploymentCondition) {
        self.list.retain(|had| had.type_ != condition.type_);
        self.list.push(condition);
    }

    /// Returns the time at which the progress deadline expires, in Unix milliseconds.
    pub(crate) fn overdue_at(&self, deadline_s: i32) -> Option<u64> {
        let last = self.get(PROGRESSING)?.last_update_time.as_ref()?;
        let deadline_ms = u64::try_from(deadline_s).unwrap_or(0).saturating_mul(1000);
        Some(times::unix_ms(last).saturating_add(deadline_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transition_is_a_change_of_status() {
        let mut conditions = Conditions::new(Vec::new(), 1_000);
        conditions.set(PROGRESSING, "True", "NewReplicaSetCreated", "a".to_owned());
        conditions.now_unix_ms = 5_000;
        conditions.set(PROGRESSING, "True", "NewReplicaSetCreated", "b".to_owned());
        assert_eq!(conditions.get(PROGRESSING).unwrap().message.as_deref(), Some("a"));
        assert_eq!(conditions.overdue_at(10), Some(11_000));
        conditions.set(PROGRESSING, "True", DONE, "c".to_owned());
        let condition = conditions.get(PROGRESSING).unwrap().clone();
        assert_eq!(condition.last_transition_time, Some(times::typed(1_000)));
        assert_eq!(condition.last_update_time, Some(times::typed(5_000)));
        conditions.set(PROGRESSING, "False", TIMED_OUT, "d".to_owned());
        assert_eq!(
            conditions.get(PROGRESSING).unwrap().last_transition_time,
            Some(times::typed(5_000))
        );
        assert_eq!(conditions.into_list().len(), 1);
    }
}
