//! Informer for one kind: its indexer, its lister methods and its event handlers.
//!
//! [`Informer`] is a thin typed layer. The [`Indexer`] below it stores type-erased objects, so its maps are compiled
//! once instead of once for each kind in each crate.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::RwLock;

use crate::cache::Cache;
use crate::kinds::{Key, Kind, controller_of};

/// An add, update or delete event of an informer. At least one of `before` and `after` is set.
#[derive(Debug, Clone)]
pub struct Change<T> {
    /// Key of the object.
    pub key: Key,
    /// The old object; `None` for an add.
    pub before: Option<Arc<T>>,
    /// The new object; `None` for a delete.
    pub after: Option<Arc<T>>,
}

impl<T> Change<T> {
    /// Returns the new object, or the last known state of a deleted one.
    pub fn latest(&self) -> Option<&Arc<T>> {
        self.after.as_ref().or(self.before.as_ref())
    }

    /// Iterates over the old and the new object, in that order, skipping an absent one.
    pub fn states(&self) -> impl Iterator<Item = &Arc<T>> {
        self.before.iter().chain(self.after.iter())
    }
}

type EventHandler<T> = Arc<dyn Fn(&Change<T>, &Cache) + Send + Sync>;
/// Delivers one change to the event handlers when called.
pub(crate) type Notification = Box<dyn FnOnce(&Cache) + Send>;

/// The cached objects of one kind, indexed by key, by controlling owner and by [`Kind::index_value`].
pub struct Informer<T> {
    indexer: RwLock<Indexer>,
    handlers: RwLock<Vec<EventHandler<T>>>,
}

impl<T> Default for Informer<T> {
    fn default() -> Self {
        Self {
            indexer: RwLock::default(),
            handlers: RwLock::default(),
        }
    }
}

impl<T: Kind> Informer<T> {
    pub(crate) fn subscribe(&self, handler: EventHandler<T>) {
        self.handlers.write().push(handler);
    }

    /// Returns the object with this key.
    pub fn get(&self, key: &Key) -> Option<Arc<T>> {
        let object = self.indexer.read().get(key);
        object.map(downcast::<T>)
    }

    /// Lists all objects, sorted by key.
    pub fn all(&self) -> Vec<Arc<T>> {
        let objects = self.indexer.read().all();
        downcast_all(objects)
    }

    /// Returns the number of objects.
    pub fn len(&self) -> usize {
        self.indexer.read().by_key.len()
    }

    /// Returns `true` if there are no objects.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Lists the objects in a namespace, sorted by name.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<T>> {
        let objects = self.indexer.read().in_namespace(namespace);
        downcast_all(objects)
    }

    /// Lists the objects whose controlling owner has this UID, sorted by key.
    pub fn owned(&self, uid: &str) -> Vec<Arc<T>> {
        let objects = self.indexer.read().with_owner(uid);
        downcast_all(objects)
    }

    /// Lists the objects in a namespace that have no controlling owner and may be adopted, sorted by name.
    pub fn orphans(&self, namespace: &str) -> Vec<Arc<T>> {
        self.owned(&orphan_key(namespace))
    }

    /// Lists the objects with this [`Kind::index_value`], sorted by key.
    pub fn by_index(&self, value: &str) -> Vec<Arc<T>> {
        let objects = self.indexer.read().with_index_value(value);
        downcast_all(objects)
    }

    fn notification(&self, change: Change<T>) -> Option<Notification> {
        let handlers = self.handlers.read().clone();
        if handlers.is_empty() {
            return None;
        }
        Some(Box::new(move |cache| {
            for handler in handlers.iter() {
                handler(&change, cache);
            }
        }))
    }
}

/// Type-erased informer, as driven by the cache's watch loop.
pub(crate) trait AnyInformer: Any + Send + Sync {
    /// Returns the revision of the cached object with this key.
    fn revision(&self, key: &Key) -> Option<u64>;
    /// Decodes and stores an object. The caller delivers the returned notification.
    fn put(&self, key: Key, value: &Bytes, revision: u64) -> Option<Notification>;
    /// Removes an object.
    fn remove(&self, key: &Key) -> Option<Notification>;
    /// Returns the keys of all cached objects, in order.
    fn keys(&self) -> Vec<Key>;
}

impl<T: Kind> AnyInformer for Informer<T> {
    fn revision(&self, key: &Key) -> Option<u64> {
        self.indexer.read().revision(key)
    }

    fn put(&self, key: Key, value: &Bytes, revision: u64) -> Option<Notification> {
        let object = match T::from_json(value) {
            // Decoding leaves spare capacity in every list, and a clone has none. Items such as a container's status
            // take a kilobyte each.
            Ok(object) => Arc::new(T::clone(&object)),
            Err(error) => {
                // Dropping the object would look like a deletion, and controllers would clean up after it.
                log_decode_error(T::KIND, &key, &error);
                return None;
            }
        };
        let erased: Object = Arc::<T>::clone(&object);
        let before = self.indexer.write().insert(&key, erased, revision);
        self.notification(Change {
            key,
            before: before.map(downcast::<T>),
            after: Some(object),
        })
    }

