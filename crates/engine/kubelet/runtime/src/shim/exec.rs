//! Start of an exec process: joins a running container's cgroup and namespaces, and forks.
//!
//! libcontainer's exec costs twice as much, which every exec probe would pay. It needs one more process, parses the mount
//! table for each cgroup controller, and leaves a socket behind.

use std::fs;
use std::io::{self, Write as _};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use foundation::input;
use libcontainer::syscall::syscall::create_syscall;
use libcontainer::{apparmor, capabilities};
use nix::sched::{CloneFlags, setns};
use nix::unistd::{Gid, Uid};
use oci_spec::runtime::Process;
use rustix::process::{DumpableBehavior, Pid, PidfdFlags, pidfd_open, set_dumpable_behavior};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::launcher::{Launcher, failed};
use super::worker::{Streams, with_causes};
use crate::cgroup::Hierarchies;
use crate::os;
use crate::protocol::{Failure, Start};

/// The running container that an exec process enters.
pub(super) struct Target {
    container: String,
    bundle: PathBuf,
    pid: i32,
    /// pidfd of the init process. Unlike the PID, it cannot come to name another process.
    pub(super) init: OwnedFd,
}

/// The parts of `config.json` that say where a container runs.
#[derive(Deserialize)]
struct Config {
    linux: Linux,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Linux {
    cgroups_path: String,
    namespaces: Vec<Namespace>,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Namespace {
    Cgroup,
    Ipc,
    Mount,
    Network,
    Pid,
    User,
    Uts,
}

impl Namespace {
    fn flag(&self) -> CloneFlags {
        match self {
            Self::Cgroup => CloneFlags::CLONE_NEWCGROUP,
            Self::Ipc => CloneFlags::CLONE_NEWIPC,
            Self::Mount => CloneFlags::CLONE_NEWNS,
            Self::Network => CloneFlags::CLONE_NEWNET,
            Self::Pid => CloneFlags::CLONE_NEWPID,
            Self::Uts => CloneFlags::CLONE_NEWUTS,
            // The launcher enters it.
            Self::User => CloneFlags::empty(),
        }
    }
}

impl Target {
    /// Opens the container whose init process is `pid`, a child that has not been reaped.
    pub(super) fn open(start: &Start, pid: i32) -> io::Result<Target> {
        let process = Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Target {
            container: start.container.clone(),
            bundle: start.bundle.clone(),
            pid,
            init: pidfd_open(process, PidfdFlags::empty())?,
        })
    }

    /// Starts the process that `dir` describes, and returns its PID. The caller stays in the container's cgroup and
    /// namespaces, and can use only its descriptors afterwards.
    pub(super) fn spawn(&self, dir: &Path, launcher: Launcher, streams: Streams) -> Result<i32, Failure> {
        let process: Process = read(&dir.join("process.json"))?;
        let Config { linux } = read(&self.bundle.join("config.json"))?;
        if let Some(score) = process.oom_score_adj() {
            fs::write("/proc/self/oom_score_adj", score.to_string()).map_err(failed("failed to set oom_score_adj"))?;
        }
        // The container can see the child, which has the host's privileges and descriptors until `execve`.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)
            .map_err(io::Error::from)
            .map_err(failed("failed to make the process non-dumpable"))?;
        self.join_cgroup(&linux.cgroups_path)
            .map_err(failed("failed to join the container's cgroup"))?;
        setns(&self.init, linux.namespaces.iter().map(Namespace::flag).collect())
            .map_err(io::Error::from)
            .map_err(failed("failed to join the container's namespaces"))?;
        match os::fork().map_err(failed("failed to fork in the container"))? {
            os::Forked::Parent { child } => Ok(child),
            os::Forked::Child => match prepare(&process, streams) {
                Ok(()) => launcher.run(Some(&process)),
                Err(failure) => launcher.abort(&failure),
            },
        }
    }

    /// Moves this single-threaded process to the container's cgroup.
    fn join_cgroup(&self, group: &str) -> io::Result<()> {
        let hierarchies = Hierarchies::detect()?;
        // Unlike `cgroup.procs`, `tasks` takes no host-wide lock, which can wait for milliseconds.
        let file = match hierarchies.unified() {
            true => Path::new(&self.moved_to().unwrap_or_default()).join("cgroup.procs"),
            false => PathBuf::from("tasks"),
        };
        let mut has_joined = false;
        for dir in hierarchies.dirs(group) {
            match fs::File::options().write(true).open(dir.join(&file)) {
                // A container has no cgroup in some v1 hierarchies, such as systemd's.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?.write_all(b"0")?,
            }
            has_joined = true;
        }
        has_joined.then_some(()).ok_or(io::ErrorKind::NotFound.into())
    }

    /// Returns the child cgroup that the init process has moved to, as init systems do. In cgroup v2 the container's own
    /// cgroup then accepts no more processes.
    fn moved_to(&self) -> Option<String> {
        let groups = fs::read_to_string(format!("/proc/{}/cgroup", self.pid)).ok()?;
        child_cgroup(&groups, &self.container).map(str::to_owned)
    }
}

/// Finds the cgroup v2 path below a container's own in `/proc/PID/cgroup`. That file also lists each v1 hierarchy, such as
/// the `net_cls` that some VPN clients mount on a v2 host.
fn child_cgroup<'a>(groups: &'a str, container: &str) -> Option<&'a str> {
    let unified = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some(unified.split_once(&format!("{container}/"))?.1)
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    let parsed = input::read(path, input::FILE_BYTES_MAX).and_then(|json| Ok(serde_json::from_slice(&json)?));
    parsed.map_err(failed(&format!("failed to read {}", path.display())))
}

