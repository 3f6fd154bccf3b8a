//! The state twice, so that a reader never waits: Ramalhete and Correia, "Left-Right: A Concurrency Control Technique with
//! Wait-Free Population Oblivious Reads" (2015).
//!
//! Readers use the front. The writer changes the back, makes it the front, waits for the last readers of the other side and
//! changes that alike. Between two writes the sides are equal. They share keys and versions; only the trees are there twice.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use crate::state::{Change, State};

#[derive(Default)]
pub(crate) struct Sides {
    /// The locks count readers. The front's is never asked for by the writer.
    sides: [RwLock<State>; 2],
    front: AtomicUsize,
    writer: Mutex<()>,
}

/// The state as the writer has it: with changes that no reader sees yet.
pub(crate) struct Back<'a> {
    state: &'a mut State,
    changes: Vec<Change>,
}

impl Deref for Back<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        self.state
    }
}

impl Back<'_> {
    pub fn change(&mut self, change: Change) {
        self.state.change(change.clone());
        self.changes.push(change);
    }
}

impl Sides {
    /// The state after the last write that became visible. Who holds it holds up the writer, and no reader.
    pub fn read(&self) -> RwLockReadGuard<'_, State> {
        // It goes round only if the sides were exchanged meanwhile.
        loop {
            let front = self.front.load(Ordering::SeqCst);
            // A side that has become the back may be ahead of what the next reader is shown.
            if let Some(state) = self.sides[front].try_read()
                && self.front.load(Ordering::SeqCst) == front
            {
                return state;
            }
        }
    }

    /// Readers see all that `work` changes at once, before this returns.
    pub fn write<T>(&self, work: impl FnOnce(&mut Back<'_>) -> T) -> T {
        let _writer = self.writer.lock();
        let front = self.front.load(Ordering::SeqCst);
        let (done, changes) = {
            let mut back = Back {
                state: &mut self.sides[1 - front].write(),
                changes: Vec::new(),
            };
            (work(&mut back), back.changes)
        };
        if !changes.is_empty() {
            self.front.store(1 - front, Ordering::SeqCst);
            let mut behind = self.sides[front].write();
            changes.into_iter().for_each(|change| behind.change(change));
        }
        done
    }

    /// Puts another state in place. Gives back what there was, which takes long to drop.
    pub fn replace(&self, state: State) -> [State; 2] {
        let _writer = self.writer.lock();
        let (front, copy) = (self.front.load(Ordering::SeqCst), state.clone());
        let one = std::mem::replace(&mut *self.sides[1 - front].write(), state);
        self.front.store(1 - front, Ordering::SeqCst);
        [one, std::mem::replace(&mut *self.sides[front].write(), copy)]
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::state::Stored;

    fn put(key: &'static str, revision: u64) -> Change {
        let stored = Stored {
            value: "".into(),
            create: 2,
            modified: revision,
            version: revision - 1,
            lease: 0,
        };
        Change::Put(key.into(), Arc::new(stored))
    }

    #[test]
    fn a_reader_waits_neither_for_a_write_nor_for_a_writer_that_waits() {
        let sides = Sides::default();
        let slow = sides.read();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                sides.write(|back| {
                    back.change(put("a", 2));
                    assert_eq!((back.revision, sides.read().revision), (2, 1));
                });
            });
            while sides.read().revision != 2 {
                std::thread::yield_now();
            }
            assert_eq!((slow.revision, slow.kv.len()), (1, 0));
            drop(slow);
        });
        assert_eq!(sides.sides[0].read().kv, sides.sides[1].read().kv);
    }

    #[test]
    fn readers_see_whole_writes_and_never_go_back() {
        const LAST: u64 = 20_000;
        let sides = Sides::default();
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let mut seen = 1;
                    while seen < LAST {
                        let state = sides.read();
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
                sides.write(|back| ["a", "b"].map(|key| back.change(put(key, revision))));
                if revision % 100 == 0 {
                    let same = sides.read().clone();
                    sides.replace(same);
                }
            }
        });
    }
}