    fn remove(&self, key: &Key) -> Option<Notification> {
        let before = self.indexer.write().remove(key)?;
        self.notification(Change {
            key: key.clone(),
            before: Some(downcast::<T>(before)),
            after: None,
        })
    }

    fn keys(&self) -> Vec<Key> {
        self.indexer.read().keys()
    }
}

fn log_decode_error(kind: &'static str, key: &Key, error: &serde_json::Error) {
    tracing::warn!(kind, %key, %error, "failed to decode a stored object; keeping its last known state");
}

/// The object-safe part of [`Kind`] that the indexer needs.
trait Indexable: Send + Sync {
    fn object_meta(&self) -> &ObjectMeta;
    fn secondary_key(&self) -> Option<&str>;
    fn into_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync>;
}

impl<T: Kind> Indexable for T {
    fn object_meta(&self) -> &ObjectMeta {
        self.metadata()
    }

    fn secondary_key(&self) -> Option<&str> {
        self.index_value()
    }

    fn into_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
        self
    }
}

type Object = Arc<dyn Indexable>;

fn downcast<T: Kind>(object: Object) -> Arc<T> {
    let typed = object.into_any().downcast::<T>();
    typed.expect("an informer stores only objects of its own kind")
}

fn downcast_all<T: Kind>(objects: Vec<Object>) -> Vec<Arc<T>> {
    objects.into_iter().map(downcast::<T>).collect()
}

struct Entry {
    object: Object,
    revision: u64,
}

/// Object store with two secondary indexes.
#[derive(Default)]
struct Indexer {
    by_key: BTreeMap<Key, Entry>,
    /// Keyed by the UID of the controlling owner, or by [`orphan_key`] for objects without one.
    by_owner: BTreeMap<String, BTreeSet<Key>>,
    /// Keyed by [`Kind::index_value`].
    by_value: BTreeMap<String, BTreeSet<Key>>,
}

impl Indexer {
    fn get(&self, key: &Key) -> Option<Object> {
        self.by_key.get(key).map(|entry| entry.object.clone())
    }

    fn revision(&self, key: &Key) -> Option<u64> {
        self.by_key.get(key).map(|entry| entry.revision)
    }

    fn keys(&self) -> Vec<Key> {
        self.by_key.keys().cloned().collect()
    }

    fn all(&self) -> Vec<Object> {
        self.by_key.values().map(|entry| entry.object.clone()).collect()
    }

    fn in_namespace(&self, namespace: &str) -> Vec<Object> {
        let first = (Bound::Included(Key::new(namespace, "")), Bound::Unbounded);
        let entries = self.by_key.range(first);
        let entries = entries.take_while(|(key, _)| &*key.namespace == namespace);
        entries.map(|(_, entry)| entry.object.clone()).collect()
    }

    fn with_owner(&self, owner: &str) -> Vec<Object> {
        self.resolve(self.by_owner.get(owner))
    }

    fn with_index_value(&self, value: &str) -> Vec<Object> {
        self.resolve(self.by_value.get(value))
    }

    fn resolve(&self, keys: Option<&BTreeSet<Key>>) -> Vec<Object> {
        keys.into_iter().flatten().filter_map(|key| self.get(key)).collect()
    }

    /// Stores an object and returns the one that it replaces.
    fn insert(&mut self, key: &Key, object: Object, revision: u64) -> Option<Object> {
        let before = self.remove(key);
        let owner = owner_key(key, object.object_meta());
        self.by_owner.entry(owner).or_default().insert(key.clone());
        if let Some(value) = object.secondary_key() {
            self.by_value.entry(value.to_owned()).or_default().insert(key.clone());
        }
        self.by_key.insert(key.clone(), Entry { object, revision });
        before
    }

    fn remove(&mut self, key: &Key) -> Option<Object> {
        let object = self.by_key.remove(key)?.object;
        unlink(&mut self.by_owner, &owner_key(key, object.object_meta()), key);
        if let Some(value) = object.secondary_key() {
            unlink(&mut self.by_value, value, key);
        }
        Some(object)
    }
}

/// Returns the owner index key of a namespace's orphans. The trailing slash keeps it distinct from any UID.
fn orphan_key(namespace: &str) -> String {
    format!("{namespace}/")
}

fn owner_key(key: &Key, metadata: &ObjectMeta) -> String {
    controller_of(metadata).map_or_else(|| orphan_key(&key.namespace), |owner| owner.uid.clone())
}

fn unlink(index: &mut BTreeMap<String, BTreeSet<Key>>, value: &str, key: &Key) {
    if let Some(keys) = index.get_mut(value) {
        keys.remove(key);
        if keys.is_empty() {
            index.remove(value);
        }
    }
}
