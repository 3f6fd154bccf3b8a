//! The member's client of the speaker.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use foundation::helper::{self, ControlSocket, Process, Starts, Verdict, Watchdog};

use crate::plan::DesiredState;
use crate::speaker::{HELPER, STOP};

const SOCKET: &str = "addresses.sock";
/// Answered probes that prove that the speaker has applied a change. The first may have been sent before it.
const ANSWERS_UNTIL_APPLIED: u8 = 2;

/// Sends the desired state to the speaker. Starts it when there is an address to hold, and replaces one that hangs or
/// runs another binary. Dropping it leaves the speaker running.
pub struct SpeakerClient {
    socket: ControlSocket,
    starts: Starts,
    observed: Mutex<Observed>,
}

/// The client's knowledge of one speaker process.
struct Observed {
    watchdog: Watchdog,
    /// True if it is known to run this binary.
    is_current: bool,
    /// True once it was told to stop. It reads no later message.
    is_stopping: bool,
    addresses: Option<Vec<IpAddr>>,
    /// Probes answered since `addresses` changed.
    answers: u8,
}

impl Observed {
    fn new(socket: &ControlSocket) -> Self {
        Self {
            watchdog: Watchdog::new(HELPER, socket),
            is_current: false,
            is_stopping: false,
            addresses: None,
            answers: 0,
        }
    }

    /// Polls the watchdog. Returns whether the speaker has applied the addresses of `desired`.
    fn poll(&mut self, desired: &DesiredState) -> io::Result<bool> {
        if self.addresses != desired.addresses {
            self.addresses.clone_from(&desired.addresses);
            self.answers = 0;
        }
        if self.watchdog.poll()? == Some(Verdict::NotHung) {
            self.answers = self.answers.saturating_add(1);
        }
        Ok(self.answers >= ANSWERS_UNTIL_APPLIED)
    }
}

/// Makes the speaker of `dir`, if there is one, give up its addresses, and blocks until it exits. A hung speaker is
/// killed, and its addresses expire.
pub fn stop(dir: &Path) -> io::Result<()> {
    let socket = ControlSocket::new(dir, SOCKET);
    let mut watchdog = Watchdog::new(HELPER, &socket);
    // This also makes room in a full queue.
    watchdog.blocking_kill_if_hung()?;
    if socket.send(STOP)? {
        watchdog.blocking_kill_if_hung()?;
    }
    socket.remove()
}

impl SpeakerClient {
    /// Creates a client whose socket is in `dir`.
    pub fn new(dir: PathBuf) -> Self {
        let socket = ControlSocket::new(&dir, SOCKET);
        Self {
            starts: Starts::new(HELPER),
            observed: Mutex::new(Observed::new(&socket)),
            socket,
        }
    }

    /// Sends the desired state without waiting. Returns whether it must be repeated, which is for as long as a speaker
    /// runs.
    pub fn apply(&self, desired: &DesiredState) -> io::Result<bool> {
        let mut observed = self.observed.lock().unwrap_or_else(PoisonError::into_inner);
        let (message, is_needed) = match desired.addresses.as_deref() {
            Some([]) => {
                self.starts.stopped();
                (STOP.to_vec(), false)
            }
            addresses => (serde_json::to_vec(desired)?, addresses.is_some()),
        };
        let sent = self.socket.send(&message);
        if matches!(sent, Ok(false)) {
            *observed = Observed::new(&self.socket);
            if !is_needed {
                return self.socket.remove().map(|()| false);
            }
        } else {
            // Poll also if the queue is full.
            let is_applied = observed.poll(desired)?;
            sent?;
            observed.is_stopping |= message == STOP;
            if !is_needed || observed.is_stopping {
                return Ok(true);
            }
            self.starts.answered();
            // A successor would not remove the addresses that only its predecessor knew.
            if observed.is_current || !is_applied {
                return Ok(true);
            }
            if !self.end_if_outdated()? {
                observed.is_current = true;
                return Ok(true);
            }
            *observed = Observed::new(&self.socket);
        }
        self.spawn()?;
        observed.is_current = true;
        // Repeat it also if the speaker has already exited.
        self.socket.send(&message).map(|_| true)
    }

    /// Ends the speaker unless it runs this binary. Returns whether it did.
    fn end_if_outdated(&self) -> io::Result<bool> {
        match Process::find(HELPER, &self.socket) {
            Some(process) if process.binary().is_ok_and(|binary| binary == helper::binary()) => return Ok(false),
            // Unlike `STOP`, this leaves the addresses in place. The successor renews them within their lifetime.
            Some(process) => process.kill()?,
            None => self.socket.send(STOP).map(drop)?,
        }
        self.starts.stopped();
        Ok(true)
    }

    fn spawn(&self) -> io::Result<()> {
        self.starts.permit()?;
        self.socket.create_directory()?;
        let pid = HELPER.spawn(HELPER.command(), self.socket.bind_datagram()?)?;
        self.socket.record(pid);
        Ok(())
    }
}
