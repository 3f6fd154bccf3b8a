//! The status of a pod: what the runtime has of it, in the words of the API.

mod conditions;
mod containers;
mod ending;
mod message;
mod phase;
mod resources;
mod view;

use std::collections::BTreeMap;

use engenho_cri::v1::{ContainerStatus, PodSandboxStatus};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use k8s_openapi::jiff::Timestamp;

pub use conditions::{OWN, resize_in_progress, resize_pending};
pub use ending::refused;
pub use message::{FILE_BYTES_MAX, LOG_BYTES_MAX, LOG_LINES_MAX, MessageSource, message_source};

use crate::resize::Granted;
use crate::settings::NodeSettings;

/// What there is to say of a pod. Lists may be in any order unless said otherwise.
#[derive(Debug, Clone)]
pub struct Observed<'a> {
    /// The pod with the resources that the node granted; its generation and status are those of the API.
    pub pod: &'a Pod,
    /// The node.
    pub node: &'a NodeSettings,
    /// Name of the runtime: ids of containers are written `runtime://ID`.
    pub runtime: &'a str,
    /// All that the runtime has of the pod's sandboxes, the newest first.
    pub sandboxes: &'a [PodSandboxStatus],
    /// All that it has of the pod's containers: the id of their sandbox, and their state.
    pub containers: Vec<(&'a str, &'a ContainerStatus)>,
    /// Last words of containers that ended, by id: see [`message_source`].
    pub messages: &'a BTreeMap<String, String>,
    /// Why containers that have to start have not, by name. One that started is no longer in it.
    pub failures: &'a BTreeMap<String, Waiting>,
    /// What startup probes said last, by id of the container. Without a result it has not started yet.
    pub started: &'a BTreeMap<String, bool>,
    /// What readiness probes said last, by id of the container. Without a result it is not ready yet.
    pub ready: &'a BTreeMap<String, bool>,
    /// What running containers were given: see [`resize`](crate::resize).
    pub given: &'a Granted,
    /// Whether the runtime can make mounts read-only with all below them.
    pub recursive_read_only: bool,
    /// The status that this function made last. Without it the API's counts, as after a restart of the agent.
    pub previous: Option<&'a PodStatus>,
    /// Why the pod failed as a whole, if it did.
    pub failure: Option<&'a Failure>,
    /// Conditions of a resize: see [`resize_pending`] and [`resize_in_progress`].
    pub resize: &'a [PodCondition],
    /// Whether nothing of the pod runs and nothing will: the status is its last.
    pub is_finished: bool,
    /// The time.
    pub now: Timestamp,
}

/// Why a container waits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Waiting {
    /// Such as `CrashLoopBackOff`, `ErrImagePull`, `ImagePullBackOff`, `CreateContainerConfigError`,
    /// `CreateContainerError` or `RunContainerError`.
    pub reason: String,
    /// For users.
    pub message: String,
}

/// Why a pod failed whatever its containers say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// `Evicted`, `Preempting`, `DeadlineExceeded` or `Terminated`.
    pub reason: String,
    /// For users.
    pub message: String,
    /// Whether the node ended the pod for its own sake: then it has the condition `DisruptionTarget`, too.
    pub is_disruption: bool,
}

/// The status of a pod. Equal input gives an equal status, so it need be written only when it differs from the last.
///
/// A pod becomes `Succeeded` or `Failed` only when none of its containers runs any more, and stays so. Conditions that
/// others own are kept.
pub fn pod_status(observed: &Observed<'_>) -> PodStatus {
    ending::complete(observed, phase::with_phase(observed))
}

#[cfg(test)]
mod tests;
