//! What neither rustix nor socket2 can do with a socket, see tcp(7).

#![allow(unsafe_code, reason = "each of these calls says why it is sound")]

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};

use libc::{IPPROTO_TCP, TCP_INFO, TCP_WINDOW_CLAMP, c_int, socklen_t, tcp_info};

/// Another descriptor for whatever has this number now.
pub(super) fn duplicate(number: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: it touches no memory, leaves the original as it is, and fails if there is none.
    match unsafe { libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 0) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: it is new, and nobody else has it.
        copy => Ok(unsafe { OwnedFd::from_raw_fd(copy) }),
    }
}

/// What the kernel knows of a connection. Fields that it is too old for are 0.
pub(super) fn info(socket: &TcpStream) -> io::Result<tcp_info> {
    // SAFETY: it has only integers.
    let mut info: tcp_info = unsafe { std::mem::zeroed() };
    let mut bytes = size_of::<tcp_info>() as socklen_t;
    // SAFETY: the kernel writes at most `bytes` bytes, which `info` has.
    let done = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            IPPROTO_TCP,
            TCP_INFO,
            (&raw mut info).cast(),
            &raw mut bytes,
        )
    };
    match done {
        0 => Ok(info),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Bounds the window that the other side is offered. The buffer stays as large as it is.
pub(super) fn clamp_window(socket: &TcpStream, window_bytes: c_int) -> io::Result<()> {
    let (value, bytes) = ((&raw const window_bytes).cast(), size_of::<c_int>() as socklen_t);
    // SAFETY: the kernel reads `bytes` bytes, which `value` has.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), IPPROTO_TCP, TCP_WINDOW_CLAMP, value, bytes) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
