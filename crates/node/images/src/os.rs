//! What rustix cannot do with a thread, see sched(7).

#![allow(unsafe_code, reason = "the call says why it is sound")]

use std::io;

/// Sets the scheduling policy of a thread; 0 is the calling one. It stays as nice as it is.
pub(super) fn set_policy(thread: i32, policy: i32) -> io::Result<()> {
    let priority: libc::c_int = 0;
    // SAFETY: the kernel reads its `sched_param`, which is one such integer. musl's function of this name only ever fails.
    match unsafe { libc::syscall(libc::SYS_sched_setscheduler, thread, policy, &raw const priority) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
