//! Computes the actions of a pod sync from the pod spec and the runtime status (upstream's `computePodActions`). No
//! clock and no I/O.
//!
//! The order is upstream's: volumes, the sandbox, init containers one at a time (sidecars, which have the restart
//! policy `Always`, keep running), then the regular containers. Exited containers restart according to their
//! restart policy, with back-off. After executing a plan, the pod worker refreshes the runtime status and plans again.

mod init;
mod restart_all;
mod sandbox;

use std::collections::{BTreeMap, BTreeSet};

use engenho_cri::v1::ContainerState;
use engenho_features::Features;
use engenho_podspec::resize::Change;
use engenho_podspec::restart::RestartPolicy;
use engenho_podspec::status::Failure;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};

use super::runtime_status::{ContainerInstance, RuntimeStatus};
use crate::backoff::Backoff;
use crate::prober::{Health, ProbeResult};

/// Identifies a container by its list in the pod spec and its index in that list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ContainerIndex {
    /// Index into `spec.initContainers`.
    Init(usize),
    /// Index into `spec.containers`.
    Main(usize),
    /// Index into `spec.ephemeralContainers`.
    Ephemeral(usize),
}

impl ContainerIndex {
    /// Returns the value of the `container_type` metric label.
    pub(crate) fn metric_label(self) -> &'static str {
        match self {
            Self::Init(_) => "init_container",
            Self::Main(_) => "container",
            Self::Ephemeral(_) => "ephemeral_container",
        }
    }
}

/// The reason for killing a container, which selects the grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KillReason {
    /// The liveness probe failed. The probe may set its own grace period.
    Liveness,
    /// The startup probe failed. The probe may set its own grace period.
    Startup,
    /// Any other reason.
    Other,
}

/// Parameters of a pod's termination.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Termination {
    /// Overrides the pod's own grace period, in seconds.
    pub grace_s: Option<u32>,
    /// Fails the pod with this reason, regardless of its containers' exit codes.
    pub failure: Option<Failure>,
}

impl Termination {
    /// Returns the termination of a pod that a node shutdown ends for good.
    pub(crate) fn for_shutdown(grace_s: u32) -> Self {
        Self {
            grace_s: Some(grace_s),
            failure: Some(Failure {
                reason: "Terminated".to_owned(),
                message: "Pod was terminated in response to imminent node shutdown.".to_owned(),
                is_disruption: true,
            }),
        }
    }
}

/// One step of a pod sync.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// Set up the volumes.
    Mount,
    /// Create a sandbox, after stopping the remains of the previous one.
    Sandbox {
        /// Attempt number, starting at 0.
        attempt: u32,
        /// True if it replaces an earlier sandbox.
        is_change: bool,
    },
    /// Kill a container.
    Kill {
        /// Container ID.
        id: String,
        /// The container in the pod spec.
        part: ContainerIndex,
        /// Selects the grace period.
        reason: KillReason,
        /// Message of the `Killing` Event.
        message: String,
    },
    /// Pull the image, then create and start the container.
    Start {
        /// The container in the pod spec.
        part: ContainerIndex,
        /// Restart count; `None` if the runtime has no earlier instance.
        attempt: Option<u32>,
        /// Exit time of the previous instance, from which the next back-off counts.
        ended_ms: Option<u64>,
    },
    /// Actuate the allocated resources: the limits of the pod's cgroup and of running containers.
    Resize,
    /// Kill these containers and remove them in this order, for `RestartAllContainers`.
    RestartAll(Vec<String>),
    /// Report that a container is in CrashLoopBackOff.
    BackOff {
        /// The container in the pod spec.
        part: ContainerIndex,
        /// End of the back-off, in milliseconds since the Unix epoch.
        until_ms: u64,
    },
    /// Wait before retrying a failed step.
    Wait {
        /// Milliseconds since the Unix epoch.
        until_ms: u64,
    },
    /// Begin terminating the pod.
    Terminate(Termination),
    /// Kill all containers, the sidecars last, and stop the sandboxes.
    Stop,
    /// Release the pod's volumes, cgroup and devices.
    Release,
    /// Termination is complete.
    Finish,
}

