//! The wait for the installed member, which tells readiness from a wait for peers and from a failure.

use std::path::Path;
use std::time::{Duration, Instant};

use engenho_admin::api::{FullStatus, GetStatus};
use engenho_admin::{Client, ClientError};
use engenho_cli::output::CommandError;
use engenho_cli::values::hostname_label;
use engenho_host::identity::has_been_member;
use foundation::failure::FailureKind;
use foundation::finding::Severity;
use serde::Serialize;

use super::Init;
use super::running::{is_alive, last_pid};
use super::service::ServiceState;
use crate::join_wait;

/// Length of the wait without `--wait`.
pub(super) const DEFAULT_WAIT: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(500);

/// The member's state at the end of the command. Scripts rely on the serialised names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum State {
    /// Nothing was done.
    DryRun,
    /// The files are in place, and the service was left as it was.
    Installed,
    /// The service was started, and the member was not checked.
    Started,
    /// The member has reported a quorum, a ready API and a ready Node.
    Ready,
    /// The member has not joined yet, or its cluster has no quorum.
    Waiting,
    /// The member is not ready for a reason of its own.
    NotReady,
    /// The process has exited for a reason other than an unreachable cluster.
    Failed,
}

/// A state, with its reason and the member's warnings.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub state: State,
    pub reason: Option<String>,
    pub warnings: Vec<String>,
}

impl Outcome {
    pub(crate) fn unchecked(state: State) -> Self {
        let (reason, warnings) = (None, Vec::new());
        Self {
            state,
            reason,
            warnings,
        }
    }

    fn because(state: State, reason: impl Into<String>) -> Self {
        let reason = Some(reason.into());
        Self {
            reason,
            ..Self::unchecked(state)
        }
    }

    fn of(status: FullStatus) -> Self {
        let me = status.cluster.members.iter().find(|member| member.is_self);
        let outcome = if let Some(reason) = status.halted {
            Self::because(State::NotReady, format!("it has halted: {reason}"))
        } else if !status.cluster.quorum {
            let missing = Vec::from_iter(status.missing.iter().map(|name| format!(", {name} is unreachable")));
            Self::because(State::Waiting, format!("there is no quorum{}", missing.concat()))
        } else if !me.is_some_and(|me| me.api_ready || me.api.is_empty()) {
            Self::because(State::NotReady, "its API is not available yet")
        } else if let Some(reason) = status.pods_not_ready {
            Self::because(State::NotReady, reason)
        } else {
            Self::unchecked(State::Ready)
        };
        let members = status.cluster.members.iter();
        let members = Vec::from_iter(members.map(|member| (member.name.as_str(), member.state.as_str())));
        let warnings = status
            .findings
            .iter()
            .filter(|finding| finding.severity < Severity::Alarm);
        let mut warnings = Vec::from_iter(warnings.map(ToString::to_string));
        warnings.extend(me.and_then(|me| name_warning(&me.name, &hostname_label(), &members)));
        Self { warnings, ..outcome }
    }

    /// Returns the command's result. A wait for peers has its own exit code only with `--wait`, because releases without
    /// that flag exit with 1.
    pub(crate) fn into_result(self, has_wait_flag: bool) -> Result<(), CommandError> {
        let reason = self.reason.unwrap_or_default();
        match self.state {
            State::DryRun | State::Installed | State::Started | State::Ready => Ok(()),
            State::Waiting => Err(CommandError::new(
                if has_wait_flag {
                    FailureKind::NoQuorum
                } else {
                    FailureKind::Failed
                },
                format!("the member is installed, and still waits for its cluster: {reason}"),
                "the service keeps retrying; start the other machines, and run `engenho install --wait 10m` to wait again",
            )),
            State::NotReady | State::Failed => Err(CommandError::failed(
                format!("the member is not ready: {reason}"),
                "see its log above, check the host with `engenho doctor`, then run `engenho install` again",
            )),
        }
    }
}

