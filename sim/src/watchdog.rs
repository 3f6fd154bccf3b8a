//! Watchdog of a run's process. A run whose simulated time stalls never exits.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::clock::Stopwatch;

/// Time for which a run may compute or sleep, in seconds. Waiting for a CPU does not count, because CI runs the
/// simulation at the lowest priority beside the tests.
pub(crate) const RUN_S_MAX: f64 = if cfg!(debug_assertions) { 1500.0 } else { 300.0 };

/// Kills the process if it exceeds [`RUN_S_MAX`] before `ended` is set. Returns whether it did.
pub(crate) fn kill_if_stalled(pid: Pid, ended: &AtomicBool) -> bool {
    let (started, mut queued) = (Stopwatch::start(), Duration::ZERO);
    while !ended.load(Ordering::Acquire) {
        // Keep the maximum, because a thread's statistics disappear when it exits.
        queued = queued.max(run_queue_time(pid).unwrap_or_default());
        if started.elapsed_s() - queued.as_secs_f64() > RUN_S_MAX {
            return kill_process(pid, Signal::KILL).is_ok();
        }
        // Timed parking would compare against a frozen clock here, and spin.
        std::thread::sleep(Duration::from_millis(100));
    }
    false
}

/// Returns the longest total time for which a thread of the process has waited for a CPU.
fn run_queue_time(pid: Pid) -> Option<Duration> {
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).ok()?;
    let waited = |thread: fs::DirEntry| {
        let schedstat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        schedstat.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
    };
    threads.flatten().filter_map(waited).max()
}