/// The inputs of [`plan`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncInput<'a> {
    /// The pod with its allocated resources.
    pub pod: &'a Pod,
    /// The feature gates.
    pub features: Features,
    /// True while the pod has the condition `AllContainersRestarting`.
    pub is_restarting_all: bool,
    /// The pod's sandboxes and containers in the runtime.
    pub runtime: &'a RuntimeStatus,
    /// True if the pod's volumes are mounted.
    pub is_mounted: bool,
    /// True if the sandboxes were stopped for termination, which released their network.
    pub is_stopped: bool,
    /// True until the pod's volumes, cgroup and devices are released.
    pub holds_resources: bool,
    /// Set once termination has begun, and never cleared.
    pub termination: Option<&'a Termination>,
    /// The pod's `status.startTime`, in milliseconds since the Unix epoch.
    pub started_ms: Option<u64>,
    /// Probe results by container ID.
    pub health: &'a BTreeMap<String, Health>,
    /// IDs of the running containers whose spec has changed.
    pub changed: &'a BTreeSet<String>,
    /// Running containers whose allocated resources are not actuated yet, by name.
    pub resized: &'a BTreeMap<String, Change>,
    /// True if the pod's cgroup still needs the limits of the allocated resources.
    pub is_cgroup_stale: bool,
    /// Restart back-off by container name.
    pub backoff: &'a Backoff,
    /// Earliest retry times of failed steps, by container name or by a key such as [`MOUNT`].
    pub retry_at_ms: &'a BTreeMap<String, u64>,
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// Key in [`SyncInput::retry_at_ms`]. The slash keeps it distinct from container names.
pub(crate) const MOUNT: &str = "/volumes";
/// See [`MOUNT`].
pub(crate) const SANDBOX: &str = "/sandbox";
/// See [`MOUNT`].
pub(crate) const RESIZE: &str = "/resize";
/// See [`MOUNT`].
pub(crate) const RESTART_ALL: &str = "/restart-all";

/// Returns the next actions in execution order; none if the pod is in sync. [`Action::Wait`] and [`Action::BackOff`]
/// carry the time at which to plan again.
pub(crate) fn plan(view: &SyncInput<'_>) -> Vec<Action> {
    if view.termination.is_some() {
        return termination(view);
    }
    // An orphan that is known only by its UID has no spec.
    let Some(spec) = &view.pod.spec else {
        return vec![Action::Terminate(Termination::default())];
    };
    if let Some(ended) = deadline(view, spec) {
        return ended;
    }
    if !view.is_mounted {
        return vec![view.unless_delayed(MOUNT, Action::Mount)];
    }
    if view.is_restarting_all {
        return vec![view.unless_delayed(RESTART_ALL, Action::RestartAll(restart_all::removals(view, spec)))];
    }
    let id = match sandbox::decide(view, spec) {
        sandbox::Decision::Keep(id) => id,
        sandbox::Decision::Done => return vec![Action::Terminate(Termination::default())],
        sandbox::Decision::Make { attempt, is_change } => {
            return vec![view.unless_delayed(SANDBOX, Action::Sandbox { attempt, is_change })];
        }
    };
    with_resize(view, running(view, spec, id))
}

/// Adds a resize that is due after all kills and before all starts: a killed container no longer holds the old limits,
/// and a new one needs the pod's cgroup raised.
fn with_resize(view: &SyncInput<'_>, actions: Vec<Action>) -> Vec<Action> {
    let is_due = view.is_cgroup_stale || view.resized.values().any(|change| *change == Change::Update);
    if !is_due || matches!(actions[..], [Action::Terminate(_)]) {
        return actions;
    }
    let is_kill = |action: &Action| matches!(action, Action::Kill { .. });
    let (mut ordered, rest): (Vec<Action>, Vec<Action>) = actions.into_iter().partition(is_kill);
    ordered.push(view.unless_delayed(RESIZE, Action::Resize));
    ordered.extend(rest);
    ordered
}

