//! What is to be done for a pod next: from what it should be and what the runtime has, without a clock or I/O.
//!
//! The rules are those of the kubelet: volumes, then the sandbox, then init containers one after the other, where those
//! with the restart policy `Always` (sidecars) stay, then the containers. What ends is started again after the pod's
//! restart policy, later and later. Whoever carries out a plan looks at the runtime again afterwards and asks for the
//! next one.

mod init;
mod sandbox;

use std::collections::{BTreeMap, BTreeSet};

use engenho_cri::v1::ContainerState;
use engenho_podspec::resize::Change;
use engenho_podspec::status::Failure;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};

use super::backoff::Backoff;
use super::observed::{Observed, Run};
use crate::probes::{Health, Verdict};

/// A container of a pod, by its list and its place in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// Of `spec.initContainers`.
    Init(usize),
    /// Of `spec.containers`.
    Main(usize),
    /// Of `spec.ephemeralContainers`.
    Ephemeral(usize),
}

/// Why a container is killed; it decides which grace period it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// A liveness probe failed, which may have a grace period of its own.
    Liveness,
    /// A startup probe failed, likewise.
    Startup,
    /// All else.
    Other,
}

/// Why a pod ends, and how.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct End {
    /// In place of the pod's own grace period, seconds.
    pub grace_s: Option<u32>,
    /// The pod failed for this reason, whatever its containers say.
    pub failure: Option<Failure>,
}

/// One thing to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Set up the volumes.
    Mount,
    /// Make a sandbox, after whatever is left of the last one was stopped.
    Sandbox {
        /// Which one it is, from 0.
        attempt: u32,
        /// Whether there was one before.
        is_change: bool,
    },
    /// Kill a container.
    Kill {
        /// Its id.
        id: String,
        /// Which one it is.
        part: Part,
        /// For the grace period.
        reason: Reason,
        /// For the event.
        message: String,
    },
    /// Get the image, make the container, start it.
    Start {
        /// Which one.
        part: Part,
        /// How often it was started before; `None` if the runtime doesn't know of any run.
        attempt: Option<u32>,
        /// When its last run ended, which its next delay counts from.
        ended_ms: Option<u64>,
    },
    /// Actuate the allocated resources: the limits of the pod's cgroup and of running containers.
    Resize,
    /// A container has to wait after its last failures.
    BackOff {
        /// Which one.
        part: Part,
        /// Until then, milliseconds since the Unix epoch.
        until_ms: u64,
    },
    /// Something that failed is tried again later.
    Wait {
        /// Milliseconds since the Unix epoch.
        until_ms: u64,
    },
    /// Nothing runs, and nothing will: the pod ends from now on.
    End(End),
    /// Kill all containers, the sidecars last, and stop the sandboxes.
    Stop,
    /// Take down volumes, and whatever else the pod holds of this machine.
    Release,
    /// All is done.
    Finish,
}

/// What a plan is made of.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The pod as it should be.
    pub pod: &'a Pod,
    /// What the runtime has of it.
    pub runtime: &'a Observed,
    /// Whether its volumes are there.
    pub is_mounted: bool,
    /// Whether its sandboxes were stopped for good, and so gave back their network.
    pub is_stopped: bool,
    /// Whether it holds anything of the machine beside what the runtime has.
    pub is_held: bool,
    /// Whether it ends, and how. Once set this never goes away.
    pub end: Option<&'a End>,
    /// When its first sandbox was asked for (`status.startTime`).
    pub started_ms: Option<u64>,
    /// What probes say, by the ids of containers.
    pub health: &'a BTreeMap<String, Health>,
    /// Ids of containers that were made from another definition.
    pub changed: &'a BTreeSet<String>,
    /// Running containers whose allocated resources are not actuated yet, by name.
    pub resized: &'a BTreeMap<String, Change>,
    /// True if the pod's cgroup still needs the limits of the allocated resources.
    pub is_cgroup_stale: bool,
    /// Delays between restarts, by the names of containers.
    pub backoff: &'a Backoff,
    /// What failed for other reasons is not tried before these times, by the names of containers or [`MOUNT`] or
    /// [`SANDBOX`].
    pub holds: &'a BTreeMap<String, u64>,
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// Names in [`View::holds`] that no container can have.
pub const MOUNT: &str = "/volumes";
/// See [`MOUNT`].
pub const SANDBOX: &str = "/sandbox";
/// See [`MOUNT`].
pub const RESIZE: &str = "/resize";

