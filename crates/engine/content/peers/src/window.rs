//! Congestion control: Cubic (RFC 9438), held to what the distance needs.
//!
//! Cubic sends more until packets are lost, so it fills the queue of the slowest link, and heartbeats wait behind it. Between
//! neighbours a small window fills the link as well.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use noq_proto::RttEstimator;
use noq_proto::congestion::{Controller, ControllerFactory, CubicConfig};

/// A window suffices for this rate, 2 Gbit/s, at the shortest round trip that was seen.
const BYTES_PER_US: u64 = 250;
const WINDOW_BYTES_MIN: u64 = 64 << 10;

pub(crate) struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Held {
            cubic: Arc::new(CubicConfig::default()).build(now, mtu),
            distance: Duration::ZERO,
        })
    }
}

#[derive(Debug)]
struct Held {
    cubic: Box<dyn Controller>,
    distance: Duration,
}

impl Controller for Held {
    fn window(&self) -> u64 {
        let needed = (self.distance.as_micros() as u64).saturating_mul(BYTES_PER_US);
        self.cubic.window().min(needed.max(WINDOW_BYTES_MIN))
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, number: u64, app_limited: bool, rtt: &RttEstimator) {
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
        })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
