//! Congestion control of relayed connections: CUBIC, with a window that also shrinks while the path has a queue.
//!
//! CUBIC alone fills the bottleneck's buffer. A snapshot or a `kubectl cp` would then delay every heartbeat on that line,
//! also those of the relay.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, Cubic};
use quinn_proto::RttEstimator;

use crate::queueing::BaseRtt;

/// The window that remains when other traffic has built the queue.
const WINDOW_BYTES_MIN: u64 = 32 * 1024;

pub(super) struct LowDelay;

impl ControllerFactory for LowDelay {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(CappedCubic {
            cubic: Cubic::new(Arc::default(), now, mtu),
            cap_bytes: WINDOW_BYTES_MIN,
            base: BaseRtt::default(),
            started: now,
            round_started: now,
            round_rtt: Duration::MAX,
        })
    }
}

#[derive(Clone)]
struct CappedCubic {
    cubic: Cubic,
    cap_bytes: u64,
    base: BaseRtt,
    started: Instant,
    /// The cap changes once per round trip.
    round_started: Instant,
    /// The shortest round trip since then.
    round_rtt: Duration,
}

impl Controller for CappedCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        let is_capped = self.cubic.window() > self.cap_bytes;
        self.cubic.on_ack(now, sent, bytes, app_limited || is_capped, rtt);
        self.round_rtt = self.round_rtt.min(now - sent);
        if sent < self.round_started {
            return;
        }
        self.base.record(self.round_rtt, now - self.started);
        if self.round_rtt > self.base.late_after() {
            self.cap_bytes = (self.window() / 4 * 3).max(WINDOW_BYTES_MIN);
        } else if is_capped && !app_limited {
            self.cap_bytes += self.cap_bytes / 4;
        }
        (self.round_started, self.round_rtt) = (now, Duration::MAX);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().min(self.cap_bytes)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
