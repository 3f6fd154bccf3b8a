//! The condition `RuntimeReady`, and the schedule of the [trials](super::trial) that it rests on.
//!
//! A trial runs at the start, after a failed start of a pod or container, and until one passes. A pod's failure is never
//! evidence itself, because its image, command or volume may be at fault.

use std::sync::{Arc, Weak};
use std::time::Duration;

use engenho_cri::RuntimeError;
use foundation::{Backoff, task};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::trial::{self, HostFault, Trial};
use super::{Embedded, Inner};

/// Longest time for which the runtime's start waits for the first trial.
const FIRST_WAIT: Duration = Duration::from_secs(5);
/// Minimum time between a passed trial and the next.
const PAUSE: Duration = Duration::from_secs(10);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// The outcome of the trials so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum State {
    #[default]
    Untried,
    Passed,
    /// One trial has failed after one that passed.
    Doubted,
    Failed(HostFault),
}

impl State {
    fn after(&self, outcome: Result<(), HostFault>) -> State {
        match (self, outcome) {
            (_, Ok(())) => State::Passed,
            (State::Passed, Err(_)) => State::Doubted,
            (_, Err(fault)) => State::Failed(fault),
        }
    }

    /// Returns the message of a false `RuntimeReady`. A node with running containers stays ready, because its pods would
    /// leave their Services and be evicted.
    fn not_ready(&self, has_running: bool) -> Option<String> {
        match self {
            _ if has_running => None,
            State::Passed | State::Doubted => None,
            State::Untried => Some("the first trial start of a container has not finished".to_owned()),
            State::Failed(fault) => Some(fault.to_string()),
        }
    }
}

#[derive(Default)]
pub(super) struct Readiness {
    state: watch::Sender<State>,
    start_failed: Notify,
    container_started: Notify,
}

impl Embedded {
    /// Returns the reason why no container can start on this host, if a trial has shown that. The runtime still reports
    /// ready while containers are running.
    pub fn host_fault(&self) -> Option<HostFault> {
        match &*self.0.readiness.state.borrow() {
            State::Failed(fault) => Some(fault.clone()),
            _ => None,
        }
    }

    pub(super) fn not_ready(&self) -> Option<String> {
        let has_running = self.0.containers.read().values().any(|it| it.pid().is_some());
        self.0.readiness.state.borrow().not_ready(has_running)
    }

    /// Asks for a trial if the host may have caused this failure of a start.
    pub(super) fn suspect_host(&self, error: &RuntimeError) {
        if !matches!(error, RuntimeError::Invalid(_) | RuntimeError::NotFound(_)) {
            self.0.readiness.start_failed.notify_one();
        }
    }

    /// Ends the wait for a failed trial's retry, because the host has probably recovered.
    pub(super) fn note_container_start(&self) {
        self.0.readiness.container_started.notify_waiters();
    }

    /// Starts the trials, and waits for the first.
    pub(super) async fn start_trials(&self) {
        let (runtime, readiness) = (Arc::downgrade(&self.0), Arc::clone(&self.0.readiness));
        let mut state = readiness.state.subscribe();
        let start = move || run_trials(runtime.clone(), Arc::clone(&readiness));
        task::restarting_until("container trials", self.0.options.stop.clone(), start).spawn_tracked(&self.0.tasks);
        let tried = async { drop(state.wait_for(|state| *state != State::Untried).await) };
        let _ = timeout(FIRST_WAIT, self.0.options.stop.run_until_cancelled(tried)).await;
    }

    async fn run_trial(self) -> Result<(), HostFault> {
        let Inner {
            options, executable, ..
        } = &*self.0;
        let trial = Trial {
            name: trial::NAME.to_owned(),
            dir: options.dir.clone(),
            images_dir: options.images.dir().to_owned(),
            run_dir: options.run_dir.clone(),
            cgroup: options.cgroup.trim_end_matches('/').to_owned(),
            shim_cgroups: self.shim_cgroups(),
            userxattr: options.images.userxattr(),
        };
        let outcome = trial.run(executable).await;
        if self.0.sandboxes.read().is_empty() {
            executable.end_zygote().await;
        }
        outcome
    }
}

async fn run_trials(runtime: Weak<Inner>, readiness: Arc<Readiness>) {
    let mut retry = RETRY;
    while let Some(runtime) = runtime.upgrade().map(Embedded) {
        // A task of its own cleans up even if the runtime stops meanwhile.
        let tasks = runtime.0.tasks.clone();
        let trial = task::isolated("container trial", Box::pin(runtime.run_trial())).spawn_tracked(&tasks);
        if let Ok(outcome) = trial.await {
            let before = readiness.state.borrow().clone();
            let after = before.after(outcome);
            match (&before, &after) {
                (_, State::Failed(fault)) if before != after => tracing::error!(%fault, "containers cannot start"),
                (State::Failed(_), State::Passed) => tracing::info!("containers can start again"),
                _ => {}
            }
            readiness.state.send_replace(after);
        }
        if *readiness.state.borrow() == State::Passed {
            retry.reset();
            sleep(PAUSE).await;
            readiness.start_failed.notified().await;
        } else {
            let _ = timeout(retry.next_delay(), readiness.container_started.notified()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_fault_without_running_containers_ends_readiness() {
        let fault = HostFault {
            cause: "full".to_owned(),
            remedy: "free it".to_owned(),
        };
        for (passed, is_ready) in [
            (&[][..], false),
            (&[false], false),
            (&[false, true], true),
            (&[true, false], true),
            (&[true, false, true, false], true),
            (&[true, false, false], false),
        ] {
            let outcomes = passed.iter().map(|passed| passed.then_some(()).ok_or(fault.clone()));
            let state = outcomes.fold(State::default(), |state, outcome| state.after(outcome));
            assert_eq!(state.not_ready(false).is_none(), is_ready, "{passed:?}");
            assert_eq!(state.not_ready(true), None);
        }
    }
}
