//! Registration of pollable file descriptors, such as inotify, with Tokio.

#![allow(unsafe_code)]

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::unix::AsyncFd;

/// Registers a non-blocking descriptor with the Tokio reactor.
///
/// # Errors
/// The descriptor does not support polling.
pub fn awaited(file: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` stays open and unchanged for its whole lifetime, and is never taken out of the `AsyncFd`.
    unsafe { AsyncFd::register(file) }.map_err(io::Error::from)
}