/// Warns if this member has a suffix because an absent member has the host's name, as after a reinstallation.
/// `members` has each member's name and state.
fn name_warning(name: &str, host: &str, members: &[(&str, &str)]) -> Option<String> {
    let suffix = name.strip_prefix(host)?.strip_prefix('-')?;
    let (_, state) = members.iter().find(|(other, _)| *other == host)?;
    (suffix.parse::<u32>().is_ok() && !matches!(*state, "alive" | "unhealthy")).then(|| {
        format!(
            "this member is named {name}, because the cluster has a member {host}, which is {state}: if this machine \
             replaces it, run `engenho expel {host}`, with --disk-is-safe if the old disk is destroyed or still yours"
        )
    })
}

/// The wait for a service that has been started.
pub(crate) struct Waiter<'a> {
    pub init: Init,
    pub data_dir: &'a Path,
    /// The member joins a cluster, and does not create one.
    pub joins: bool,
    /// The state of a service that this run has not restarted. An exit from before the run does not end the wait.
    pub earlier: Option<ServiceState>,
    /// `--wait`. Without it, the first join that fails ends the wait.
    pub patience: Option<Duration>,
}

impl Waiter<'_> {
    /// Waits until the member is ready, has failed, or the time is over.
    pub(crate) async fn until_ready(&self) -> Outcome {
        let (client, started) = (Client::new(self.data_dir), Instant::now());
        loop {
            let (status, service) = (client.call(&GetStatus).await, self.init.state());
            let has_exited = match service {
                ServiceState::Restarting(_) => self.earlier != Some(service),
                other => other == ServiceState::Failed,
            };
            let outcome = match status {
                Ok(status) if !service.has_no_process() => Outcome::of(status),
                // A machine that waits with a join secret refuses every request with its reason.
                Err(ClientError::Failed(failure)) if self.is_joining() && !service.has_no_process() => {
                    Outcome::because(State::Waiting, failure.message)
                }
                _ => self.without_status(service, has_exited),
            };
            let is_final =
                matches!(outcome.state, State::Ready | State::Failed) || has_exited && self.patience.is_none();
            if is_final || started.elapsed() >= self.patience.unwrap_or(DEFAULT_WAIT) {
                return outcome;
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn is_joining(&self) -> bool {
        self.joins && !has_been_member(self.data_dir)
    }

    fn without_status(&self, service: ServiceState, has_exited: bool) -> Outcome {
        let pid = match service {
            ServiceState::Restarting(pid) => pid,
            ServiceState::Running | ServiceState::Unknown => last_pid(self.data_dir),
            _ => None,
        };
        let is_joining = self.is_joining();
        let is_running = !service.has_no_process() && pid.is_some_and(is_alive);
        match join_wait::last(self.data_dir).filter(|_| is_joining) {
            Some((attempt, reason)) if pid == Some(attempt) || is_running => Outcome::because(State::Waiting, reason),
            _ if has_exited => Outcome::because(State::Failed, "the process exited"),
            _ if is_running && is_joining => Outcome::because(State::Waiting, "it has not joined yet"),
            _ if is_running => Outcome::because(State::NotReady, "it has not finished starting"),
            _ => Outcome::because(State::NotReady, "the process is not running"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::name_warning;

    #[test]
    fn suffix_is_reported_while_an_absent_member_has_the_host_name() {
        let warning = name_warning("m2-2", "m2", &[("m1", "alive"), ("m2", "dead")]).unwrap();
        assert!(
            warning.contains("named m2-2") && warning.contains("`engenho expel m2`"),
            "{warning}"
        );
        assert_eq!(name_warning("m2-2", "m2", &[("m2", "alive")]), None);
        assert_eq!(name_warning("m2-2", "m2", &[("m1", "dead")]), None);
        assert_eq!(name_warning("m2-new", "m2", &[("m2", "dead")]), None);
        assert_eq!(name_warning("m2", "m2", &[("m2", "suspect")]), None);
    }
}
