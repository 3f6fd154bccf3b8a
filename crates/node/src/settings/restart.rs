//! The restart of a member for a setting: the conditions for its turn, and the replacement of its process.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use engenho_member::api::{Stores, member_name};
use futures_util::future::join_all;
use revoada::Member;
use revoada_core::{Class, MemberId};

use super::service::GetReport;

const PROBE_DEADLINE: Duration = Duration::from_secs(1);
const RUNNING: &str = "/proc/self/exe";

/// The outcome of a member that has stopped in order to start again.
#[derive(Debug, thiserror::Error)]
#[error("the member must restart to apply the cluster's settings")]
pub(crate) struct Restart;

/// Returns the reason that the member `id` must not restart now.
pub(super) async fn obstacle(member: &Member, stores: &Stores, id: MemberId) -> Option<String> {
    let view = member.membership_view();
    if view.state().rollout().is_some_and(|rollout| rollout.end.is_none()) {
        return Some("an upgrade is in progress".to_owned());
    }
    if view.state().in_flight().is_some() {
        return Some("a role change is in progress".to_owned());
    }
    let peers = member.watch_peer_states().borrow().clone();
    let health = member.health();
    let is_healthy = |voter: &MemberId| {
        let state = peers.get(voter);
        // A voter that does not serve yet may restart without a turn.
        let is_settled =
            state.is_some_and(|state| state.heartbeat.api_ready) || view.chain().class(voter) == Some(Class::Witness);
        state.is_some_and(|state| state.liveness.is_alive() && state.heartbeat.replica && !state.heartbeat.rebuilding)
            && health.can_serve(voter)
            && is_settled
    };
    let voters = &view.config().voters;
    // Gossip takes seconds to notice that a voter has stopped.
    let others = voters.iter().filter(|voter| voters.contains(&id) && **voter != id);
    let probes = Vec::from_iter(others.map(|voter| (*voter, is_healthy(voter))));
    let probes = join_all(
        probes
            .into_iter()
            .map(|(voter, is_healthy)| async move { (!is_healthy || !answers(member, voter).await).then_some(voter) }),
    );
    let missing = Vec::from_iter(probes.await.into_iter().flatten());
    if !can_spare_voter(voters.len(), missing.len()) {
        let names = Vec::from_iter(missing.iter().map(|voter| member_name(member, voter)));
        return Some(format!("the quorum needs it while {} is not healthy", names.join(", ")));
    }
    engenho_admin_service::restart_obstacle(member, stores, &member_name(member, &id))
}

async fn answers(member: &Member, id: MemberId) -> bool {
    id == member.id() || member.request(id, &GetReport(None), PROBE_DEADLINE).await.is_ok()
}

/// With one or two voters, every restart interrupts the quorum, so waiting would not help.
fn can_spare_voter(voters: usize, unhealthy: usize) -> bool {
    unhealthy == 0 || (voters - unhealthy - 1) * 2 > voters
}

/// Replaces this process with the same binary and command line. `ticket` replaces one from standard input.
pub(crate) fn exec(ticket: Option<String>) -> std::io::Error {
    let inode = |path: &Path| path.metadata().map(|metadata| (metadata.dev(), metadata.ino())).ok();
    // The file's name becomes that of the process, but a package manager may have replaced the file.
    let installed = std::env::current_exe().ok();
    let program = installed.filter(|path| inode(path) == inode(Path::new(RUNNING)));
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program.unwrap_or_else(|| PathBuf::from(RUNNING)));
    command.arg0(arguments.next().unwrap_or_default());
    command.args(arguments.filter(|argument| ticket.is_none() || argument != "-"));
    command.envs(ticket.map(|ticket| ("ENGENHO_TICKET", ticket))).exec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_restarts_unless_that_loses_a_quorum_that_waiting_would_keep() {
        for (voters, unhealthy) in [(1, 0), (2, 0), (3, 0), (5, 1)] {
            assert!(can_spare_voter(voters, unhealthy));
        }
        for (voters, unhealthy) in [(2, 1), (3, 1), (5, 2)] {
            assert!(!can_spare_voter(voters, unhealthy));
        }
    }
}
