//! TCP socket calls that neither rustix nor socket2 provides. See tcp(7).

#![allow(unsafe_code, reason = "each call has a SAFETY comment")]

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};

use libc::{
    IPPROTO_TCP, SO_RCVBUF, SO_RCVBUFFORCE, SOL_SOCKET, TCP_INFO, TCP_WINDOW_CLAMP, c_int, socklen_t, tcp_info,
};

/// Duplicates the descriptor that currently has this number.
pub(super) fn duplicate(number: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: the call accesses no memory, leaves the original unchanged, and fails if the number is not open.
    match unsafe { libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 0) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor is new and has no other owner.
        copy => Ok(unsafe { OwnedFd::from_raw_fd(copy) }),
    }
}

/// Returns the `TCP_INFO` of a connection. Fields that an older kernel does not fill are 0.
pub(super) fn info(socket: &TcpStream) -> io::Result<tcp_info> {
    // SAFETY: `tcp_info` contains only integers, for which zero is valid.
    let mut info: tcp_info = unsafe { std::mem::zeroed() };
    let mut bytes = size_of::<tcp_info>() as socklen_t;
    // SAFETY: the kernel writes at most `bytes` bytes, which is the size of `info`.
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

/// Limits the advertised receive window (`TCP_WINDOW_CLAMP`) without shrinking the receive buffer.
pub(super) fn clamp_window(socket: &TcpStream, window_bytes: c_int) -> io::Result<()> {
    set_option(socket, IPPROTO_TCP, TCP_WINDOW_CLAMP, window_bytes)
}

/// Fixes the receive buffer at twice `bytes`, which ends its automatic growth. Without `CAP_NET_ADMIN`, `bytes` is
/// limited to `net.core.rmem_max`. See socket(7).
pub(super) fn fix_receive_buffer(socket: &TcpStream, bytes: c_int) -> io::Result<()> {
    set_option(socket, SOL_SOCKET, SO_RCVBUFFORCE, bytes).or_else(|_| set_option(socket, SOL_SOCKET, SO_RCVBUF, bytes))
}

fn set_option(socket: &TcpStream, level: c_int, option: c_int, value: c_int) -> io::Result<()> {
    let bytes = size_of::<c_int>() as socklen_t;
    // SAFETY: the kernel reads `bytes` bytes, which is the size of `value`.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), bytes) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
