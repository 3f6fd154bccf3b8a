//! Periodic checks on the wake-ups of gossip.
//!
//! While the cluster is quiet, the leader's heartbeat starts each gossip round, and a member needs no timer of its own.
//! The loops that wait here then run in one round of each second. At any sign of trouble they return to their timers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use foundation::tick::first_after;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep};

const SECOND: Duration = Duration::from_secs(1);

/// The schedule of one member's checks.
pub(crate) struct Rounds {
    origin: Instant,
    next_second: Mutex<Instant>,
    is_gossip_calm: AtomicBool,
    is_raft_calm: AtomicBool,
    /// Notified in the first round of each second, and when the quiet ends.
    due: Notify,
}

impl Rounds {
    pub(super) fn new() -> Self {
        let origin = Instant::now();
        Self {
            origin,
            next_second: Mutex::new(origin),
            is_gossip_calm: AtomicBool::new(false),
            is_raft_calm: AtomicBool::new(true),
            due: Notify::new(),
        }
    }

    /// Records the end of a gossip round.
    pub(super) fn finish(&self, is_calm: bool) {
        self.set(&self.is_gossip_calm, is_calm);
        let now = Instant::now();
        let next = first_after(self.origin, now, SECOND);
        if std::mem::replace(&mut *self.next_second.lock(), next) != next {
            self.due.notify_waiters();
        }
    }

    /// Records whether Raft's heartbeats are on time. That is also so without a replica.
    pub(super) fn set_raft_calm(&self, is_calm: bool) {
        self.set(&self.is_raft_calm, is_calm);
    }

    fn set(&self, flag: &AtomicBool, is_calm: bool) {
        if flag.swap(is_calm, Ordering::SeqCst) && !is_calm {
            self.due.notify_waiters();
        }
    }

    /// Waits for `timer`. While the cluster is quiet, waits for the next second's round or the end of the quiet instead.
    /// Rounds end with the member, so the caller must also wait for its stop.
    pub(super) async fn round_or(&self, timer: Sleep) {
        let due = self.due.notified();
        match self.is_gossip_calm.load(Ordering::SeqCst) && self.is_raft_calm.load(Ordering::SeqCst) {
            true => due.await,
            false => timer.await,
        }
    }

    /// Waits for the first round after the next multiple of `period`, which is in whole seconds. The caller must also
    /// wait for the member's stop.
    pub(super) async fn every(&self, period: Duration) {
        let at = first_after(self.origin, Instant::now(), period);
        loop {
            let due = self.due.notified();
            if Instant::now() >= at {
                return;
            }
            due.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Returns the times in milliseconds at which `wait` ends, with a round every 400 ms for 5 s.
    async fn ends(rounds: &Rounds, trouble_ms: u64, wait: impl AsyncFn()) -> Vec<u128> {
        let mut ends = Vec::new();
        let gossip = async {
            for _ in 0..13 {
                rounds.finish(true);
                sleep(Duration::from_millis(400)).await;
            }
        };
        let raft = async {
            sleep(Duration::from_millis(trouble_ms)).await;
            rounds.set_raft_calm(false);
            std::future::pending().await
        };
        let checks = async {
            loop {
                wait().await;
                ends.push(rounds.origin.elapsed().as_millis());
            }
        };
        tokio::select! {
            biased;
            () = gossip => {}
            () = raft => {}
            () = checks => {}
        }
        ends
    }

    #[tokio::test(start_paused = true)]
    async fn check_follows_the_rounds_until_there_is_trouble() {
        let rounds = Rounds::new();
        let wait = async || rounds.round_or(sleep(Duration::from_millis(300))).await;
        let expected = [1_200, 2_000, 3_200, 4_000, 4_500, 4_800, 5_100];
        assert_eq!(ends(&rounds, 4_500, wait).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn period_is_kept_whatever_the_trouble() {
        let rounds = Rounds::new();
        let wait = async || rounds.every(2 * SECOND).await;
        assert_eq!(ends(&rounds, 500, wait).await, [2_000, 4_000]);
    }
}
