//! Left-right double buffer of the state, so that readers never block. See Ramalhete and Correia, "Left-Right: A
//! Concurrency Control Technique with Wait-Free Population Oblivious Reads" (2015).
//!
//! Readers use the front buffer. The writer modifies the back buffer, swaps the two, waits for the readers of the old
//! front to finish, and replays its changes there. Between writes the buffers are equal. Keys and values are shared;
//! only the trees are duplicated.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use crate::state::{Change, State};

#[derive(Default)]
pub(crate) struct LeftRight {
    /// The locks serve as reader counts. The writer never locks the front buffer.
    buffers: [RwLock<State>; 2],
    front: AtomicUsize,
    writer: Mutex<()>,
}

/// The writer's view of the state, including changes that readers cannot see yet.
pub(crate) struct BackBuffer<'a> {
    state: &'a mut State,
    changes: Vec<Change>,
}

impl Deref for BackBuffer<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        self.state
    }
}

impl BackBuffer<'_> {
    pub(crate) fn change(&mut self, change: Change) {
        self.state.change(change.clone());
        self.changes.push(change);
    }
}

impl LeftRight {
    /// Returns the state after the last published write. Holding the guard blocks the writer, but no other reader.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, State> {
        // Retries only if the buffers were swapped concurrently.
        loop {
            let front = self.front.load(Ordering::SeqCst);
            // A buffer that has become the back may be ahead of the state that the next reader sees.
            if let Some(state) = self.buffers[front].try_read()
                && self.front.load(Ordering::SeqCst) == front
            {
                return state;
            }
        }
    }

    /// Runs `work` and publishes all its changes atomically before returning.
    pub(crate) fn write<T>(&self, work: impl FnOnce(&mut BackBuffer<'_>) -> T) -> T {
        let _writer = self.writer.lock();
        let front = self.front.load(Ordering::SeqCst);
        let (done, changes) = {
            let mut back = BackBuffer {
                state: &mut self.buffers[1 - front].write(),
                changes: Vec::new(),
            };
            (work(&mut back), back.changes)
        };
        if !changes.is_empty() {
            self.front.store(1 - front, Ordering::SeqCst);
            let mut behind = self.buffers[front].write();
            changes.into_iter().for_each(|change| behind.change(change));
        }
        done
    }

    /// Replaces the state. Returns the old buffers, which are slow to drop.
    pub(crate) fn replace(&self, state: State) -> [State; 2] {
        let _writer = self.writer.lock();
        let (front, copy) = (self.front.load(Ordering::SeqCst), state.clone());
        let one = std::mem::replace(&mut *self.buffers[1 - front].write(), state);
        self.front.store(1 - front, Ordering::SeqCst);
        [one, std::mem::replace(&mut *self.buffers[front].write(), copy)]
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::state::StoredValue;

    fn put(key: &'static str, revision: u64) -> Change {
        let stored = StoredValue {
            value: "".into(),
            create: 2,
            modified: revision,
            version: revision - 1,
            lease: 0,
        };
        Change::Put(key.into(), Arc::new(stored))
    }

    #[test]
    fn readers_are_not_blocked_by_an_active_or_waiting_writer() {
        let buffers = LeftRight::default();
        let slow = buffers.read();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                buffers.write(|back| {
                    back.change(put("a", 2));
                    assert_eq!((back.revision, buffers.read().revision), (2, 1));
                });
            });
            while buffers.read().revision != 2 {
                std::thread::yield_now();
            }
            assert_eq!((slow.revision, slow.kv.len()), (1, 0));
            drop(slow);
        });
        assert_eq!(buffers.buffers[0].read().kv, buffers.buffers[1].read().kv);
    }

    #[test]
    fn reads_are_atomic_and_monotonic() {
        const LAST: u64 = 20_000;
        let buffers = LeftRight::default();
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let mut seen = 1;
                    while seen < LAST {
                        let state = buffers.read();
                        assert!(state.revision >= seen);
                        assert_eq!(state.kv.len(), if state.revision == 1 { 0 } else { 2 });
                        assert!(state.kv.values().all(|stored| stored.modified == state.revision));
                        seen = state.revision;
                        drop(state);
                        std::thread::yield_now();
                    }
                });
            }
            for revision in 2..=LAST {
                buffers.write(|back| ["a", "b"].map(|key| back.change(put(key, revision))));
                if revision % 100 == 0 {
                    let same = buffers.read().clone();
                    buffers.replace(same);
                }
            }
        });
    }
}
