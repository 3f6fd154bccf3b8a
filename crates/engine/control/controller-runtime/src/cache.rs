//! Objects that controllers share: decoded once, found by key, owner or place, and as new as the store.
//!
//! One task follows all changes of this replica in their order, so that the cache as a whole is at one revision at any
//! time. [`Cache::current`] waits until that revision is the store's: whoever reads after it sees each write that was
//! answered before, its own above all. That is why no controller has to remember what it created.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apiserver::storage::Storage;
use engenho_store::{EventKind, KeyRange, RangeRequest, WatchError};
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::error::ControlError;
use crate::kinds::{Key, Kind, storage_prefix};
use crate::table::{AnyTable, Change, Table};

/// How long is waited for the cache to reach the store's revision.
const CURRENT_WAIT: Duration = Duration::from_secs(10);
/// How long is waited before everything is read again after the watch broke off.
const RELOAD_PAUSE: Duration = Duration::from_millis(100);
/// After so many events other tasks have their turn.
const TURN_EVENTS: usize = 256;
/// Where objects are stored.
const REGISTRY: &str = "/registry/";

/// A change of any stored object, also of kinds that nobody here knows.
#[derive(Debug, Clone, Copy)]
pub struct RawChange<'a> {
    /// The storage key: `/registry/<group, or "core">/<plural>/[<namespace>/]<name>`.
    pub key: &'a str,
    /// The stored JSON with its revision, `None` when the object is gone.
    pub value: Option<&'a Bytes>,
}

