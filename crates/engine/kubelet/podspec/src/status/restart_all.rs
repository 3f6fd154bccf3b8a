//! Pod status during the restart action `RestartAllContainers`.
//!
//! The condition `AllContainersRestarting` is true from the exit that matches the rule until the kubelet has removed
//! all init and regular containers. The pod then starts again in the same sandbox.

use engenho_cri::v1::ContainerState as State;
use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, ContainerStatus, PodStatus};

use super::Observed;
use super::convert::{LOST_CODE, restart_policy, runs, waiting};
use crate::pods;

/// Type of the kubelet's condition on pods that have a `RestartAllContainers` rule.
pub const ALL_CONTAINERS_RESTARTING: &str = "AllContainersRestarting";
const REASON: &str = "RestartingAllContainers";
const MESSAGE: &str = "The container is removed because RestartAllContainers in place";

/// Returns true if the pod's containers have to be removed for a restart of all of them.
pub fn is_restarting_all(status: &PodStatus) -> bool {
    let mut conditions = status.conditions.iter().flatten();
    conditions.any(|one| one.type_ == ALL_CONTAINERS_RESTARTING && one.status == "True")
}

/// Returns true if the container's previous instance was removed by `RestartAllContainers`.
pub fn was_removed_for_restart(status: &ContainerStatus) -> bool {
    let last = status.last_state.as_ref().and_then(|state| state.terminated.as_ref());
    last.is_some_and(|last| last.reason.as_deref() == Some(REASON))
}

/// Returns true if a container has a `RestartAllContainers` rule.
pub(super) fn is_possible(observed: &Observed<'_>) -> bool {
    pods::containers(observed.pod).any(|container| restart_policy(observed, container).can_restart_all())
}

/// Returns true if the previous status had the condition.
pub(super) fn was_in_progress(observed: &Observed<'_>) -> bool {
    observed
        .previous
        .or(observed.pod.status.as_ref())
        .is_some_and(is_restarting_all)
}

/// Returns true if a restart has been triggered and containers are left to remove.
pub(super) fn is_in_progress(observed: &Observed<'_>) -> bool {
    if observed.is_finished || !is_possible(observed) {
        return false;
    }
    let (runs, has_begun) = (runs(observed), was_in_progress(observed));
    let is_terminating = observed.failure.is_some() || observed.pod.metadata.deletion_timestamp.is_some();
    pods::containers(observed.pod).any(|container| {
        let newest = runs.iter().find(|run| run.name == container.name);
        newest.is_some_and(|run| {
            let triggers = run.state() == State::ContainerExited
                && restart_policy(observed, container).restarts_all(run.status.exit_code);
            has_begun || (triggers && !is_terminating)
        })
    })
}

/// Returns the status of a container that has just been removed.
pub(super) fn removed(before: &ContainerStatus) -> ContainerStatus {
    let terminated = ContainerStateTerminated {
        exit_code: LOST_CODE,
        reason: Some(REASON.to_owned()),
        message: Some(MESSAGE.to_owned()),
        ..ContainerStateTerminated::default()
    };
    ContainerStatus {
        name: before.name.clone(),
        image: before.image.clone(),
        restart_count: before.restart_count.saturating_add(1),
        state: Some(waiting(REASON, MESSAGE)),
        last_state: Some(ContainerState {
            terminated: Some(terminated),
            ..ContainerState::default()
        }),
        volume_mounts: before.volume_mounts.clone(),
        ..ContainerStatus::default()
    }
}
