//! Shared informer cache with listers. Objects are decoded once and shared by all controllers.
//!
//! One task applies all changes of this replica in order, so the whole cache is at a single revision at any time.
//! [`Cache::wait_for_sync`] waits until that revision is the store's: a read after it sees every acknowledged write,
//! including the controller's own. Controllers therefore need no expectations to remember objects that they created.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apimachinery::storage_key;
use engenho_backend::storage::Storage;
use engenho_store::{EventKind, KeyRange, RangeRequest, WatchError};
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::error::ControlError;
use crate::health::HealthRegistry;
use crate::informer::{AnyInformer, Change, Informer};
use crate::kinds::{Key, Kind, storage_prefix};
use crate::panics;

/// Timeout for the cache to reach the store's revision.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a new leader's first list, which decodes every object of the cluster.
const FIRST_SYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before a relist after the list or the watch failed.
const RELIST_DELAY: Duration = Duration::from_millis(100);
/// Number of watch events after which the cache yields to other tasks.
const YIELD_AFTER_EVENTS: usize = 256;
/// Length of an owner's name that a generated name always keeps, even with the index of a Job's Pod.
const OWNER_NAME_KEPT: usize = 46;

/// An undecoded change of a stored object of any kind, including custom resources.
#[derive(Debug, Clone, Copy)]
pub struct RawChange<'a> {
    /// The storage key: `/registry/<group, or "core">/<plural>/[<namespace>/]<name>`.
    pub key: &'a str,
    /// The stored JSON with its revision; `None` for a deletion.
    pub value: Option<&'a Bytes>,
}