fn termination(view: &SyncInput<'_>) -> Vec<Action> {
    let is_open = !view.is_stopped && !view.runtime.sandboxes.is_empty();
    let action = if view.runtime.is_alive() || is_open {
        Action::Stop
    } else if view.holds_resources {
        Action::Release
    } else {
        Action::Finish
    };
    vec![action]
}

/// Returns the termination of a pod that has exceeded `activeDeadlineSeconds`.
fn deadline(view: &SyncInput<'_>, spec: &PodSpec) -> Option<Vec<Action>> {
    let seconds = u64::try_from(spec.active_deadline_seconds?).unwrap_or_default();
    let until_ms = view.started_ms?.saturating_add(seconds.saturating_mul(1000));
    (view.now_ms >= until_ms).then(|| {
        let failure = Failure {
            reason: "DeadlineExceeded".to_owned(),
            message: "Pod was active on the node longer than the specified deadline".to_owned(),
            is_disruption: false,
        };
        vec![Action::Terminate(Termination {
            grace_s: None,
            failure: Some(failure),
        })]
    })
}

/// Returns the time at which `activeDeadlineSeconds` expires. [`plan`] must run then even if nothing has changed.
pub(crate) fn deadline_ms(pod: &Pod, started_ms: Option<u64>) -> Option<u64> {
    let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
    Some(started_ms?.saturating_add(u64::try_from(seconds).ok()?.saturating_mul(1000)))
}

/// Plans the containers of a pod whose sandbox is ready.
fn running(view: &SyncInput<'_>, spec: &PodSpec, sandbox: &str) -> Vec<Action> {
    let mut actions = Vec::new();
    for (index, container) in spec.ephemeral_containers.iter().flatten().enumerate() {
        // Ephemeral containers are never restarted.
        if view.runtime.last(&container.name).is_none() {
            view.start(ContainerIndex::Ephemeral(index), &container.name, &mut actions);
        }
    }
    let mut inits = Vec::new();
    match init::plan(view, spec, sandbox, &mut inits) {
        init::Progress::Failed => return vec![Action::Terminate(Termination::default())],
        init::Progress::Pending => {
            actions.append(&mut inits);
            return actions;
        }
        init::Progress::Done => {}
    }
    let (mut mains, mut kept, mut started) = (Vec::new(), 0, 0);
    for (index, container) in spec.containers.iter().enumerate() {
        let part = ContainerIndex::Main(index);
        let run = view.runtime.last(&container.name);
        match run.filter(|run| run.state() == ContainerState::ContainerRunning) {
            Some(run) => match decide(view, container, run) {
                Keep::Yes => kept += 1,
                Keep::No {
                    reason,
                    message,
                    should_restart,
                } => {
                    let suffix = if should_restart { ", will be restarted" } else { "" };
                    mains.push(Action::Kill {
                        id: run.status.id.clone(),
                        part,
                        reason,
                        message: format!("{message}{suffix}"),
                    });
                    if should_restart {
                        started += 1;
                        view.start(part, &container.name, &mut mains);
                    } else if view.policy(container).has_rules() {
                        // The next plan matches the exit code against the rules.
                        kept += 1;
                    }
                }
            },
            None if should_restart(view.policy(container), run) => {
                started += 1;
                view.kill_unknown(part, run, "Container", &mut mains);
                view.start(part, &container.name, &mut mains);
            }
            None => {}
        }
    }
    if kept + started == 0 {
        // Sidecars don't keep a pod alive.
        return vec![Action::Terminate(Termination::default())];
    }
    actions.append(&mut inits);
    actions.append(&mut mains);
    actions
}

