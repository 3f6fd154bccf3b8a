//! Planning of init containers, which run one at a time, and of sidecar containers, which keep running.

use engenho_cri::v1::ContainerState;
use engenho_podspec::is_sidecar;
use engenho_podspec::resize::Change;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::{Action, ContainerIndex, KillReason, SyncInput};
use crate::pods::runtime_status::ContainerInstance;
use crate::prober::ProbeResult;

/// The progress of a pod's initialisation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Initialisation is complete, so the regular containers can run.
    Done,
    /// Initialisation is in progress.
    Pending,
    /// An init container failed and will not be restarted.
    Failed,
}

/// Plans the init containers. Only instances in this sandbox count: a new sandbox reruns all init containers.
pub(super) fn plan(view: &SyncInput<'_>, spec: &PodSpec, sandbox: &str, actions: &mut Vec<Action>) -> Progress {
    let containers = spec.init_containers.as_deref().unwrap_or_default();
    let mut is_done = containers.is_empty()
        || spec
            .containers
            .iter()
            .any(|container| view.runtime.last_in(sandbox, &container.name).is_some());
    // True if the current container has already completed, because a later one has been started.
    let mut was_done = is_done;
    let mut starts = Vec::new();
    // Go backwards: old instances may have been garbage collected, and the latest one shows the progress.
    for (index, container) in containers.iter().enumerate().rev() {
        let is_restartable = is_sidecar(container);
        let Some(run) = view.runtime.last_in(sandbox, &container.name) else {
            if was_done && is_restartable {
                starts.push(index);
            }
            continue;
        };
        if was_done && !is_restartable {
            continue;
        }
        let passed = match run.state() {
            ContainerState::ContainerCreated => {
                starts.push(index);
                false
            }
            ContainerState::ContainerRunning if is_restartable => {
                sidecar(view, container, index, run, &mut starts, actions)
            }
            ContainerState::ContainerRunning => false,
            ContainerState::ContainerExited if is_restartable => {
                starts.push(index);
                false
            }
            ContainerState::ContainerExited if run.succeeded() => true,
            ContainerState::ContainerExited | ContainerState::ContainerUnknown => {
                let restarts = match run.state() {
                    ContainerState::ContainerExited => view.policy(container).restarts(run.status.exit_code),
                    _ => !view.policy(container).is_never(),
                };
                if !is_restartable && !restarts {
                    return Progress::Failed;
                }
                view.kill_unknown(ContainerIndex::Init(index), Some(run), "Init container", actions);
                starts.push(index);
                false
            }
        };
        if passed && index + 1 == containers.len() {
            is_done = true;
        } else if passed && !was_done {
            starts.push(index + 1);
        }
        was_done = true;
    }
    if !was_done {
        starts.push(0);
    }
    starts.order();
    for index in starts {
        let is_started = view.start(ContainerIndex::Init(index), &containers[index].name, actions);
        if !is_started && !is_sidecar(&containers[index]) {
            break;
        }
    }
    if is_done { Progress::Done } else { Progress::Pending }
}

/// Plans a running sidecar. Returns true if the next container can start.
fn sidecar(
    view: &SyncInput<'_>,
    container: &Container,
    index: usize,
    run: &ContainerInstance,
    starts: &mut Vec<usize>,
    actions: &mut Vec<Action>,
) -> bool {
    let name = &container.name;
    let health = view.health.get(&run.status.id).copied().unwrap_or_default();
    let mut again = |reason, message| {
        actions.push(Action::Kill {
            id: run.status.id.clone(),
            part: ContainerIndex::Init(index),
            reason,
            message,
        });
        starts.push(index);
    };
    if container.startup_probe.is_some() && health.startup != Some(ProbeResult::Success) {
        if health.startup == Some(ProbeResult::Failure) {
            again(
                KillReason::Startup,
                format!("Init container {name} failed startup probe"),
            );
        }
        return false;
    }
    if view.changed.contains(&run.status.id) {
        again(KillReason::Other, format!("Init container {name} definition changed"));
    } else if health.liveness == Some(ProbeResult::Failure) {
        again(
            KillReason::Liveness,
            format!("Init container {name} failed liveness probe"),
        );
    } else if view.resized.get(name) == Some(&Change::Restart) {
        again(
            KillReason::Other,
            format!("Init container {name} resize requires restart"),
        );
    }
    true
}
