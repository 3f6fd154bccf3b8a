//! A socket that is as silent as one on a dead machine.
#![allow(unsafe_code, reason = "each unsafe block has a SAFETY comment")]

use std::os::fd::AsRawFd;

use nix::libc;

/// Makes the kernel drop all packets for an IPv4 TCP socket, by their TTL. A socket filter would need `CAP_NET_ADMIN`.
pub(crate) fn silence(socket: &impl AsRawFd) {
    let (ttl, bytes): (libc::c_int, _) = (255, size_of::<libc::c_int>() as libc::socklen_t);
    let value = (&raw const ttl).cast();
    // SAFETY: the kernel reads `bytes` bytes from `value`, which has that size.
    let code = unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IP, libc::IP_MINTTL, value, bytes) };
    nix::errno::Errno::result(code).unwrap();
}
