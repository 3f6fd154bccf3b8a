//! The process that ends every freeze of a backup, even if the member is killed or hangs.
//!
//! It pauses pods, or watches for file systems that a hook has frozen. It uses no disk. On its socket it sends a line
//! when it has begun, waits for one byte, and sends a [`Report`].

pub(crate) mod freezer;
mod os;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use engenho_restic::Pause;
use foundation::helper::{self, Helper};
use rustix::fs::{Mode, OFlags};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::protocol;

/// The hidden subcommand.
pub const COMMAND: &str = "volume-backup-guard";

const HELPER: Helper = Helper {
    subcommand: COMMAND,
    // `pkill engenho` must not reach it.
    process_name: c"backup-guard",
    reaper_name: "backup guard reaper",
};

/// The part of a pause's limit that is left for waking up and thawing.
const THAW_MARGIN: Duration = Duration::from_millis(100);
const THAW_POLL: Duration = Duration::from_millis(500);
/// Time for the process to start, or to answer.
const REPLY_DEADLINE: Duration = Duration::from_secs(30);
const NICENESS: i32 = -10;

#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    /// Freezes cgroups until the member's byte, the end of its socket, or the limit.
    Pause { cgroups: Vec<PathBuf>, limit: Duration },
    /// Keeps the file systems of directories thawed until the member's byte, or the limit.
    Thaw { directories: Vec<PathBuf>, limit: Duration },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Report {
    /// With the time from the first freeze to the last thaw.
    Paused(Pause, Duration),
    /// Whether any file system was frozen.
    Thawed(bool),
}

/// The member's end of a guard.
pub(crate) struct Guard(BufReader<tokio::net::UnixStream>);

impl Guard {
    /// Starts a guard. Returns once it is at work, with the time that it has left.
    pub(crate) async fn start(order: &Order) -> Result<(Self, Duration)> {
        let mut command = HELPER.command();
        command.arg(serde_json::to_string(order)?);
        let (own, theirs) = UnixStream::pair()?;
        let spawned = tokio::task::spawn_blocking(move || HELPER.spawn(command, theirs)).await?;
        spawned.context("failed to start the backup's guard process")?;
        own.set_nonblocking(true)?;
        let mut guard = Self(BufReader::new(tokio::net::UnixStream::from_std(own)?));
        let (Order::Pause { limit, .. } | Order::Thaw { limit, .. }) = order;
        let left: Result<Duration, String> = guard.receive(*limit + REPLY_DEADLINE).await?;
        Ok((guard, left.map_err(anyhow::Error::msg)?))
    }

    /// Ends the guard's work, unless its limit has.
    pub(crate) async fn finish(mut self) -> Result<Report> {
        // A guard that has ended has left its report.
        let _ = self.0.write_all(b"\n").await;
        self.receive(REPLY_DEADLINE).await
    }

    async fn receive<T: DeserializeOwned>(&mut self, deadline: Duration) -> Result<T> {
        let mut line = String::new();
        let _ = timeout(deadline, self.0.read_line(&mut line)).await;
        let message = serde_json::from_str(&line).ok();
        message.context("the backup's guard process was killed or hangs: try again")
    }
}

/// Carries out the order in `arguments`, which follow the subcommand.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let run = || {
        let order = arguments.first().map(|order| order.as_encoded_bytes());
        let order: Order = serde_json::from_slice(order.unwrap_or_default())?;
        // A busy machine must not delay the thaw.
        let _ = rustix::process::setpriority_process(None, NICENESS);
        serve(&order, &UnixStream::from(helper::stdin()?))
    };
    HELPER.main(run, |error| error.to_string())
}

fn serve(order: &Order, member: &UnixStream) -> io::Result<()> {
    let started = Instant::now();
    let report = match order {
        Order::Pause { cgroups, limit } => {
            let held = hold(cgroups, started + limit.saturating_sub(THAW_MARGIN), member);
            freezer::thaw(cgroups)?;
            Report::Paused(held, started.elapsed())
        }
        Order::Thaw { directories, limit } => Report::Thawed(keep_thawed(directories, started + *limit, member)),
    };
    send(member, &report);
    Ok(())
}

/// A member that is gone needs no message.
fn send(mut member: &UnixStream, message: &impl Serialize) {
    let _ = member.write_all(&protocol::encode(message).unwrap_or_default());
}

