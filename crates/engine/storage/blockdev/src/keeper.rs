//! The keeper process, which holds the devices' descriptors and runs one server at a time.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, IntoRawFd as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foundation::Backoff;
use foundation::helper::Helper;
use foundation::task::FAIL_TASK_VARIABLE;
use rustix::io::retry_on_intr;
use rustix::process::{Resource, WaitOptions, getrlimit, setrlimit, wait};

use crate::handover::{self, Descriptors, Kept};
use crate::{job, os};

/// The pid of the server that keeps running while the keeper changes its binary.
const SERVER_VARIABLE: &str = "ENGENHO_KEPT_SERVER";
/// A server that runs for this long has started successfully.
const PROBATION: Duration = Duration::from_secs(5);
/// The failed starts in a row after which a keeper without devices gives up, so that the member logs the cause.
const FAILURES_MAX: u32 = 5;

/// The two hidden subcommands. They must differ, so that a watchdog never takes the keeper for the server.
#[derive(Clone, Copy, Debug)]
pub struct Processes {
    /// Calls [`Processes::keep`], and does nothing else. The member starts only this one.
    pub keeper: Helper,
    /// Calls [`Processes::serve`]. It gets the keeper's arguments, directory and standard streams.
    pub server: Helper,
}

struct Server {
    pid: u32,
    link: File,
}

struct Supervisor {
    processes: Processes,
    kept: Kept,
    /// The binary of a server on probation, if it is not the keeper's.
    trial: Option<File>,
    /// The binary that the server has named for its successor.
    next: Option<File>,
}

impl Processes {
    /// Runs the keeper, until a server exits successfully and leaves no device.
    pub fn keep(&self) -> io::Result<()> {
        job::run_if_asked();
        protect();
        let (kept, link) = handover::inherit()?;
        let pid = std::env::var(SERVER_VARIABLE).ok().and_then(|pid| pid.parse().ok());
        let supervisor = Supervisor {
            processes: *self,
            kept,
            trial: None,
            next: None,
        };
        supervisor.run(pid.zip(link).map(|(pid, link)| Server { pid, link }))
    }
}

impl Supervisor {
    fn run(mut self, mut running: Option<Server>) -> io::Result<()> {
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));
        loop {
            let started = Instant::now();
            let outcome = match running.take().map_or_else(|| self.start(), Ok) {
                Ok(server) => {
                    // After an error, the server takes the devices over.
                    self.listen(&server, started)?;
                    reap(server.pid)
                }
                Err(error) => Err(error),
            };
            if started.elapsed() >= PROBATION {
                backoff.reset();
            }
            if self.next.is_some() {
                self.trial = self.next.take();
                continue;
            }
            if self.kept.is_empty() && (outcome.is_ok() || backoff.failures() >= FAILURES_MAX) {
                return outcome;
            }
            if outcome.is_err() {
                self.trial = None;
            }
            std::thread::sleep(backoff.next_delay());
        }
    }

    fn start(&self) -> io::Result<Server> {
        let (link, theirs) = handover::link()?;
        let command = command(self.processes.server, self.trial.as_ref());
        let pid = handover::pass(command, &self.kept, Some(&theirs), Command::spawn)?.id();
        Ok(Server { pid, link })
    }

    /// Applies the server's messages until it exits.
    fn listen(&mut self, server: &Server, started: Instant) -> io::Result<()> {
        let mut is_on_trial = self.trial.is_some();
        loop {
            let timeout = (is_on_trial && self.next.is_none()).then(|| PROBATION.saturating_sub(started.elapsed()));
            if os::poll([(server.link.as_fd(), libc::POLLIN)], timeout) == [0] {
                if timeout == Some(Duration::ZERO) {
                    self.upgrade(server);
                    is_on_trial = false;
                }
                continue;
            }
            let Some((kind, label, files)) = handover::receive(&server.link)? else {
                return Ok(());
            };
            let mut files = files.into_iter();
            match (kind, files.next(), files.next()) {
                (handover::KEEP, Some(fuse), Some(memory)) => {
                    drop(self.kept.insert(label, Arc::new(Descriptors { fuse, memory })))
                }
                (handover::FORGET, ..) => drop(self.kept.remove(&label)),
                (handover::PROGRAM, program, _) => self.next = program,
                _ => {}
            }
        }
    }

    /// Executes the server's binary as the keeper. If that fails, this one goes on.
    fn upgrade(&self, server: &Server) {
        let mut command = command(self.processes.keeper, self.trial.as_ref());
        command.env(SERVER_VARIABLE, server.pid.to_string());
        let _ = handover::pass(command, &self.kept, Some(&server.link), |command| {
            Err::<(), _>(command.exec())
        });
    }
}

/// Waits until every thread of the server has ended, so that none of its writes can follow those of the next server.
/// Also reaps the children that this process had while it was a server.
fn reap(server: u32) -> io::Result<()> {
    loop {
        if let Some((pid, status)) = retry_on_intr(|| wait(WaitOptions::empty()))?
            && pid.as_raw_pid() as u32 == server
        {
            let status: std::process::ExitStatus = std::os::unix::process::ExitStatusExt::from_raw(status.as_raw());
            return match status.success() {
                true => Ok(()),
                false => Err(io::Error::other(format!(
                    "the server keeps failing, last with {status}"
                ))),
            };
        }
    }
}

/// Returns the command that runs `helper` with this process's arguments, from `program` or from the running binary.
pub(crate) fn command(helper: Helper, program: Option<&File>) -> Command {
    let mut command = match program {
        Some(program) => helper.command_of(Path::new(&format!("/proc/self/fd/{}", program.as_raw_fd()))),
        None => helper.command(),
    };
    command.args(std::env::args_os().skip(2)).env_clear();
    command.envs(std::env::var_os(FAIL_TASK_VARIABLE).map(|task| (FAIL_TASK_VARIABLE, task)));
    command
}

/// Prepares a process on which I/O depends, as far as its capabilities allow. Later threads inherit the settings.
pub(crate) fn protect() {
    // Otherwise an allocation here can wait for writeback to one of our own devices.
    let _ = rustix::process::configure_io_flusher_behavior(true);
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    let _ = setrlimit(Resource::Nofile, files);
    let _ = handover::pin_namespace().map(|namespace| namespace.into_raw_fd());
}
