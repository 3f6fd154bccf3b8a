//! Pod helpers shared by the lifecycle controllers: status patches, conditions and concurrent deletion.

use std::future::Future;
use std::sync::Arc;

use engenho_controller_runtime::{Cache, ControlError, Delete, Key, Kind, TypedClient, times};
use futures_util::StreamExt;
use futures_util::stream::iter;
use k8s_openapi::api::core::v1::{Node, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::{Value, json};

/// Maximum number of concurrent writes in one reconcile.
const CONCURRENCY: usize = 16;
/// Condition type of a Pod that is about to be deleted by a disruption.
const DISRUPTION_TARGET: &str = "DisruptionTarget";
/// The condition that precedes an eviction. Without it, the kubelet takes that for a user's, and deletes the emptyDirs.
const FAILOVER: &str = "engenho.io/Failover";

/// Returns the owner that a reference in `namespace` names, unless it is being deleted.
pub(crate) fn resolve<T: Kind>(cache: &Cache, namespace: &str, owner: &OwnerReference) -> Option<Arc<T>> {
    let is_it = |found: &Arc<T>| {
        let metadata = found.metadata();
        metadata.uid.as_ref() == Some(&owner.uid) && metadata.deletion_timestamp.is_none()
    };
    cache.get::<T>(&Key::new(namespace, &owner.name)).filter(is_it)
}

/// Returns the Pod's node name, or "" if it is unscheduled.
pub(crate) fn node_of(pod: &Pod) -> &str {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.node_name.as_deref())
        .unwrap_or_default()
}

/// Returns the Pod's phase.
pub(crate) fn phase(pod: &Pod) -> &str {
    pod.status
        .as_ref()
        .and_then(|status| status.phase.as_deref())
        .unwrap_or_default()
}

/// Returns whether the Pod's phase is `Succeeded` or `Failed`.
pub(crate) fn is_terminal(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Returns whether the Node's `Ready` condition is true.
pub(crate) fn is_ready(node: &Node) -> bool {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions
        .into_iter()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Builds a `DisruptionTarget` condition.
pub(crate) fn disruption(reason: &str, message: &str) -> PodCondition {
    PodCondition {
        type_: DISRUPTION_TARGET.into(),
        status: "True".into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        ..PodCondition::default()
    }
}

/// Sets a condition. `lastTransitionTime` changes only when the status does.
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

/// Returns the status patch that `change` produces, with UID and resourceVersion preconditions, or `None` if nothing
/// changes.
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

/// Applies a status patch. NotFound is not an error.
pub(crate) async fn patch_status(objects: &TypedClient, pod: &Pod, patch: &Value) -> Result<(), ControlError> {
    match objects.merge::<Pod>(&Key::of(pod), "status", patch).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// Deletes a Pod with a UID precondition.
pub(crate) async fn delete(objects: &TypedClient, pod: &Pod, grace_s: Option<i64>) -> Result<(), ControlError> {
    let how = Delete {
        uid: pod.metadata.uid.as_deref(),
        grace_s,
        ..Delete::default()
    };
    objects.delete::<Pod>(&Key::of(pod), &how).await
}

/// Sets one condition of a Pod. NotFound is not an error.
pub(crate) async fn patch_condition(objects: &TypedClient, pod: &Pod, condition: &Value) -> Result<(), ControlError> {
    let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": [condition]}});
    match objects.strategic::<Pod>(&Key::of(pod), "status", &patch).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// Makes the kubelet keep a Pod's emptyDirs for a day after its eviction.
pub(crate) async fn keep_empty_dirs(objects: &TypedClient, pod: &Pod, reason: &str) -> Result<(), ControlError> {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    if conditions.any(|condition| condition.type_ == FAILOVER) {
        return Ok(());
    }
    let condition = json!({"type": FAILOVER, "status": "True", "reason": reason});
    patch_condition(objects, pod, &condition).await
}

/// Evicts a Pod. Returns false if its budget, or the last good copy of its volume, does not allow that.
pub(crate) async fn evict(objects: &TypedClient, pod: &Pod, is_dry_run: bool) -> Result<bool, ControlError> {
    let dry_run = Vec::from_iter(is_dry_run.then_some("All"));
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": pod.metadata.name, "namespace": pod.metadata.namespace},
        "deleteOptions": {"preconditions": {"uid": pod.metadata.uid}, "dryRun": dry_run},
    });
    match objects.post_to::<Pod>(&Key::of(pod), "eviction", &eviction).await {
        Ok(_) => Ok(true),
        Err(ControlError::Api { code: 429, .. }) => Ok(false),
        // As upstream, the refusal of a pod with several budgets has no reason.
        Err(ControlError::Api { code: 500, reason, .. }) if reason.is_empty() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Runs `act` on all items concurrently, and combines the errors into one.
pub(crate) async fn each<T, F>(what: &'static str, of: Vec<T>, act: impl Fn(T) -> F) -> Result<(), ControlError>
where
    F: Future<Output = Result<(), ControlError>>,
{
    let count = of.len();
    let results: Vec<_> = iter(of).map(act).buffer_unordered(CONCURRENCY).collect().await;
    let errors = results.into_iter().filter_map(Result::err).collect();
    ControlError::partial(what, count, errors).map_or(Ok(()), Err)
}
