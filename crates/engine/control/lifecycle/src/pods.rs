//! Status of Pods, as these controllers change it, and deletions of many.

use std::future::Future;

use engenho_controller_runtime::{ControlError, Delete, Key, Objects, times};
use futures_util::StreamExt;
use futures_util::stream::iter;
use k8s_openapi::api::core::v1::{Node, Pod, PodCondition, PodStatus};
use serde_json::{Value, json};

/// Objects that are written at once in one pass.
const CONCURRENCY: usize = 16;
/// Condition of a Pod that goes because of a disruption.
const DISRUPTION_TARGET: &str = "DisruptionTarget";

/// Name of the node that a Pod is on, "" for none.
pub(crate) fn node_of(pod: &Pod) -> &str {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.node_name.as_deref())
        .unwrap_or_default()
}

/// Phase of a Pod.
pub(crate) fn phase(pod: &Pod) -> &str {
    pod.status
        .as_ref()
        .and_then(|status| status.phase.as_deref())
        .unwrap_or_default()
}

/// Whether the Pod has ended by itself.
pub(crate) fn has_ended(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether the Node says that it is ready.
pub(crate) fn is_ready(node: &Node) -> bool {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions
        .into_iter()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The condition that tells of a disruption.
pub(crate) fn disruption(reason: &str, message: &str) -> PodCondition {
    PodCondition {
        type_: DISRUPTION_TARGET.into(),
        status: "True".into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        ..PodCondition::default()
    }
}

/// Sets a condition. Its time is that of the last change of its status.
pub(crate) fn set_condition(pod: &Pod, status: &mut PodStatus, mut condition: PodCondition, now_unix_ms: u64) {
    let conditions = status.conditions.get_or_insert_default();
    condition.observed_generation = pod.metadata.generation;
    condition.last_transition_time = Some(times::typed(now_unix_ms));
    match conditions.iter_mut().find(|have| have.type_ == condition.type_) {
        Some(have) => {
            if have.status == condition.status {
                condition.last_transition_time = have.last_transition_time.clone();
            }
            *have = condition;
        }
        None => conditions.push(condition),
    }
}

/// The patch of a Pod's status that `change` makes, guarded by the Pod's revision; `None` if it changes nothing.
pub(crate) fn status_patch(pod: &Pod, change: impl FnOnce(&mut PodStatus)) -> Option<Value> {
    let before = pod.status.clone().unwrap_or_default();
    let mut after = before.clone();
    change(&mut after);
    if after == before {
        return None;
    }
    Some(json!({
        "metadata": {"uid": pod.metadata.uid, "resourceVersion": pod.metadata.resource_version},
        "status": {
            "phase": after.phase,
            "conditions": after.conditions,
            "observedGeneration": pod.metadata.generation,
        },
    }))
}

/// Writes a status patch. A Pod that is gone is no error.
pub(crate) async fn patch_status(objects: &Objects, pod: &Pod, patch: &Value) -> Result<(), ControlError> {
    match objects.merge::<Pod>(&Key::of(pod), "status", patch).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// Deletes a Pod, if it is still the same one.
pub(crate) async fn delete(objects: &Objects, pod: &Pod, grace_s: Option<i64>) -> Result<(), ControlError> {
    let how = Delete {
        uid: pod.metadata.uid.as_deref(),
        grace_s,
        ..Delete::default()
    };
    objects.delete::<Pod>(&Key::of(pod), &how).await
}

/// Does something with many objects, some at once, and gives their errors as one.
pub(crate) async fn each<T, F>(what: &'static str, of: Vec<T>, act: impl Fn(T) -> F) -> Result<(), ControlError>
where
    F: Future<Output = Result<(), ControlError>>,
{
    let count = of.len();
    let results: Vec<_> = iter(of).map(act).buffer_unordered(CONCURRENCY).collect().await;
    let errors = results.into_iter().filter_map(Result::err).collect();
    ControlError::of_several(what, count, errors).map_or(Ok(()), Err)
}
