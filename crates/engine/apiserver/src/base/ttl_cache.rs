//! TTL cache with LRU eviction, for the responses of authentication and authorization webhooks.
//!
//! moka is not used because it reads the system's monotonic clock. Entries here expire by the injected `Clock`, which
//! tests and the simulation control.

use std::collections::BTreeMap;

/// TTL cache whose keys are 32-byte hashes.
pub(crate) struct TtlCache<V> {
    max: usize,
    entries: BTreeMap<[u8; 32], Entry<V>>,
    /// Keys in order of last use.
    order: BTreeMap<u64, [u8; 32]>,
    uses: u64,
}

struct Entry<V> {
    value: V,
    until_ms: u64,
    used: u64,
}

impl<V: Clone> TtlCache<V> {
    /// Creates a cache of at most `max` entries.
    pub(crate) fn new(max: usize) -> Self {
        Self {
            max,
            entries: BTreeMap::new(),
            order: BTreeMap::new(),
            uses: 0,
        }
    }

    /// Returns the value unless it has expired.
    pub(crate) fn get(&mut self, key: &[u8; 32], now_ms: u64) -> Option<V> {
        let entry = self.entries.get_mut(key)?;
        self.order.remove(&entry.used);
        if now_ms >= entry.until_ms {
            self.entries.remove(key);
            return None;
        }
        self.uses += 1;
        entry.used = self.uses;
        self.order.insert(self.uses, *key);
        Some(entry.value.clone())
    }

    /// Inserts a value that expires at `until_ms`.
    pub(crate) fn put(&mut self, key: [u8; 32], value: V, until_ms: u64) {
        self.uses += 1;
        let used = self.uses;
        if let Some(old) = self.entries.insert(key, Entry { value, until_ms, used }) {
            self.order.remove(&old.used);
        }
        self.order.insert(used, key);
        while self.entries.len() > self.max
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.entries.remove(&oldest);
        }
    }

    /// Returns the number of entries.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(of: u8) -> [u8; 32] {
        [of; 32]
    }

    #[test]
    fn least_recently_used_entry_is_evicted() {
        let mut cache = TtlCache::new(2);
        cache.put(key(1), 'a', 100);
        cache.put(key(2), 'b', 100);
        assert_eq!(cache.get(&key(1), 0), Some('a'));
        cache.put(key(3), 'c', 100);
        assert_eq!(cache.get(&key(2), 0), None);
        assert_eq!((cache.get(&key(1), 0), cache.get(&key(3), 0)), (Some('a'), Some('c')));
        cache.put(key(1), 'd', 50);
        assert_eq!(cache.get(&key(1), 49), Some('d'));
        assert_eq!(cache.get(&key(1), 50), None, "expired");
        assert_eq!((cache.len(), cache.order.len()), (1, 1));
    }
}
