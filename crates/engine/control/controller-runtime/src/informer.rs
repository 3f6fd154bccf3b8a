//! Informer for one kind: its indexer, its lister methods and its event handlers.
//!
//! [`Informer`] is a thin typed layer. The [`Indexer`] below it stores type-erased objects, so its maps are compiled
//! once instead of once for each kind in each crate.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use crate::cache::Cache;
use crate::indexer::{Indexer, Indexes, Object};
use crate::kinds::{Key, Kind, controller_of};
use crate::panics;
use crate::work_queue::WorkQueue;

/// Numbers of decoded objects that are kept for each kind: those that controllers read, and others that changed
/// recently. A decoded Pod takes about 14 kB.
const READ_MAX: usize = 12_000;
const CHANGED_MAX: usize = 1_000;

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
    indexer: Indexer,
    handlers: RwLock<Vec<EventHandler<T>>>,
    unreadable: Unreadable,
}

/// The objects of one kind whose stored version cannot be decoded.
#[derive(Default)]
pub(crate) struct Unreadable {
    reasons: RwLock<BTreeMap<Key, String>>,
    /// The work queues of the kind's reconcilers, which report these keys as failures.
    queues: RwLock<Vec<Arc<WorkQueue>>>,
}

impl Unreadable {
    pub(crate) fn insert(&self, key: Key, reason: String) {
        self.reasons.write().insert(key.clone(), reason);
        self.enqueue(&key);
    }

    fn remove(&self, key: &Key) {
        if self.reasons.write().remove(key).is_some() {
            self.enqueue(key);
        }
    }

    fn enqueue(&self, key: &Key) {
        self.queues.read().iter().for_each(|queue| queue.add(key.clone()));
    }

    pub(crate) fn keys(&self) -> Vec<Key> {
        self.reasons.read().keys().cloned().collect()
    }

    pub(crate) fn reason(&self, key: &Key) -> Option<String> {
        self.reasons.read().get(key).cloned()
    }
}

impl<T: Kind> Default for Informer<T> {
    fn default() -> Self {
        Self {
            indexer: Indexer::new(decode::<T>, READ_MAX, CHANGED_MAX),
            handlers: RwLock::default(),
            unreadable: Unreadable::default(),
        }
    }
}

impl<T: Kind> Informer<T> {
    pub(crate) fn subscribe(&self, handler: EventHandler<T>) {
        self.handlers.write().push(handler);
    }

    /// Makes a work queue receive the keys of objects that become unreadable, or stop being so.
    pub(crate) fn report_unreadable_to(&self, queue: Arc<WorkQueue>) {
        self.unreadable.queues.write().push(queue);
    }

    /// Returns the object with this key.
    pub fn get(&self, key: &Key) -> Option<Arc<T>> {
        let object = self.indexer.get(key);
        object.map(downcast::<T>)
    }

    /// Like [`get`](Self::get), but does not keep the object decoded. It is for a controller that reads each of many
    /// objects once, soon after its change.
    pub fn peek(&self, key: &Key) -> Option<Arc<T>> {
        self.indexer.peek(key).map(|(_, object)| downcast::<T>(object))
    }

    /// Lists all objects, sorted by key.
    pub fn all(&self) -> Vec<Arc<T>> {
        let objects = self.indexer.all();
        downcast_all(objects)
    }

    /// Returns the number of objects.
    pub fn len(&self) -> usize {
        self.indexer.len()
    }

    /// Returns `true` if there are no objects.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Lists the objects in a namespace, sorted by name.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<T>> {
        let objects = self.indexer.in_namespace(namespace);
        downcast_all(objects)
    }

    /// Lists the objects whose controlling owner has this UID, sorted by key.
    pub fn owned(&self, uid: &str) -> Vec<Arc<T>> {
        let objects = self.indexer.with_owner(uid);
        downcast_all(objects)
    }

    /// Lists the objects in a namespace that have no controlling owner and may be adopted, sorted by name.
    pub fn orphans(&self, namespace: &str) -> Vec<Arc<T>> {
        downcast_all(self.indexer.orphans(namespace))
    }

    /// Lists the objects with this [`Kind::index_value`], sorted by key.
    pub fn by_index(&self, value: &str) -> Vec<Arc<T>> {
        let objects = self.indexer.with_index_value(value);
        downcast_all(objects)
    }

    fn notification(&self, change: Change<T>) -> Option<Notification> {
        let handlers = self.handlers.read().clone();
        if handlers.is_empty() {
            return None;
        }
        Some(Box::new(move |cache| {
            for handler in handlers.iter() {
                panics::in_event_handler(&cache.health, T::KIND, &change.key, &mut || handler(&change, cache));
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
    /// Returns the objects that could not be decoded.
    fn unreadable(&self) -> &Unreadable;
}

impl<T: Kind> AnyInformer for Informer<T> {
    fn revision(&self, key: &Key) -> Option<u64> {
        self.indexer.revision(key)
    }

    fn put(&self, key: Key, value: &Bytes, revision: u64) -> Option<Notification> {
        let key = self.indexer.intern(key);
        let before = self
            .indexer
            .peek(&key)
            .map(|(json, object)| (json, downcast::<T>(object)));
        let previous = before.as_ref().map(|(json, object)| (&**json, &**object));
        let object = match panics::in_decoder(|| T::from_update(value, previous)) {
            Ok(object) => Arc::new(object),
            Err(error) => {
                // Dropping the object would look like a deletion, and controllers would clean up after it.
                log_decode_error(T::KIND, &key, &error);
                self.unreadable.insert(key, error.to_string());
                return None;
            }
        };
        let indexes = Indexes {
            owner: controller_of(object.metadata()).map(|owner| owner.uid.as_str()),
            value: object.index_value(),
        };
        self.indexer
            .insert(&key, value, revision, indexes, Arc::<T>::clone(&object));
        self.unreadable.remove(&key);
        self.notification(Change {
            key,
            before: before.map(|(_, object)| object),
            after: Some(object),
        })
    }

    fn remove(&self, key: &Key) -> Option<Notification> {
        let before = self.indexer.remove(key);
        self.unreadable.remove(key);
        self.notification(Change {
            key: key.clone(),
            before: Some(downcast::<T>(before?)),
            after: None,
        })
    }

    fn keys(&self) -> Vec<Key> {
        self.indexer.keys()
    }

    fn unreadable(&self) -> &Unreadable {
        &self.unreadable
    }
}

fn log_decode_error(kind: &'static str, key: &Key, error: &serde_json::Error) {
    tracing::warn!(kind, %key, %error, "failed to decode a stored object; keeping its last known state");
}

fn decode<T: Kind>(json: &[u8]) -> serde_json::Result<Object> {
    Ok(Arc::new(T::from_update(json, None)?))
}

fn downcast<T: Kind>(object: Object) -> Arc<T> {
    let typed = object.downcast::<T>();
    typed.expect("an informer stores only objects of its own kind")
}

fn downcast_all<T: Kind>(objects: Vec<Object>) -> Vec<Arc<T>> {
    objects.into_iter().map(downcast::<T>).collect()
}
