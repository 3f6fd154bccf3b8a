//! Keys that wait for their turn: each once, one worker at a time for each, later after failures.
//!
//! The rules are those of client-go's rate-limited work queues. A key that changes while it is worked on has another
//! turn afterwards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::kinds::Key;

/// First and longest wait after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A queue of keys.
#[derive(Default)]
pub struct Queue {
    state: Mutex<State>,
    wake: Notify,
}

#[derive(Default)]
struct State {
    ready: VecDeque<Key>,
    /// What is in `ready`, or will be when its worker is done.
    dirty: BTreeSet<Key>,
    busy: BTreeSet<Key>,
    later: BTreeSet<(Instant, Key)>,
    /// When a key of `later` is due; the earliest wish wins.
    due: BTreeMap<Key, Instant>,
    failures: BTreeMap<Key, u32>,
    added: u64,
    retried: u64,
}

/// How full a queue is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueFigures {
    /// Keys whose turn it is.
    pub ready: usize,
    /// Keys that are worked on.
    pub busy: usize,
    /// Keys that wait for a time.
    pub later: usize,
    /// Keys that were ever added.
    pub added: u64,
    /// Keys that were added again after a failure.
    pub retried: u64,
}

impl State {
    fn add(&mut self, key: Key) -> bool {
        if !self.dirty.insert(key.clone()) {
            return false;
        }
        self.added += 1;
        if self.busy.contains(&key) {
            return false;
        }
        self.ready.push_back(key);
        true
    }

    fn add_at(&mut self, key: Key, at: Instant) {
        match self.due.get(&key) {
            Some(due) if *due <= at => return,
            Some(due) => {
                self.later.remove(&(*due, key.clone()));
            }
            None => {}
        }
        self.due.insert(key.clone(), at);
        self.later.insert((at, key));
    }

    /// Moves what is due; gives the time of the next one.
    fn ripen(&mut self, now: Instant) -> Option<Instant> {
        while let Some((at, _)) = self.later.first() {
            if *at > now {
                return Some(*at);
            }
            if let Some((_, key)) = self.later.pop_first() {
                self.due.remove(&key);
                self.add(key);
            }
        }
        None
    }
}

impl Queue {
    /// Adds a key, unless it waits already.
    pub fn add(&self, key: Key) {
        if self.state.lock().add(key) {
            self.wake.notify_one();
        }
    }

    /// Adds a key after a time, or earlier if it was already to come earlier.
    pub fn add_after(&self, key: Key, wait: Duration) {
        if wait.is_zero() {
            return self.add(key);
        }
        self.state.lock().add_at(key, Instant::now() + wait);
        self.wake.notify_one();
    }

    /// The next key, once there is one. Safe to cancel. It must be given back with [`done`](Self::done).
    pub async fn take(&self) -> Key {
        loop {
            let next = {
                let mut state = self.state.lock();
                let next = state.ripen(Instant::now());
                if let Some(key) = state.ready.pop_front() {
                    state.dirty.remove(&key);
                    state.busy.insert(key.clone());
                    let is_more = !state.ready.is_empty();
                    drop(state);
                    if is_more {
                        self.wake.notify_one();
                    }
                    return key;
                }
                next
            };
            match next {
                Some(at) => {
                    let _ = tokio::time::timeout_at(at, self.wake.notified()).await;
                }
                None => self.wake.notified().await,
            }
        }
    }

    /// A worker is done with a key.
    pub fn done(&self, key: &Key) {
        let mut state = self.state.lock();
        state.busy.remove(key);
        if state.dirty.contains(key) {
            state.ready.push_back(key.clone());
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Forgets the failures of a key.
    pub fn forget(&self, key: &Key) {
        self.state.lock().failures.remove(key);
    }

    /// Notes a failure, adds the key again after a wait that doubles each time, and says how often it failed in a row.
    pub fn retry(&self, key: &Key) -> u32 {
        let failures = {
            let mut state = self.state.lock();
            state.retried += 1;
            let failures = state.failures.entry(key.clone()).or_default();
            *failures = failures.saturating_add(1);
            *failures
        };
        self.add_after(key.clone(), backoff(failures - 1));
        failures
    }

    /// How full it is.
    pub fn figures(&self) -> QueueFigures {
        let state = self.state.lock();
        QueueFigures {
            ready: state.ready.len(),
            busy: state.busy.len(),
            later: state.later.len(),
            added: state.added,
            retried: state.retried,
        }
    }
}

fn backoff(failures: u32) -> Duration {
    BACKOFF_MIN.saturating_mul(1 << failures.min(16)).min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Key {
        Key::new("ns", name)
    }

    #[tokio::test]
    async fn a_key_has_one_worker_at_a_time_and_another_turn_when_it_changed() {
        let queue = Queue::default();
        queue.add(key("a"));
        queue.add(key("a"));
        queue.add(key("b"));
        assert_eq!(queue.take().await, key("a"));
        queue.add(key("a"));
        assert_eq!(queue.take().await, key("b"));
        assert!(
            tokio::time::timeout(Duration::from_millis(20), queue.take())
                .await
                .is_err()
        );
        queue.done(&key("a"));
        assert_eq!(queue.take().await, key("a"));
        queue.done(&key("a"));
        queue.done(&key("b"));
        assert_eq!(queue.figures().busy, 0);
        assert_eq!(queue.figures().added, 3);
    }

    #[tokio::test]
    async fn the_earliest_time_wins() {
        let queue = Queue::default();
        let began = Instant::now();
        queue.add_after(key("a"), Duration::from_secs(90));
        queue.add_after(key("a"), Duration::from_millis(30));
        queue.add_after(key("a"), Duration::from_secs(50));
        assert_eq!(queue.take().await, key("a"));
        assert!(began.elapsed() >= Duration::from_millis(30));
        queue.done(&key("a"));
        assert!(
            tokio::time::timeout(Duration::from_millis(50), queue.take())
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn failures_wait_longer_each_time() {
        let queue = Queue::default();
        for wait_ms in [10, 20, 40] {
            let began = Instant::now();
            queue.retry(&key("a"));
            queue.take().await;
            queue.done(&key("a"));
            assert!(began.elapsed().as_millis() >= wait_ms);
        }
        queue.forget(&key("a"));
        assert_eq!(queue.retry(&key("a")), 1);
        assert_eq!(backoff(u32::MAX), BACKOFF_MAX);
    }
}