fn send_time_left(member: &UnixStream, end: Instant) {
    send(member, &Ok::<_, String>(end.saturating_duration_since(Instant::now())));
}

#[derive(PartialEq, Eq)]
enum Wake {
    Finished,
    MemberGone,
    TimeUp,
}

fn wait(mut member: &UnixStream, end: Instant) -> Wake {
    loop {
        // A read timeout is less exact the longer it is.
        let left = end.saturating_duration_since(Instant::now()).min(THAW_MARGIN);
        if left.is_zero() {
            return Wake::TimeUp;
        }
        match member.set_read_timeout(Some(left)).and_then(|()| member.read(&mut [0])) {
            Ok(1) => return Wake::Finished,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Ok(_) | Err(_) => return Wake::MemberGone,
        }
    }
}

/// Freezes the cgroups, and waits. The caller thaws them.
fn hold(cgroups: &[PathBuf], end: Instant, member: &UnixStream) -> Pause {
    if let Err(error) = freezer::freeze(cgroups, end) {
        send(member, &Err::<Duration, _>(error.to_string()));
        return Pause::Expired;
    }
    send_time_left(member, end);
    match wait(member, end) {
        Wake::Finished if cgroups.iter().all(|cgroup| freezer::is_held(cgroup)) => Pause::Held,
        Wake::Finished => Pause::Joined,
        Wake::MemberGone | Wake::TimeUp => Pause::Expired,
    }
}

/// Returns whether a file system was frozen.
fn keep_thawed(directories: &[PathBuf], end: Instant, member: &UnixStream) -> bool {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let open = |path: &PathBuf| rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from);
    let directories = Vec::from_iter(directories.iter().filter_map(open));
    send_time_left(member, end);
    let mut was_frozen = false;
    loop {
        let wake = wait(member, end.min(Instant::now() + THAW_POLL));
        if wake == Wake::MemberGone {
            // The hook outlives the member.
            std::thread::sleep(THAW_POLL);
        }
        for directory in &directories {
            was_frozen |= os::thaw(directory).is_ok();
        }
        if wake == Wake::Finished || Instant::now() >= end {
            return was_frozen;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::BufRead;

    use super::*;

    /// Starts a pause of a cgroup v1 made of plain files, ends it with `end`, and returns the guard's report.
    fn pause(limit: Duration, end: impl FnOnce(&UnixStream, &std::path::Path)) -> Report {
        let cgroup = tempfile::tempdir().unwrap();
        let state = cgroup.path().join("freezer.state");
        fs::write(&state, "THAWED").unwrap();
        let order = Order::Pause {
            cgroups: vec![cgroup.path().to_owned(), cgroup.path().join("of-an-ended-pod")],
            limit,
        };
        let (member, socket) = UnixStream::pair().unwrap();
        let guard = std::thread::spawn(move || serve(&order, &socket));
        let mut lines = io::BufReader::new(&member).lines();
        assert!(lines.next().unwrap().unwrap().starts_with(r#"{"Ok""#));
        end(&member, &state);
        guard.join().unwrap().unwrap();
        assert_eq!(fs::read_to_string(&state).unwrap(), "THAWED");
        serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap()
    }

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn pause_holds_only_if_the_member_ends_it_while_the_pods_are_frozen() {
        let finished = pause(HOUR, |mut member, state| {
            assert_eq!(fs::read_to_string(state).unwrap(), "FROZEN");
            member.write_all(b"\n").unwrap();
        });
        assert!(matches!(finished, Report::Paused(Pause::Held, _)));
        let thawed = pause(HOUR, |mut member, state| {
            fs::write(state, "THAWED").unwrap();
            member.write_all(b"\n").unwrap();
        });
        assert!(matches!(thawed, Report::Paused(Pause::Joined, _)));
    }

    #[test]
    fn pods_are_thawed_if_the_member_dies_or_hangs() {
        let died = pause(HOUR, |member, _| member.shutdown(std::net::Shutdown::Write).unwrap());
        assert!(matches!(died, Report::Paused(Pause::Expired, _)));
        let hung = pause(2 * THAW_MARGIN, |_, _| ());
        assert!(matches!(hung, Report::Paused(Pause::Expired, _)));
    }
}
