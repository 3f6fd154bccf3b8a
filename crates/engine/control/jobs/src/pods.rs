//! Pod state predicates and accessors.

use std::cmp::Reverse;

use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition};

/// The Job tracking finalizer, which a Pod keeps until its Job has counted it.
pub(crate) const TRACKING: &str = "batch.kubernetes.io/job-tracking";

pub(crate) fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

pub(crate) fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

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

pub(crate) fn is_deleted(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Returns whether the Pod is neither terminal nor being deleted.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && !is_deleted(pod)
}

/// Returns whether the Pod is being deleted and is not yet terminal.
pub(crate) fn is_terminating(pod: &Pod) -> bool {
    !is_terminal(pod) && is_deleted(pod)
}

pub(crate) fn is_tracked(pod: &Pod) -> bool {
    pod.metadata
        .finalizers
        .iter()
        .flatten()
        .any(|finalizer| finalizer == TRACKING)
}

pub(crate) fn condition<'p>(pod: &'p Pod, name: &str) -> Option<&'p PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == name)
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
}

/// Returns the statuses of the regular containers, without init containers.
pub(crate) fn containers(pod: &Pod) -> &[ContainerStatus] {
    let status = pod
        .status
        .as_ref()
        .and_then(|status| status.container_statuses.as_deref());
    status.unwrap_or_default()
}

pub(crate) fn init_containers(pod: &Pod) -> &[ContainerStatus] {
    let status = pod
        .status
        .as_ref()
        .and_then(|status| status.init_container_statuses.as_deref());
    status.unwrap_or_default()
}

/// Returns the Pod's finish time in Unix milliseconds: from its containers, else its `Ready` condition, else its
/// deletion, else its creation.
pub(crate) fn finished_unix_ms(pod: &Pod) -> u64 {
    let by_containers = || {
        let ends: Option<Vec<u64>> = containers(pod)
            .iter()
            .map(|container| {
                Some(times::unix_ms(
                    container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref()?,
                ))
            })
            .collect();
        ends?.into_iter().max()
    };
    let by_readiness = || {
        let unready = condition(pod, "Ready").filter(|ready| ready.status == "False")?;
        unready.last_transition_time.as_ref().map(times::unix_ms)
    };
    let by_deletion = || {
        let deleted = times::unix_ms(pod.metadata.deletion_timestamp.as_ref()?);
        let grace_s = u64::try_from(pod.metadata.deletion_grace_period_seconds.unwrap_or(0)).unwrap_or(0);
        Some(deleted.saturating_sub(grace_s * 1000))
    };
    let by_creation = || pod.metadata.creation_timestamp.as_ref().map(times::unix_ms);
    by_containers()
        .or_else(by_readiness)
        .or_else(by_deletion)
        .or_else(by_creation)
        .unwrap_or(0)
}

/// Returns the sort key for choosing Pods to delete, like upstream's `ActivePods`: unscheduled Pods first, long-ready
/// Pods last.
pub(crate) fn deletion_rank(pod: &Pod) -> impl Ord + use<> {
    let is_placed = pod
        .spec
        .as_ref()
        .is_some_and(|spec| spec.node_name.as_deref().is_some_and(|name| !name.is_empty()));
    let phase = match phase(pod) {
        "Pending" | "" => 0,
        "Running" => 2,
        _ => 1,
    };
    let since = |time: Option<&k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>| {
        Reverse(time.map_or(u64::MAX, times::unix_ms))
    };
    let is_ready = is_ready(pod);
    let ready_since = condition(pod, "Ready").and_then(|ready| ready.last_transition_time.as_ref());
    let restarts = containers(pod)
        .iter()
        .map(|container| container.restart_count)
        .max()
        .unwrap_or(0);
    (
        (is_placed, phase, is_ready),
        since(ready_since.filter(|_| is_ready)),
        Reverse(restarts),
        since(pod.metadata.creation_timestamp.as_ref()),
        name(pod).to_owned(),
    )
}
