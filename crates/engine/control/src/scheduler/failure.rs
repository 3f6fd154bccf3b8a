//! Handling of scheduling failures: the `PodScheduled` condition, the nominated node, and preemption of victims.

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, Delete, Key, times};
use engenho_scheduler::{FitError, Nominated, Nomination};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::event_handlers::node_of;
use super::{Scheduler, split};

const SCHEDULER_ERROR: &str = "SchedulerError";

impl Scheduler {
    /// Records the FailedScheduling Event and condition, and carries out any preemption.
    pub(super) async fn handle_failure(&self, pod: &Arc<Pod>, refusal: FitError) {
        let key = Key::of(&**pod);
        self.recorder
            .warning(&**pod, "FailedScheduling", refusal.message.clone());
        let result = self.apply_failure(pod, &key, &refusal).await;
        if let Err(error) = &result {
            tracing::debug!(pod = %key, %error, "failed to update pod status or preempt victims");
        }
        if let Err(error) = &result {
            self.context
                .health_registry()
                .failed_with(super::NAME, &key, error, None);
        }
    }

    async fn apply_failure(&self, pod: &Pod, key: &Key, refusal: &FitError) -> Result<(), ControlError> {
        if let Some(claim) = &refusal.deallocate {
            ignore_gone(self.deallocate(pod, claim).await)?;
        }
        if let Nominated::On(nomination) = &refusal.nominated {
            self.preempt(pod, key, nomination).await?;
        }
        let nominated = match &refusal.nominated {
            Nominated::On(nomination) => Some(json!(nomination.node)),
            Nominated::Cleared if is_nominated(pod) => Some(Value::Null),
            _ => None,
        };
        let reason = if refusal.is_error {
            SCHEDULER_ERROR
        } else {
            "Unschedulable"
        };
        if nominated.is_none() && has_condition(pod, reason, &refusal.message) {
            return Ok(());
        }
        let mut patch = self.condition_patch(pod, reason, &refusal.message);
        if let Some(nominated) = nominated {
            patch["status"]["nominatedNodeName"] = nominated;
        }
        ignore_gone(self.objects.strategic::<Pod>(key, "status", &patch).await)
    }

    /// Records the FailedScheduling Event and condition of a failed binding cycle.
    pub(super) async fn handle_bind_failure(&self, pod: &Pod, key: &Key, message: &str) -> Result<(), ControlError> {
        self.recorder.warning(pod, "FailedScheduling", message.to_owned());
        // A Binding that timed out may have been stored, and the next attempt may bind the Pod at any time.
        let Some(current) = self.objects.get::<Pod>(key).await? else {
            return Ok(());
        };
        let is_bound = node_of(&current).is_some();
        if is_bound || current.metadata.uid != pod.metadata.uid || has_condition(&current, SCHEDULER_ERROR, message) {
            return Ok(());
        }
        let mut patch = self.condition_patch(&current, SCHEDULER_ERROR, message);
        patch["metadata"]["resourceVersion"] = json!(current.metadata.resource_version);
        ignore_gone(self.objects.strategic::<Pod>(key, "status", &patch).await)
    }

    /// Returns the status patch that sets `PodScheduled` to false.
    fn condition_patch(&self, pod: &Pod, reason: &str, message: &str) -> Value {
        let mut condition = json!({
            "type": "PodScheduled",
            "status": "False",
            "reason": reason,
            "observedGeneration": pod.metadata.generation,
            "message": message,
        });
        if unscheduled_condition(pod).is_none() {
            condition["lastTransitionTime"] = times::text(self.context.now_unix_ms()).into();
        }
        json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": [condition]}})
    }

    /// Clears the nominated node of displaced lower-priority Pods, then deletes the preemption victims.
    async fn preempt(&self, pod: &Pod, key: &Key, nomination: &Nomination) -> Result<(), ControlError> {
        for waiting in &nomination.displaced {
            let patch = json!({"status": {"nominatedNodeName": null}});
            ignore_gone(self.objects.merge::<Pod>(&split(waiting), "status", &patch).await)?;
        }
        for victim in &nomination.victims {
            let at = split(&victim.key);
            if self.cancel_pre_bind(&victim.uid) {
                self.record_preemption(pod, &at, nomination, " (in kube-scheduler memory).");
                continue;
            }
            let generation = self
                .context
                .cache
                .get::<Pod>(&at)
                .and_then(|pod| pod.metadata.generation);
            let condition = json!({
                "type": "DisruptionTarget",
                "observedGeneration": generation,
                "status": "True",
                "reason": "PreemptionByScheduler",
                "message": format!("{}: preempting to accommodate a higher priority pod", super::NAME),
                "lastTransitionTime": times::text(self.context.now_unix_ms()),
            });
            let patch = json!({"metadata": {"uid": victim.uid}, "status": {"conditions": [condition]}});
            ignore_gone(self.objects.strategic::<Pod>(&at, "status", &patch).await)?;
            let how = Delete {
                uid: Some(&victim.uid),
                ..Delete::default()
            };
            ignore_gone(self.objects.delete::<Pod>(&at, &how).await)?;
            tracing::debug!(pod = %key, victim = %at, node = nomination.node, "preempted pod");
            self.record_preemption(pod, &at, nomination, "");
        }
        Ok(())
    }

    fn record_preemption(&self, pod: &Pod, victim: &Key, nomination: &Nomination, suffix: &str) {
        if let Some(victim) = self.context.cache.get::<Pod>(victim) {
            let by = pod.metadata.uid.as_deref().unwrap_or_default();
            let message = format!("Preempted by pod {by} on node {}{suffix}", nomination.node);
            self.recorder.normal(&*victim, "Preempted", message);
        }
    }
}

/// Ignores NotFound and Conflict: the Pod was deleted or replaced.
fn ignore_gone<T>(result: Result<T, ControlError>) -> Result<(), ControlError> {
    match result {
        Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
        _ => Ok(()),
    }
}

fn is_nominated(pod: &Pod) -> bool {
    let nominated = pod
        .status
        .as_ref()
        .and_then(|status| status.nominated_node_name.as_deref());
    nominated.is_some_and(|node| !node.is_empty())
}

fn unscheduled_condition(pod: &Pod) -> Option<&k8s_openapi::api::core::v1::PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_deref()?;
    let scheduled = conditions.iter().find(|condition| condition.type_ == "PodScheduled")?;
    (scheduled.status == "False").then_some(scheduled)
}

fn has_condition(pod: &Pod, reason: &str, message: &str) -> bool {
    unscheduled_condition(pod).is_some_and(|refusal| {
        refusal.reason.as_deref() == Some(reason)
            && refusal.message.as_deref() == Some(message)
            && refusal.observed_generation == pod.metadata.generation
    })
}