/// What to do next, in this order. Where nothing is to be done, the list is empty; [`Action::Wait`] and
/// [`Action::BackOff`] say when to ask again.
pub fn plan(view: &View<'_>) -> Vec<Action> {
    if view.end.is_some() {
        return end(view);
    }
    // An orphan that is known only by its UID has no spec.
    let Some(spec) = &view.pod.spec else {
        return vec![Action::End(End::default())];
    };
    if let Some(ended) = deadline(view, spec) {
        return ended;
    }
    if !view.is_mounted {
        return vec![view.unless_held(MOUNT, Action::Mount)];
    }
    let id = match sandbox::judge(view, spec) {
        sandbox::Verdict::Keep(id) => id,
        sandbox::Verdict::Done => return vec![Action::End(End::default())],
        sandbox::Verdict::Make { attempt, is_change } => {
            return vec![view.unless_held(SANDBOX, Action::Sandbox { attempt, is_change })];
        }
    };
    with_resize(view, running(view, spec, id))
}

/// Adds a resize that is due after all kills and before all starts: a killed container no longer holds the old limits, and
/// a new one needs the pod's cgroup raised.
fn with_resize(view: &View<'_>, actions: Vec<Action>) -> Vec<Action> {
    let is_due = view.is_cgroup_stale || view.resized.values().any(|change| *change == Change::Update);
    if !is_due || matches!(actions[..], [Action::End(_)]) {
        return actions;
    }
    let is_kill = |action: &Action| matches!(action, Action::Kill { .. });
    let (mut ordered, rest): (Vec<Action>, Vec<Action>) = actions.into_iter().partition(is_kill);
    ordered.push(view.unless_held(RESIZE, Action::Resize));
    ordered.extend(rest);
    ordered
}

fn end(view: &View<'_>) -> Vec<Action> {
    let is_open = !view.is_stopped && !view.runtime.sandboxes.is_empty();
    let action = if view.runtime.is_alive() || is_open {
        Action::Stop
    } else if view.is_held {
        Action::Release
    } else {
        Action::Finish
    };
    vec![action]
}

/// The end of a pod that ran longer than it may.
fn deadline(view: &View<'_>, spec: &PodSpec) -> Option<Vec<Action>> {
    let seconds = u64::try_from(spec.active_deadline_seconds?).unwrap_or_default();
    let until_ms = view.started_ms?.saturating_add(seconds.saturating_mul(1000));
    (view.now_ms >= until_ms).then(|| {
        let failure = Failure {
            reason: "DeadlineExceeded".to_owned(),
            message: "Pod was active on the node longer than the specified deadline".to_owned(),
            is_disruption: false,
        };
        vec![Action::End(End {
            grace_s: None,
            failure: Some(failure),
        })]
    })
}

/// When [`plan`] has to be asked again though nothing changes: the pod's deadline.
pub fn deadline_ms(pod: &Pod, started_ms: Option<u64>) -> Option<u64> {
    let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
    Some(started_ms?.saturating_add(u64::try_from(seconds).ok()?.saturating_mul(1000)))
}

/// The plan of a pod that has its sandbox.
fn running(view: &View<'_>, spec: &PodSpec, sandbox: &str) -> Vec<Action> {
    let mut actions = Vec::new();
    for (index, container) in spec.ephemeral_containers.iter().flatten().enumerate() {
        // They are never started again.
        if view.runtime.last(&container.name).is_none() {
            view.start(Part::Ephemeral(index), &container.name, &mut actions);
        }
    }
    let mut inits = Vec::new();
    match init::plan(view, spec, sandbox, &mut inits) {
        init::Progress::Failed => return vec![Action::End(End::default())],
        init::Progress::Going => {
            actions.append(&mut inits);
            return actions;
        }
        init::Progress::Done => {}
    }
    let (mut mains, mut kept, mut started) = (Vec::new(), 0, 0);
    for (index, container) in spec.containers.iter().enumerate() {
        let part = Part::Main(index);
        let run = view.runtime.last(&container.name);
        match run.filter(|run| run.state() == ContainerState::ContainerRunning) {
            Some(run) => match judge(view, container, run) {
                Keep::Yes => kept += 1,
                Keep::No {
                    reason,
                    message,
                    is_started_again,
                } => {
                    let suffix = if is_started_again { ", will be restarted" } else { "" };
                    mains.push(Action::Kill {
                        id: run.status.id.clone(),
                        part,
                        reason,
                        message: format!("{message}{suffix}"),
                    });
                    if is_started_again {
                        started += 1;
                        view.start(part, &container.name, &mut mains);
                    }
                }
            },
            None if is_started_again(spec, run) => {
                started += 1;
                view.kill_unknown(part, run, "Container", &mut mains);
                view.start(part, &container.name, &mut mains);
            }
            None => {}
        }
    }
    if kept + started == 0 {
        // Sidecars don't keep a pod alive.
        return vec![Action::End(End::default())];
    }
    actions.append(&mut inits);
    actions.append(&mut mains);
    actions
}

