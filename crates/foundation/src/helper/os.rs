//! The length of a Unix socket's send queue, which no linked crate reports.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixDatagram;

/// Returns whether a datagram from `sender` is still in its receiver's queue.
pub(super) fn has_unread(sender: &UnixDatagram) -> io::Result<bool> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the request writes one `int`.
    if unsafe { libc::ioctl(sender.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(bytes > 0)
}