/// Gives the child the state in which libcontainer hands a container's init process to the launcher.
fn prepare(process: &Process, streams: Streams) -> Result<(), Failure> {
    fn step<T>(what: &str, result: Result<T, impl std::error::Error>) -> Result<(), Failure> {
        let failure = |error| Failure::other(format!("failed to {what}: {}", with_causes(&error)));
        result.map(drop).map_err(failure)
    }
    let system = create_syscall();
    step("start a session", rustix::process::setsid())?;
    for (number, stream) in (0..).zip([streams.input, streams.output, streams.errors]) {
        if let Some(stream) = stream {
            step("set up stdio", nix::unistd::dup2(stream.as_raw_fd(), number))?;
        }
    }
    step("mark descriptors close-on-exec", system.close_range(0))?;
    for limit in process.rlimits().iter().flatten() {
        step("set a resource limit", system.set_rlimit(limit))?;
    }
    if process.no_new_privileges() == Some(true) {
        step("set no_new_privs", rustix::thread::set_no_new_privs(true))?;
    }
    if let Some(profile) = process.apparmor_profile() {
        step("apply the AppArmor profile", apparmor::apply_profile(profile))?;
    }
    let user = process.user();
    if let Some(mask) = user.umask() {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(mask));
    }
    let groups = Vec::from_iter(user.additional_gids().iter().flatten().copied().map(Gid::from_raw));
    if !groups.is_empty() {
        step("set supplementary groups", system.set_groups(&groups))?;
    }
    step(
        "switch user",
        system.set_id(Uid::from_raw(user.uid()), Gid::from_raw(user.gid())),
    )?;
    match process.capabilities() {
        Some(kept) => step("set capabilities", capabilities::drop_privileges(kept, &*system)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::child_cgroup;

    #[test]
    fn child_cgroup_is_found_beside_v1_hierarchies() {
        for (groups, expected) in [
            ("0::/pod/abc/init.scope\n", Some("init.scope")),
            ("2:net_cls:/\n1:name=systemd:/abc/x\n0::/pod/abc/a/b\n", Some("a/b")),
            ("1:net_cls:/\n0::/pod/abc\n", None),
            ("1:pids:/pod/abc/init.scope\n0::/system.slice/engenho.service\n", None),
        ] {
            assert_eq!(child_cgroup(groups, "abc"), expected, "{groups}");
        }
    }
}
