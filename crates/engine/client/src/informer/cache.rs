//! An informer's objects, and the queue of each subscriber.
//!
//! Objects are kept as JSON, which is several times smaller than k8s-openapi's structs. A change is decoded once, and
//! the subscribers share the result.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;

use super::{Object, Watch};
use crate::error::Error;
use crate::typed::{Key, ObjectMeta};

/// Maximum number of deletions that wait for one subscriber. Other changes are bounded by the number of objects.
const DELETIONS_MAX: usize = 4096;

#[derive(Clone)]
pub(super) enum Entry {
    /// The last state that could be decoded.
    Json(Arc<[u8]>),
    /// No state could be decoded.
    Skipped(Box<ObjectMeta>),
}

#[derive(Default)]
pub(super) struct Snapshot {
    pub objects: Vec<Arc<[u8]>>,
    pub skipped: Vec<ObjectMeta>,
}

pub(super) enum Delivery {
    Listed(Snapshot),
    Applied(Object),
    Deleted(Object),
    Failed(Arc<Error>),
}

/// The pending events of one subscriber.
#[derive(Default)]
struct Queue {
    wake: Arc<Notify>,
    /// Changes by sequence number.
    changes: BTreeMap<u64, (Key, Delivery)>,
    /// The sequence number of each object's `Applied` in `changes`.
    applied: BTreeMap<Key, u64>,
    /// A list follows `changes`. It is made when it is taken, so it covers whatever is applied until then.
    needs_list: bool,
    has_listed: bool,
    /// Only a paged list will do.
    is_paged: bool,
    error: Option<Arc<Error>>,
}

impl Queue {
    fn request_list(&mut self) {
        for sequence in std::mem::take(&mut self.applied).into_values() {
            self.changes.remove(&sequence);
        }
        self.needs_list = true;
        self.wake.notify_one();
    }
}

#[derive(Default)]
pub(super) struct Cache {
    /// `None` before the first list. Also after the delivery of a list, unless `is_kept`.
    objects: Option<BTreeMap<Key, Entry>>,
    is_kept: bool,
    /// A subscriber has asked for paged lists.
    wants_pages: bool,
    /// The last list was paged.
    is_paged: bool,
    /// Interrupts the watch when `wants_pages` is set.
    interrupt: Arc<Notify>,
    /// The error of a watch that has not recovered, for late subscribers.
    error: Option<Arc<Error>>,
    queues: BTreeMap<u64, Queue>,
    /// Numbers both changes and subscribers.
    sequence: u64,
}

impl Cache {
    pub(crate) fn new(watch: &Watch) -> Self {
        Self {
            is_kept: watch.is_cached,
            wants_pages: watch.is_paged,
            ..Self::default()
        }
    }

    pub(crate) fn subscribe(&mut self, wake: Arc<Notify>, is_paged: bool) -> u64 {
        if is_paged && !std::mem::replace(&mut self.wants_pages, true) {
            self.interrupt.notify_one();
        }
        self.sequence += 1;
        let queue = Queue {
            wake,
            needs_list: true,
            is_paged,
            error: self.error.clone(),
            ..Queue::default()
        };
        self.queues.insert(self.sequence, queue);
        self.sequence
    }

    pub(crate) fn unsubscribe(&mut self, id: u64) {
        self.queues.remove(&id);
    }

    pub(crate) fn take(&mut self, id: u64) -> Option<Delivery> {
        let queue = self.queues.get_mut(&id)?;
        if let Some((sequence, (key, change))) = queue.changes.pop_first() {
            if queue.applied.get(&key) == Some(&sequence) {
                queue.applied.remove(&key);
            }
            return Some(change);
        }
        if queue.needs_list && self.objects.is_some() && (self.is_paged || !queue.is_paged) {
            return self.take_list(id);
        }
        queue.error.take().map(Delivery::Failed)
    }

    fn take_list(&mut self, id: u64) -> Option<Delivery> {
        let objects = self.objects.as_ref()?;
        let queue = self.queues.get_mut(&id)?;
        queue.needs_list = false;
        queue.has_listed = true;
        let mut snapshot = Snapshot::default();
        for entry in objects.values() {
            match entry {
                Entry::Json(json) => snapshot.objects.push(Arc::clone(json)),
                Entry::Skipped(metadata) => snapshot.skipped.push(ObjectMeta::clone(metadata)),
            }
        }
        if !self.is_kept {
            self.objects = None;
        }
        Some(Delivery::Listed(snapshot))
    }

