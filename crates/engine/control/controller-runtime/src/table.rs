//! The objects of one kind.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::RwLock;

use crate::cache::Cache;
use crate::kinds::{Key, Kind, controller_of};

/// An object as it was and as it is. One of the two is there.
#[derive(Debug, Clone)]
pub struct Change<T> {
    /// Its key.
    pub key: Key,
    /// The object before, if it was known.
    pub before: Option<Arc<T>>,
    /// The object now, if it is still there.
    pub after: Option<Arc<T>>,
}

impl<T> Change<T> {
    /// The newer of the two states.
    pub fn latest(&self) -> Option<&Arc<T>> {
        self.after.as_ref().or(self.before.as_ref())
    }

    /// Both states that there are, the older first.
    pub fn states(&self) -> impl Iterator<Item = &Arc<T>> {
        self.before.iter().chain(self.after.iter())
    }
}

type Subscriber<T> = Arc<dyn Fn(&Change<T>, &Cache) + Send + Sync>;
/// Tells the subscribers of a change.
pub(crate) type Tell = Box<dyn FnOnce(&Cache) + Send>;

struct Row<T> {
    object: Arc<T>,
    revision: u64,
}

struct Rows<T> {
    by_key: BTreeMap<Key, Row<T>>,
    /// By the uid of the controlling owner; without one, by [`stray_in`] the namespace.
    by_owner: BTreeMap<String, BTreeSet<Key>>,
    by_place: BTreeMap<String, BTreeSet<Key>>,
}

/// The objects of one kind, by key, owner and place.
pub struct Table<T> {
    rows: RwLock<Rows<T>>,
    subscribers: RwLock<Vec<Subscriber<T>>>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self {
            rows: RwLock::new(Rows {
                by_key: BTreeMap::new(),
                by_owner: BTreeMap::new(),
                by_place: BTreeMap::new(),
            }),
            subscribers: RwLock::default(),
        }
    }
}

impl<T: Kind> Table<T> {
    pub(crate) fn subscribe(&self, subscriber: Subscriber<T>) {
        self.subscribers.write().push(subscriber);
    }

    /// One object.
    pub fn get(&self, key: &Key) -> Option<Arc<T>> {
        self.rows.read().by_key.get(key).map(|row| row.object.clone())
    }

    /// All objects, by key.
    pub fn all(&self) -> Vec<Arc<T>> {
        let rows = self.rows.read();
        rows.by_key.values().map(|row| row.object.clone()).collect()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.rows.read().by_key.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The objects in a namespace, by name.
    pub fn within(&self, namespace: &str) -> Vec<Arc<T>> {
        let rows = self.rows.read();
        let first = (Bound::Included(Key::new(namespace, "")), Bound::Unbounded);
        let all = rows.by_key.range(first);
        let all = all.take_while(|(key, _)| &*key.namespace == namespace);
        all.map(|(_, row)| row.object.clone()).collect()
    }

    /// The objects whose controlling owner has this uid, by key.
    pub fn owned(&self, uid: &str) -> Vec<Arc<T>> {
        let rows = self.rows.read();
        rows.of(rows.by_owner.get(uid))
    }

    /// The objects in a namespace that nobody controls, by name: what may be adopted.
    pub fn strays(&self, namespace: &str) -> Vec<Arc<T>> {
        let rows = self.rows.read();
        rows.of(rows.by_owner.get(&stray_in(namespace)))
    }

    /// The objects at a place, by key.
    pub fn placed(&self, place: &str) -> Vec<Arc<T>> {
        let rows = self.rows.read();
        rows.of(rows.by_place.get(place))
    }

    fn tell(&self, change: Change<T>) -> Option<Tell> {
        let subscribers = self.subscribers.read().clone();
        if subscribers.is_empty() {
            return None;
        }
        Some(Box::new(move |cache| {
            for subscriber in subscribers.iter() {
                subscriber(&change, cache);
            }
        }))
    }
}

impl<T: Kind> Rows<T> {
    fn of(&self, keys: Option<&BTreeSet<Key>>) -> Vec<Arc<T>> {
        let keys = keys.into_iter().flatten();
        keys.filter_map(|key| self.by_key.get(key))
            .map(|row| row.object.clone())
            .collect()
    }

    fn insert(&mut self, key: &Key, object: Arc<T>, revision: u64) -> Option<Arc<T>> {
        let before = self.remove(key);
        self.by_owner
            .entry(owner_in_index(key, object.metadata()))
            .or_default()
            .insert(key.clone());
        if let Some(place) = object.place() {
            self.by_place.entry(place.to_owned()).or_default().insert(key.clone());
        }
        self.by_key.insert(key.clone(), Row { object, revision });
        before
    }

    fn remove(&mut self, key: &Key) -> Option<Arc<T>> {
        let object = self.by_key.remove(key)?.object;
        unlink(&mut self.by_owner, &owner_in_index(key, object.metadata()), key);
        if let Some(place) = object.place() {
            unlink(&mut self.by_place, place, key);
        }
        Some(object)
    }
}

/// No uid looks like that.
fn stray_in(namespace: &str) -> String {
    format!("{namespace}/")
}

fn owner_in_index(key: &Key, metadata: &ObjectMeta) -> String {
    controller_of(metadata).map_or_else(|| stray_in(&key.namespace), |owner| owner.uid.clone())
}

fn unlink(index: &mut BTreeMap<String, BTreeSet<Key>>, under: &str, key: &Key) {
    if let Some(keys) = index.get_mut(under) {
        keys.remove(key);
        if keys.is_empty() {
            index.remove(under);
        }
    }
}

/// A table of whatever kind, as the task that follows the store sees it.
pub(crate) trait AnyTable: Any + Send + Sync {
    /// Revision of the object that is known under a key.
    fn revision(&self, key: &Key) -> Option<u64>;
    /// Takes in an object; what is given back tells the subscribers.
    fn put(&self, key: Key, value: &Bytes, revision: u64) -> Option<Tell>;
    /// Forgets an object.
    fn remove(&self, key: &Key) -> Option<Tell>;
    /// Forgets all objects but these.
    fn retain(&self, stays: &BTreeSet<Key>) -> Vec<Tell>;
}

impl<T: Kind> AnyTable for Table<T> {
    fn revision(&self, key: &Key) -> Option<u64> {
        self.rows.read().by_key.get(key).map(|row| row.revision)
    }

    fn put(&self, key: Key, value: &Bytes, revision: u64) -> Option<Tell> {
        let object = match T::from_json(value) {
            Ok(object) => object,
            Err(error) => {
                tracing::warn!(kind = T::KIND, %key, %error, "failed to decode a stored object; keeping its last known state");
                // Forgetting it would look like a deletion, and controllers would clean up after it.
                return None;
            }
        };
        let object = Arc::new(object);
        let before = self.rows.write().insert(&key, object.clone(), revision);
        self.tell(Change {
            key,
            before,
            after: Some(object),
        })
    }

    fn remove(&self, key: &Key) -> Option<Tell> {
        let before = self.rows.write().remove(key)?;
        self.tell(Change {
            key: key.clone(),
            before: Some(before),
            after: None,
        })
    }

    fn retain(&self, stays: &BTreeSet<Key>) -> Vec<Tell> {
        let keys: Vec<Key> = self.rows.read().by_key.keys().cloned().collect();
        let gone = keys.iter().filter(|key| !stays.contains(*key));
        gone.filter_map(|key| self.remove(key)).collect()
    }
}