/// The decision to keep or kill a running container.
enum Keep {
    Yes,
    No {
        reason: KillReason,
        message: String,
        should_restart: bool,
    },
}

fn decide(view: &SyncInput<'_>, container: &Container, run: &ContainerInstance) -> Keep {
    let name = &container.name;
    let restarts = !view.policy(container).is_never();
    let health = view.health.get(&run.status.id).copied().unwrap_or_default();
    if view.changed.contains(&run.status.id) {
        return Keep::No {
            reason: KillReason::Other,
            message: format!("Container {name} definition changed"),
            should_restart: true,
        };
    }
    if health.liveness == Some(ProbeResult::Failure) {
        return Keep::No {
            reason: KillReason::Liveness,
            message: format!("Container {name} failed liveness probe"),
            should_restart: restarts,
        };
    }
    if health.startup == Some(ProbeResult::Failure) {
        return Keep::No {
            reason: KillReason::Startup,
            message: format!("Container {name} failed startup probe"),
            should_restart: restarts,
        };
    }
    if view.resized.get(name) == Some(&Change::Restart) {
        return Keep::No {
            reason: KillReason::Other,
            message: format!("Container {name} resize requires restart"),
            should_restart: true,
        };
    }
    Keep::Yes
}

/// Returns true if a container that is not running should be started.
fn should_restart(policy: RestartPolicy<'_>, run: Option<&ContainerInstance>) -> bool {
    run.is_none_or(|run| run.state() != ContainerState::ContainerExited || policy.restarts(run.status.exit_code))
}

impl SyncInput<'_> {
    fn policy<'a>(&'a self, container: &'a Container) -> RestartPolicy<'a> {
        RestartPolicy::of(self.pod, container, self.features)
    }

    /// Returns the action, or [`Action::Wait`] if its retry time has not come yet.
    fn unless_delayed(&self, name: &str, action: Action) -> Action {
        match self.retry_at_ms.get(name) {
            Some(until) if *until > self.now_ms => Action::Wait { until_ms: *until },
            _ => action,
        }
    }

    /// Plans the start of a container, or a wait if it is backing off. Returns true if the container starts now.
    fn start(&self, part: ContainerIndex, name: &str, actions: &mut Vec<Action>) -> bool {
        let last = self.runtime.last(name);
        let exited = |run: &&ContainerInstance| run.name() == name && run.state() == ContainerState::ContainerExited;
        let ended_ms = self
            .runtime
            .containers
            .iter()
            .find(exited)
            .map(ContainerInstance::finished_ms)
            // An exit well in the future means that the clock was set back, possibly by years.
            .filter(|ended| ended.saturating_sub(self.now_ms) <= crate::backoff::INITIAL_MS);
        if let Some(until) = self.retry_at_ms.get(name).filter(|until| **until > self.now_ms) {
            actions.push(Action::Wait { until_ms: *until });
            return false;
        }
        let until_ms = ended_ms.map_or(0, |ended| self.backoff.until_ms(name, ended));
        if until_ms > self.now_ms {
            actions.push(Action::BackOff { part, until_ms });
            return false;
        }
        actions.push(Action::Start {
            part,
            attempt: last.map(|run| run.attempt() + 1),
            ended_ms,
        });
        true
    }

    /// Kills a container in an unknown state, so that two instances never run at once.
    fn kill_unknown(
        &self,
        part: ContainerIndex,
        run: Option<&ContainerInstance>,
        what: &str,
        actions: &mut Vec<Action>,
    ) {
        if let Some(run) = run.filter(|run| run.state() == ContainerState::ContainerUnknown) {
            actions.push(Action::Kill {
                id: run.status.id.clone(),
                part,
                reason: KillReason::Other,
                message: format!("{what} is in \"unknown\" state, try killing it before restart"),
            });
        }
    }
}

#[cfg(test)]
mod tests;
