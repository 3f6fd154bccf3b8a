//! The `unshare(CLONE_NEWNET)` system call.

#![allow(unsafe_code, reason = "some flags of the same call would be unsafe")]

use std::io;

use rustix::thread::{UnshareFlags, unshare_unsafe};

/// Moves the calling thread into a new network namespace, which lives until its last thread, file or mount is gone.
pub(super) fn enter_new_network_namespace() -> io::Result<()> {
    // SAFETY: only flags that unshare the descriptor table can hide descriptors from other threads that rely on them.
    // `NEWNET` is not such a flag.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.map_err(io::Error::from)
}
