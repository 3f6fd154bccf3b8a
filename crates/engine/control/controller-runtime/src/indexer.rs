//! The object store of an informer, with two secondary indexes.
//!
//! It holds each object as the JSON that the store already has, so that a large cluster is in memory only once. Decoded
//! objects are several times larger, and are kept in a bounded cache.

use std::any::Any;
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
}

impl Entries {
    fn remove(&mut self, key: &Key) -> Option<Version> {
        let entry = self.by_key.remove(key)?;
        self.by_owner.unlink(&entry.owner, key);
        if let Some(value) = &entry.value {
            self.by_value.unlink(value, key);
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

/// The objects of one kind. Lists are sorted by key, and are decoded without holding the lock.
pub(crate) struct Indexer {
    entries: RwLock<Entries>,
    /// The hasher has no random seed, which keeps the simulation deterministic.
    decoded: Cache<Key, (u64, Object), UnitWeighter, BuildHasherDefault<DefaultHasher>>,
    decode: fn(&[u8]) -> serde_json::Result<Object>,
}

impl Indexer {
    pub fn new(decode: fn(&[u8]) -> serde_json::Result<Object>, decoded_max: usize) -> Self {
        let mut options = OptionsBuilder::new();
        // A new Pod changes several times within seconds, so half of the room is for objects that were used only once.
        options
            .shards(1)
            .hot_allocation(0.5)
            .estimated_items_capacity(decoded_max)
            .weight_capacity(decoded_max as u64);
        let options = options.build().expect("the options are valid for any capacity");
        Self {
            entries: RwLock::default(),
            decoded: Cache::with_options(
                options,
                UnitWeighter,
                BuildHasherDefault::new(),
                DefaultLifecycle::default(),
            ),
            decode,
        }
    }

    pub fn len(&self) -> usize {
        self.entries.read().by_key.len()
    }

    pub fn revision(&self, key: &Key) -> Option<u64> {
        Some(self.entries.read().by_key.get(key)?.version.revision)
    }

    pub fn keys(&self) -> Vec<Key> {
        self.entries.read().by_key.keys().cloned().collect()
    }

    pub fn get(&self, key: &Key) -> Option<Object> {
        let version = self.entries.read().by_key.get(key)?.version.clone();
        Some(self.object(key, &version))
    }

    pub fn all(&self) -> Vec<Object> {
        self.list(|entries| entries.by_key.iter().map(copy).collect())
    }

    pub fn in_namespace(&self, namespace: &str) -> Vec<Object> {
        self.list(|entries| {
            let from = entries.by_key.range(Key::new(namespace, "")..);
            let inside = from.take_while(|(key, _)| &*key.namespace == namespace);
            inside.map(copy).collect()
        })
    }

    pub fn with_owner(&self, uid: &str) -> Vec<Object> {
        self.list(|entries| entries.lookup(&entries.by_owner, uid))
    }

    pub fn orphans(&self, namespace: &str) -> Vec<Object> {
        self.with_owner(&orphan_key(namespace))
    }

    pub fn with_index_value(&self, value: &str) -> Vec<Object> {
        self.list(|entries| entries.lookup(&entries.by_value, value))
    }

    /// Stores an object that was decoded from `json`, and returns the one that it replaces.
    pub fn insert(
        &self,
        key: &Key,
        json: &Bytes,
        revision: u64,
        indexes: Indexes<'_>,
        object: Object,
    ) -> Option<Object> {
        let mut entries = self.entries.write();
        let before = entries.remove(key);
        let owner = match indexes.owner {
            Some(uid) => entries.by_owner.link(uid, key),
            None => entries.by_owner.link(&orphan_key(&key.namespace), key),
        };
        let value = indexes.value.map(|value| entries.by_value.link(value, key));
        let version = Version {
            json: json.clone(),
            revision,
        };
        entries.by_key.insert(key.clone(), Entry { version, owner, value });
        let cached = before.as_ref().and_then(|before| self.cached(key, before));
        self.decoded.insert(key.clone(), (revision, object));
        drop(entries);
        cached.or_else(|| Some(self.decode(&before?)))
    }

    pub fn remove(&self, key: &Key) -> Option<Object> {
        let version = self.entries.write().remove(key)?;
        let cached = self.cached(key, &version);
        self.decoded.remove(key);
        Some(cached.unwrap_or_else(|| self.decode(&version)))
    }

    fn list(&self, select: impl FnOnce(&Entries) -> Vec<(Key, Version)>) -> Vec<Object> {
        let versions = select(&self.entries.read());
        versions
            .iter()
            .map(|(key, version)| self.object(key, version))
            .collect()
    }

    fn object(&self, key: &Key, version: &Version) -> Object {
        self.cached(key, version).unwrap_or_else(|| {
            let object = self.decode(version);
            // The lock keeps a concurrent change from being overwritten with this version.
            let entries = self.entries.read();
            if entries
                .by_key
                .get(key)
                .is_some_and(|entry| entry.version.revision == version.revision)
            {
                self.decoded
                    .insert(key.clone(), (version.revision, Arc::clone(&object)));
            }
            object
        })
    }

    fn cached(&self, key: &Key, version: &Version) -> Option<Object> {
        let (revision, object) = self.decoded.get(key)?;
        (revision == version.revision).then_some(object)
    }

    fn decode(&self, version: &Version) -> Object {
        (self.decode)(&version.json).expect("the same bytes were decoded before they were stored")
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
        let indexer = Indexer::new(decode, 4);
        let key = |number: u64| Key::new("ns", &format!("{number:03}"));
        let put = |number: u64, revision: u64, owner| {
            let (json, indexes) = (Bytes::from(revision.to_string()), Indexes { owner, value: owner });
            numbers(indexer.insert(&key(number), &json, revision, indexes, Arc::new(revision)))
        };
        for number in 0..100 {
            assert!(put(number, number, (number < 3).then_some("a")).is_empty());
        }
        assert_eq!(numbers(indexer.in_namespace("ns")), Vec::from_iter(0..100));
        assert!(indexer.decoded.len() <= 4);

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
