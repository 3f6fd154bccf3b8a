//! `sched_setscheduler(2)`, which rustix does not wrap.

#![allow(unsafe_code, reason = "the call has a SAFETY comment")]

use std::io;

/// Sets the scheduling policy of a thread, and keeps its nice value. Thread 0 is the calling thread.
pub(super) fn set_policy(thread: i32, policy: i32) -> io::Result<()> {
    let priority: libc::c_int = 0;
    // SAFETY: the kernel reads a `sched_param`, which is a single `c_int`. The raw syscall is needed because musl's
    // wrapper always fails.
    match unsafe { libc::syscall(libc::SYS_sched_setscheduler, thread, policy, &raw const priority) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
