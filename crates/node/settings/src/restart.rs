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
pub struct Restart;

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
    // A voter that does not serve yet may restart without a turn.
    let is_settled = |voter: &MemberId| {
        peers.get(voter).is_some_and(|state| state.heartbeat.api_ready)
            || view.chain().class(voter) == Some(Class::Witness)
    };
    let voters = &view.config().voters;
    // Gossip takes seconds to notice that a voter has stopped.
    let others = voters.iter().filter(|voter| voters.contains(&id) && **voter != id);
    let probes = Vec::from_iter(others.map(|voter| (*voter, is_settled(voter))));
    let probes = join_all(
        probes
            .into_iter()
            .map(|(voter, is_settled)| async move { (!is_settled || !answers(member, voter).await).then_some(voter) }),
    );
    let silent = Vec::from_iter(probes.await.into_iter().flatten());
    engenho_admin_service::restart_obstacle_without(member, stores, &member_name(member, &id), &silent)
}

async fn answers(member: &Member, id: MemberId) -> bool {
    id == member.id() || member.request(id, &GetReport(None), PROBE_DEADLINE).await.is_ok()
}

/// Replaces this process with the same binary and command line. `ticket` replaces one from standard input.
pub fn exec(ticket: Option<String>) -> std::io::Error {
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
