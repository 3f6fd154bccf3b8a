//! Records of the data plane processes that only finish their connections.
//!
//! Such a process answers no request. Its control socket moves to a directory of its own, where it still identifies
//! the process, also to a later member or to `engenho reset`.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use foundation::helper::{ControlSocket, Process, Watchdog};

use crate::process::{DRAIN_DEADLINE, HELPER};

const RECORDS_DIR: &str = "draining";
const SOCKET: &str = "control.sock";
/// A process that drains for longer has missed its own deadline, and is hung.
const AGE_MAX: Duration = DRAIN_DEADLINE.saturating_mul(2);

/// Records the process behind `socket`, and frees the socket's name.
pub(crate) fn record(dir: &Path, socket: &ControlSocket) -> io::Result<()> {
    let inode = fs::metadata(socket.path())?.ino();
    let moved = ControlSocket::new(&dir.join(RECORDS_DIR).join(inode.to_string()), SOCKET);
    moved.create_directory()?;
    socket.replace(&moved)
}

/// Kills the hung processes, and forgets those that have exited.
pub(crate) fn sweep(dir: &Path) -> io::Result<()> {
    records(dir).try_for_each(|record| {
        let age = fs::metadata(&record)?.modified()?.elapsed().unwrap_or_default();
        let is_running = Process::find(HELPER, &ControlSocket::new(&record, SOCKET)).is_some();
        match is_running && age < AGE_MAX {
            true => Ok(()),
            false => kill(&record),
        }
    })
}

/// Kills all recorded processes, and waits until they have exited.
pub(crate) fn kill_all(dir: &Path) -> io::Result<()> {
    records(dir).try_for_each(|record| kill(&record))
}

fn records(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir.join(RECORDS_DIR)).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

fn kill(record: &Path) -> io::Result<()> {
    let socket = ControlSocket::new(record, SOCKET);
    if let Some(process) = Process::find(HELPER, &socket) {
        process.kill()?;
        // The probe ends when the process has closed its files.
        Watchdog::new(HELPER, &socket).blocking_kill_if_hung()?;
    }
    socket.remove()?;
    fs::remove_dir(record)
}
