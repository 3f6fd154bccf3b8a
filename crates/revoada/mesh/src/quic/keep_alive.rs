//! Keep-alives and the idle timeout of direct links.
//!
//! A QUIC keep-alive wakes both machines twice: for a timer and a packet, and for the delayed acknowledgement. The
//! router's heartbeats need neither, so a link sends QUIC packets only while they do not arrive. QUIC's own timers are
//! long, except with an older release and on circuits.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Inner;
use super::transport::IDLE_TIMEOUT;

/// Longest interval between checks. An idle member's rounds are more frequent, so this timer does not wake it.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time without a QUIC packet after which one is sent, unless heartbeats arrive.
const PING_AFTER: Duration = Duration::from_millis(700);
/// The age at which the last heartbeat no longer replaces that packet.
const HEARTBEAT_LATE: Duration = Duration::from_millis(1_500);
/// The idle timeout covers at least this many round trips.
const ROUND_TRIPS_MIN: u32 = 4;

/// The signs of life of one link.
#[derive(Debug)]
pub(super) struct Activity {
    frames: u64,
    /// The first check that saw the current number of frames.
    frames_at: Instant,
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Alive,
    /// A packet is due. The link expires at this time unless it is answered.
    Ping(Instant),
    Expired,
}

impl Activity {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            frames: 0,
            frames_at: now,
        }
    }

    /// Judges a link by its number of received QUIC frames, and by the age of its last heartbeat.
    pub(super) fn check(
        &mut self,
        frames: u64,
        heartbeat_age: Option<Duration>,
        rtt: Duration,
        now: Instant,
    ) -> Verdict {
        if std::mem::replace(&mut self.frames, frames) != frames {
            self.frames_at = now;
        }
        let quic_silence = now - self.frames_at;
        let heartbeat_age = heartbeat_age.unwrap_or(Duration::MAX);
        if quic_silence < PING_AFTER || heartbeat_age < HEARTBEAT_LATE {
            return Verdict::Alive;
        }
        let timeout = IDLE_TIMEOUT.max(rtt * ROUND_TRIPS_MIN);
        match timeout.saturating_sub(quic_silence.min(heartbeat_age)) {
            Duration::ZERO => Verdict::Expired,
            left => Verdict::Ping(now + left),
        }
    }
}

/// Checks all links whenever [`Mesh::keep_alive`](crate::Mesh::keep_alive) is called or a check is due. Never returns.
pub(super) async fn run(inner: Arc<Inner>) {
    loop {
        let now = Instant::now();
        let peers: Vec<_> = inner.peers.lock().values().cloned().collect();
        let links = peers.iter().flat_map(|peer| peer.links());
        let expiries = links.filter_map(|link| link.keep_alive(now));
        let next = expiries.fold(now + CHECK_INTERVAL, Instant::min);
        tokio::select! {
            () = inner.check_links.notified() => {}
            () = sleep_until(next) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_pinged_without_heartbeats_and_expires_without_packets() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let mut activity = Activity::new(start);
        for (at_ms, frames, heartbeat_age_ms, rtt_ms, expected) in [
            (500, 0, None, 1, Verdict::Alive),
            (1_000, 0, None, 1, Verdict::Ping(start + ms(3_000))),
            (1_500, 1, None, 1, Verdict::Alive),
            (60_000, 1, Some(1_200), 1, Verdict::Alive),
            (60_400, 1, Some(1_600), 1, Verdict::Ping(start + ms(61_800))),
            (61_800, 1, Some(3_000), 1_000, Verdict::Ping(start + ms(62_800))),
            (61_800, 1, Some(3_000), 1, Verdict::Expired),
        ] {
            let verdict = activity.check(frames, heartbeat_age_ms.map(ms), ms(rtt_ms), start + ms(at_ms));
            assert_eq!(verdict, expected, "at {at_ms} ms");
        }
    }
}
