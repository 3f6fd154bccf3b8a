//! Reaping of helper processes, so that none stays a zombie.

use std::process::{Child, Command};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, WaitId, WaitIdOptions, WaitOptions, waitid, waitpid};

use super::process::stat_field;
use super::{Helper, stderr};
use crate::task::Thread;

/// Interval at which inherited children are checked.
const INHERITED_POLL: Duration = Duration::from_secs(1);

/// Starts `command` with a thread that waits for it, and returns its pid. `errors` is its standard error.
pub(super) fn spawn(helper: Helper, mut command: Command, errors: fs::File) -> io::Result<u32> {
    let (sender, receiver) = mpsc::sync_channel::<Child>(1);
    // The thread starts first, so that no process is left without one.
    Thread::isolated(helper.reaper_name).spawn(move || {
        let Ok(mut child) = receiver.recv() else { return };
        let (helper, pid) = (helper.subcommand, child.id());
        match child.wait() {
            Ok(status) if status.success() => tracing::debug!(helper, pid, "helper process exited"),
            Ok(status) => {
                tracing::warn!(helper, pid, %status, stderr = ?stderr::read(&errors), "helper process failed")
            }
            Err(error) => tracing::warn!(helper, pid, %error, "failed to wait for helper process"),
        }
    })?;
    let child = command.spawn()?;
    let pid = child.id();
    sender.send(child).map_err(io::Error::other)?;
    Ok(pid)
}

/// Reaps the children that this process already has, whenever they exit. An upgrade calls `exec`, which keeps the
/// helpers as children but ends their reaper threads.
///
/// Call it before any child is started. It starts no thread if there are no children.
pub fn reap_inherited() -> io::Result<()> {
    let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    match waitid(WaitId::All, peek) {
        Err(rustix::io::Errno::CHILD) => Ok(()),
        _ => reap(children()?),
    }
}

/// Lists the children of this process. `/proc/PID/task/TID/children` needs a kernel option, so this reads every `stat`.
pub(super) fn children() -> io::Result<Vec<Pid>> {
    let own = std::process::id().to_string();
    let child = |entry: fs::DirEntry| {
        let pid: i32 = entry.file_name().to_str()?.parse().ok()?;
        let parent = stat_field(&entry.path().join("stat"), 1)?;
        if parent == own { Pid::from_raw(pid) } else { None }
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(child).collect())
}

/// Starts a thread that ends once it has reaped all of `children`.
pub(super) fn reap(mut children: Vec<Pid>) -> io::Result<()> {
    let reaping = move || {
        while !children.is_empty() {
            children.retain(|pid| matches!(waitpid(Some(*pid), WaitOptions::NOHANG), Ok(None)));
            std::thread::sleep(INHERITED_POLL);
        }
    };
    Thread::isolated("orphan-reaper").spawn(reaping).map(drop)
}