type RawSubscriber = Box<dyn Fn(&RawChange<'_>, &Cache) + Send + Sync>;

/// The shared objects of one term of leadership.
pub struct Cache {
    storage: Storage,
    /// By storage prefix.
    tables: RwLock<BTreeMap<String, Arc<dyn AnyTable>>>,
    by_type: RwLock<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>,
    raw: RwLock<Vec<RawSubscriber>>,
    /// Keys that raw subscribers know of, with their revision, for when everything has to be read again.
    raw_known: parking_lot::Mutex<BTreeMap<Bytes, u64>>,
    revision: watch::Sender<u64>,
}

impl Cache {
    /// An empty cache over the objects in `storage`.
    pub(crate) fn new(storage: Storage) -> Self {
        Self {
            storage,
            tables: RwLock::default(),
            by_type: RwLock::default(),
            raw: RwLock::default(),
            raw_known: parking_lot::Mutex::default(),
            revision: watch::Sender::new(0),
        }
    }

    /// Keeps the objects of a kind. To be called before the cache is followed: by each controller for what it reads.
    pub fn keep<T: Kind>(&self) -> Arc<Table<T>> {
        if let Some(table) = self.find::<T>() {
            return table;
        }
        let table = Arc::new(Table::<T>::default());
        self.tables.write().insert(storage_prefix::<T>(), table.clone());
        self.by_type.write().insert(TypeId::of::<T>(), table.clone());
        table
    }

    /// Calls `on_change` for each change of an object of the kind, in order, after the cache has taken it in. What is
    /// there at the beginning comes as changes too. It must return quickly.
    pub fn subscribe<T: Kind>(&self, on_change: impl Fn(&Change<T>, &Self) + Send + Sync + 'static) {
        self.keep::<T>().subscribe(Arc::new(on_change));
    }

    /// Calls `on_change` for each change of any object at all, like [`subscribe`](Self::subscribe).
    pub fn subscribe_raw(&self, on_change: impl Fn(&RawChange<'_>, &Self) + Send + Sync + 'static) {
        self.raw.write().push(Box::new(on_change));
    }

    fn find<T: Kind>(&self) -> Option<Arc<Table<T>>> {
        let table = self.by_type.read().get(&TypeId::of::<T>()).cloned()?;
        table.downcast().ok()
    }

    /// The objects of a kind that is kept.
    ///
    /// # Panics
    ///
    /// If no controller said [`keep`](Self::keep): an empty answer would be a lie.
    pub fn table<T: Kind>(&self) -> Arc<Table<T>> {
        let table = self.find::<T>();
        table.unwrap_or_else(|| panic!("nobody keeps {} in the cache", T::KIND))
    }

    /// One object.
    pub fn get<T: Kind>(&self, key: &Key) -> Option<Arc<T>> {
        self.table::<T>().get(key)
    }

    /// All objects of a kind, by key.
    pub fn all<T: Kind>(&self) -> Vec<Arc<T>> {
        self.table::<T>().all()
    }

    /// The objects of a kind in a namespace, by name.
    pub fn within<T: Kind>(&self, namespace: &str) -> Vec<Arc<T>> {
        self.table::<T>().within(namespace)
    }

    /// The objects of a kind whose controlling owner has this uid, by key.
    pub fn owned<T: Kind>(&self, uid: &str) -> Vec<Arc<T>> {
        self.table::<T>().owned(uid)
    }

    /// The objects of a kind in a namespace that nobody controls, by name: what may be adopted.
    pub fn strays<T: Kind>(&self, namespace: &str) -> Vec<Arc<T>> {
        self.table::<T>().strays(namespace)
    }

    /// The objects of a kind at a [place](Kind::place), by key: Pods on a node, EndpointSlices of a Service.
    pub fn placed<T: Kind>(&self, place: &str) -> Vec<Arc<T>> {
        self.table::<T>().placed(place)
    }

    /// The revision that the cache is at.
    pub fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Waits until the cache has seen everything that the store has now.
    pub async fn current(&self) -> Result<(), ControlError> {
        let wanted = self.storage.client().store.revision();
        let mut revision = self.revision.subscribe();
        let reached = tokio::time::timeout(CURRENT_WAIT, revision.wait_for(|at| *at >= wanted)).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ControlError::Late {
                at: self.revision(),
                wanted,
            }),
        }
    }

    /// Follows the store until it closes or the caller drops this.
    pub(crate) async fn follow(self: Arc<Self>) {
        let store = self.storage.client().store.clone();
        loop {
            let from = match self.load() {
                Ok(from) => from,
                Err(error) => {
                    tracing::warn!(%error, "the objects for the controllers cannot be read; trying again");
                    tokio::time::sleep(RELOAD_PAUSE).await;
                    continue;
                }
            };
            self.revision.send_replace(from);
            let mut watcher = match store.watch(KeyRange::all(), from) {
                Ok(watcher) => watcher,
                Err(WatchError::Closed) => return,
                Err(WatchError::Compacted { .. }) => {
                    tokio::time::sleep(RELOAD_PAUSE).await;
                    continue;
                }
            };
            loop {
                match watcher.next().await {
                    Ok(batch) => {
                        for (count, event) in batch.events.iter().enumerate() {
                            let value = (event.kind == EventKind::Put).then_some(&event.value);
                            self.take(&event.key, value, event.mod_revision);
                            if count % TURN_EVENTS == TURN_EVENTS - 1 {
                                tokio::task::yield_now().await;
                            }
                        }
                        self.revision.send_replace(batch.revision);
                    }
                    Err(WatchError::Closed) => return,
                    Err(WatchError::Compacted { .. }) => break,
                }
            }
            tracing::info!("the controllers' objects fell behind and are read again");
        }
    }

    /// Reads everything at one revision and brings the tables in line with it.
    fn load(&self) -> Result<u64, ControlError> {
        let read = self
            .storage
            .range(&RangeRequest::new(KeyRange::prefix(REGISTRY.as_bytes().to_vec())))?;
        let tables = self.tables.read().clone();
        let raw = self.raw.read();
        let before = std::mem::take(&mut *self.raw_known.lock());
        let mut known = BTreeMap::new();
        let mut stays: BTreeMap<&str, BTreeSet<Key>> = BTreeMap::new();
        let (mut changes, mut raw_changes) = (Vec::new(), Vec::new());
        // First everything is taken in, then told: who is told of one object may look at others.
        for kv in &read.kvs {
            let Ok(key) = std::str::from_utf8(&kv.key) else {
                continue;
            };
            let place = table_of(&tables, key).and_then(|(prefix, table)| Some((prefix, table, key_in(prefix, key)?)));
            let mut is_new = false;
            if let Some((prefix, table, name)) = &place {
                stays.entry(prefix).or_default().insert(name.clone());
                is_new = table.revision(name) != Some(kv.mod_revision);
            }
            let mut is_news = false;
            if !raw.is_empty() {
                is_news = before.get(&kv.key) != Some(&kv.mod_revision);
                known.insert(kv.key.clone(), kv.mod_revision);
            }
            if !(is_new || is_news) {
                continue;
            }
            let Some(opened) = self.open(&kv.key, &kv.value, kv.mod_revision) else {
                continue;
            };
            if let Some((_, table, name)) = place.filter(|_| is_new) {
                changes.extend(table.put(name, &opened, kv.mod_revision));
            }
            if is_news {
                raw_changes.push((&kv.key, opened));
            }
        }
        for (prefix, table) in &tables {
            let none = BTreeSet::new();
            let stays = stays.get(prefix.as_str()).unwrap_or(&none);
            changes.extend(table.retain(stays));
        }
        let gone: Vec<&Bytes> = before.keys().filter(|key| !known.contains_key(*key)).collect();
        *self.raw_known.lock() = known;
        for change in changes {
            change(self);
        }
        for (key, opened) in &raw_changes {
            self.tell_raw(&raw, key, Some(opened));
        }
        for key in gone {
            self.tell_raw(&raw, key, None);
        }
        Ok(read.revision)
    }

    fn tell_raw(&self, raw: &[RawSubscriber], key: &Bytes, value: Option<&Bytes>) {
        let Ok(key) = std::str::from_utf8(key) else { return };
        for subscriber in raw {
            subscriber(&RawChange { key, value }, self);
        }
    }

    /// Takes in one change and tells who wants to know.
    fn take(&self, key: &Bytes, value: Option<&Bytes>, revision: u64) {
        let Ok(text) = std::str::from_utf8(key) else { return };
        if !text.starts_with(REGISTRY) {
            return;
        }
        let tables = self.tables.read();
        let table = table_of(&tables, text).map(|(prefix, table)| (key_in(prefix, text), table.clone()));
        drop(tables);
        let raw = self.raw.read();
        let opened = match value {
            Some(value) if table.is_some() || !raw.is_empty() => match self.open(key, value, revision) {
                Some(opened) => Some(opened),
                None => return,
            },
            _ => None,
        };
        if let Some((Some(name), table)) = table {
            let change = match &opened {
                Some(opened) => table.put(name, opened, revision),
                None => table.remove(&name),
            };
            if let Some(change) = change {
                change(self);
            }
        }
        if !raw.is_empty() {
            let mut known = self.raw_known.lock();
            if value.is_some() {
                known.insert(key.clone(), revision);
            } else {
                known.remove(key);
            }
            drop(known);
            self.tell_raw(&raw, key, opened.as_ref());
        }
    }

    fn open(&self, key: &[u8], value: &Bytes, revision: u64) -> Option<Bytes> {
        match self.storage.open_value(key, value, revision) {
            Ok(opened) => Some(opened),
            Err(status) => {
                let key = String::from_utf8_lossy(key);
                tracing::warn!(%key, reason = %status, "a stored object cannot be opened; controllers do not see it");
                None
            }
        }
    }
}

/// The table whose prefix a storage key has.
fn table_of<'t>(
    tables: &'t BTreeMap<String, Arc<dyn AnyTable>>,
    key: &str,
) -> Option<(&'t str, &'t Arc<dyn AnyTable>)> {
    // `/registry/<group>/<plural>/`
    let end = key.match_indices('/').nth(3)?.0;
    let (prefix, table) = tables.get_key_value(&key[..=end])?;
    Some((prefix, table))
}

/// Namespace and name out of a storage key.
fn key_in(prefix: &str, key: &str) -> Option<Key> {
    let rest = key.strip_prefix(prefix)?;
    let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
    (!name.is_empty()).then(|| Key::new(namespace, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_from_storage_keys() {
        assert_eq!(
            key_in("/registry/core/pods/", "/registry/core/pods/a/b"),
            Some(Key::new("a", "b"))
        );
        assert_eq!(
            key_in("/registry/core/nodes/", "/registry/core/nodes/n"),
            Some(Key::new("", "n"))
        );
        assert_eq!(key_in("/registry/core/pods/", "/registry/core/pods/"), None);
    }
}
