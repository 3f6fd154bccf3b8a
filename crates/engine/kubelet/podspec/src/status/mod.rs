//! PodStatus generation from the runtime's sandbox and container statuses.

mod conditions;
mod containers;
mod convert;
mod phase;
mod resources;
mod restart_all;
mod terminal_phase;
mod termination_message;

use std::collections::BTreeMap;

use engenho_cri::v1::{ContainerStatus, PodSandboxStatus};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use k8s_openapi::jiff::Timestamp;

pub use conditions::{KUBELET_CONDITIONS, resize_in_progress, resize_pending};
pub use restart_all::{ALL_CONTAINERS_RESTARTING, is_restarting_all, was_removed_for_restart};
pub use terminal_phase::refused;
pub use termination_message::{FILE_BYTES_MAX, LOG_BYTES_MAX, LOG_LINES_MAX, MessageSource, message_source};

use crate::resize::ResourceAllocation;
use crate::settings::NodeSettings;

/// Inputs of [`pod_status`]. Lists may be in any order unless stated otherwise.
#[derive(Debug, Clone)]
pub struct Observed<'a> {
    /// The pod with its allocated resources. Its generation and status are the API server's.
    pub pod: &'a Pod,
    /// The node.
    pub node: &'a NodeSettings,
    /// Runtime name, the prefix of container IDs (`runtime://ID`).
    pub runtime: &'a str,
    /// The pod's sandboxes, newest first.
    pub sandboxes: &'a [PodSandboxStatus],
    /// The pod's containers, each as sandbox ID and status.
    pub containers: Vec<(&'a str, &'a ContainerStatus)>,
    /// Termination messages of exited containers, by ID: see [`message_source`].
    pub messages: &'a BTreeMap<String, String>,
    /// Start failures by container name. An entry is removed once the container starts.
    pub failures: &'a BTreeMap<String, Waiting>,
    /// Latest startup probe results, by container ID. No result means not started.
    pub started: &'a BTreeMap<String, bool>,
    /// Latest readiness probe results, by container ID. No result means not ready.
    pub ready: &'a BTreeMap<String, bool>,
    /// Actuated resources of running containers: see [`resize`](crate::resize).
    pub given: &'a ResourceAllocation,
    /// True if the runtime supports recursive read-only mounts.
    pub recursive_read_only: bool,
    /// The previously generated status. If `None`, as after a kubelet restart, the API server's status is used.
    pub previous: Option<&'a PodStatus>,
    /// Pod-level failure, if any.
    pub failure: Option<&'a Failure>,
    /// Resize conditions: see [`resize_pending`] and [`resize_in_progress`].
    pub resize: &'a [PodCondition],
    /// True if the pod has terminated for good, so that this is its final status.
    pub is_finished: bool,
    /// Current time.
    pub now: Timestamp,
}

/// Reason and message of a container's `Waiting` state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Waiting {
    /// Such as `CrashLoopBackOff`, `ErrImagePull`, `ImagePullBackOff`, `CreateContainerConfigError`,
    /// `CreateContainerError` or `RunContainerError`.
    pub reason: String,
    /// Human-readable message.
    pub message: String,
}

/// A pod-level failure, which overrides the phase derived from the containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// `Evicted`, `Preempting`, `DeadlineExceeded` or `Terminated`.
    pub reason: String,
    /// Human-readable message.
    pub message: String,
    /// True if the kubelet terminated the pod to protect the node, which also sets the `DisruptionTarget` condition.
    pub is_disruption: bool,
}

/// Generates a pod's status. Equal inputs give an equal status, so the caller need write it only when it changes.
///
/// A pod becomes `Succeeded` or `Failed` only when no container is running, and never leaves that phase. Conditions
/// owned by other components are preserved.
pub fn pod_status(observed: &Observed<'_>) -> PodStatus {
    terminal_phase::complete(observed, phase::with_phase(observed))
}

#[cfg(test)]
mod tests;