/// Whether a running container may go on.
enum Keep {
    Yes,
    No {
        reason: Reason,
        message: String,
        is_started_again: bool,
    },
}

fn judge(view: &View<'_>, container: &Container, run: &Run) -> Keep {
    let name = &container.name;
    let restarts = policy(view.pod.spec.as_ref()) != Policy::Never;
    let health = view.health.get(&run.status.id).copied().unwrap_or_default();
    if view.changed.contains(&run.status.id) {
        return Keep::No {
            reason: Reason::Other,
            message: format!("Container {name} definition changed"),
            is_started_again: true,
        };
    }
    if health.liveness == Some(Verdict::Failure) {
        return Keep::No {
            reason: Reason::Liveness,
            message: format!("Container {name} failed liveness probe"),
            is_started_again: restarts,
        };
    }
    if health.startup == Some(Verdict::Failure) {
        return Keep::No {
            reason: Reason::Startup,
            message: format!("Container {name} failed startup probe"),
            is_started_again: restarts,
        };
    }
    if view.resized.get(name) == Some(&Change::Restart) {
        return Keep::No {
            reason: Reason::Other,
            message: format!("Container {name} resize requires restart"),
            is_started_again: true,
        };
    }
    Keep::Yes
}

/// When the containers of a pod are started again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// Always, which is the default.
    Always,
    /// Unless they succeed.
    OnFailure,
    /// Never.
    Never,
}

/// The restart policy of a pod.
pub fn policy(spec: Option<&PodSpec>) -> Policy {
    match spec.and_then(|spec| spec.restart_policy.as_deref()) {
        Some("Never") => Policy::Never,
        Some("OnFailure") => Policy::OnFailure,
        _ => Policy::Always,
    }
}

/// Whether a container that doesn't run is to be started.
fn is_started_again(spec: &PodSpec, run: Option<&Run>) -> bool {
    let Some(run) = run else { return true };
    if run.state() != ContainerState::ContainerExited {
        return true;
    }
    match policy(Some(spec)) {
        Policy::Always => true,
        Policy::OnFailure => !run.succeeded(),
        Policy::Never => false,
    }
}

impl View<'_> {
    /// The action, or the time until which it has to wait.
    fn unless_held(&self, name: &str, action: Action) -> Action {
        match self.holds.get(name) {
            Some(until) if *until > self.now_ms => Action::Wait { until_ms: *until },
            _ => action,
        }
    }

    /// Starts a container unless it has to wait. Gives whether it is started now.
    fn start(&self, part: Part, name: &str, actions: &mut Vec<Action>) -> bool {
        let last = self.runtime.last(name);
        let exited = |run: &&Run| run.name() == name && run.state() == ContainerState::ContainerExited;
        let ended_ms = self.runtime.containers.iter().find(exited).map(Run::finished_ms);
        if let Some(until) = self.holds.get(name).filter(|until| **until > self.now_ms) {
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

    /// Nobody knows whether it runs: it must not run twice.
    fn kill_unknown(&self, part: Part, run: Option<&Run>, what: &str, actions: &mut Vec<Action>) {
        if let Some(run) = run.filter(|run| run.state() == ContainerState::ContainerUnknown) {
            actions.push(Action::Kill {
                id: run.status.id.clone(),
                part,
                reason: Reason::Other,
                message: format!("{what} is in \"unknown\" state, try killing it before restart"),
            });
        }
    }
}

#[cfg(test)]
#[path = "../plan_tests.rs"]
mod tests;
