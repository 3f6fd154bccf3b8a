//! The member's client of the speaker.

use std::io;
use std::path::{Path, PathBuf};

use foundation::helper::{ControlSocket, Starts};

use crate::plan::DesiredState;
use crate::speaker::{HELPER, STOP};

const SOCKET: &str = "addresses.sock";

/// Sends the desired state to the speaker, and starts it when there is an address to hold. Dropping it leaves the
/// speaker running.
pub struct SpeakerClient {
    dir: PathBuf,
    starts: Starts,
}

/// Makes the speaker of `dir`, if there is one, give up its addresses and exit.
pub fn stop(dir: &Path) -> io::Result<()> {
    let socket = ControlSocket::new(dir, SOCKET);
    match socket.send(STOP)? {
        true => socket.remove(),
        false => Ok(()),
    }
}

impl SpeakerClient {
    /// Creates a client whose socket is in `dir`.
    pub fn new(dir: PathBuf) -> Self {
        let starts = Starts::new(HELPER);
        Self { dir, starts }
    }

    /// Sends the desired state. Returns whether it must be repeated, which is for as long as a speaker runs.
    pub fn apply(&self, desired: &DesiredState) -> io::Result<bool> {
        let (socket, message) = (ControlSocket::new(&self.dir, SOCKET), serde_json::to_vec(desired)?);
        match desired.addresses.as_deref() {
            Some([]) => {
                self.starts.stopped();
                stop(&self.dir).map(|()| false)
            }
            None => socket.send(&message),
            Some(_) if socket.send(&message)? => {
                self.starts.answered();
                Ok(true)
            }
            Some(_) => {
                self.starts.permit()?;
                socket.create_directory()?;
                HELPER.spawn(HELPER.command(), socket.bind_datagram()?)?;
                // Repeat it also if the speaker has already exited.
                socket.send(&message).map(|_| true)
            }
        }
    }
}
