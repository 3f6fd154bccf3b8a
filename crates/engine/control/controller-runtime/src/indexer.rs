//! The object store of an informer, with two secondary indexes.
//!
//! It holds each object as the JSON that the store already has, so that a large cluster is in memory only once. Decoded
//! objects are several times larger, and are kept in two bounded caches: those that controllers read, and those that
//! changed recently.

use std::any::Any;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, UnitWeighter};

use crate::kinds::Key;

/// A decoded object of any kind.
pub(crate) type Object = Arc<dyn Any + Send + Sync>;

/// The secondary keys of an object.
pub(crate) struct Indexes<'a> {
    /// UID of the controlling owner.
    pub owner: Option<&'a str>,
    pub value: Option<&'a str>,
}

/// One version of an object.
#[derive(Clone)]
struct Version {
    json: Bytes,
    revision: u64,
}

struct Entry {
    version: Version,
    owner: Arc<str>,
    value: Option<Arc<str>>,
}

#[derive(Default)]
struct Index(BTreeMap<Arc<str>, BTreeSet<Key>>);

impl Index {
    /// Adds a key, and returns the shared copy of `value`.
    fn link(&mut self, value: &str, key: &Key) -> Arc<str> {
        let shared = self.0.get_key_value(value).map(|(shared, _)| Arc::clone(shared));
        let shared = shared.unwrap_or_else(|| value.into());
        self.0.entry(Arc::clone(&shared)).or_default().insert(key.clone());
        shared
    }

    fn unlink(&mut self, value: &str, key: &Key) {
        if let Some(keys) = self.0.get_mut(value) {
            keys.remove(key);
            if keys.is_empty() {
                self.0.remove(value);
            }
        }
    }
}

#[derive(Default)]
struct Entries {
    by_key: BTreeMap<Key, Entry>,
    /// Keyed by the UID of the controlling owner, or by [`orphan_key`] for objects without one.
    by_owner: Index,
    by_value: Index,
    /// Number of objects in each namespace.
    namespaces: BTreeMap<Arc<str>, usize>,
}

impl Entries {
    fn insert(&mut self, key: &Key, version: Version, indexes: &Indexes<'_>) {
        let owner = indexes
            .owner
            .map_or_else(|| orphan_key(&key.namespace).into(), Cow::from);
        let Some(entry) = self.by_key.get_mut(key) else {
            let owner = self.by_owner.link(&owner, key);
            let value = indexes.value.map(|value| self.by_value.link(value, key));
            self.by_key.insert(key.clone(), Entry { version, owner, value });
            *self.namespaces.entry(Arc::clone(&key.namespace)).or_default() += 1;
            return;
        };
        if *entry.owner != *owner {
            self.by_owner.unlink(&entry.owner, key);
            entry.owner = self.by_owner.link(&owner, key);
        }
        if entry.value.as_deref() != indexes.value {
            if let Some(value) = &entry.value {
                self.by_value.unlink(value, key);
            }
            entry.value = indexes.value.map(|value| self.by_value.link(value, key));
        }
        entry.version = version;
    }

    fn remove(&mut self, key: &Key) -> Option<Version> {
        let entry = self.by_key.remove(key)?;
        self.by_owner.unlink(&entry.owner, key);
        if let Some(value) = &entry.value {
            self.by_value.unlink(value, key);
        }
        match self.namespaces.get_mut(&key.namespace) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.namespaces.remove(&key.namespace)),
        }
        Some(entry.version)
    }

    fn lookup(&self, index: &Index, value: &str) -> Vec<(Key, Version)> {
        let keys = index.0.get(value).into_iter().flatten();
        keys.filter_map(|key| self.by_key.get_key_value(key))
            .map(copy)
            .collect()
    }
}

fn copy((key, entry): (&Key, &Entry)) -> (Key, Version) {
    (key.clone(), entry.version.clone())
}

/// Returns the owner index key of a namespace's orphans. The trailing slash keeps it distinct from any UID.
fn orphan_key(namespace: &str) -> String {
    format!("{namespace}/")
}

/// Decoded objects with their revisions. The hasher has no random seed, which keeps the simulation deterministic.
type Decoded = Cache<Key, (u64, Object), UnitWeighter, BuildHasherDefault<DefaultHasher>>;

fn decoded(capacity: usize, hot_share: f64) -> Decoded {
    let mut options = OptionsBuilder::new();
    options
        .shards(1)
        .hot_allocation(hot_share)
        .estimated_items_capacity(capacity)
        .weight_capacity(capacity as u64);
    let options = options.build().expect("the options are valid for any capacity");
    Cache::with_options(
        options,
        UnitWeighter,
        BuildHasherDefault::new(),
        DefaultLifecycle::default(),
    )
}

/// The objects of one kind. Lists are sorted by key, and are decoded without holding the lock.
pub(crate) struct Indexer {
    entries: RwLock<Entries>,
    /// Objects that a controller has read.
    read: Decoded,
    /// Other objects that changed recently. A new Pod changes several times within seconds, and each event needs the
    /// previous version. Most Pods are never read after that.
    changed: Decoded,
    decode: fn(&[u8]) -> serde_json::Result<Object>,
}

