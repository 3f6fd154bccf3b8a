//! Liveness probe that kills a hung helper process.
//!
//! The probe is a message without content, which the helpers of every release consume. One probe stays outstanding
//! until then, so an answer counts however late it is.

use std::io::{self, ErrorKind, PipeWriter, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::time::Duration;

use tokio::time::Instant;

use super::{ControlSocket, Helper, Process, is_absent, is_unanswered, os};

/// Silence allowed to a process that a signal has stopped.
const STOPPED_MAX: Duration = Duration::from_secs(2);
/// Silence allowed to a process whose threads all sleep.
const ASLEEP_MAX: Duration = Duration::from_secs(10);
/// Silence allowed to a process that runs, or waits for a CPU or a disk.
const BUSY_MAX: Duration = Duration::from_secs(120);
/// Time allowed for a killed process to exit.
const EXIT_MAX: Duration = Duration::from_secs(30);
/// The most that counts of the time between two polls. In a longer gap, the member itself was not running.
const STEP_MAX: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The outcome of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The helper has consumed the probe and all earlier messages, or is not running.
    NotHung,
    /// The helper was hung. It has exited, and its files are closed.
    Killed,
}

/// Probes one helper, and kills it if it is hung. The caller starts the next one.
#[derive(Debug)]
pub struct Watchdog {
    helper: Helper,
    socket: ControlSocket,
    pipe: Option<PipeWriter>,
    round: Round,
}

/// The state between two verdicts.
#[derive(Debug, Default)]
struct Round {
    /// `None` while the helper's backlog or queue has no room for it.
    probe: Option<Probe>,
    process: Option<Process>,
    polled_at: Option<Instant>,
    silence: Silence,
    since_kill: Option<Duration>,
}

#[derive(Debug)]
enum Probe {
    Connection(UnixStream),
    Datagram(UnixDatagram),
    Pipe(PipeWriter),
}

impl Probe {
    fn is_consumed(&mut self) -> io::Result<bool> {
        Ok(match self {
            Self::Connection(stream) => !stream.read(&mut [0]).is_err_and(|error| is_unanswered(&error)),
            Self::Datagram(sender) => !os::has_unread(sender)?,
            Self::Pipe(pipe) => rustix::io::ioctl_fionread(&*pipe)? == 0,
        })
    }
}

/// The time for which a helper was seen not to answer.
#[derive(Debug, Default)]
pub(super) struct Silence {
    total: Duration,
    asleep: Duration,
    stopped: Duration,
}

impl Silence {
    /// Adds `step`, after which the threads were in `states`. Returns whether the helper is hung.
    pub(super) fn add(&mut self, step: Duration, states: &str) -> bool {
        let extend = |time: Duration, lasts: bool| if lasts { time + step } else { Duration::ZERO };
        self.total += step;
        self.asleep = extend(self.asleep, !states.contains(['R', 'D']));
        self.stopped = extend(self.stopped, states.contains('T'));
        self.stopped >= STOPPED_MAX || self.asleep >= ASLEEP_MAX || self.total >= BUSY_MAX
    }
}

impl Watchdog {
    /// Creates a watchdog that probes through `socket`, with an empty connection or datagram.
    pub fn new(helper: Helper, socket: &ControlSocket) -> Self {
        Self {
            helper,
            socket: socket.clone(),
            pipe: None,
            round: Round::default(),
        }
    }

    /// Probes through `pipe` instead, whose content the helper must discard.
    pub fn through_pipe(mut self, pipe: PipeWriter) -> Self {
        self.pipe = Some(pipe);
        self
    }

    /// Sends a probe or checks the outstanding one, without waiting. Call it at least twice a second until there is a
    /// verdict. Fails if a hung helper cannot be identified or killed.
    pub fn poll(&mut self) -> io::Result<Option<Verdict>> {
        let verdict = self.advance()?;
        if verdict.is_some() {
            self.round = Round::default();
        }
        Ok(verdict)
    }

    /// Polls until there is a verdict.
    pub async fn kill_if_hung(&mut self) -> io::Result<Verdict> {
        loop {
            match self.poll()? {
                Some(verdict) => return Ok(verdict),
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// The blocking form of [`Watchdog::kill_if_hung`].
    pub fn blocking_kill_if_hung(&mut self) -> io::Result<Verdict> {
        loop {
            match self.poll()? {
                Some(verdict) => return Ok(verdict),
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// [`ControlSocket::stop`] that waits for a slow helper, and kills a hung one.
    pub async fn stop(&mut self, request: &[u8], timeout: Duration) -> io::Result<()> {
        if self.socket.stop(request, timeout).await.is_ok() {
            return Ok(());
        }
        self.kill_if_hung().await?;
        self.socket.stop(request, timeout).await
    }

    fn advance(&mut self) -> io::Result<Option<Verdict>> {
        let (now, helper) = (Instant::now(), self.helper.subcommand);
        let before = self.round.polled_at.replace(now);
        let step = (now - before.unwrap_or(now)).min(STEP_MAX);
        if let (Some(process), Some(waited)) = (&self.round.process, &mut self.round.since_kill) {
            *waited += step;
            return match process.thread_states().is_empty() {
                true => Ok(Some(Verdict::Killed)),
                false if *waited < EXIT_MAX => Ok(None),
                false => Err(self.hung("does not exit after SIGKILL; check the kernel's log")),
            };
        }
        if self.is_answered()? {
            return Ok(Some(Verdict::NotHung));
        }
        if before.is_none() {
            return Ok(None);
        }
        let round = &mut self.round;
        if round.process.is_none() {
            round.process = Process::find(self.helper, &self.socket);
        }
        let states = round.process.as_ref().map(Process::thread_states).unwrap_or_default();
        if !round.silence.add(step, &states) {
            return Ok(None);
        }
        let Some(process) = &round.process else {
            return Err(self.hung("its pid is unknown; run `ps` to find it, and kill it"));
        };
        process.kill()?;
        tracing::warn!(helper, pid = process.pid, %states, "killed helper process that does not answer");
        round.since_kill = Some(Duration::ZERO);
        Ok(None)
    }

    fn is_answered(&mut self) -> io::Result<bool> {
        if let Some(probe) = &mut self.round.probe {
            return probe.is_consumed();
        }
        match self.send_probe() {
            Ok(probe) => self.round.probe = Some(probe),
            Err(error) if is_absent(&error) || error.kind() == ErrorKind::BrokenPipe => return Ok(true),
            Err(error) if is_unanswered(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(false)
    }

    fn send_probe(&self) -> io::Result<Probe> {
        if let Some(mut pipe) = self.pipe.as_ref() {
            pipe.write_all(b"\n")?;
            return pipe.try_clone().map(Probe::Pipe);
        }
        match self.socket.connect_nonblocking() {
            Ok(stream) => stream.shutdown(Shutdown::Write).map(|()| Probe::Connection(stream)),
            Err(error) if error.raw_os_error() == Some(libc::EPROTOTYPE) => {
                self.socket.send_datagram(&[]).map(Probe::Datagram)
            }
            Err(error) => Err(error),
        }
    }

    fn hung(&self, problem: &str) -> io::Error {
        let helper = self.helper.subcommand;
        io::Error::new(
            ErrorKind::TimedOut,
            format!("the `engenho {helper}` process does not answer, and {problem}"),
        )
    }
}
