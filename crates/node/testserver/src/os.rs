//! Signal handling, which the standard library lacks.

#![allow(unsafe_code, reason = "only the C library can install signal handlers")]

use std::io::PipeWriter;
use std::os::fd::IntoRawFd;
use std::sync::atomic::{AtomicI32, Ordering};

const SIGTERM: i32 = 15;
/// The handler that ignores a signal.
const SIG_IGN: usize = 1;

unsafe extern "C" {
    fn signal(number: i32, handler: usize) -> usize;
    fn write(fd: i32, bytes: *const u8, length: usize) -> isize;
}

/// Descriptor that the handler writes to; -1 until it is set.
static WAKE: AtomicI32 = AtomicI32::new(-1);

extern "C" fn wake(_: i32) {
    // SAFETY: `write` is async-signal-safe, and reads one byte of a static string.
    unsafe { write(WAKE.load(Ordering::Relaxed), b"t".as_ptr(), 1) };
}

/// Makes each SIGTERM write a byte to the pipe instead of terminating the process.
pub(crate) fn notify_on_term(pipe: PipeWriter) {
    WAKE.store(pipe.into_raw_fd(), Ordering::Relaxed);
    // SAFETY: the handler is async-signal-safe.
    unsafe { signal(SIGTERM, wake as *const () as usize) };
}

/// Ignores SIGTERM.
pub(crate) fn ignore_term() {
    // SAFETY: `SIG_IGN` runs no handler.
    unsafe { signal(SIGTERM, SIG_IGN) };
}
