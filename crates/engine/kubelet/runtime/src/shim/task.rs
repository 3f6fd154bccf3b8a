//! Per-container state in the shim: init process, stdio and log.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Instant;

use super::log::{Log, now};
use super::streams::{Flow, Input, Output};
use super::worker::Streams;
use crate::cgroup::stats;
use crate::os;
use crate::protocol::{Exit, Start};

/// Maximum number of buffers drained when a container exits; more than any pipe holds.
const LAST_BUFFERS_MAX: usize = 64;

/// A container that is running, or whose output is still being drained.
pub(super) struct Task {
    pub(super) start: Start,
    /// PID of the init process; `None` before start and after exit.
    pub(super) pid: Option<i32>,
    pub(super) started_at: i64,
    pub(super) ended: bool,
    /// Attached peers that have missed output, and have not been told yet.
    pub(super) cut: Vec<u32>,
    /// stdout and stderr. A terminal has only stdout.
    outputs: [Option<Output>; 2],
    input: Option<Input>,
    log: Log,
}

impl Task {
    /// Opens the log, and the stdio pipes unless the container has a terminal. Also returns the container's ends of the
    /// pipes.
    pub(super) fn new(start: Start) -> io::Result<(Task, Streams)> {
        let mut task = Task {
            log: Log::open(start.log.as_deref(), start.log_limits)?,
            pid: None,
            started_at: 0,
            ended: false,
            cut: Vec::new(),
            outputs: [None, None],
            input: None,
            start,
        };
        if task.start.terminal {
            return Ok((task, Streams::default()));
        }
        let (output, output_end) = io::pipe()?;
        let (errors, errors_end) = io::pipe()?;
        task.outputs = [
            Some(Output::new(output.into(), "stdout")?),
            Some(Output::new(errors.into(), "stderr")?),
        ];
        let input: OwnedFd = if task.start.stdin {
            let (input_end, input) = io::pipe()?;
            task.input = Some(Input::new(input.into(), task.start.stdin_once, false)?);
            input_end.into()
        } else {
            fs::File::open("/dev/null")?.into()
        };
        let streams = Streams {
            input: Some(input),
            output: Some(output_end.into()),
            errors: Some(errors_end.into()),
        };
        Ok((task, streams))
    }

    /// Records that the container has started.
    pub(super) fn runs(&mut self, pid: i32, started_at: i64, terminal: Option<OwnedFd>) -> io::Result<()> {
        self.pid = Some(pid);
        self.started_at = started_at;
        if let Some(terminal) = terminal {
            self.input = Some(Input::new(terminal.try_clone()?, self.start.stdin_once, true)?);
            self.outputs[0] = Some(Output::new(terminal, "stdout")?);
        }
        Ok(())
    }

    /// Attaches a client. `descriptors` are in the order stdin, stdout, stderr, for the wanted streams only.
    pub(super) fn attach(&mut self, peer: u32, wanted: [bool; 3], descriptors: Vec<OwnedFd>) -> io::Result<()> {
        let mut descriptors = descriptors.into_iter();
        for (stream, _) in wanted.iter().enumerate().filter(|(_, wanted)| **wanted) {
            let missing = || io::Error::new(io::ErrorKind::InvalidInput, "attach request lacks a file descriptor");
            let descriptor = descriptors.next().ok_or_else(missing)?;
            // If the container lacks the stream, the descriptor is closed and the client sees EOF.
            match stream {
                0 => self
                    .input
                    .as_mut()
                    .map_or(Ok(()), |input| input.attach(peer, descriptor))?,
                number => self.outputs[number - 1]
                    .as_mut()
                    .map_or(Ok(()), |output| output.attach(peer, descriptor))?,
            }
        }
        Ok(())
    }

    pub(super) fn detach(&mut self, peer: u32) {
        self.outputs.iter_mut().flatten().for_each(|output| output.detach(peer));
        if self.input.as_mut().is_some_and(|input| !input.detach(peer)) {
            self.input = None;
        }
    }

    /// Returns whether a peer is attached to any stream.
    pub(super) fn has_client(&self, peer: u32) -> bool {
        self.outputs.iter().flatten().any(|output| output.has_client(peer))
            || self.input.as_ref().is_some_and(|input| input.has_client(peer))
    }

    pub(super) fn resize(&self, width: u16, height: u16) {
        if let Some(input) = &self.input {
            input.resize(width, height);
        }
    }

    pub(super) fn reopen_log(&mut self) -> io::Result<()> {
        self.log.reopen()
    }

    pub(super) fn watch(&self, watched: &mut Vec<os::PollFd>) {
        self.outputs.iter().flatten().for_each(|output| output.watch(watched));
        self.input.iter().for_each(|input| input.watch(watched));
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.outputs.iter().flatten().filter_map(Output::deadline).min()
    }

    /// Handles the poll results for the entries that [`Task::watch`] added.
    pub(super) fn proceed(&mut self, watched: &mut impl Iterator<Item = os::PollFd>, buffer: &mut [u8]) {
        for place in &mut self.outputs {
            if let Some(output) = place
                && output.proceed(watched, buffer, &mut self.log, &mut self.cut) == Flow::Ended
            {
                output.finish(&mut self.log, &mut self.cut);
                *place = None;
            }
        }
        let Some(input) = &mut self.input else { return };
        let peer = input.peer();
        if !input.proceed(watched, buffer) {
            self.input = None;
        } else if let Some(peer) = peer.filter(|_| input.peer().is_none()) {
            // The client closed its stdin and the container's stays open. As with containerd, that ends the attach session.
            self.detach(peer);
        }
    }

    /// Returns whether all output has been drained.
    pub(super) fn silent(&self) -> bool {
        self.outputs.iter().all(Option::is_none)
    }

    /// Handles the init process's exit: drains the pipes and writes the exit file.
    pub(super) fn end(&mut self, code: i32, buffer: &mut [u8]) -> Exit {
        self.pid = None;
        self.ended = true;
        self.input = None;
        for place in &mut self.outputs {
            let Some(output) = place else {
                continue;
            };
            let mut flow = Flow::More;
            for _ in 0..LAST_BUFFERS_MAX {
                flow = output.copy(buffer, &mut self.log);
                if flow != Flow::More {
                    break;
                }
            }
            // Flush a partial line, because the kubelet may now read the log tail as the termination message.
            output.finish(&mut self.log, &mut self.cut);
            if flow == Flow::Ended {
                *place = None;
            }
        }
        let events = self.start.oom_events.as_deref();
        let exit = Exit {
            started_at: self.started_at,
            finished_at: now(),
            code,
            oom: events.is_some_and(|events| stats::oom_kills(events) > 0),
            ..Exit::default()
        };
        let _ = write_exit(&self.start.exit, &exit);
        exit
    }
}

/// Writes a container's exit file atomically.
fn write_exit(path: &Path, exit: &Exit) -> io::Result<()> {
    crate::records::replace(path, crate::protocol::line(exit))
}
