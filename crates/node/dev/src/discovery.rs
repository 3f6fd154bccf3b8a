//! Discovery of a running development cluster by other commands.
//!
//! `engenho dev` listens on an abstract Unix socket, which ends with the process and is visible exactly where the
//! members' loopback ports are. Anyone can bind such a name, so a command trusts only its own user and root, as the
//! kernel reports them.

use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_admin::api::GetStatus;
use engenho_admin::{Client, is_answered};
use engenho_cli::effective::{EffectiveConfig, Origin};
use engenho_cli::global::{CONFIG_FILE, Common, SYSTEM_DATA_DIR, Scope};
use engenho_cli::kubeconfig::default_context;
use engenho_cli::output::{CommandError, clean, note};
use engenho_cli::process::block_on;
use engenho_host::identity::has_been_member;
use foundation::{input, task};
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};
use tokio_util::task::AbortOnDropHandle;

use super::access::{program, shell_word};
use super::cluster::STATUS_DEADLINE;

const CLUSTERS_MAX: usize = 32;
const READ_DEADLINE: Duration = Duration::from_secs(5);
const ANNOUNCEMENT_BYTES_MAX: u64 = 64 * input::KIB;

/// The member that commands should use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Announcement {
    pub data_dir: PathBuf,
    /// Under sudo, the invoking user's copy.
    pub kubeconfig: PathBuf,
}

/// Answers other commands until it is dropped.
pub(super) struct Announcer {
    current: Arc<Mutex<Announcement>>,
    _task: AbortOnDropHandle<()>,
}

fn socket_names() -> impl Iterator<Item = String> {
    (0..CLUSTERS_MAX).map(|number| format!("engenho-dev-cluster-{number}"))
}

impl Announcer {
    /// Listens on the first free name. Returns `None` if there is none.
    pub(crate) fn start(first: Announcement) -> Option<Self> {
        socket_names().find_map(|name| Self::listen(&name, first.clone()).ok())
    }

    fn listen(name: &str, first: Announcement) -> io::Result<Self> {
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::UnixListener::from_std(listener)?;
        let current = Arc::new(Mutex::new(first));
        let shared = Arc::clone(&current);
        let serve = async move {
            loop {
                let Ok(mut stream) = listener.accept().await.and_then(|(stream, _)| stream.into_std()) else {
                    // Out of file descriptors.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                };
                // It fits into the socket's buffer, and the client may be gone.
                let _ = stream.write_all(&serde_json::to_vec(&*shared.lock()).unwrap_or_default());
            }
        };
        Ok(Self {
            current,
            _task: AbortOnDropHandle::new(task::isolated("dev announcer", serve).spawn()),
        })
    }

    /// Directs later commands to another member.
    pub(crate) fn set(&self, announcement: Announcement) {
        *self.current.lock() = announcement;
    }
}

/// Connects to a socket, if the user `owner` listens on it.
fn connect(name: &str, owner: u32) -> Option<UnixStream> {
    // A blocking call would wait for any listener whose backlog is full.
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None).ok()?;
    rustix::net::connect(&socket, &SocketAddrUnix::new_abstract_name(name.as_bytes()).ok()?).ok()?;
    let peer = nix::sys::socket::getsockopt(&socket, nix::sys::socket::sockopt::PeerCredentials).ok()?;
    (peer.uid() == owner).then(|| socket.into())
}

fn read(mut stream: UnixStream) -> io::Result<Announcement> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(READ_DEADLINE))?;
    Ok(serde_json::from_slice(&input::read_from(
        &mut stream,
        ANNOUNCEMENT_BYTES_MAX,
    )?)?)
}

fn clusters_of(owner: u32) -> Vec<UnixStream> {
    socket_names().filter_map(|name| connect(&name, owner)).collect()
}

/// Returns whether a member uses this directory or has used it. One that cannot be examined counts as used.
pub(super) fn holds_member(dir: &Path) -> bool {
    has_been_member(dir) || dir.join("member.key").try_exists().unwrap_or(true)
}

/// Returns the first member that has a quorum, or else the first that listens, as a hung one does too.
pub(super) fn choose_member(members: &[PathBuf]) -> Result<Option<PathBuf>, CommandError> {
    let mut chosen = None;
    if members.len() > 1 {
        block_on(async {
            for member in members {
                let client = Client::new(member);
                let status = tokio::time::timeout(STATUS_DEADLINE, client.call(&GetStatus)).await;
                if matches!(status, Ok(Ok(status)) if status.cluster.quorum) {
                    chosen = Some(member.clone());
                    break;
                }
            }
            Ok(())
        })?;
    }
    Ok(chosen.or_else(|| members.iter().find(|member| is_answered(member)).cloned()))
}

fn host_has_member(default_dir: &Path) -> bool {
    Path::new(CONFIG_FILE).try_exists().unwrap_or(true)
        || holds_member(default_dir)
        || holds_member(Path::new(SYSTEM_DATA_DIR))
}

