//! Congestion control: Cubic (RFC 9438), held to what the distance needs.
//!
//! Cubic sends more until packets are lost, so it fills the queue of the slowest link, and heartbeats wait behind it. Between
//! neighbours a small window fills the link as well, unless the members are so busy that acknowledgements come late.
//!
//! It also says when datagrams may leave in batches (UDP segmentation offload). All of a batch are as short as the first, and
//! noq-proto 1.6 writes ACK and ACK_FREQUENCY frames without looking for room. So it panics when a short loss probe is followed by one that
//! repeats ACK_FREQUENCY, and a second panic on the poisoned lock ends the process. There are no batches until that frame and the
//! handshake, whose packets are short too, lie well behind.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_content::window_bytes;
use noq_proto::RttEstimator;
use noq_proto::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};

/// When so much has been acknowledged of what left after a packet, that one is acknowledged or known to be lost.
const UNBATCHED_BYTES: u64 = 16 << 10;

/// Whether datagrams may leave in batches.
#[derive(Debug, Clone, Copy, Default)]
struct Batches {
    /// When the first packet left, or the last with ACK_FREQUENCY.
    since: Option<Instant>,
    /// Of the packets that left later.
    acked_bytes: u64,
}

impl Batches {
    fn note_acked(&mut self, sent: Instant, bytes: u64) {
        if self.since.is_some_and(|since| sent > since) {
            self.acked_bytes = self.acked_bytes.saturating_add(bytes);
        }
    }

    fn are_safe(&self) -> bool {
        self.acked_bytes >= UNBATCHED_BYTES
    }
}

pub(crate) struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Held {
            cubic: Arc::new(CubicConfig::default()).build(now, mtu),
            distance: Duration::ZERO,
            batches: Batches::default(),
        })
    }
}

#[derive(Debug)]
struct Held {
    cubic: Box<dyn Controller>,
    distance: Duration,
    batches: Batches,
}

impl Controller for Held {
    fn window(&self) -> u64 {
        self.cubic.window().min(window_bytes(self.distance))
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = ControllerMetrics::default();
        metrics.congestion_window = self.window();
        // Less than a datagram means one.
        metrics.send_quantum = (!self.batches.are_safe()).then_some(0);
        metrics
    }

    fn on_sent(&mut self, now: Instant, _: u64, _: u64) {
        self.batches.since.get_or_insert(now);
    }

    fn on_ack_frequency_update(&mut self, _: u64, _: Duration) {
        self.batches = Batches::default();
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, number: u64, app_limited: bool, rtt: &RttEstimator) {
        self.batches.note_acked(sent, bytes);
        self.distance = rtt.min();
        // A window that grew unused would not feel a loss.
        let is_held = self.window() < self.cubic.window();
        self.cubic.on_ack(now, sent, bytes, number, app_limited || is_held, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, lasts: bool, is_ecn: bool, lost: u64, number: u64) {
        self.cubic.on_congestion_event(now, sent, lasts, is_ecn, lost, number);
    }

    fn on_spurious_congestion_event(&mut self) {
        self.cubic.on_spurious_congestion_event();
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self {
            cubic: self.cubic.clone_box(),
            distance: self.distance,
            batches: self.batches,
        })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_wait_for_acknowledgements_of_what_left_later() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut batches = Batches {
            since: Some(start + ms(10)),
            acked_bytes: 0,
        };
        for (sent, bytes, are_safe) in [
            (0, UNBATCHED_BYTES, false),
            (10, UNBATCHED_BYTES, false),
            (11, UNBATCHED_BYTES - 1, false),
            (12, 1, true),
        ] {
            batches.note_acked(start + ms(sent), bytes);
            assert_eq!(batches.are_safe(), are_safe, "sent at {sent} ms");
        }
    }
}
