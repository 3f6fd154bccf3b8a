//! The member's side of the keeper.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::keeper::{COMMAND, STOP};
use crate::plan::Orders;

const SOCKET: &str = "addresses.sock";

/// Sends orders to the keeper, and starts it when there is an address to hold. Dropping it leaves the keeper running.
pub struct Keeper {
    dir: PathBuf,
}

/// Calls `open` with a path of the socket that fits into a socket address, however long the name of `dir` is.
fn at_socket<T>(dir: &Path, open: impl FnOnce(String) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(dir)?;
    open(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()))
}

/// Returns false if no keeper is running.
fn send(dir: &Path, message: &[u8]) -> io::Result<bool> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    match at_socket(dir, |path| socket.send_to(message, path)) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => Ok(false),
        sent => sent.map(|_| true),
    }
}

/// Makes the keeper of `dir`, if there is one, give up its addresses and exit.
pub fn stop(dir: &Path) -> io::Result<()> {
    match send(dir, STOP)? {
        true => std::fs::remove_file(dir.join(SOCKET)),
        false => Ok(()),
    }
}

impl Keeper {
    /// Creates a client whose socket is in `dir`.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Sends orders. Returns whether they must be repeated, which is for as long as a keeper runs.
    pub fn order(&self, orders: &Orders) -> io::Result<bool> {
        let message = serde_json::to_vec(orders)?;
        match orders.addresses.as_deref() {
            Some([]) => stop(&self.dir).map(|()| false),
            None => send(&self.dir, &message),
            Some(_) if send(&self.dir, &message)? => Ok(true),
            Some(_) => self.spawn().and_then(|()| send(&self.dir, &message)),
        }
    }

    fn spawn(&self) -> io::Result<()> {
        // Mode 0700, because any process that can reach the socket can make the host claim an address.
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let _ = std::fs::remove_file(self.dir.join(SOCKET));
        let socket = at_socket(&self.dir, UnixDatagram::bind)?;
        // Use `/proc/self/exe`, because the binary's file may have been replaced since startup.
        let mut command = tokio::process::Command::new("/proc/self/exe");
        // Use a separate process group, so that Ctrl-C reaches only the member.
        command.arg0("engenho").arg(COMMAND).process_group(0);
        command.env_clear().current_dir("/").stdin(OwnedFd::from(socket));
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(drop)
    }
}