/// Returns whether this user's commands now find exactly one development cluster.
pub(super) fn is_unambiguous(default_dir: &Path) -> bool {
    !host_has_member(default_dir) && clusters_of(rustix::process::geteuid().as_raw()).len() == 1
}

/// A command that may be pointed at a development cluster.
pub struct Invoked<'a> {
    pub common: &'a mut Common,
    pub flags: &'a mut EffectiveConfig,
    pub scope: Scope,
    /// The command may act on a development cluster.
    pub may_redirect: bool,
    /// It runs or installs a member.
    pub starts_member: bool,
    /// It reads a file instead of asking a member.
    pub reads_bundle: bool,
    /// It uses kubectl's kubeconfig if this host has no member.
    pub uses_default_kubeconfig: bool,
}

/// Points a command at a development cluster: the one in its `--data-dir`, or the running one if it names no target
/// and this host has no member.
pub fn redirect(mut command: Invoked<'_>) -> Result<(), CommandError> {
    if super::named::redirect(&mut command)? {
        return Ok(());
    }
    let common = command.common;
    if !command.may_redirect || common.kubeconfig.is_some() || common.context.is_some() || command.reads_bundle {
        return Ok(());
    }
    let uid = rustix::process::geteuid().as_raw();
    let is_own = |path: &Path| path.symlink_metadata().is_ok_and(|found| found.uid() == uid);
    if command.flags.origin("data-dir") != Origin::Default {
        let mut members = super::cluster_dir::members(&common.data_dir);
        members.retain(|dir| is_own(dir));
        if !holds_member(&common.data_dir)
            && let Some(member) = choose_member(&members)?
        {
            common.data_dir = member;
        }
        return Ok(());
    }
    let has_kubeconfig =
        command.uses_default_kubeconfig && default_context(None).is_ok_and(|context| context.path.exists());
    if has_kubeconfig || command.flags.file.is_some() || host_has_member(&common.data_dir) {
        return Ok(());
    }
    let own = clusters_of(uid);
    let Some(found) = only(if own.is_empty() { clusters_of(0) } else { own })? else {
        return Ok(());
    };
    let member = clean(&found.data_dir.to_string_lossy());
    if is_own(&found.data_dir) {
        common.data_dir = found.data_dir;
    } else if is_own(&found.kubeconfig) && command.scope == Scope::Cluster {
        common.kubeconfig = Some(found.kubeconfig);
    } else if uid == 0 {
        // The cluster runs in another mount namespace.
        return Ok(());
    } else {
        let arguments = Vec::from_iter(std::env::args_os().skip(1).map(|word| shell_word(Path::new(&word))));
        return Err(CommandError::failed(
            format!("the development cluster's member in {member} belongs to root"),
            format!("run the command with sudo: sudo {} {}", program(), arguments.join(" ")),
        ));
    }
    note(&format!("using the development cluster's member in {member}"));
    Ok(())
}

/// Returns the announcement of the only cluster. Fails if there are several.
fn only(clusters: Vec<UnixStream>) -> Result<Option<Announcement>, CommandError> {
    let all: io::Result<Vec<_>> = clusters.into_iter().map(read).collect();
    let mut all = all.map_err(|error| {
        CommandError::failed(
            format!("`engenho dev` is running, but does not answer: {error}"),
            "resume it if it is suspended, or pass --data-dir",
        )
    })?;
    if all.len() > 1 {
        let choices = Vec::from_iter(
            all.iter()
                .map(|one| format!("--data-dir {}", shell_word(&one.data_dir))),
        );
        return Err(CommandError::failed(
            "several development clusters are running",
            format!("pass --dev NAME, or {}", choices.join(" or ")),
        ));
    }
    Ok(all.pop())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_one_cluster_of_the_expected_user_is_chosen() {
        let dir = tempfile::tempdir().unwrap();
        let uid = rustix::process::geteuid().as_raw();
        let name = dir.path().file_name().unwrap().to_str().unwrap();
        let member = |dir: &str| Announcement {
            data_dir: dir.into(),
            kubeconfig: "/k".into(),
        };
        assert!(connect(name, uid).is_none());
        let announcer = Announcer::listen(name, member("/c/n1")).unwrap();
        assert!(connect(name, uid + 1).is_none());
        announcer.set(member("/c/n2"));
        let open = || connect(name, uid).unwrap();
        assert_eq!(only(vec![open()]).unwrap(), Some(member("/c/n2")));
        assert!(
            only(vec![open(), open()])
                .unwrap_err()
                .hint
                .contains("--data-dir /c/n2")
        );
    }

    #[test]
    fn stopped_member_counts_as_the_hosts_member() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("member.key"), "").unwrap();
        assert!(host_has_member(dir.path()));
    }
}
