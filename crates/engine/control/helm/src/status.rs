//! The status of a HelmChart: `Ready`, and the conditions `Failed` and `JobCreated` of k3s. Pure.

use std::sync::Arc;

use engenho_apimachinery::json::{items, text};
use engenho_apiserver::object;
use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::{ContainerState, Pod};
use serde_json::{Value, json};

use crate::plan;

const CAUSE_CHARS_MAX: usize = 1024;

#[derive(PartialEq, Eq)]
pub(crate) enum State {
    /// The release has the inputs with this digest.
    Applied(String),
    Progressing,
    Failed,
}

pub(crate) struct Report {
    pub state: State,
    pub reason: &'static str,
    pub message: String,
}

impl Report {
    pub(crate) fn new(state: State, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            state,
            reason,
            message: message.into(),
        }
    }

    /// Returns the chart's next status. `job` is null if there is none.
    pub(crate) fn status(&self, chart: &Value, job: &Value, now_ms: u64) -> Value {
        let mut status = chart["status"].as_object().cloned().unwrap_or_default();
        if let State::Applied(digest) = &self.state {
            status.insert("appliedDigest".into(), digest.as_str().into());
        } else if !job.is_null()
            && object::annotation(job, crate::job::DIGEST) != chart["status"]["appliedDigest"].as_str()
        {
            // Even a Job that fails may change the release.
            status.remove("appliedDigest");
        }
        if !job.is_null() {
            status.insert("jobName".into(), object::name(job).into());
            status.insert("jobNamespace".into(), object::namespace(job).into());
        }
        let mut conditions = items(&chart["status"]["conditions"]).to_vec();
        for (name, holds) in [
            ("Ready", matches!(self.state, State::Applied(_))),
            ("Failed", self.state == State::Failed),
            ("JobCreated", status.contains_key("jobName")),
        ] {
            let mut new = json!({
                "type": name, "status": if holds { "True" } else { "False" },
                "observedGeneration": object::generation(chart), "lastTransitionTime": times::text(now_ms),
            });
            if name == "Ready" || name == "Failed" && holds {
                (new["reason"], new["message"]) = (self.reason.into(), self.message.as_str().into());
            }
            match conditions.iter_mut().find(|old| old["type"] == name) {
                Some(old) => {
                    if old["status"] == new["status"] && old["lastTransitionTime"].is_string() {
                        new["lastTransitionTime"] = old["lastTransitionTime"].take();
                    }
                    *old = new;
                }
                None => conditions.push(new),
            }
        }
        status.insert("conditions".into(), conditions.into());
        status.into()
    }
}

fn container_state(pod: &Arc<Pod>) -> Option<&ContainerState> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    containers
        .iter()
        .find(|container| container.name == "helm")?
        .state
        .as_ref()
}

/// Returns Helm's error, or else the way in which the Job ended.
pub(crate) fn cause(job: &Value, pods: &[Arc<Pod>]) -> Option<String> {
    let failed = plan::condition(job, "Failed")?;
    let Some(ended) = pods
        .iter()
        .filter_map(container_state)
        .find_map(|state| state.terminated.as_ref())
    else {
        return Some(match text(&failed["reason"]) {
            "BackoffLimitExceeded" => "the Job's pod was evicted or deleted".to_owned(),
            _ => text(&failed["message"]).to_owned(),
        });
    };
    let log = format!("\n{}", ended.message.as_deref().unwrap_or_default().trim());
    // `helm repo update` prints the cause apart from its error.
    let error = match log.find("Unable to get an update").or_else(|| log.rfind("\nError: ")) {
        Some(at) => log[at..].replace("\n\t", " "),
        None => format!(
            "the Job exited with code {}: {}",
            ended.exit_code,
            log.lines().last().unwrap_or_default()
        ),
    };
    Some(error.trim().chars().take(CAUSE_CHARS_MAX).collect())
}

/// Returns the reason that the Job's container does not start.
pub(crate) fn obstacle(image: &str, pods: &[Arc<Pod>]) -> Option<Report> {
    let mut conditions = pods
        .iter()
        .filter_map(|pod| pod.status.as_ref()?.conditions.as_ref())
        .flatten();
    if let Some(found) = conditions.find(|condition| condition.reason.as_deref() == Some("Unschedulable")) {
        return Some(Report::new(State::Progressing, "Unschedulable", found.message.clone()?));
    }
    let waiting = pods
        .iter()
        .filter_map(container_state)
        .find_map(|state| state.waiting.as_ref())?;
    let (reason, message) = match waiting.reason.as_deref()? {
        // One message for all, because the kubelet alternates between them.
        "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" => (
            "ImageUnavailable",
            format!("failed to pull {image}; import it, or set spec.jobImage"),
        ),
        "CreateContainerConfigError" | "CreateContainerError" => ("JobFailed", waiting.message.clone()?),
        _ => return None,
    };
    Some(Report::new(State::Failed, reason, message))
}
