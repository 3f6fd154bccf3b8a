//! Decides whether a pod needs a new sandbox (upstream's `PodSandboxChanged`).

use engenho_podspec::{NextSandbox, next_sandbox};
use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::{SyncInput, should_restart};

/// The decision about a pod's sandbox.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision<'a> {
    /// Keep the sandbox with this ID.
    Keep(&'a str),
    /// Create a sandbox.
    Make { attempt: u32, is_change: bool },
    /// No container is left to run.
    Done,
}

pub(super) fn decide<'a>(view: &SyncInput<'a>, spec: &PodSpec) -> Decision<'a> {
    let sandboxes = &view.runtime.sandboxes;
    let attempt = match next_sandbox(view.pod, sandboxes) {
        NextSandbox::Keep(sandbox) => return Decision::Keep(&sandbox.id),
        NextSandbox::Make(attempt) => attempt,
    };
    if spec.restart_policy.as_deref() == Some("Never") && attempt > 0 && !view.runtime.containers.is_empty() {
        return Decision::Done;
    }
    let is_to_run = |container: &Container| should_restart(view.policy(container), view.runtime.last(&container.name));
    let was_initialized = spec.containers.iter().any(|c| view.runtime.last(&c.name).is_some());
    if was_initialized && !spec.containers.iter().any(is_to_run) {
        return Decision::Done;
    }
    Decision::Make {
        attempt,
        is_change: !sandboxes.is_empty(),
    }
}