impl Indexer {
    pub(crate) fn new(decode: fn(&[u8]) -> serde_json::Result<Object>, read_max: usize, changed_max: usize) -> Self {
        Self {
            entries: RwLock::default(),
            read: decoded(read_max, 0.5),
            changed: decoded(changed_max, 0.1),
            decode,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.read().by_key.len()
    }

    pub(crate) fn revision(&self, key: &Key) -> Option<u64> {
        Some(self.entries.read().by_key.get(key)?.version.revision)
    }

    /// Makes a key share its namespace with the stored keys. Comparing two keys then costs one CPU cache miss less.
    pub(crate) fn intern(&self, mut key: Key) -> Key {
        if let Some((namespace, _)) = self.entries.read().namespaces.get_key_value(&key.namespace) {
            key.namespace = Arc::clone(namespace);
        }
        key
    }

    pub(crate) fn keys(&self) -> Vec<Key> {
        self.entries.read().by_key.keys().cloned().collect()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Object> {
        let version = self.entries.read().by_key.get(key)?.version.clone();
        Some(self.object(key, &version))
    }

    pub(crate) fn all(&self) -> Vec<Object> {
        self.list(|entries| entries.by_key.iter().map(copy).collect())
    }

    pub(crate) fn in_namespace(&self, namespace: &str) -> Vec<Object> {
        self.list(|entries| {
            let from = entries.by_key.range(Key::new(namespace, "")..);
            let inside = from.take_while(|(key, _)| &*key.namespace == namespace);
            inside.map(copy).collect()
        })
    }

    pub(crate) fn with_owner(&self, uid: &str) -> Vec<Object> {
        self.list(|entries| entries.lookup(&entries.by_owner, uid))
    }

    pub(crate) fn orphans(&self, namespace: &str) -> Vec<Object> {
        self.with_owner(&orphan_key(namespace))
    }

    pub(crate) fn with_index_value(&self, value: &str) -> Vec<Object> {
        self.list(|entries| entries.lookup(&entries.by_value, value))
    }

    /// Returns an object with its JSON, without counting as a read.
    pub(crate) fn peek(&self, key: &Key) -> Option<(Bytes, Object)> {
        let version = self.entries.read().by_key.get(key)?.version.clone();
        let object = self.cached_or_decoded(self.changed.peek(key).or_else(|| self.read.peek(key)), &version);
        Some((version.json, object))
    }

    /// Stores an object that was decoded from `json`.
    pub(crate) fn insert(&self, key: &Key, json: &Bytes, revision: u64, indexes: Indexes<'_>, object: Object) {
        let mut entries = self.entries.write();
        let version = Version {
            json: json.clone(),
            revision,
        };
        entries.insert(key, version, &indexes);
        if self.read.get(key).is_some() {
            self.read.insert(key.clone(), (revision, object));
        } else {
            self.changed.remove(key);
            self.changed.insert(key.clone(), (revision, object));
        }
    }

    pub(crate) fn remove(&self, key: &Key) -> Option<Object> {
        let version = self.entries.write().remove(key)?;
        let cached = self.read.remove(key).or_else(|| self.changed.remove(key));
        Some(self.cached_or_decoded(cached.map(|(_, cached)| cached), &version))
    }

    fn list(&self, select: impl FnOnce(&Entries) -> Vec<(Key, Version)>) -> Vec<Object> {
        let versions = select(&self.entries.read());
        versions
            .iter()
            .map(|(key, version)| self.object(key, version))
            .collect()
    }

    fn object(&self, key: &Key, version: &Version) -> Object {
        if let Some((_, object)) = self.read.get(key).filter(|(revision, _)| *revision == version.revision) {
            return object;
        }
        let object = self.cached_or_decoded(self.changed.peek(key), version);
        // The lock keeps a concurrent change from being overwritten with this version.
        let entries = self.entries.read();
        if entries
            .by_key
            .get(key)
            .is_some_and(|entry| entry.version.revision == version.revision)
        {
            self.read.insert(key.clone(), (version.revision, Arc::clone(&object)));
            self.changed.remove(key);
        }
        object
    }

    fn cached_or_decoded(&self, cached: Option<(u64, Object)>, version: &Version) -> Object {
        match cached {
            Some((revision, object)) if revision == version.revision => object,
            _ => (self.decode)(&version.json).expect("the same bytes were decoded before they were stored"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(json: &[u8]) -> serde_json::Result<Object> {
        Ok(Arc::new(serde_json::from_slice::<u64>(json)?))
    }

    fn numbers(objects: impl IntoIterator<Item = Object>) -> Vec<u64> {
        objects.into_iter().map(|object| *object.downcast().unwrap()).collect()
    }

    #[test]
    fn objects_beyond_the_cache_are_decoded_again() {
        let indexer = Indexer::new(decode, 4, 2);
        let key = |number: u64| Key::new("ns", &format!("{number:03}"));
        let put = |number: u64, revision: u64, owner| {
            let (json, indexes) = (Bytes::from(revision.to_string()), Indexes { owner, value: owner });
            let before = indexer.peek(&key(number));
            indexer.insert(&key(number), &json, revision, indexes, Arc::new(revision));
            numbers(before.map(|(_, object)| object))
        };
        for number in 0..100 {
            assert!(put(number, number, (number < 3).then_some("a")).is_empty());
        }
        assert!(indexer.read.is_empty() && indexer.changed.len() <= 2);
        assert_eq!(numbers(indexer.in_namespace("ns")), Vec::from_iter(0..100));
        assert!((1..=4).contains(&indexer.read.len()));
        assert_eq!(put(99, 100, None), [99]);
        assert_eq!(numbers(indexer.get(&key(99))), [100]);

        assert_eq!(put(1, 101, Some("b")), [1]);
        assert_eq!(put(50, 102, Some("a")), [50]);
        assert_eq!(numbers(indexer.remove(&key(2))), [2]);
        assert_eq!(numbers(indexer.with_owner("a")), [0, 102]);
        assert_eq!(numbers(indexer.with_index_value("b")), [101]);
        assert_eq!(numbers(indexer.get(&key(1))), [101]);
        assert!(indexer.get(&key(2)).is_none());
        assert_eq!(indexer.orphans("ns").len(), 96);
    }
}
