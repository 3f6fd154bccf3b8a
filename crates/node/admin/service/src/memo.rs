//! Cache of a value that is computed from stored objects, so that checks read nothing while those do not change.

use std::ops::Range;
use std::sync::{Arc, Weak};

use engenho_store::{KeyRange, Store};
use parking_lot::Mutex;

/// The last result of one computation. `Inputs` is whatever it depends on besides the store and the time.
pub(crate) struct Memo<T, Inputs = ()> {
    last: Mutex<Option<Entry<T, Inputs>>>,
}

struct Entry<T, Inputs> {
    store: Weak<Store>,
    /// The store's revision before the value was last known to be current.
    revision: u64,
    inputs: Inputs,
    valid_ms: Range<u64>,
    value: T,
}

impl<T, Inputs> Default for Memo<T, Inputs> {
    fn default() -> Self {
        Self { last: Mutex::new(None) }
    }
}

impl<T: Clone, Inputs: PartialEq> Memo<T, Inputs> {
    /// Calls `compute` if the inputs or a key with one of the `prefixes` may have changed, or if the last value has
    /// expired. It returns the value, and the Unix time at which that expires.
    pub(crate) fn get(
        &self,
        store: &Arc<Store>,
        prefixes: &[&str],
        inputs: Inputs,
        now_ms: u64,
        compute: impl FnOnce(&Inputs) -> (T, u64),
    ) -> T {
        let mut last = self.last.lock();
        let revision = store.revision();
        let is_unchanged = |prefix: &str, since: u64| {
            let watcher = store.watch(KeyRange::prefix(prefix.to_owned()), since);
            watcher.is_ok_and(|mut watcher| watcher.is_unchanged())
        };
        let current = last.take().filter(|it| {
            it.store.ptr_eq(&Arc::downgrade(store))
                && it.inputs == inputs
                && it.valid_ms.contains(&now_ms)
                && it.revision <= revision
                && (it.revision == revision || prefixes.iter().all(|prefix| is_unchanged(prefix, it.revision)))
        });
        let entry = match current {
            Some(entry) => Entry { revision, ..entry },
            None => {
                let (value, expires_ms) = compute(&inputs);
                Entry {
                    store: Arc::downgrade(store),
                    revision,
                    inputs,
                    valid_ms: now_ms..expires_ms,
                    value,
                }
            }
        };
        last.insert(entry).value.clone()
    }
}

impl<T: Clone> Memo<T> {
    /// Like [`Self::get`], for a value that depends only on the keys with one prefix.
    pub(crate) fn of_prefix(&self, store: &Arc<Store>, prefix: &str, compute: impl FnOnce() -> T) -> T {
        self.get(store, &[prefix], (), 0, |_| (compute(), u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use engenho_apimachinery::storage_key::{CONFIG_MAPS, NODES};
    use engenho_store::{Op, StoreCommand, StoreOptions, Txn};
    use revoada_core::consensus::{Application, LogPosition};

    use super::*;

    fn put(store: &Store, index: u64, prefix: &str) {
        let txn = Txn {
            success: vec![Op::put(format!("{prefix}a"), b"{}".to_vec())],
            ..Txn::default()
        };
        let command = StoreCommand::Txn(txn).encode().unwrap();
        store.apply(LogPosition { index, term: 1 }, &command);
        store.applied(index);
    }

    #[test]
    fn value_is_computed_again_only_after_a_change_that_concerns_it() {
        let memo = Memo::<u32, &str>::default();
        let runs = Cell::new(0);
        let get = |store: &Arc<Store>, inputs: &'static str, now_ms: u64| {
            memo.get(store, &[NODES], inputs, now_ms, |_| {
                runs.set(runs.get() + 1);
                (runs.get(), now_ms + 100)
            })
        };
        let store = Store::open(StoreOptions::default());
        assert_eq!([get(&store, "a", 10), get(&store, "a", 11)], [1, 1]);
        put(&store, 1, CONFIG_MAPS);
        assert_eq!(get(&store, "a", 12), 1);
        put(&store, 2, NODES);
        assert_eq!([get(&store, "a", 13), get(&store, "a", 14)], [2, 2]);
        assert_eq!([get(&store, "b", 20), get(&store, "b", 119)], [3, 3]);
        // The value expires, and then the clock steps back.
        assert_eq!([get(&store, "b", 120), get(&store, "b", 119)], [4, 5]);

        let rebuilt = Store::open(StoreOptions::default());
        put(&rebuilt, 1, CONFIG_MAPS);
        put(&rebuilt, 2, CONFIG_MAPS);
        assert_eq!(get(&rebuilt, "b", 119), 6);
    }
}
