//! Rate limits: a token bucket, and the shaper that makes datagrams yield to other traffic.
//!
//! The bottleneck is usually a home's uplink, whose rate is unknown and whose queue is long. The shaper therefore
//! probes the hop while datagrams flow, and slows down as soon as the probes are delayed or lost.
//!
//! A member that waits for a CPU delays probes too, and a lower rate would not help it. The shaper recognises a stall of
//! this member by its overdue timer, and one of the peer by responses that arrive in a batch.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use crate::queueing::BaseRtt;

const BYTES_PER_SECOND_MIN: f64 = 32e3;
const BYTES_PER_SECOND_INITIAL: f64 = 256e3;
const BYTES_PER_SECOND_MAX: f64 = 256e6;
const QUEUE_PACKETS_MAX: usize = 1_024;
const QUEUE_BYTES_MIN: f64 = 64e3;
const QUEUE_BYTES_MAX: f64 = 1e6;
/// Maximum wait in the queue. A TCP stream is silent for several such waits after a loss.
const QUEUE_SECONDS_MAX: f64 = 0.5;
/// Interval at which a queue is drained.
pub(super) const DRAIN_INTERVAL: Duration = Duration::from_millis(4);
/// Unused time that the rate carries over. A longer wait for the timer is a stall.
const BURST: Duration = Duration::from_millis(20);
/// Time between two stalls up to which this member is short of CPU, and makes up for them.
const STARVED_RUN_MAX: Duration = Duration::from_millis(100);
const STARVED_BURST_MAX: Duration = Duration::from_millis(250);
/// Time within which the responses of one batch arrive.
const BATCH_SPAN: Duration = Duration::from_millis(5);
/// Maximum number of slowdowns that can be undone.
const SLOWDOWNS_MAX: usize = 16;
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
    pub(crate) fn new(per_second: f64, burst: Duration) -> Self {
        Self {
            per_second,
            burst,
            tokens: f64::INFINITY,
            filled_at: Duration::ZERO,
        }
    }

    pub(crate) fn take(&mut self, tokens: usize, now: Duration) -> bool {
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
    /// The last time at which the rate held a message back, if it still waits.
    held_at: Option<Duration>,
    /// The last stall of this member.
    stall: Range<Duration>,
    /// The round trip of the first probe in the last batch of responses.
    batch: Range<Duration>,
    /// The time of each slowdown since the last timely response, and the rate before it.
    slowdowns: Vec<(Duration, f64)>,
}

impl Default for Shaper {
    fn default() -> Self {
        Self {
            bucket: Bucket::new(BYTES_PER_SECOND_INITIAL, BURST),
            queue: VecDeque::new(),
            queued_bytes: 0,
            probed_at: Duration::ZERO,
            bytes_since_probe: 0,
            used_per_second: 0.0,
            unanswered: None,
            is_starting: true,
            base: BaseRtt::default(),
            held_at: None,
            stall: Range::default(),
            batch: Range::default(),
            slowdowns: Vec::new(),
        }
    }
}

impl Shaper {
    /// Queues a message, or returns false if the queue is full.
    pub(crate) fn push(&mut self, content: Vec<u8>) -> bool {
        let rate = self.bucket.per_second;
        let bytes_max = (rate / 10.0).clamp(QUEUE_BYTES_MIN.min(rate * QUEUE_SECONDS_MAX), QUEUE_BYTES_MAX) as usize;
        let fits = self.queue.len() < QUEUE_PACKETS_MAX && self.queued_bytes < bytes_max;
        if fits {
            self.queued_bytes += content.len();
            self.queue.push_back(content);
        }
        fits
    }

    /// Returns the next message, if the rate allows it.
    pub(crate) fn pop(&mut self, now: Duration) -> Option<Vec<u8>> {
        let bytes = self.queue.front()?.len();
        self.detect_stall(now);
        self.held_at = (!self.bucket.take(bytes, now)).then_some(now);
        if self.held_at.is_some() {
            return None;
        }
        self.queued_bytes -= bytes;
        self.bytes_since_probe += bytes;
        self.queue.pop_front()
    }

    fn detect_stall(&mut self, now: Duration) {
        if let Some(since) = self.held_at.take_if(|since| now > *since + BURST) {
            // After a single stall, a burst would only add to the delay of a heartbeat.
            let is_starved = since < self.stall.end + STARVED_RUN_MAX;
            self.bucket.burst = if is_starved { STARVED_BURST_MAX } else { BURST };
            self.stall = since..now;
        } else if now > self.stall.end + BURST {
            self.bucket.burst = BURST;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns true if the caller must send a probe now. Slows down if the last ones were late.
    pub(crate) fn start_probe(&mut self, now: Duration) -> bool {
        if now < self.probed_at + PROBE_INTERVAL || self.bytes_since_probe < PROBE_BYTES_MIN {
            return false;
        }
        self.used_per_second = self.bytes_since_probe as f64 / (now - self.probed_at).as_secs_f64();
        (self.probed_at, self.bytes_since_probe) = (now, 0);
        let (since, count) = self.unanswered.unwrap_or((now, 0));
        self.unanswered = Some((since, count + 1));
        let is_late = count >= LATE_PROBES && now > since + PROBE_INTERVAL * (LATE_PROBES - 1) + self.base.late_after();
        let rate = &mut self.bucket.per_second;
        // No rate would slow a trickle down.
        if is_late && self.used_per_second > BYTES_PER_SECOND_MIN / 2.0 {
            if self.slowdowns.len() < SLOWDOWNS_MAX {
                self.slowdowns.push((now, *rate));
            }
            *rate = (0.7 * self.used_per_second.clamp(*rate / 2.0, *rate)).max(BYTES_PER_SECOND_MIN);
            (self.is_starting, self.unanswered) = (false, Some((now, 1)));
        }
        true
    }

    /// Handles the response to any probe of the hop. Speeds up if it is timely and the rate is in use.
    pub(crate) fn on_response(&mut self, rtt: Duration, now: Duration) {
        self.base.record(rtt, now);
        self.detect_stall(now);
        let sent_at = now.saturating_sub(rtt);
        if now > self.batch.end + BATCH_SPAN {
            self.batch = sent_at..now;
        }
        // A queue spaces responses out by the datagrams between their probes, and a stall does not.
        let is_batched = sent_at >= self.batch.start + PROBE_INTERVAL;
        // The response may have waited for all of this member's stall, and the last probe of a batch for one interval.
        let own = if now <= self.stall.end + BURST {
            self.stall.end - self.stall.start
        } else {
            Duration::ZERO
        };
        let late_after = self.base.late_after() + PROBE_INTERVAL * u32::from(is_batched);
        if rtt > late_after.max(self.base.get() + own + IDLE_DELAY_MAX) {
            return;
        }
        self.unanswered = None;
        let rate = &mut self.bucket.per_second;
        let needless = self
            .slowdowns
            .drain(..)
            .find(|(at, _)| is_batched && *at > self.batch.start);
        *rate = needless.map_or(*rate, |(_, before)| before);
        // A stall can also hide a queue, so a response that only the stall excuses just keeps the rate.
        if rtt <= late_after && std::mem::take(&mut self.used_per_second) > *rate / 2.0 {
            let is_idle = rtt < self.base.get() + IDLE_DELAY_MAX;
            let growth = if self.is_starting && is_idle { 1.15 } else { 1.03 };
            *rate = (*rate * growth).min(BYTES_PER_SECOND_MAX);
        }
    }
}

#[cfg(test)]
mod tests;
