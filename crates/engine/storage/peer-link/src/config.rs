//! Protocol versions, limits and timeouts.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The settings of one side.
#[derive(Clone, Debug)]
pub struct Config {
    /// The versions of the caller's messages. A link uses the highest that both sides have.
    pub versions: RangeInclusive<u16>,
    pub frame_bytes_max: usize,
    /// The most that one link queues for a slow peer.
    pub queue_bytes_max: usize,
    /// The time for the whole handshake, including TCP's.
    pub handshake_timeout: Duration,
    /// The silence after which a peer counts as dead. An idle link sends four heartbeats in this time.
    pub silence_max: Duration,
    /// The most unauthenticated connections of a listener.
    pub handshakes_max: usize,
    /// The most links that a listener accepts from one key.
    pub links_per_peer_max: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            versions: 1..=1,
            frame_bytes_max: 2 << 20,
            queue_bytes_max: 32 << 20,
            handshake_timeout: Duration::from_secs(5),
            silence_max: Duration::from_secs(5),
            handshakes_max: 128,
            links_per_peer_max: 1024,
        }
    }
}