    /// Returns whether a subscriber waits for a list that only the server can give.
    pub(crate) fn needs_relist(&self) -> bool {
        self.objects.is_none() && self.queues.values().any(|queue| queue.needs_list)
    }

    pub(crate) fn wants_pages(&self) -> bool {
        self.wants_pages
    }

    /// Returns whether a subscriber waits for a paged list.
    pub(crate) fn lacks_pages(&self) -> bool {
        self.wants_pages && !self.is_paged
    }

    pub(crate) fn interrupt(&self) -> Arc<Notify> {
        Arc::clone(&self.interrupt)
    }

    /// Replaces all objects. One that was skipped keeps its earlier state, unless it was recreated.
    pub(crate) fn replace(&mut self, mut listed: BTreeMap<Key, Entry>, is_paged: bool) {
        for (key, earlier) in self.objects.take().into_iter().flatten() {
            if let (Some(Entry::Skipped(skipped)), Entry::Json(json)) = (listed.get(&key), &earlier)
                && crate::typed::metadata(json).is_ok_and(|known| known.uid == skipped.uid)
            {
                listed.insert(key, earlier);
            }
        }
        self.objects = Some(listed);
        self.is_paged = is_paged;
        self.queues.values_mut().for_each(Queue::request_list);
        self.recover();
    }

    pub(crate) fn apply(&mut self, key: Key, json: &[u8], object: &Object) {
        self.sequence += 1;
        for queue in self.queues.values_mut().filter(|queue| !queue.needs_list) {
            let sequence = *queue.applied.entry(key.clone()).or_insert(self.sequence);
            let change = Delivery::Applied(Arc::clone(object));
            queue.changes.insert(sequence, (key.clone(), change));
            queue.wake.notify_one();
        }
        if let Some(objects) = &mut self.objects {
            objects.insert(key, Entry::Json(json.into()));
        }
    }

    /// Records that an object exists although its new state cannot be decoded.
    pub(crate) fn skip(&mut self, key: Key, metadata: ObjectMeta) {
        if let Some(objects) = &mut self.objects {
            objects.entry(key).or_insert_with(|| Entry::Skipped(Box::new(metadata)));
        }
    }

    /// Records a new object that cannot be decoded. Subscribers learn of it from a list.
    pub(crate) fn skip_new(&mut self, key: Key, metadata: ObjectMeta) {
        self.skip(key, metadata);
        self.queues.values_mut().for_each(Queue::request_list);
    }

    /// Removes an object. If its final state cannot be decoded, subscribers learn of the deletion from a list.
    pub(crate) fn delete(&mut self, key: &Key, last: Option<&Object>) {
        // A first list that has not been taken is made now, or its subscriber would never see the deletion.
        let unlisted = self.queues.iter().filter(|(_, queue)| !queue.has_listed);
        for id in Vec::from_iter(unlisted.map(|(id, _)| *id)) {
            if self.objects.is_some()
                && let Some(list) = self.take(id)
                && let Some(queue) = self.queues.get_mut(&id)
            {
                queue.changes.insert(self.sequence, (key.clone(), list));
            }
        }
        self.sequence += 1;
        if let Some(objects) = &mut self.objects {
            objects.remove(key);
        }
        for queue in self.queues.values_mut().filter(|queue| queue.has_listed) {
            let has_room = queue.changes.len() - queue.applied.len() < DELETIONS_MAX;
            let Some(last) = last.filter(|_| has_room) else {
                queue.request_list();
                continue;
            };
            // A later object with this name gets a new place in the queue.
            let sequence = queue.applied.remove(key).unwrap_or(self.sequence);
            let change = Delivery::Deleted(Arc::clone(last));
            queue.changes.insert(sequence, (key.clone(), change));
            queue.wake.notify_one();
        }
    }

    /// Tells the current subscribers of an error.
    pub(crate) fn report(&mut self, error: &Arc<Error>) {
        for queue in self.queues.values_mut() {
            queue.error = Some(Arc::clone(error));
            queue.wake.notify_one();
        }
    }

    /// Records that the watch is down.
    pub(crate) fn fail(&mut self, error: Error) {
        let error = Arc::new(error);
        self.report(&error);
        self.error = Some(error);
    }

    /// Records that the watch works. Its last error must not arrive after the list that ended it.
    pub(crate) fn recover(&mut self) {
        let Some(ended) = self.error.take() else { return };
        for queue in self.queues.values_mut() {
            queue.error.take_if(|error| Arc::ptr_eq(error, &ended));
        }
    }
}
