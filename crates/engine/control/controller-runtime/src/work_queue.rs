//! Rate-limited work queue with the semantics of client-go's `workqueue`.
//!
//! Keys are deduplicated, a key is processed by one worker at a time, and failures are retried with exponential
//! backoff. A key that is added while it is being processed is queued again afterwards. Unlike in client-go,
//! namespaces take turns, so that the many keys of one do not delay the others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use foundation::Backoff;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::kinds::Key;

/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A deduplicating, delaying and rate-limited queue of object keys.
#[derive(Default)]
pub struct WorkQueue {
    state: Mutex<State>,
    wake: Notify,
}

/// The keys that wait for a worker: first in, first out within a namespace, and round robin between namespaces.
#[derive(Default)]
struct Ready {
    keys: BTreeMap<Arc<str>, VecDeque<Key>>,
    /// The namespaces in `keys`, in the order of their turns.
    turns: VecDeque<Arc<str>>,
}

impl Ready {
    fn push_back(&mut self, key: Key) {
        let keys = self.keys.entry(Arc::clone(&key.namespace)).or_default();
        if keys.is_empty() {
            self.turns.push_back(Arc::clone(&key.namespace));
        }
        keys.push_back(key);
    }

    fn pop_front(&mut self) -> Option<Key> {
        let namespace = self.turns.pop_front()?;
        let keys = self.keys.get_mut(&namespace)?;
        let key = keys.pop_front();
        if keys.is_empty() {
            self.keys.remove(&namespace);
        } else {
            self.turns.push_back(namespace);
        }
        key
    }

    fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    fn len(&self) -> usize {
        self.keys.values().map(VecDeque::len).sum()
    }
}

#[derive(Default)]
struct State {
    ready: Ready,
    /// Keys that are in `ready`, or that return to it when their worker is done.
    dirty: BTreeSet<Key>,
    busy: BTreeSet<Key>,
    later: BTreeSet<(Instant, Key)>,
    /// Deadline of each key in `later`. The earliest requested deadline wins.
    due: BTreeMap<Key, Instant>,
    failures: BTreeMap<Key, u32>,
    added: u64,
    retried: u64,
}

/// Depth and counters of a work queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueStats {
    /// Number of keys waiting for a worker.
    pub ready: usize,
    /// Number of keys being processed.
    pub busy: usize,
    /// Number of delayed keys.
    pub later: usize,
    /// Total number of adds.
    pub added: u64,
    /// Total number of retries after a failure.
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

    /// Queues the delayed keys that are due, and returns the next deadline.
    fn promote_due(&mut self, now: Instant) -> Option<Instant> {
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

impl WorkQueue {
    /// Adds a key unless it is already queued.
    pub fn add(&self, key: Key) {
        if self.state.lock().add(key) {
            self.wake.notify_one();
        }
    }

    /// Adds a key after a delay. An earlier pending deadline for the key is kept.
    pub fn add_after(&self, key: Key, wait: Duration) {
        if wait.is_zero() {
            return self.add(key);
        }
        self.state.lock().add_at(key, Instant::now() + wait);
        self.wake.notify_one();
    }

    /// Adds all delayed keys now.
    pub(crate) fn add_delayed(&self) {
        let mut state = self.state.lock();
        if let Some(last) = state.later.last().map(|(at, _)| *at) {
            state.promote_due(last);
        }
        drop(state);
        self.wake.notify_one();
    }

    /// Waits for the next key. Cancel-safe. The caller must call [`done`](Self::done) afterwards.
    pub async fn take(&self) -> Key {
        loop {
            let next = {
                let mut state = self.state.lock();
                let next = state.promote_due(Instant::now());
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

    /// Marks a key as processed, and requeues it if it was added in the meantime.
    pub fn done(&self, key: &Key) {
        let mut state = self.state.lock();
        state.busy.remove(key);
        if state.dirty.contains(key) {
            state.ready.push_back(key.clone());
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Resets the backoff of a key.
    pub fn forget(&self, key: &Key) {
        self.state.lock().failures.remove(key);
    }

    /// Requeues a key with exponential backoff (`AddRateLimited`). Returns the number of consecutive failures.
    pub fn retry(&self, key: &Key) -> u32 {
        let failures = self.count_failure(key);
        self.add_after(key.clone(), backoff(failures - 1));
        failures
    }

    /// Counts a failure of a key without requeueing it. Returns the number of consecutive failures.
    pub(crate) fn count_failure(&self, key: &Key) -> u32 {
        let mut state = self.state.lock();
        state.retried += 1;
        let failures = state.failures.entry(key.clone()).or_default();
        *failures = failures.saturating_add(1);
        *failures
    }

    /// Returns the number of consecutive failures of a key.
    pub(crate) fn failures(&self, key: &Key) -> u32 {
        self.state.lock().failures.get(key).copied().unwrap_or(0)
    }

    /// Drops the pending adds, delayed or not, of a key that the caller has taken.
    pub(crate) fn cancel(&self, key: &Key) {
        let mut state = self.state.lock();
        state.dirty.remove(key);
        if let Some(due) = state.due.remove(key) {
            state.later.remove(&(due, key.clone()));
        }
    }

    /// Returns the queue's depth and counters.
    pub fn stats(&self) -> QueueStats {
        let state = self.state.lock();
        QueueStats {
            ready: state.ready.len(),
            busy: state.busy.len(),
            later: state.later.len(),
            added: state.added,
            retried: state.retried,
        }
    }
}

/// Returns the delay after a failure that follows `failures` earlier ones.
fn backoff(failures: u32) -> Duration {
    Backoff::new(BACKOFF_MIN, BACKOFF_MAX).delay(failures.saturating_add(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Key {
        Key::new("ns", name)
    }

    #[tokio::test]
    async fn key_added_while_processing_is_requeued_after_done() {
        let queue = WorkQueue::default();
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
        assert_eq!(queue.stats().busy, 0);
        assert_eq!(queue.stats().added, 3);
    }

    #[tokio::test]
    async fn namespaces_take_turns() {
        let queue = WorkQueue::default();
        for key in [key("a"), key("b"), key("c"), Key::new("other", "d")] {
            queue.add(key);
        }
        assert_eq!(queue.stats().ready, 4);
        for expected in ["ns/a", "other/d", "ns/b", "ns/c"] {
            assert_eq!(queue.take().await.to_string(), expected);
        }
    }

    #[tokio::test]
    async fn add_after_keeps_the_earliest_deadline() {
        let queue = WorkQueue::default();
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
    async fn retry_backs_off_exponentially_until_forget() {
        let queue = WorkQueue::default();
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
