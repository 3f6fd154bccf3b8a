//! The shaper on a model of one hop, whose members may wait for a CPU.

use super::*;

const PACKET_BYTES: usize = 1_400;
const RTT_MS: u64 = 20;
const WARM_UP_MS: u64 = 20_000;
const END_MS: u64 = 60_000;

/// A member that runs for 5 to 15 ms, and then waits for up to `stall_ms_max`.
struct Cpu {
    stall_ms_max: u64,
    random: u64,
    running: std::ops::Range<u64>,
}

impl Cpu {
    fn runs(&mut self, now_ms: u64) -> bool {
        if now_ms >= self.running.end {
            self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let start = now_ms + (self.random >> 40) % (self.stall_ms_max + 1);
            self.running = start..start + 5 + (self.random >> 24) % 11;
        }
        self.running.contains(&now_ms)
    }
}

/// Floods a link of `capacity` bytes per second. The sender and the peer stall until `stalls_until_ms`. Returns the
/// rate, and the link's longest queue in milliseconds.
fn flood(capacity: f64, stall_ms_max: [u64; 2], stalls_until_ms: u64) -> (f64, f64) {
    let [mut sender, mut peer] = [0, 1].map(|index| Cpu {
        stall_ms_max: stall_ms_max[index],
        random: index as u64 + 1,
        running: 0..0,
    });
    let (mut shaper, mut probes, mut responses) = (Shaper::default(), VecDeque::new(), VecDeque::new());
    let (mut free_ms, mut bytes, mut queue_ms) = (0_f64, 0, 0_f64);
    shaper.on_response(Duration::from_millis(RTT_MS), Duration::from_secs(1));
    for now_ms in 1_000..END_MS {
        let (now, is_calm) = (Duration::from_millis(now_ms), now_ms >= stalls_until_ms);
        free_ms = free_ms.max(now_ms as f64);
        while (is_calm || peer.runs(now_ms))
            && let Some((_, sent)) = probes.pop_front_if(|(at, _)| *at <= now_ms)
        {
            responses.push_back((now_ms + RTT_MS / 2, sent));
        }
        if !is_calm && !sender.runs(now_ms) {
            continue;
        }
        while shaper.push(vec![0; PACKET_BYTES]) {}
        while shaper.pop(now).is_some() {
            if shaper.start_probe(now) {
                probes.push_back((free_ms as u64 + RTT_MS / 2, now));
            }
            free_ms += PACKET_BYTES as f64 * 1e3 / capacity;
            if now_ms >= WARM_UP_MS {
                (bytes, queue_ms) = (bytes + PACKET_BYTES, queue_ms.max(free_ms - now_ms as f64));
            }
        }
        while let Some((_, sent)) = responses.pop_front_if(|(at, _)| *at <= now_ms) {
            shaper.on_response(now - sent, now);
        }
    }
    (bytes as f64 * 1e3 / (END_MS - WARM_UP_MS) as f64, queue_ms)
}

#[test]
fn stalls_of_either_member_do_not_collapse_the_rate() {
    for stalls in [[100, 0], [400, 0], [0, 400], [0, 1_000], [100, 100], [200, 200]] {
        let (rate, _) = flood(1e6, stalls, END_MS);
        assert!(rate > 150e3, "{stalls:?}: {rate}");
    }
}

#[test]
fn slow_link_has_a_short_queue_during_and_after_stalls() {
    for stalls in [[0, 0], [100, 0], [400, 0], [0, 400], [200, 200]] {
        for until_ms in [WARM_UP_MS, END_MS] {
            let (rate, queue_ms) = flood(125e3, stalls, until_ms);
            assert!(rate > 40e3 && queue_ms < 250.0, "{stalls:?}: {rate}, {queue_ms}");
        }
    }
}

/// Offers a packet every `interval_ms` to a hop that never responds.
fn unanswered(interval_ms: usize) -> Shaper {
    let mut shaper = Shaper::default();
    for now in (0..WARM_UP_MS).step_by(interval_ms).map(Duration::from_millis) {
        shaper.push(vec![0; PACKET_BYTES]);
        while shaper.pop(now).is_some() {
            shaper.start_probe(now);
        }
    }
    shaper
}

#[test]
fn lost_probes_slow_down_a_flood_but_not_a_trickle() {
    assert!(unanswered(4).bucket.per_second <= BYTES_PER_SECOND_MIN);
    assert!(unanswered(200).bucket.per_second >= BYTES_PER_SECOND_INITIAL);
}

#[test]
fn queue_holds_half_a_second_at_the_lowest_rate() {
    assert!(unanswered(4).queued_bytes < 16_000 + PACKET_BYTES);
}

#[test]
fn single_stall_causes_no_burst() {
    let mut shaper = Shaper::default();
    while shaper.push(vec![0; PACKET_BYTES]) {}
    let sent = [1_000, 1_200].map(|ms| std::iter::from_fn(|| shaper.pop(Duration::from_millis(ms))).count());
    assert_eq!(sent, [4, 4]);
}
