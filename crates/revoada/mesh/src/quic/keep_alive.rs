//! Keep-alives and the idle timeout of direct links.
//!
//! A QUIC keep-alive wakes both machines twice: for a timer and a packet, and for the delayed acknowledgement. The
//! router's heartbeats need neither, so a link sends QUIC packets only while they do not arrive. A firewall can pass
//! heartbeats and drop QUIC, so they stop while QUIC waits for an overdue acknowledgement. QUIC's own timers are
//! long, except with an older release and on circuits.

use std::sync::Arc;
use std::time::Duration;

use quinn::ConnectionStats;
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
/// A link without heartbeats is also pinged after this long without an acknowledgement, because only the end that pings
/// measures the round trip.
const MEASURE_AFTER: Duration = Duration::from_secs(3);
/// Time after which an acknowledgement is overdue, on a link that is fast enough for heartbeats.
const ACK_LATE: Duration = Duration::from_millis(100);
/// A link expires only once it has waited this long for an acknowledgement.
const UNACKNOWLEDGED_MIN: Duration = Duration::from_secs(1);

/// A connection's numbers of QUIC frames. Unlike those of packets, they count only what is authentic.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Frames {
    /// Those that need an acknowledgement.
    sent: u64,
    received: u64,
    acks: u64,
}

impl Frames {
    pub(super) fn of(stats: &ConnectionStats) -> Self {
        let [sent, received] = [&stats.frame_tx, &stats.frame_rx].map(|all| all.ping + all.stream + all.datagram);
        let acks = stats.frame_rx.acks;
        Self {
            sent,
            received: received + acks,
            acks,
        }
    }
}

/// The signs of life of one link. The times of QUIC frames are those at which they were first observed.
#[derive(Debug)]
pub(super) struct Activity {
    frames: Frames,
    received_at: Instant,
    acknowledged_at: Instant,
    unacknowledged_since: Option<Instant>,
    /// The last heartbeat that proved QUIC's path. It still counts after the path has changed.
    heartbeat_at: Instant,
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
            frames: Frames::default(),
            received_at: now,
            acknowledged_at: now,
            unacknowledged_since: None,
            heartbeat_at: now,
        }
    }

    /// Records the current numbers of frames.
    pub(super) fn observe(&mut self, frames: Frames, now: Instant) {
        let before = std::mem::replace(&mut self.frames, frames);
        if frames.received != before.received {
            self.received_at = now;
        }
        // If an acknowledgement does not cover all that was sent, QUIC's retransmission shows that next time.
        if frames.acks != before.acks {
            self.acknowledged_at = now;
            self.unacknowledged_since = None;
        } else if frames.sent != before.sent {
            self.unacknowledged_since.get_or_insert(now);
        }
    }

    /// Returns whether QUIC waits for an overdue acknowledgement.
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.unacknowledged_since.is_some_and(|since| now - since >= ACK_LATE)
    }

    /// Judges a link. `heartbeat_age` is `None` while it carries no heartbeats.
    pub(super) fn check(&mut self, heartbeat_age: Option<Duration>, rtt: Duration, now: Instant) -> Verdict {
        if let Some(at) = heartbeat_age.and_then(|age| now.checked_sub(age)) {
            self.heartbeat_at = at;
        }
        let is_quic_active = now - self.received_at < PING_AFTER && now - self.acknowledged_at < MEASURE_AFTER;
        if is_quic_active || heartbeat_age.is_some_and(|age| age < HEARTBEAT_LATE) {
            return Verdict::Alive;
        }
        let silent_at = self.received_at.max(self.heartbeat_at) + IDLE_TIMEOUT.max(rtt * ROUND_TRIPS_MIN);
        let expires_at = silent_at.max(*self.unacknowledged_since.get_or_insert(now) + UNACKNOWLEDGED_MIN);
        match now < expires_at {
            true => Verdict::Ping(expires_at),
            false => Verdict::Expired,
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
            (60_300, 1, Some(1_500), 1, Verdict::Ping(start + ms(61_800))),
            (60_400, 1, None, 1, Verdict::Ping(start + ms(61_800))),
            (61_800, 1, Some(3_000), 1_000, Verdict::Ping(start + ms(62_800))),
            (61_800, 1, Some(3_000), 1, Verdict::Expired),
            (62_000, 2, None, 1, Verdict::Alive),
            // A process that was paused pings before it gives up.
            (70_000, 2, None, 1, Verdict::Ping(start + ms(71_000))),
        ] {
            let frames = Frames {
                sent: 0,
                received: frames,
                acks: frames,
            };
            activity.observe(frames, start + ms(at_ms));
            let verdict = activity.check(heartbeat_age_ms.map(ms), ms(rtt_ms), start + ms(at_ms));
            assert_eq!(verdict, expected, "at {at_ms} ms");
        }
    }
}
