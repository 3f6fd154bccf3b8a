//! The sign of trouble in one pod's status, with the time in which it counts as a problem.

use std::ops::Range;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::pod::Owner;

/// Time for a preemption, a new volume or a new node to make room for a pod.
const UNSCHEDULABLE_GRACE_MS: i64 = 4_000;
/// Time for a pull and a slow start.
const NOT_READY_GRACE_MS: i64 = 300_000;
/// Time for which a container must run to end a crash loop.
const STABLE_MS: i64 = 60_000;
/// A run of this length resets the kubelet's backoff.
const BACKOFF_RESET_MS: i64 = 600_000;
const DETAIL_CHARS_MAX: usize = 300;
const ALWAYS: Range<i64> = i64::MIN..i64::MAX;

/// The kind of trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    CrashLoop,
    ImagePull,
    NotStarted,
    Unschedulable,
    OnDeadMachine,
    NotReady,
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Symptom {
    pub fault: Fault,
    pub container: Option<String>,
    pub detail: String,
    /// The Unix times at which it is a problem, if the pod does not change.
    pub during_ms: Range<i64>,
}

pub(crate) fn unix_ms(time: Option<&Time>) -> i64 {
    time.map_or(0, |time| time.0.as_millisecond())
}

/// Cuts a text that a user or a registry controls.
pub(crate) fn bounded(text: &str) -> String {
    match text.char_indices().nth(DETAIL_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.trim_end_matches(['.', ' ', '\n']).to_owned(),
    }
}

/// Returns the Unix time since which the pod has its sandbox: the maximum if it has none, and the minimum if unknown.
fn sandbox_since_ms(status: &PodStatus) -> i64 {
    let mut conditions = status.conditions.iter().flatten();
    match conditions.find(|condition| condition.type_ == "PodReadyToStartContainers") {
        Some(condition) if condition.status == "True" => unix_ms(condition.last_transition_time.as_ref()),
        Some(_) => i64::MAX,
        None => i64::MIN,
    }
}

impl Symptom {
    pub(crate) fn of(pod: &Pod, owner: Owner) -> Option<Self> {
        let status = pod
            .status
            .as_ref()
            .filter(|_| pod.metadata.deletion_timestamp.is_none())?;
        let of_pod = |fault, detail: Option<&String>, from_ms: i64| Self {
            fault,
            container: None,
            detail: bounded(detail.map_or("", String::as_str)),
            during_ms: from_ms..i64::MAX,
        };
        match status.phase.as_deref() {
            Some("Failed") if owner == Owner::None => return Some(of_pod(Fault::Failed, status.message.as_ref(), 0)),
            Some("Failed" | "Succeeded") => return None,
            _ => {}
        }
        let containers = status.init_container_statuses.iter().chain(&status.container_statuses);
        let sandbox_since_ms = sandbox_since_ms(status);
        let symptoms = containers
            .flatten()
            .filter_map(|it| Self::of_container(it, sandbox_since_ms));
        if let Some(symptom) = symptoms.min_by_key(|symptom| std::cmp::Reverse(symptom.during_ms.end)) {
            return Some(symptom);
        }
        let lacks = |name: &str| {
            let mut conditions = status.conditions.iter().flatten();
            conditions.find(|condition| condition.type_ == name && condition.status != "True")
        };
        let after = |condition: &PodCondition, grace_ms: i64| {
            unix_ms(condition.last_transition_time.as_ref()).saturating_add(grace_ms)
        };
        if let Some(condition) = lacks("PodScheduled") {
            let from_ms = after(condition, UNSCHEDULABLE_GRACE_MS);
            let is_gated = condition.reason.as_deref() == Some("SchedulingGated");
            // The rest is about preemption.
            let cause = condition.message.as_ref().and_then(|text| text.split(". ").next());
            return (!is_gated).then(|| of_pod(Fault::Unschedulable, cause.map(str::to_owned).as_ref(), from_ms));
        }
        // A Job's pod need never be ready, but it must start.
        let condition = lacks("Ready").filter(|_| owner != Owner::Job || status.phase.as_deref() == Some("Pending"))?;
        let from_ms = after(condition, NOT_READY_GRACE_MS);
        Some(of_pod(Fault::NotReady, condition.message.as_ref(), from_ms))
    }

    fn of_container(status: &ContainerStatus, sandbox_since_ms: i64) -> Option<Self> {
        let state = status.state.as_ref()?;
        let symptom = |fault, detail: &str, during_ms| Self {
            fault,
            container: Some(status.name.clone()),
            detail: bounded(detail),
            during_ms,
        };
        let waiting = state.waiting.as_ref();
        let reason = waiting.and_then(|it| it.reason.as_deref()).unwrap_or_default();
        let message = waiting.and_then(|it| it.message.as_deref()).unwrap_or(reason);
        match reason {
            "ErrImagePull"
            | "ImagePullBackOff"
            | "InvalidImageName"
            | "ErrImageNeverPull"
            | "ImageInspectError"
            | "RegistryUnavailable"
            | "SignatureValidationFailed" => {
                return Some(symptom(Fault::ImagePull, message, ALWAYS));
            }
            "" | "ContainerCreating" | "PodInitializing" | "CrashLoopBackOff" => {}
            _ => return Some(symptom(Fault::NotStarted, message, ALWAYS)),
        }
        // A crash loop passes through all three states, and must stay one problem.
        let earlier = status.last_state.as_ref().and_then(|state| state.terminated.as_ref());
        let last = state.terminated.as_ref().or(earlier)?;
        let ended_ms = unix_ms(last.finished_at.as_ref());
        let is_short = ended_ms.saturating_sub(unix_ms(last.started_at.as_ref())) < BACKOFF_RESET_MS;
        let during_ms = match &state.running {
            _ if reason == "CrashLoopBackOff" => ALWAYS,
            _ if status.restart_count < 2 || !is_short => return None,
            // A run that ended with an earlier sandbox was stopped by a shutdown or a power cut, and did not crash.
            _ if ended_ms <= sandbox_since_ms => return None,
            Some(running) => i64::MIN..unix_ms(running.started_at.as_ref()).saturating_add(STABLE_MS),
            // An init container that has succeeded at last is ready.
            None if last.exit_code == 0 && status.ready => return None,
            None if last.exit_code == 0 => i64::MIN..ended_ms.saturating_add(STABLE_MS),
            None => ALWAYS,
        };
        let detail = match last.reason.as_deref() {
            Some(reason) if !matches!(reason, "Error" | "Completed") => {
                format!("{reason}, exit code {}", last.exit_code)
            }
            _ => format!("exit code {}", last.exit_code),
        };
        Some(symptom(Fault::CrashLoop, &detail, during_ms))
    }
}
