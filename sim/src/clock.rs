//! Real-time stopwatch. Within a run, libc's clocks return simulated time.

use rustix::time::{ClockId, clock_gettime};

/// Measures real time with direct system calls, bypassing libc.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stopwatch(f64);

fn now_s() -> f64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec as f64 + now.tv_nsec as f64 / 1e9
}

impl Stopwatch {
    /// Starts measuring.
    pub(crate) fn start() -> Self {
        Self(now_s())
    }

    /// Returns the seconds elapsed since the start.
    pub(crate) fn elapsed_s(self) -> f64 {
        now_s() - self.0
    }
}
