//! The system's wall clock, in Unix milliseconds. Code that runs in the simulation takes a `Clock` instead.

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the current time.
pub fn now_ms() -> u64 {
    unix_ms(SystemTime::now())
}

/// Converts a time. One before 1970 is 0.
pub fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
