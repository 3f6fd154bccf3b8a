//! Limit on the bytes in flight during a layer transfer.
//!
//! Bytes in flight beyond the path's bandwidth-delay product queue at the slowest link (bufferbloat), and delay
//! heartbeats.

use std::time::Duration;

/// The rate that the window is sized for: 2 Gbit/s.
const BYTES_PER_US: u64 = 250;
const WINDOW_BYTES_MIN: u64 = 64 << 10;

/// Returns the maximum bytes in flight for a connection, given its minimum round-trip time.
pub fn window_bytes(round_trip: Duration) -> u64 {
    let micros = u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX);
    micros.saturating_mul(BYTES_PER_US).max(WINDOW_BYTES_MIN)
}
