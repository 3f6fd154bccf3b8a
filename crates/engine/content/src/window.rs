//! How much of a layer may be on its way at once.
//!
//! What a sender has in flight beyond what the path holds waits in the queue of its slowest link, and heartbeats wait behind it.

use std::time::Duration;

/// A window suffices for this rate, 2 Gbit/s.
const BYTES_PER_US: u64 = 250;
const WINDOW_BYTES_MIN: u64 = 64 << 10;

/// Bytes that one connection may have in flight, by the shortest round trip that was seen on it.
pub fn window_bytes(round_trip: Duration) -> u64 {
    let micros = u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX);
    micros.saturating_mul(BYTES_PER_US).max(WINDOW_BYTES_MIN)
}
