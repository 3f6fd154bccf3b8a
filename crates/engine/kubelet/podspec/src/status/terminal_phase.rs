//! Terminal pod phases, and the status fields that must not change afterwards.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};

use super::convert::{exit_code, is_running, lost};
use super::{Observed, conditions, convert};
use crate::admit::AdmissionError;
use crate::pods;
use crate::qos::qos_class;

const LOST_AT_END: &str = "The container could not be located when the pod was terminated";

fn is_terminal(phase: Option<&str>) -> bool {
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Sets the pod's phase, reason and message, allowing only valid phase transitions.
pub(super) fn settle(observed: &Observed<'_>, phase: &str, may_run: bool, status: &mut PodStatus) {
    let pod = observed.pod;
    let of_api = pod.status.as_ref();
    let before = observed.previous.or(of_api);
    let phase_of = |status: Option<&PodStatus>| status.and_then(|status| status.phase.clone());
    let over = |status: Option<&PodStatus>| phase_of(status).filter(|phase| is_terminal(Some(phase)));
    // A terminal phase is final.
    let mut phase = over(of_api)
        .or_else(|| over(before))
        .unwrap_or_else(|| phase.to_owned());
    let was_over = over(of_api).or_else(|| over(before)).is_some();
    let mut explained = None;
    if let Some(failure) = observed.failure.filter(|_| !was_over) {
        "Failed".clone_into(&mut phase);
        explained = Some((failure.reason.clone(), failure.message.clone()));
    }
    if observed.is_finished {
        mark_lost_containers(pod, status);
        if !is_terminal(Some(&phase)) && !pods::is_static(pod) {
            "Failed".clone_into(&mut phase);
        }
    }
    if is_terminal(Some(&phase)) && !was_over && may_run && !observed.is_finished {
        // A terminal phase releases the pod's resources, so it must wait until no container is running.
        phase = phase_of(before).unwrap_or_else(|| "Pending".to_owned());
        explained = None;
    }
    let is_same = phase_of(before).as_ref() == Some(&phase);
    let kept = |field: fn(&PodStatus) -> Option<&String>| {
        let texts = [before, of_api].into_iter().flatten().filter_map(field);
        let mut texts = texts.filter(|text| is_same && !text.is_empty());
        texts.next().cloned()
    };
    (status.reason, status.message) = match explained {
        Some((reason, message)) => (Some(reason), Some(message)),
        None => (
            kept(|status| status.reason.as_ref()),
            kept(|status| status.message.as_ref()),
        ),
    };
    status.phase = Some(phase);
}

/// Marks the unterminated containers of a finished pod as `ContainerStatusUnknown`, except those that were never due to
/// start.
fn mark_lost_containers(pod: &Pod, status: &mut PodStatus) {
    let lose = |status: &mut ContainerStatus| {
        if exit_code(status.state.as_ref()).is_none() {
            status.state = Some(lost(LOST_AT_END));
            (status.ready, status.started) = (false, Some(false));
        }
    };
    if was_initialized(pod, status) {
        status.container_statuses.iter_mut().flatten().for_each(lose);
    }
    let init = status.init_container_statuses.as_deref_mut().unwrap_or_default();
    let last = init.iter().rposition(has_left_waiting).unwrap_or(0);
    init.iter_mut().take(last + 1).for_each(lose);
}

/// Returns whether a container has ever left the `Waiting` state.
fn has_left_waiting(status: &ContainerStatus) -> bool {
    let waits = status.state.as_ref().is_some_and(|state| state.waiting.is_some());
    !waits || exit_code(status.last_state.as_ref()).is_some()
}

/// Returns whether the init containers completed, so that the regular containers were due to start.
fn was_initialized(pod: &Pod, status: &PodStatus) -> bool {
    let init = pods::spec(pod).init_containers.as_deref().unwrap_or_default();
    let Some(last) = init.last() else { return true };
    if status.container_statuses.iter().flatten().any(has_left_waiting) {
        return true;
    }
    let statuses = status.init_container_statuses.as_deref().unwrap_or_default();
    statuses.last().is_some_and(|status| match pods::is_sidecar(last) {
        true => is_running(status.state.as_ref()) && status.started == Some(true),
        false => [&status.state, &status.last_state]
            .iter()
            .any(|state| exit_code(state.as_ref()) == Some(0)),
    })
}

/// Adds the conditions and the fields that are carried over from the previous status.
pub(super) fn complete(observed: &Observed<'_>, mut status: PodStatus) -> PodStatus {
    let of_api = observed.pod.status.as_ref();
    let before = observed.previous.or(of_api);
    status.conditions = Some(conditions::all(observed, &status));
    let start = before.and_then(|before| before.start_time.clone());
    status.start_time = start.or_else(|| Some(convert::now(observed)));
    if let Some(of_api) = of_api {
        status
            .resource_claim_statuses
            .clone_from(&of_api.resource_claim_statuses);
        status
            .extended_resource_claim_status
            .clone_from(&of_api.extended_resource_claim_status);
        status.nominated_node_name.clone_from(&of_api.nominated_node_name);
    }
    status
}

/// Returns the status of a pod that was rejected at admission.
pub fn refused(pod: &Pod, refusal: &AdmissionError, now: k8s_openapi::jiff::Timestamp) -> PodStatus {
    let before = pod.status.clone().unwrap_or_default();
    PodStatus {
        phase: Some("Failed".to_owned()),
        reason: Some(refusal.reason.clone()),
        message: Some(format!("Pod was rejected: {}", refusal.message)),
        qos_class: Some(qos_class(pod).name().to_owned()),
        observed_generation: pod.metadata.generation,
        start_time: before.start_time.or_else(|| Some(convert::seconds(now))),
        conditions: before.conditions,
        resource_claim_statuses: before.resource_claim_statuses,
        extended_resource_claim_status: before.extended_resource_claim_status,
        nominated_node_name: before.nominated_node_name,
        ..PodStatus::default()
    }
}
