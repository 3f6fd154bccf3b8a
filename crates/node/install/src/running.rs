//! The service as `install` finds it, and whether it needs a start or a restart.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use engenho_admin::api::{FullStatus, GetStatus};
use engenho_admin::{Client, is_answered};
use engenho_cli::global::CONFIG_FILE;
use engenho_cli::output::CommandError;
use engenho_host::VERSION;
use foundation::failure::FailureKind;
use foundation::input;
use revoada::MembershipView;
use revoada::older_members::OlderMember;

use super::Init;
use super::changes::Action;
use super::files::{PENDING_RESTART, Root, has_content};
use super::service::ServiceState;

/// Time in which a member notices an edit of its configuration file.
const RELOAD_TIME: Duration = Duration::from_millis(1500);

/// The service on the running system.
pub(crate) struct Service {
    init: Init,
    data_dir: PathBuf,
    state: ServiceState,
    /// A member answers on the admin socket.
    is_answered: bool,
    /// The live process that last locked the data directory.
    pid: Option<u32>,
    status: Option<FullStatus>,
    has_other_binary: bool,
    /// The process started with files that have changed since.
    is_outdated: bool,
}

impl Service {
    /// Examines the service. `binary` is the content of the binary that it should run.
    pub(crate) async fn inspect(init: Init, data_dir: &Path, binary: &[u8]) -> Self {
        let is_answered = is_answered(data_dir);
        let state = match init.state() {
            _ if !Path::new(init.paths().0).exists() => ServiceState::Stopped,
            ServiceState::Unknown if is_answered => ServiceState::Running,
            state => state,
        };
        let pid = last_pid(data_dir).filter(|pid| state == ServiceState::Running && is_alive(*pid));
        let mut status = None;
        if is_answered {
            let edited = Path::new(CONFIG_FILE).metadata().and_then(|file| file.modified());
            let age = edited.ok().and_then(|edited| edited.elapsed().ok());
            tokio::time::sleep(RELOAD_TIME.saturating_sub(age.unwrap_or(RELOAD_TIME))).await;
            status = Client::new(data_dir).call(&GetStatus).await.ok();
        }
        let mut findings = status.iter().flat_map(|status| &status.findings);
        let has_old_settings = findings.any(|finding| finding.code == "RestartNeeded");
        let runs_other = |pid: u32| !has_content(Path::new(&format!("/proc/{pid}/exe")), binary);
        let has_other_binary = is_answered && pid.is_some_and(runs_other);
        let is_marked = |pid| read_pid(Path::new(PENDING_RESTART)) == Some(pid);
        let is_outdated = has_old_settings || has_other_binary || pid.is_some_and(is_marked);
        Self {
            init,
            data_dir: data_dir.to_owned(),
            state,
            is_answered,
            pid,
            status,
            has_other_binary,
            is_outdated,
        }
    }

    pub(crate) fn state(&self) -> ServiceState {
        self.state
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.state != ServiceState::Running
    }

    /// Returns whether the member has reported its status.
    pub(crate) fn has_status(&self) -> bool {
        self.status.is_some()
    }

    /// Returns whether the member runs another binary than this one.
    pub(crate) fn has_other_binary(&self) -> bool {
        self.has_other_binary
    }

    /// Returns the start or restart that the service needs. One that keeps retrying a join needs neither.
    pub(crate) fn action(&self, has_new_files: bool) -> Option<Action> {
        match self.state {
            ServiceState::Running | ServiceState::Restarting(_) => {
                (has_new_files || self.is_outdated).then_some(Action::Restart)
            }
            _ => Some(Action::Start),
        }
    }

    /// Refuses to act beside a member that is not the service's, or in the middle of a rolling upgrade.
    pub(crate) fn check(&self, action: Option<Action>, view: Option<&MembershipView>) -> Result<(), CommandError> {
        if self.is_answered && self.state.has_no_process() {
            let message = format!(
                "a member that was not started by the service is using {}",
                self.data_dir.display()
            );
            return Err(CommandError::failed(
                message,
                "stop that member first; its pods keep running",
            ));
        }
        let members = self.status.iter().flat_map(|status| &status.cluster.members);
        if let Some(older) = OlderMember::among(members.filter(|member| !member.is_self)) {
            return Err(foundation::failure::refused(older.to_string()).into());
        }
        let rollout = view.and_then(|view| view.state().rollout());
        let has_quorum = self.status.as_ref().is_some_and(|status| status.cluster.quorum);
        match action.is_some() && has_quorum && rollout.is_some_and(|rollout| rollout.end.is_none()) {
            true => Err(CommandError::new(
                FailureKind::Refused,
                "the member needs a restart, but `engenho upgrade` is restarting members, so nothing was changed",
                "wait until `engenho upgrade status` shows its end, or run `engenho upgrade abort`",
            )),
            false => Ok(()),
        }
    }

    /// Returns a warning if the member runs a newer release than this one.
    pub(crate) fn downgrade_warning(&self) -> Option<String> {
        let members = &self.status.as_ref()?.cluster.members;
        let running = &members.iter().find(|member| member.is_self)?.version;
        (release_number(running)? > release_number(VERSION)?).then(|| {
            format!(
                "this rolls the member back from engenho {running} to {VERSION}; after `engenho upgrade`, pin the new \
                 release in your automation"
            )
        })
    }

    /// Records that the running process is about to become outdated, so that a later run restarts it if this one does not.
    pub(crate) fn mark_outdated(&self) -> Result<()> {
        let mark = |pid: u32| Root::new(None).write(PENDING_RESTART, pid.to_string().as_bytes(), 0o644);
        self.pid.map_or(Ok(()), mark)
    }

    /// Stops the service if it runs, and starts it.
    pub(crate) fn restart(&self) -> Result<()> {
        self.init.stop()?;
        Root::new(None).remove(PENDING_RESTART)?;
        self.init.start()
    }
}

/// Returns the PID of the process that last locked a data directory.
pub(crate) fn last_pid(data_dir: &Path) -> Option<u32> {
    read_pid(&data_dir.join("lock"))
}

pub(crate) fn is_alive(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

fn read_pid(path: &Path) -> Option<u32> {
    input::read_to_string(path, input::KIB).ok()?.trim().parse().ok()
}

/// Returns the numbers of a version such as `0.3.0-rc.1`, without its suffix.
fn release_number(version: &str) -> Option<Vec<u64>> {
    let numbers = version.split(['-', '+']).next()?.split('.');
    numbers.map(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_ordered_by_number() {
        assert!(release_number("0.10.0-rc.1") > release_number("0.9.1"));
        assert_eq!(release_number("unknown"), None);
    }
}
