//! Detection of jumps of the wall clock, for loops that tick anyway.

use std::time::Duration;

use tokio::time::Instant;

/// Compares the wall clock with the monotonic one.
#[derive(Default)]
pub struct JumpDetector {
    last: Option<(Instant, u64)>,
}

impl JumpDetector {
    /// Returns how far the wall clock has jumped, in either direction, since the previous call.
    pub fn jump(&mut self, unix_ms: u64) -> Duration {
        let now = Instant::now();
        let (then, then_ms) = self.last.replace((now, unix_ms)).unwrap_or((now, unix_ms));
        (Duration::from_millis(then_ms) + (now - then)).abs_diff(Duration::from_millis(unix_ms))
    }
}
