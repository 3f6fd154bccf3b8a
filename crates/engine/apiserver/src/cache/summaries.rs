//! Summaries of stored objects, so that a scan decodes only those that have changed since the last.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engenho_store::KeyValue;
use parking_lot::Mutex;

/// The size at which the cache starts afresh.
const BYTES_MAX: usize = 16 << 20;

/// One summary for each key, with the revision that it was made of.
#[derive(Default)]
pub(crate) struct Summaries(Mutex<State>);

#[derive(Default)]
struct State {
    by_key: BTreeMap<Bytes, (u64, Arc<dyn Any + Send + Sync>)>,
    /// Counts replaced entries too, so that those of deleted objects are dropped in the end.
    bytes: usize,
}

impl Summaries {
    pub(crate) fn get<T: Any + Send + Sync>(&self, kv: &KeyValue) -> Option<Arc<T>> {
        let (revision, summary) = self.0.lock().by_key.get(&kv.key).cloned()?;
        summary.downcast().ok().filter(|_| revision == kv.mod_revision)
    }

    /// Stores a summary that takes about `bytes` of memory.
    pub(crate) fn insert(&self, kv: &KeyValue, summary: Arc<dyn Any + Send + Sync>, bytes: usize) {
        let mut state = self.0.lock();
        if state.bytes >= BYTES_MAX {
            *state = State::default();
        }
        state.bytes += kv.key.len() + bytes;
        let key = Bytes::copy_from_slice(&kv.key);
        state.by_key.insert(key, (kv.mod_revision, summary));
    }
}
