//! Pod conditions: Ready, Initialized, ContainersReady, readiness gates, DisruptionTarget and resize.

use engenho_apimachinery::quote::go_quoted;
use engenho_features::Feature;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodCondition, PodStatus};
use k8s_openapi::jiff::Timestamp;

use super::Observed;
use super::convert::{exit_code, is_running, now, seconds};
use super::restart_all::{self, ALL_CONTAINERS_RESTARTING};
use crate::pods;
use crate::resize::Pending;
use crate::sandbox::{NextSandbox, next_sandbox};
use crate::text::listed;

/// Condition types owned by the kubelet, besides [`ALL_CONTAINERS_RESTARTING`]. All others are preserved.
pub const KUBELET_CONDITIONS: [&str; 7] = [
    "PodScheduled",
    "Ready",
    "Initialized",
    "ContainersReady",
    "PodResizeInProgress",
    "PodResizePending",
    "PodReadyToStartContainers",
];
const DISRUPTION: &str = "DisruptionTarget";

/// Status, reason and message of a condition.
struct ConditionState {
    holds: bool,
    reason: &'static str,
    message: String,
}

impl ConditionState {
    fn new(holds: bool) -> Self {
        Self {
            holds,
            reason: "",
            message: String::new(),
        }
    }

    fn no(reason: &'static str, message: String) -> Self {
        Self {
            holds: false,
            reason,
            message,
        }
    }
}

/// Returns all conditions: those of other components unchanged, then the kubelet's.
pub(super) fn all(observed: &Observed<'_>, status: &PodStatus) -> Vec<PodCondition> {
    let pod = observed.pod;
    let of_api = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    let others = of_api
        .into_iter()
        .flatten()
        .filter(|one| !KUBELET_CONDITIONS.contains(&one.type_.as_str()));
    let mut all: Vec<PodCondition> = others.cloned().collect();
    let terminal = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    if !terminal {
        all.extend(observed.resize.iter().cloned());
    }
    if let Some(failure) = observed.failure.filter(|failure| failure.is_disruption && terminal) {
        let answer = ConditionState {
            holds: true,
            reason: "TerminationByKubelet",
            message: failure.message.clone(),
        };
        all.retain(|one| one.type_ != DISRUPTION);
        all.push(made(observed, DISRUPTION, answer));
    }
    let has_sandbox = matches!(next_sandbox(pod, observed.sandboxes), NextSandbox::Keep(_));
    let ready = match containers_ready(pod, status) {
        ConditionState { holds: true, .. } => gates(pod, &all),
        not => not,
    };
    let answers = [
        ("PodReadyToStartContainers", ConditionState::new(has_sandbox)),
        ("Initialized", initialized(observed, status)),
        ("Ready", ready),
        ("ContainersReady", containers_ready(pod, status)),
        ("PodScheduled", ConditionState::new(true)),
    ];
    all.extend(answers.into_iter().map(|(name, answer)| made(observed, name, answer)));
    // The gate may have been switched off since the condition was set.
    if restart_all::is_possible(observed) || all.iter().any(|one| one.type_ == ALL_CONTAINERS_RESTARTING) {
        all.retain(|one| one.type_ != ALL_CONTAINERS_RESTARTING);
        all.push(all_restarting(observed, status));
    }
    all
}

fn all_restarting(observed: &Observed<'_>, status: &PodStatus) -> PodCondition {
    let state = match status.phase.as_deref() {
        Some("Succeeded") => ConditionState::no("PodCompleted", String::new()),
        Some("Failed") => ConditionState::no("PodFailed", String::new()),
        _ if restart_all::is_in_progress(observed) => ConditionState {
            holds: true,
            reason: "RestartAllContainersStarted",
            message: "container exited with restart policy rule".to_owned(),
        },
        _ => ConditionState::new(false),
    };
    PodCondition {
        observed_generation: None,
        ..made(observed, ALL_CONTAINERS_RESTARTING, state)
    }
}

/// Builds a condition, keeping `lastTransitionTime` if its status is unchanged.
fn made(observed: &Observed<'_>, name: &str, answer: ConditionState) -> PodCondition {
    let status = if answer.holds { "True" } else { "False" };
    let before = observed.previous.or(observed.pod.status.as_ref());
    let mut before = before
        .and_then(|before| before.conditions.as_ref())
        .into_iter()
        .flatten();
    let same = before.find(|one| one.type_ == name && one.status == status);
    let since = same.and_then(|same| same.last_transition_time.clone());
    let given = |text: String| Some(text).filter(|text| !text.is_empty());
    PodCondition {
        type_: name.to_owned(),
        status: status.to_owned(),
        reason: given(answer.reason.to_owned()),
        message: given(answer.message),
        last_transition_time: since.or_else(|| Some(now(observed))),
        last_probe_time: None,
        observed_generation: observed.pod.metadata.generation,
    }
}

fn find<'s>(status: &'s PodStatus, container: &Container) -> Option<&'s ContainerStatus> {
    let init = status.init_container_statuses.iter().flatten();
    let mut all = init.chain(status.container_statuses.iter().flatten());
    all.find(|status| status.name == container.name)
}

