//! Terminals of exec processes, and of containers with a volume at `/dev`.
//!
//! libcontainer opens `/dev/ptmx`, and rejects it unless it is a link into devpts. In a host's `/dev` it is a device node.
//! As runc does, the launcher opens `/dev/pts/ptmx` instead, once all mounts are in place.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::fs::{FsWord, Mode, OFlags, ResolveFlags, fstatfs, openat2};

use crate::{mounts, os};

const DEVPTS_MAGIC: FsWord = 0x1cd1;

/// Clears `process.terminal` in a `config.json`, so that libcontainer opens no terminal. The runtime cannot leave it out,
/// because the shims of older releases need it.
pub(super) fn hide_from_libcontainer(file: &Path) -> io::Result<()> {
    let text = foundation::input::read(file, foundation::input::FILE_BYTES_MAX)?;
    let mut spec: serde_json::Value = serde_json::from_slice(&text)?;
    if let Some(terminal) = spec.pointer_mut("/process/terminal") {
        *terminal = false.into();
    }
    fs::write(file, spec.to_string())
}

/// Makes a new terminal the stdio and the controlling terminal of this session leader, and sends its master to `socket`.
pub(super) fn open(socket: &UnixStream) -> io::Result<()> {
    // The container controls these paths, and this process is still privileged.
    let dir = mounts::open_target_in(Path::new("/"), Path::new("/dev/pts"))?;
    if fstatfs(&dir)?.f_type != DEVPTS_MAGIC {
        return Err(io::Error::other("it is not a devpts mount"));
    }
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let master = openat2(&dir, "ptmx", flags, Mode::empty(), ResolveFlags::NO_XDEV)?;
    let slave = os::open_terminal_peer(master.as_fd())?;
    rustix::process::ioctl_tiocsctty(&slave)?;
    for stream in 0..3 {
        nix::unistd::dup2(slave.as_raw_fd(), stream)?;
    }
    os::send(socket.as_fd(), b"\n", &[master.as_fd()]).map(drop)
}

/// Receives the master of a terminal.
pub(super) fn receive(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut terminals = Vec::new();
    os::receive(socket.as_fd(), &mut [0; 64], &mut terminals)?;
    terminals.pop().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
