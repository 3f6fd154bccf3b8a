//! Cache for small reads of packs. It reads aligned windows, because a tree's neighbours are usually needed next.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{FileType, Id};

use crate::error::Result;
use crate::parallel;
use crate::storage::{Storage, file_name};

const WINDOW_BYTES: usize = 1 << 20;
const CACHE_BYTES_MAX: usize = 48 << 20;
/// Maximum number of windows that are read ahead at once.
pub(crate) const PREFETCH_MAX: usize = 16;

/// A pack, and the number of a window in it.
type Key = (Id, usize);

#[derive(Default)]
struct Cache {
    windows: BTreeMap<Key, Bytes>,
    /// Oldest first.
    order: VecDeque<Key>,
    bytes: usize,
}

pub(crate) struct Windows {
    storage: Arc<dyn Storage>,
    cache: Mutex<Cache>,
}

fn keys(pack: Id, range: &Range<usize>) -> impl Iterator<Item = Key> + use<> {
    (range.start / WINDOW_BYTES..range.end.div_ceil(WINDOW_BYTES)).map(move |number| (pack, number))
}

impl Windows {
    pub(crate) fn new(storage: &Arc<dyn Storage>) -> Arc<Self> {
        Arc::new(Self {
            storage: storage.clone(),
            cache: Mutex::default(),
        })
    }

    /// Returns as much of `range` as the pack has, which is nothing if it is missing.
    pub(crate) fn read(&self, pack: Id, range: Range<usize>) -> Result<Vec<u8>> {
        let mut part = Vec::new();
        for key in keys(pack, &range) {
            let window = self.window(key)?;
            let within = |offset: usize| offset.saturating_sub(key.1 * WINDOW_BYTES).min(window.len());
            part.extend_from_slice(&window[within(range.start)..within(range.end)]);
            if window.len() < WINDOW_BYTES {
                break;
            }
        }
        Ok(part)
    }

    /// Reads the first windows of these parts that are not cached, several at a time.
    pub(crate) fn prefetch(&self, parts: impl Iterator<Item = (Id, Range<usize>)>) -> Result<()> {
        let mut wanted = BTreeSet::new();
        for key in parts.flat_map(|(pack, range)| keys(pack, &range)) {
            if wanted.len() == PREFETCH_MAX {
                break;
            }
            if !self.cache.lock().windows.contains_key(&key) {
                wanted.insert(key);
            }
        }
        let wanted = Vec::from_iter(wanted);
        parallel::map(&wanted, parallel::REQUESTS_MAX, |key| self.window(*key).map(drop)).map(drop)
    }

    fn window(&self, key: Key) -> Result<Bytes> {
        if let Some(window) = self.cache.lock().windows.get(&key) {
            return Ok(window.clone());
        }
        let range = key.1 * WINDOW_BYTES..(key.1 + 1) * WINDOW_BYTES;
        let window = self.storage.read(&file_name(FileType::Pack, &key.0), Some(range))?;
        // The copy has no spare capacity.
        let window = Bytes::copy_from_slice(&window.unwrap_or_default());
        let mut cache = self.cache.lock();
        if cache.windows.insert(key, window.clone()).is_none() {
            cache.order.push_back(key);
            cache.bytes += window.len();
        }
        while cache.bytes > CACHE_BYTES_MAX
            && let Some(oldest) = cache.order.pop_front()
        {
            let freed = cache.windows.remove(&oldest).map_or(0, |window| window.len());
            cache.bytes = cache.bytes.saturating_sub(freed);
        }
        Ok(window)
    }
}
