//! Congestion control: Cubic (RFC 9438), with the window capped according to the minimum round-trip time.
//!
//! Cubic grows its window until packets are lost, so it fills the queue of the slowest link and delays heartbeats.
//! Between nearby members a small window saturates the link too, unless the members are so busy that ACKs are late.
//!
//! The controller also gates datagram batching (UDP segmentation offload). Every datagram of a batch is limited to the
//! size of the first, and noq-proto 1.6 writes ACK and ACK_FREQUENCY frames without checking for space. It therefore
//! panics when a short loss probe is followed by one that repeats ACK_FREQUENCY, and a second panic on the poisoned
//! lock aborts the process. Batching stays off until well after that frame and after the handshake, whose packets are
//! also short.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_content::window_bytes;
use noq_proto::RttEstimator;
use noq_proto::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};

/// Once this many bytes sent after a packet are acknowledged, that packet is either acknowledged or declared lost.
const UNBATCHED_BYTES: u64 = 16 << 10;

/// Tracks whether datagram batching is safe.
#[derive(Debug, Clone, Copy, Default)]
struct BatchGate {
    /// Send time of the first packet, or of the latest packet with ACK_FREQUENCY.
    since: Option<Instant>,
    /// Acknowledged bytes of the packets sent after `since`.
    acked_bytes: u64,
}

impl BatchGate {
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
        Box::new(CappedCubic {
            cubic: Arc::new(CubicConfig::default()).build(now, mtu),
            min_rtt: Duration::ZERO,
            batches: BatchGate::default(),
        })
    }
}

#[derive(Debug)]
struct CappedCubic {
    cubic: Box<dyn Controller>,
    min_rtt: Duration,
    batches: BatchGate,
}

impl Controller for CappedCubic {
    fn window(&self) -> u64 {
        self.cubic.window().min(window_bytes(self.min_rtt))
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = ControllerMetrics::default();
        metrics.congestion_window = self.window();
        // A quantum smaller than a datagram means one datagram per send.
        metrics.send_quantum = (!self.batches.are_safe()).then_some(0);
        metrics
    }

    fn on_sent(&mut self, now: Instant, _: u64, _: u64) {
        self.batches.since.get_or_insert(now);
    }

    fn on_ack_frequency_update(&mut self, _: u64, _: Duration) {
        self.batches = BatchGate::default();
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, number: u64, app_limited: bool, rtt: &RttEstimator) {
        self.batches.note_acked(sent, bytes);
        self.min_rtt = rtt.min();
        // Report a capped window as application limited. A window that grew without being used would not react to loss.
        let is_capped = self.window() < self.cubic.window();
        self.cubic
            .on_ack(now, sent, bytes, number, app_limited || is_capped, rtt);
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
            min_rtt: self.min_rtt,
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
    fn batching_waits_for_acks_of_later_packets() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut batches = BatchGate {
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