/// Returns the names of the containers without a status, and of those that fail `is_so`.
fn missing<'p>(
    status: &PodStatus,
    containers: impl Iterator<Item = &'p Container>,
    is_so: impl Fn(&Container, &ContainerStatus) -> bool,
) -> (Vec<&'p str>, Vec<&'p str>) {
    let (mut unknown, mut not) = (Vec::new(), Vec::new());
    for container in containers {
        match find(status, container) {
            None => unknown.push(container.name.as_str()),
            Some(status) if !is_so(container, status) => not.push(container.name.as_str()),
            Some(_) => {}
        }
    }
    (unknown, not)
}

fn unready_message(unknown: &[&str], not: &[&str], what: &str) -> String {
    let parts = [("unknown", unknown), (what, not)];
    let parts = parts.into_iter().filter(|(_, names)| !names.is_empty());
    let parts: Vec<String> = parts
        .map(|(what, names)| format!("containers with {what} status: {}", listed(names)))
        .collect();
    parts.join(", ")
}

fn containers_ready(pod: &Pod, status: &PodStatus) -> ConditionState {
    let wanted = pods::sidecars(pod).chain(&pods::spec(pod).containers);
    let (unknown, unready) = missing(status, wanted, |_, status| status.ready);
    match status.phase.as_deref() {
        Some("Succeeded") if unknown.is_empty() => ConditionState::no("PodCompleted", String::new()),
        Some("Failed") => ConditionState::no("PodFailed", String::new()),
        _ if unknown.is_empty() && unready.is_empty() => ConditionState::new(true),
        _ => ConditionState::no("ContainersNotReady", unready_message(&unknown, &unready, "unready")),
    }
}

/// Evaluates the pod's readiness gates.
fn gates(pod: &Pod, conditions: &[PodCondition]) -> ConditionState {
    let unmet = pods::spec(pod).readiness_gates.iter().flatten().filter_map(|gate| {
        let name = go_quoted(&gate.condition_type);
        let found = conditions.iter().find(|one| one.type_ == gate.condition_type);
        match found.map(|found| found.status.as_str()) {
            Some("True") => None,
            Some(status) => Some(format!(
                "the status of pod readiness gate {name} is not \"True\", but {status}"
            )),
            None => Some(format!(
                "corresponding condition of pod readiness gate {name} does not exist."
            )),
        }
    });
    let unmet: Vec<String> = unmet.collect();
    match unmet.is_empty() {
        true => ConditionState::new(true),
        false => ConditionState::no("ReadinessGatesNotReady", unmet.join(", ")),
    }
}

fn initialized(observed: &Observed<'_>, status: &PodStatus) -> ConditionState {
    let spec = pods::spec(observed.pod);
    let init = spec.init_containers.iter().flatten();
    let (unknown, unfinished) = missing(status, init, |container, status| match pods::is_sidecar(container) {
        true => status.started == Some(true),
        false => status.ready,
    });
    if status.phase.as_deref() == Some("Succeeded") && unknown.is_empty() {
        return ConditionState {
            reason: "PodCompleted",
            ..ConditionState::new(true)
        };
    }
    // Once a regular container has started the pod stays initialized, even if a sidecar restarts.
    let has_begun = status.container_statuses.iter().flatten().any(|status| {
        let state = status.state.as_ref();
        is_running(state) || exit_code(state).is_some()
    });
    let before = observed.previous.or(observed.pod.status.as_ref());
    let mut before = before.into_iter().flat_map(|before| before.conditions.iter().flatten());
    let stays = observed
        .node
        .features
        .enabled(Feature::RestartAllContainersOnContainerExits)
        && before.any(|one| one.type_ == "Initialized" && one.status == "True");
    if has_begun || stays || (unknown.is_empty() && unfinished.is_empty()) {
        return ConditionState::new(true);
    }
    ConditionState::no(
        "ContainersNotInitialized",
        unready_message(&unknown, &unfinished, "incomplete"),
    )
}

/// Builds the `PodResizePending` condition. `before` is its previous value.
pub fn resize_pending(pod: &Pod, pending: &Pending, before: Option<&PodCondition>, now: Timestamp) -> PodCondition {
    let generation = pod.metadata.generation;
    resize(
        "PodResizePending",
        generation,
        (pending.reason, &pending.message),
        before,
        now,
    )
}

/// Builds the `PodResizeInProgress` condition. `error` is the reason (`Error`) and message of a failure, and is kept
/// until the next one. `before` is the previous condition, or `None` after a new allocation.
pub fn resize_in_progress(
    pod: &Pod,
    error: Option<(&str, &str)>,
    before: Option<&PodCondition>,
    now: Timestamp,
) -> PodCondition {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let kept = before
        .map(|before| (text(&before.reason), text(&before.message)))
        .unwrap_or_default();
    let (reason, message) = error.unwrap_or((&kept.0, &kept.1));
    let generation = before.map_or(pod.metadata.generation, |before| before.observed_generation);
    resize("PodResizeInProgress", generation, (reason, message), before, now)
}

fn resize(
    name: &str,
    generation: Option<i64>,
    (reason, message): (&str, &str),
    before: Option<&PodCondition>,
    now: Timestamp,
) -> PodCondition {
    let given = |text: &str| Some(text).filter(|text| !text.is_empty()).map(str::to_owned);
    let same = before.filter(|before| before.reason.as_deref().unwrap_or_default() == reason);
    let since = same.and_then(|same| same.last_transition_time.clone());
    PodCondition {
        type_: name.to_owned(),
        status: "True".to_owned(),
        reason: given(reason),
        message: given(message),
        last_transition_time: since.or_else(|| Some(seconds(now))),
        last_probe_time: None,
        observed_generation: generation,
    }
}
