//! Rate limits: a token bucket, and the shaper that makes datagrams yield to other traffic.
//!
//! The bottleneck is usually a home's uplink, whose rate is unknown and whose queue is long. The shaper therefore
//! probes the hop while datagrams flow, and slows down as soon as the probes are delayed or lost.

use std::collections::VecDeque;
use std::time::Duration;

use crate::queueing::BaseRtt;

const BYTES_PER_SECOND_MIN: f64 = 32e3;
const BYTES_PER_SECOND_INITIAL: f64 = 256e3;
const BYTES_PER_SECOND_MAX: f64 = 256e6;
const QUEUE_PACKETS_MAX: usize = 1_024;
const QUEUE_BYTES_MIN: f64 = 64e3;
const QUEUE_BYTES_MAX: f64 = 1e6;
/// Interval at which a queue is drained.
pub(super) const DRAIN_INTERVAL: Duration = Duration::from_millis(4);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum traffic between two probes, so that a trickle causes few.
const PROBE_BYTES_MIN: usize = 2_000;
/// Queueing delay up to which the rate of a new hop grows quickly.
const IDLE_DELAY_MAX: Duration = Duration::from_millis(10);
/// Number of late probes in a row that count as congestion. A single one may be jitter.
const LATE_PROBES: u32 = 3;

/// A token bucket. It can go into debt by one packet, so that packets of any size pass.
pub(super) struct Bucket {
    per_second: f64,
    burst: Duration,
    tokens: f64,
    filled_at: Duration,
}

impl Bucket {
    /// Creates a full bucket that holds the tokens of `burst`.
    pub fn new(per_second: f64, burst: Duration) -> Self {
        Self {
            per_second,
            burst,
            tokens: f64::INFINITY,
            filled_at: Duration::ZERO,
        }
    }

    pub fn take(&mut self, tokens: usize, now: Duration) -> bool {
        let earned = now.saturating_sub(self.filled_at).as_secs_f64() * self.per_second;
        self.tokens = (self.tokens + earned).min(self.burst.as_secs_f64() * self.per_second);
        self.filled_at = now;
        let is_allowed = self.tokens > 0.0;
        if is_allowed {
            self.tokens -= tokens as f64;
        }
        is_allowed
    }
}

/// The queue of datagrams for one hop.
pub(super) struct Shaper {
    bucket: Bucket,
    queue: VecDeque<Vec<u8>>,
    queued_bytes: usize,
    probed_at: Duration,
    bytes_since_probe: usize,
    /// The rate at which datagrams left between the last two probes.
    used_per_second: f64,
    /// The time of the first probe since the last timely response, and the number of such probes.
    unanswered: Option<(Duration, u32)>,
    /// True until the first congestion.
    is_starting: bool,
    base: BaseRtt,
}

impl Default for Shaper {
    fn default() -> Self {
        Self {
            bucket: Bucket::new(BYTES_PER_SECOND_INITIAL, DRAIN_INTERVAL * 5),
            queue: VecDeque::new(),
            queued_bytes: 0,
            probed_at: Duration::ZERO,
            bytes_since_probe: 0,
            used_per_second: 0.0,
            unanswered: None,
            is_starting: true,
            base: BaseRtt::default(),
        }
    }
}

impl Shaper {
    /// Queues a message, or returns false if the queue holds a tenth of a second's worth already.
    pub fn push(&mut self, content: Vec<u8>) -> bool {
        let bytes_max = (self.bucket.per_second / 10.0).clamp(QUEUE_BYTES_MIN, QUEUE_BYTES_MAX) as usize;
        let fits = self.queue.len() < QUEUE_PACKETS_MAX && self.queued_bytes < bytes_max;
        if fits {
            self.queued_bytes += content.len();
            self.queue.push_back(content);
        }
        fits
    }

    /// Returns the next message, if the rate allows it.
    pub fn pop(&mut self, now: Duration) -> Option<Vec<u8>> {
        let bytes = self.queue.front()?.len();
        if !self.bucket.take(bytes, now) {
            return None;
        }
        self.queued_bytes -= bytes;
        self.bytes_since_probe += bytes;
        self.queue.pop_front()
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns true if the caller must send a probe now. Slows down if the last ones were late.
    pub fn start_probe(&mut self, now: Duration) -> bool {
        if now < self.probed_at + PROBE_INTERVAL || self.bytes_since_probe < PROBE_BYTES_MIN {
            return false;
        }
        self.used_per_second = self.bytes_since_probe as f64 / (now - self.probed_at).as_secs_f64();
        (self.probed_at, self.bytes_since_probe) = (now, 0);
        let (since, count) = self.unanswered.unwrap_or((now, 0));
        self.unanswered = Some((since, count + 1));
        if count >= LATE_PROBES && now > since + PROBE_INTERVAL * (LATE_PROBES - 1) + self.base.late_after() {
            let rate = &mut self.bucket.per_second;
            *rate = (0.7 * self.used_per_second.clamp(*rate / 2.0, *rate)).max(BYTES_PER_SECOND_MIN);
            (self.is_starting, self.unanswered) = (false, Some((now, 1)));
        }
        true
    }

    /// Handles the response to any probe of the hop. Speeds up if it is timely and the rate is in use.
    pub fn on_response(&mut self, rtt: Duration, now: Duration) {
        self.base.record(rtt, now);
        if rtt > self.base.late_after() {
            return;
        }
        self.unanswered = None;
        let rate = &mut self.bucket.per_second;
        if std::mem::take(&mut self.used_per_second) > *rate / 2.0 {
            let is_idle = rtt < self.base.get() + IDLE_DELAY_MAX;
            let growth = if self.is_starting && is_idle { 1.15 } else { 1.03 };
            *rate = (*rate * growth).min(BYTES_PER_SECOND_MAX);
        }
    }
}
