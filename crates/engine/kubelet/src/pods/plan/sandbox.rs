//! Decides whether a pod needs a new sandbox (upstream's `PodSandboxChanged`).

use engenho_podspec::{NextSandbox, next_sandbox};
use k8s_openapi::api::core::v1::PodSpec;

use super::{RestartPolicy, SyncInput, policy};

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
    let policy = policy(Some(spec));
    if policy == RestartPolicy::Never && attempt > 0 && !view.runtime.containers.is_empty() {
        return Decision::Done;
    }
    let is_to_run = |name: &str| {
        let last = view.runtime.last(name);
        policy != RestartPolicy::OnFailure || !last.is_some_and(|run| run.succeeded())
    };
    let was_initialized = spec.containers.iter().any(|c| view.runtime.last(&c.name).is_some());
    if was_initialized && !spec.containers.iter().any(|c| is_to_run(&c.name)) {
        return Decision::Done;
    }
    Decision::Make {
        attempt,
        is_change: !sandboxes.is_empty(),
    }
}