type RawSubscriber = Box<dyn Fn(&RawChange<'_>, &Cache) + Send + Sync>;

/// The shared informers of one leader term.
pub struct Cache {
    storage: Storage,
    pub(crate) health: HealthRegistry,
    /// Keyed by storage prefix.
    informers: RwLock<BTreeMap<String, Arc<dyn AnyInformer>>>,
    by_type: RwLock<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>,
    raw: RwLock<Vec<RawSubscriber>>,
    /// Revisions of the keys delivered to raw subscribers, so that a relist delivers only the differences.
    raw_revisions: parking_lot::Mutex<BTreeMap<Bytes, u64>>,
    revision: watch::Sender<u64>,
}

impl Cache {
    /// Creates an empty cache over `storage`.
    pub(crate) fn new(storage: Storage, health: HealthRegistry) -> Self {
        Self {
            storage,
            health,
            informers: RwLock::default(),
            by_type: RwLock::default(),
            raw: RwLock::default(),
            raw_revisions: parking_lot::Mutex::default(),
            revision: watch::Sender::new(0),
        }
    }

    /// Registers the informer for a kind, or returns the existing one. Each controller must register every kind that it
    /// reads before the cache starts.
    pub fn register<T: Kind>(&self) -> Arc<Informer<T>> {
        if let Some(informer) = self.find::<T>() {
            return informer;
        }
        let informer = Arc::new(Informer::<T>::default());
        self.insert_informer(
            storage_prefix::<T>(),
            TypeId::of::<T>(),
            informer.clone(),
            informer.clone(),
        );
        informer
    }

    fn insert_informer(
        &self,
        prefix: String,
        kind: TypeId,
        erased: Arc<dyn AnyInformer>,
        typed: Arc<dyn Any + Send + Sync>,
    ) {
        self.informers.write().insert(prefix, erased);
        self.by_type.write().insert(kind, typed);
    }

    /// Adds an event handler for a kind. `on_change` is called in order, after the cache has been updated, and also for
    /// each object of the initial list. It must return quickly.
    pub fn subscribe<T: Kind>(&self, on_change: impl Fn(&Change<T>, &Self) + Send + Sync + 'static) {
        self.register::<T>().subscribe(Arc::new(on_change));
    }

    /// Adds an event handler for objects of all kinds; otherwise like [`subscribe`](Self::subscribe).
    pub fn subscribe_raw(&self, on_change: impl Fn(&RawChange<'_>, &Self) + Send + Sync + 'static) {
        self.raw.write().push(Box::new(on_change));
    }

    fn find<T: Kind>(&self) -> Option<Arc<Informer<T>>> {
        self.find_any(TypeId::of::<T>())?.downcast().ok()
    }

    fn find_any(&self, kind: TypeId) -> Option<Arc<dyn Any + Send + Sync>> {
        self.by_type.read().get(&kind).cloned()
    }

    /// Returns the informer of a registered kind.
    ///
    /// # Panics
    ///
    /// If no controller called [`register`](Self::register) for the kind: an empty result would be mistaken for an
    /// empty cluster.
    pub fn informer<T: Kind>(&self) -> Arc<Informer<T>> {
        let informer = self.find::<T>();
        informer.unwrap_or_else(|| panic!("no informer is registered for {}", T::KIND))
    }

    /// Returns the object with this key.
    pub fn get<T: Kind>(&self, key: &Key) -> Option<Arc<T>> {
        self.informer::<T>().get(key)
    }

    /// Lists all objects of a kind, sorted by key.
    pub fn all<T: Kind>(&self) -> Vec<Arc<T>> {
        self.informer::<T>().all()
    }

    /// Lists the objects of a kind in a namespace, sorted by name.
    pub fn in_namespace<T: Kind>(&self, namespace: &str) -> Vec<Arc<T>> {
        self.informer::<T>().in_namespace(namespace)
    }

    /// Lists the objects of a kind whose controlling owner has this UID, sorted by key.
    pub fn owned<T: Kind>(&self, uid: &str) -> Vec<Arc<T>> {
        self.informer::<T>().owned(uid)
    }

    /// Lists the objects of a kind in a namespace that have no controlling owner and may be adopted, sorted by name.
    pub fn orphans<T: Kind>(&self, namespace: &str) -> Vec<Arc<T>> {
        self.informer::<T>().orphans(namespace)
    }

    /// Lists objects by [`Kind::index_value`], sorted by key: the Pods on a node, or the EndpointSlices of a Service.
    pub fn by_index<T: Kind>(&self, value: &str) -> Vec<Arc<T>> {
        self.informer::<T>().by_index(value)
    }

    /// Returns the keys of a kind's objects whose stored version cannot be decoded. These objects exist, but the other
    /// methods return their last readable version, or omit them if there was none.
    pub fn unreadable<T: Kind>(&self) -> Vec<Key> {
        self.informer::<T>().unreadable().keys()
    }

    /// Fails if the stored version of this object cannot be decoded. Call it before acting on an object's absence.
    pub fn check_readable<T: Kind>(&self, key: &Key) -> Result<(), ControlError> {
        match self.informer::<T>().unreadable().reason(key) {
            None => Ok(()),
            Some(reason) => Err(ControlError::Unreadable {
                key: format!("{}{key}", storage_prefix::<T>()),
                source: serde::de::Error::custom(reason),
            }),
        }
    }

    /// Fails if an object that was never decoded has a name that may have been generated from `owner`'s. Such an object
    /// is missing from [`owned`](Self::owned), so its owner would create a duplicate.
    pub fn check_children_readable<T: Kind>(&self, owner: &Key) -> Result<(), ControlError> {
        for key in self.unreadable::<T>() {
            let prefix: String = owner.name.chars().chain(['-']).take(OWNER_NAME_KEPT).collect();
            if key.namespace == owner.namespace && key.name.starts_with(&prefix) && self.get::<T>(&key).is_none() {
                self.check_readable::<T>(&key)?;
            }
        }
        Ok(())
    }

    /// Returns the store revision that the cache reflects.
    pub fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Waits until the cache has reached the store's current revision.
    pub async fn wait_for_sync(&self) -> Result<(), ControlError> {
        let wanted = self.storage.client().store.revision();
        wait_for_revision(self.revision.subscribe(), wanted).await
    }

    /// Lists and watches the store, like client-go's reflector, until the store closes or the future is dropped.
    pub(crate) async fn list_and_watch(self: Arc<Self>) {
        let store = self.storage.client().store.clone();
        loop {
            let from = match self.relist() {
                Ok(from) => from,
                Err(error) => {
                    tracing::warn!(%error, "failed to list objects for the informer cache; retrying");
                    tokio::time::sleep(RELIST_DELAY).await;
                    continue;
                }
            };
            self.revision.send_replace(from);
            let mut watcher = match store.watch(KeyRange::all(), from) {
                Ok(watcher) => watcher,
                Err(WatchError::Closed) => return,
                Err(WatchError::Compacted { .. }) => {
                    tokio::time::sleep(RELIST_DELAY).await;
                    continue;
                }
            };
            loop {
                match watcher.next().await {
                    Ok(batch) => {
                        for (count, event) in batch.events.iter().enumerate() {
                            let value = (event.kind == EventKind::Put).then_some(&event.value);
                            self.apply_event(&event.key, value, event.mod_revision);
                            if count % YIELD_AFTER_EVENTS == YIELD_AFTER_EVENTS - 1 {
                                tokio::task::yield_now().await;
                            }
                        }
                        self.revision.send_replace(batch.revision);
                    }
                    Err(WatchError::Closed) => return,
                    Err(WatchError::Compacted { .. }) => break,
                }
            }
            tracing::info!("informer cache fell behind compaction; relisting");
        }
    }

    /// Lists all objects at one revision, replaces the informers' contents, and returns that revision.
    fn relist(&self) -> Result<u64, ControlError> {
        let read = self.storage.range(&RangeRequest::new(KeyRange::prefix(
            storage_key::ROOT.as_bytes().to_vec(),
        )))?;
        let informers = self.informers.read().clone();
        let raw = self.raw.read();
        let before = std::mem::take(&mut *self.raw_revisions.lock());
        let mut known = BTreeMap::new();
        let mut listed: BTreeMap<&str, BTreeSet<Key>> = BTreeMap::new();
        let (mut changes, mut raw_changes) = (Vec::new(), Vec::new());
        // Store everything before notifying: an event handler may read other objects.
        for kv in &read.kvs {
            let Ok(key) = std::str::from_utf8(&kv.key) else {
                continue;
            };
            let target = informer_for(&informers, key)
                .and_then(|(prefix, informer)| Some((prefix, informer, key_in(prefix, key)?)));
            let mut is_new = false;
            if let Some((prefix, informer, name)) = &target {
                listed.entry(prefix).or_default().insert(name.clone());
                is_new = informer.revision(name) != Some(kv.mod_revision);
            }
            let mut is_new_for_raw = false;
            if !raw.is_empty() {
                is_new_for_raw = before.get(&kv.key) != Some(&kv.mod_revision);
                known.insert(kv.key.clone(), kv.mod_revision);
            }
            if !(is_new || is_new_for_raw) {
                continue;
            }
            let Some(opened) = self.open(key, &kv.value, kv.mod_revision) else {
                continue;
            };
            if let Some((_, informer, name)) = target.filter(|_| is_new) {
                changes.extend(informer.put(name, &opened, kv.mod_revision));
            }
            if is_new_for_raw {
                raw_changes.push((&kv.key, opened));
            }
        }
        for (prefix, informer) in &informers {
            let none = BTreeSet::new();
            let listed = listed.get(prefix.as_str()).unwrap_or(&none);
            let known = informer.keys().into_iter().chain(informer.unreadable().keys());
            let deleted = known.filter(|key| !listed.contains(key));
            changes.extend(deleted.filter_map(|key| informer.remove(&key)));
        }
        let gone: Vec<&Bytes> = before.keys().filter(|key| !known.contains_key(*key)).collect();
        *self.raw_revisions.lock() = known;
        for change in changes {
            change(self);
        }
        for (key, opened) in &raw_changes {
            self.notify_raw(&raw, key, Some(opened));
        }
        for key in gone {
            self.notify_raw(&raw, key, None);
        }
        Ok(read.revision)
    }

    fn notify_raw(&self, raw: &[RawSubscriber], key: &Bytes, value: Option<&Bytes>) {
        let Ok(key) = std::str::from_utf8(key) else { return };
        for subscriber in raw {
            panics::in_event_handler(&self.health, "object", &key, &mut || {
                subscriber(&RawChange { key, value }, self)
            });
        }
    }

    /// Applies one watch event and calls the event handlers.
    fn apply_event(&self, key: &Bytes, value: Option<&Bytes>, revision: u64) {
        let Ok(text) = std::str::from_utf8(key) else { return };
        if !text.starts_with(storage_key::ROOT) {
            return;
        }
        let informers = self.informers.read();
        let informer =
            informer_for(&informers, text).map(|(prefix, informer)| (key_in(prefix, text), informer.clone()));
        drop(informers);
        let raw = self.raw.read();
        let opened = match value {
            Some(value) if informer.is_some() || !raw.is_empty() => match self.open(text, value, revision) {
                Some(opened) => Some(opened),
                None => return,
            },
            _ => None,
        };
        if let Some((Some(name), informer)) = informer {
            let change = match &opened {
                Some(opened) => informer.put(name, opened, revision),
                None => informer.remove(&name),
            };
            if let Some(change) = change {
                change(self);
            }
        }
        if !raw.is_empty() {
            let mut known = self.raw_revisions.lock();
            if value.is_some() {
                known.insert(key.clone(), revision);
            } else {
                known.remove(key);
            }
            drop(known);
            self.notify_raw(&raw, key, opened.as_ref());
        }
    }

    /// Decrypts a stored value. On failure, marks the object as unreadable in its informer.
    fn open(&self, key: &str, value: &Bytes, revision: u64) -> Option<Bytes> {
        match self.storage.open_value(key.as_bytes(), value, revision) {
            Ok(opened) => Some(opened),
            Err(status) => {
                tracing::warn!(%key, reason = %status, "failed to decrypt or read a stored object; controllers will not see it");
                if let Some((prefix, informer)) = informer_for(&self.informers.read(), key)
                    && let Some(name) = key_in(prefix, key)
                {
                    informer.unreadable().insert(name, status.to_string());
                }
                None
            }
        }
    }
}

/// Returns the informer responsible for a storage key, with its prefix.
fn informer_for<'t>(
    informers: &'t BTreeMap<String, Arc<dyn AnyInformer>>,
    key: &str,
) -> Option<(&'t str, &'t Arc<dyn AnyInformer>)> {
    // `/registry/<group>/<plural>/`
    let end = key.match_indices('/').nth(3)?.0;
    let (prefix, informer) = informers.get_key_value(&key[..=end])?;
    Some((prefix, informer))
}

/// Parses the namespace and name from a storage key.
fn key_in(prefix: &str, key: &str) -> Option<Key> {
    let rest = key.strip_prefix(prefix)?;
    let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
    (!name.is_empty()).then(|| Key::new(namespace, name))
}

async fn wait_for_revision(mut revision: watch::Receiver<u64>, wanted: u64) -> Result<(), ControlError> {
    let is_filled = *revision.borrow() > 0;
    let timeout = if is_filled { SYNC_TIMEOUT } else { FIRST_SYNC_TIMEOUT };
    if let Ok(Ok(_)) = tokio::time::timeout(timeout, revision.wait_for(|at| *at >= wanted)).await {
        return Ok(());
    }
    let at = *revision.borrow();
    Err(ControlError::CacheNotSynced { at, wanted })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_list_may_be_slow() {
        for (at, delay_s, is_ok) in [(0, 30, true), (0, 90, false), (1, 5, true), (1, 30, false)] {
            let revision = watch::Sender::new(at);
            let (synced, ()) = tokio::join!(wait_for_revision(revision.subscribe(), 2), async {
                tokio::time::sleep(Duration::from_secs(delay_s)).await;
                revision.send_replace(2);
            });
            assert_eq!(synced.is_ok(), is_ok, "from revision {at} in {delay_s} s");
        }
    }

    #[test]
    fn object_key_is_parsed_from_storage_key() {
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
