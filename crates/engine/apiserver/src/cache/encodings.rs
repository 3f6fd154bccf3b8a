//! Caches of protobuf messages and Table rows, so that lists and watchers encode each version of an object once.

use std::hash::{BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

/// Memory budgets: about 20,000 typical pods in protobuf, and 30,000 rows.
const PROTOBUF_BYTES_MAX: u64 = 32 << 20;
const ROWS_BYTES_MAX: u64 = 8 << 20;

/// Bookkeeping per entry, in bytes.
const ENTRY_BYTES: usize = 128;

/// One version of a stored object.
#[derive(Clone)]
pub(crate) struct ObjectVersion {
    pub key: Bytes,
    pub revision: u64,
}

/// An encoded Table row, without its `object` field.
#[derive(Clone)]
pub(crate) struct EncodedRow {
    /// The row's JSON, without its closing brace and without the text of the Age cell.
    pub json: Bytes,
    /// The position of the Age cell's text, and the creation time in Unix milliseconds.
    pub age: Option<(usize, u64)>,
    /// The position of `metadata` in the stored object.
    pub metadata: Range<usize>,
}

impl AsRef<[u8]> for EncodedRow {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

/// The caches of one API server.
pub(crate) struct Encodings {
    pub protobuf: VersionCache<Bytes>,
    pub rows: VersionCache<EncodedRow>,
}

impl Default for Encodings {
    fn default() -> Self {
        Self {
            protobuf: VersionCache::new(PROTOBUF_BYTES_MAX),
            rows: VersionCache::new(ROWS_BYTES_MAX),
        }
    }
}

#[derive(Clone)]
struct BySize;

impl<V: AsRef<[u8]>> Weighter<Box<[u8]>, (u64, V)> for BySize {
    fn weight(&self, key: &Box<[u8]>, (_, value): &(u64, V)) -> u64 {
        (ENTRY_BYTES + key.len() + value.as_ref().len()) as u64
    }
}

/// The hasher has no random seed, which keeps the simulation deterministic.
type Entries<V> = Cache<Box<[u8]>, (u64, V), BySize, BuildHasherDefault<DefaultHasher>>;

/// A cache with one value per storage key, for the newest version that was read.
pub(crate) struct VersionCache<V>(Entries<V>);

impl<V: AsRef<[u8]> + Clone> VersionCache<V> {
    fn new(bytes_max: u64) -> Self {
        let mut options = OptionsBuilder::new();
        options
            .shards(4)
            .estimated_items_capacity(8_192)
            .weight_capacity(bytes_max);
        let options = options.build().expect("the options are constant and valid");
        Self(Cache::with_options(
            options,
            BySize,
            BuildHasherDefault::new(),
            DefaultLifecycle::default(),
        ))
    }

    pub(crate) fn get(&self, version: &ObjectVersion) -> Option<V> {
        let (revision, value) = self.0.get(&*version.key)?;
        (revision == version.revision).then_some(value)
    }

    /// Stores a value, unless that of a newer version is stored.
    pub(crate) fn insert(&self, version: &ObjectVersion, value: V) {
        if self
            .0
            .peek(&*version.key)
            .is_none_or(|(revision, _)| revision < version.revision)
        {
            self.0.insert((*version.key).into(), (version.revision, value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(key: impl ToString, revision: u64) -> ObjectVersion {
        let key = key.to_string().into();
        ObjectVersion { key, revision }
    }

    #[test]
    fn only_the_newest_version_is_kept() {
        let cache = VersionCache::new(1 << 20);
        for (revision, value) in [(5, "old"), (7, "new"), (6, "late")] {
            cache.insert(&version("a", revision), value);
        }
        let found = [5, 6, 7].map(|revision| cache.get(&version("a", revision)));
        assert_eq!(found, [None, None, Some("new")]);
        assert_eq!(cache.get(&version("b", 7)), None);
    }

    #[test]
    fn size_stays_within_the_budget() {
        let cache = VersionCache::new(1 << 20);
        (0..5_000).for_each(|key| cache.insert(&version(key, 1), vec![0; 1_000]));
        let kept = (0..5_000).filter(|key| cache.get(&version(key, 1)).is_some()).count();
        assert!((500..1_000).contains(&kept), "{kept}");
    }
}
