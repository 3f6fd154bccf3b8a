//! Says why a Pod has no node, and evicts others where that makes room.

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, Delete, Key, times};
use engenho_scheduler::{Nominated, Nomination, Refusal};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::{Scheduler, split};

impl Scheduler {
    /// Tells a Pod's users, and makes the room that was found.
    pub(super) async fn refuse(&self, pod: &Arc<Pod>, refusal: Refusal) {
        let key = Key::of(&**pod);
        self.recorder
            .warning(&**pod, "FailedScheduling", refusal.message.clone());
        let result = self.tell(pod, &key, &refusal).await;
        if let Err(error) = &result {
            tracing::debug!(pod = %key, %error, "the refusal is not written down, or no room was made");
        }
        if let Err(error) = &result {
            self.frame.board().failed_with(super::NAME, &key, error, None);
        }
    }

    async fn tell(&self, pod: &Pod, key: &Key, refusal: &Refusal) -> Result<(), ControlError> {
        if let Some(claim) = &refusal.deallocate {
            ignore_gone(self.deallocate(claim).await)?;
        }
        if let Nominated::On(room) = &refusal.nominated {
            self.evict(pod, key, room).await?;
        }
        let nominated = match &refusal.nominated {
            Nominated::On(room) => Some(json!(room.node)),
            Nominated::Cleared if is_nominated(pod) => Some(Value::Null),
            _ => None,
        };
        let reason = if refusal.is_error {
            "SchedulerError"
        } else {
            "Unschedulable"
        };
        if nominated.is_none() && says_so(pod, reason, &refusal.message) {
            return Ok(());
        }
        let mut condition = json!({
            "type": "PodScheduled",
            "status": "False",
            "reason": reason,
            "observedGeneration": pod.metadata.generation,
            "message": refusal.message,
        });
        if refusal_of(pod).is_none() {
            condition["lastTransitionTime"] = times::text(self.frame.now_unix_ms()).into();
        }
        let mut patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": [condition]}});
        if let Some(nominated) = nominated {
            patch["status"]["nominatedNodeName"] = nominated;
        }
        ignore_gone(self.objects.strategic::<Pod>(key, "status", &patch).await)
    }

    /// Evicts the Pods that are in the way, and sends those that waited for the same room elsewhere.
    async fn evict(&self, pod: &Pod, key: &Key, room: &Nomination) -> Result<(), ControlError> {
        for waiting in &room.displaced {
            let patch = json!({"status": {"nominatedNodeName": null}});
            ignore_gone(self.objects.merge::<Pod>(&split(waiting), "status", &patch).await)?;
        }
        for victim in &room.victims {
            let at = split(&victim.key);
            let generation = self.frame.cache.get::<Pod>(&at).and_then(|pod| pod.metadata.generation);
            let condition = json!({
                "type": "DisruptionTarget",
                "observedGeneration": generation,
                "status": "True",
                "reason": "PreemptionByScheduler",
                "message": format!("{}: preempting to accommodate a higher priority pod", super::NAME),
                "lastTransitionTime": times::text(self.frame.now_unix_ms()),
            });
            let patch = json!({"metadata": {"uid": victim.uid}, "status": {"conditions": [condition]}});
            ignore_gone(self.objects.strategic::<Pod>(&at, "status", &patch).await)?;
            let how = Delete {
                uid: Some(&victim.uid),
                ..Delete::default()
            };
            ignore_gone(self.objects.delete::<Pod>(&at, &how).await)?;
            tracing::debug!(pod = %key, victim = %at, node = room.node, "preempted");
            if let Some(gone) = self.frame.cache.get::<Pod>(&at) {
                let by = pod.metadata.uid.as_deref().unwrap_or_default();
                let message = format!("Preempted by pod {by} on node {}", room.node);
                self.recorder.normal(&*gone, "Preempted", message);
            }
        }
        Ok(())
    }
}

/// A Pod that is gone, or is another one by now, needs nothing any more.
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

fn refusal_of(pod: &Pod) -> Option<&k8s_openapi::api::core::v1::PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_deref()?;
    let scheduled = conditions.iter().find(|condition| condition.type_ == "PodScheduled")?;
    (scheduled.status == "False").then_some(scheduled)
}

fn says_so(pod: &Pod, reason: &str, message: &str) -> bool {
    refusal_of(pod).is_some_and(|refusal| {
        refusal.reason.as_deref() == Some(reason)
            && refusal.message.as_deref() == Some(message)
            && refusal.observed_generation == pod.metadata.generation
    })
}
