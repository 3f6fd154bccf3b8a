//! Files of the kernel that tell when there is something to read.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::unix::AsyncFd;

/// Has the runtime wait for a file. It must not block when it is read.
///
/// # Errors
/// The file is none that can be waited for.
pub fn awaited(file: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` is open and the same as long as it lives, and nobody takes it out of the `AsyncFd`.
    unsafe { AsyncFd::register(file) }.map_err(io::Error::from)
}
