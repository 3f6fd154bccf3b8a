//! Watch cache: recent events in memory, in one bounded ring buffer per resource that all its watchers share.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use engenho_apimachinery::storage_key;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::model::{Event, KeyRange};

/// Maximum number of rings. Further prefixes share the general ring.
const RINGS_MAX: usize = 1024;
/// Most watchers are fewer events behind, and are found without a binary search.
const RECENT_EVENTS: usize = 8;
/// Limits of each ring after [`Rings::shrink`].
const SHRUNK_EVENTS_MAX: usize = 16;
const SHRUNK_BYTES_MAX: usize = 64 * 1024;

/// Returns the length of the key prefix that selects a ring, or `None` for the general ring. Every key that starts with
/// that prefix must yield the same prefix.
pub(crate) type PrefixOf = fn(&[u8]) -> Option<usize>;

/// Returns the length of a key's `/registry/<group-or-core>/<resource>/` prefix.
pub fn registry_prefix(key: &[u8]) -> Option<usize> {
    const ROOT: &[u8] = storage_key::ROOT.as_bytes();
    let rest = key.strip_prefix(ROOT)?;
    let mut slashes = rest.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let second = slashes.nth(1)?.0;
    Some(ROOT.len() + second + 1)
}

/// Size limits of the rings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RingLimits {
    pub events_max: usize,
    pub bytes_max: usize,
    pub total_bytes_max: usize,
}

/// A ring buffer of events.
pub(crate) struct Ring {
    inner: Mutex<RingInner>,
    /// The revision of the newest event, or the floor. A watcher of many rings skips the others without locking them.
    changed: AtomicU64,
    wake: watch::Sender<u64>,
}

struct RingInner {
    events: VecDeque<Arc<Event>>,
    /// The ring has all events after this revision.
    floor: u64,
    bytes: usize,
    dirty: bool,
}

impl Ring {
    fn new(floor: u64) -> Arc<Self> {
        let inner = RingInner {
            events: VecDeque::new(),
            floor,
            bytes: 0,
            dirty: false,
        };
        Arc::new(Self {
            inner: Mutex::new(inner),
            changed: AtomicU64::new(floor),
            wake: watch::Sender::new(floor),
        })
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.wake.subscribe()
    }

    pub(crate) fn floor(&self) -> u64 {
        self.inner.lock().floor
    }

    /// Returns the events of `range` in `(after, upto]`, and the revision up to which they are complete. Returns about
    /// `events_max` at most, but never splits a revision. Returns `None` if some of the events were evicted.
    pub(crate) fn collect(
        &self,
        range: &KeyRange,
        after: u64,
        upto: u64,
        events_max: usize,
    ) -> Option<(Vec<Arc<Event>>, u64)> {
        let inner = self.inner.lock();
        if after < inner.floor {
            return None;
        }
        let is_delivered = |event: &Arc<Event>| event.mod_revision <= after;
        let first = match inner.events.iter().rev().take(RECENT_EVENTS).position(is_delivered) {
            Some(newer) => inner.events.len() - newer,
            None => inner.events.partition_point(is_delivered),
        };
        let mut events: Vec<Arc<Event>> = Vec::new();
        for event in inner
            .events
            .range(first..)
            .take_while(|event| event.mod_revision <= upto)
        {
            if let Some(last) = events.last()
                && events.len() >= events_max
                && last.mod_revision != event.mod_revision
            {
                let reached = last.mod_revision;
                return Some((events, reached));
            }
            if range.contains(&event.key) {
                events.push(event.clone());
            }
        }
        Some((events, upto))
    }
}

impl RingInner {
    /// Evicts the oldest events until both limits are met. Returns the number of bytes freed.
    fn evict(&mut self, events_max: usize, bytes_max: usize) -> usize {
        let before = self.bytes;
        while self.events.len() > events_max || self.bytes > bytes_max {
            let Some(oldest) = self.events.pop_front() else { break };
            self.bytes -= oldest.weight().min(self.bytes);
            self.floor = oldest.mod_revision;
        }
        before - self.bytes
    }
}

/// The rings that hold the events of a range.
#[derive(Clone)]
pub(crate) enum Selection {
    One(Arc<Ring>),
    All,
}

/// The store's rings, by key prefix.
pub(crate) struct Rings {
    prefix_of: PrefixOf,
    limits: RingLimits,
    by_prefix: RwLock<BTreeMap<Bytes, Arc<Ring>>>,
    general: Arc<Ring>,
    /// Initial floor of a new ring. No key with its prefix has changed since this revision.
    started: AtomicU64,
    total: AtomicUsize,
    dirty: Mutex<Vec<Arc<Ring>>>,
}

impl Rings {
    pub(crate) fn new(prefix_of: PrefixOf, limits: RingLimits) -> Self {
        Self {
            prefix_of,
            limits,
            by_prefix: RwLock::default(),
            general: Ring::new(0),
            started: AtomicU64::new(0),
            total: AtomicUsize::new(0),
            dirty: Mutex::default(),
        }
    }

    fn prefix<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.get(..(self.prefix_of)(key)?)
    }

    fn ring_of(&self, prefix: Option<&[u8]>) -> Arc<Ring> {
        let Some(prefix) = prefix else {
            return self.general.clone();
        };
        if let Some(ring) = self.by_prefix.read().get(prefix) {
            return ring.clone();
        }
        let mut rings = self.by_prefix.write();
        if !rings.contains_key(prefix) && rings.len() >= RINGS_MAX {
            return self.general.clone();
        }
        let ring = rings.entry(Bytes::copy_from_slice(prefix));
        ring.or_insert_with(|| Ring::new(self.started.load(Ordering::Acquire)))
            .clone()
    }

    /// Returns the rings that a watcher of `range` reads.
    pub(crate) fn select(&self, range: &KeyRange) -> Selection {
        let prefix = self.prefix(&range.start);
        match prefix {
            Some(prefix) if range.within(&KeyRange::prefix(Bytes::copy_from_slice(prefix))) => {
                Selection::One(self.ring_of(Some(prefix)))
            }
            None if range.single().is_some() => Selection::One(self.general.clone()),
            _ => Selection::All,
        }
    }

    /// Adds the events of one revision. Watchers see them after [`Rings::wake`].
    pub(crate) fn push(&self, events: &[Arc<Event>]) {
        for event in events {
            #[cfg(feature = "mutations")]
            if sim_mutation::is("drop-watch-event") && event.mod_revision % 23 == 0 {
                continue;
            }
            let ring = self.ring_of(self.prefix(&event.key));
            let mut inner = ring.inner.lock();
            let weight = event.weight();
            inner.events.push_back(event.clone());
            ring.changed.fetch_max(event.mod_revision, Ordering::AcqRel);
            inner.bytes += weight;
            let freed = inner.evict(self.limits.events_max, self.limits.bytes_max);
            let newly_dirty = !std::mem::replace(&mut inner.dirty, true);
            // Counted before another thread can evict the event.
            let total = self.total.fetch_add(weight, Ordering::AcqRel) + weight;
            drop(inner);
            self.total.fetch_sub(freed, Ordering::AcqRel);
            if newly_dirty {
                self.dirty.lock().push(ring);
            }
            if total - freed.min(total) > self.limits.total_bytes_max {
                self.shrink_largest();
            }
        }
    }

    fn shrink_largest(&self) {
        let rings = self.by_prefix.read();
        let all = rings.values().chain([&self.general]);
        let Some(largest) = all.max_by_key(|ring| ring.inner.lock().bytes) else {
            return;
        };
        let mut inner = largest.inner.lock();
        let half = inner.bytes / 2;
        let freed = inner.evict(usize::MAX, half);
        self.total.fetch_sub(freed, Ordering::AcqRel);
    }

    /// Evicts all but the newest events, and frees the buffers.
    pub(crate) fn shrink(&self) {
        for ring in self.by_prefix.read().values().chain([&self.general]) {
            let mut inner = ring.inner.lock();
            let freed = inner.evict(SHRUNK_EVENTS_MAX, SHRUNK_BYTES_MAX);
            inner.events.shrink_to_fit();
            self.total.fetch_sub(freed, Ordering::AcqRel);
        }
    }

    /// Wakes the watchers of the rings that changed.
    pub(crate) fn wake(&self, revision: u64) {
        for ring in std::mem::take(&mut *self.dirty.lock()) {
            ring.inner.lock().dirty = false;
            ring.wake.send_replace(revision);
        }
    }

    /// Empties all rings and restarts them after `revision`. The next [`Rings::wake`] wakes all watchers.
    pub(crate) fn reset(&self, revision: u64) {
        let rings = self.by_prefix.write();
        self.started.store(revision, Ordering::Release);
        *self.dirty.lock() = rings.values().chain([&self.general]).cloned().collect();
        for ring in rings.values().chain([&self.general]) {
            let mut inner = ring.inner.lock();
            inner.events.clear();
            inner.bytes = 0;
            inner.floor = revision;
            ring.changed.store(revision, Ordering::Release);
            inner.dirty = true;
        }
        self.total.store(0, Ordering::Release);
    }

    /// Returns the rings that may hold events of `range` after the revision `after`, or may have evicted some.
    fn touched(&self, range: &KeyRange, after: u64) -> Vec<Arc<Ring>> {
        let first = self.prefix(&range.start).unwrap_or(&range.start);
        let rings = self.by_prefix.read();
        let from = rings.range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
        let within = from.take_while(|(prefix, _)| range.end.as_ref().is_none_or(|end| *prefix < end));
        let all = within.map(|(_, ring)| ring).chain([&self.general]);
        all.filter(|ring| ring.changed.load(Ordering::Acquire) > after)
            .cloned()
            .collect()
    }

    /// Like [`Ring::collect`], across all rings.
    pub(crate) fn collect_all(
        &self,
        range: &KeyRange,
        after: u64,
        upto: u64,
        events_max: usize,
    ) -> Option<(Vec<Arc<Event>>, u64)> {
        let mut events = Vec::new();
        let mut reached = upto;
        for ring in self.touched(range, after) {
            let (some, until) = ring.collect(range, after, upto, events_max)?;
            events.extend(some);
            reached = reached.min(until);
        }
        events.retain(|event| event.mod_revision <= reached);
        events.sort_by_key(|event| (event.mod_revision, event.sub));
        Some((events, reached))
    }

    /// Returns true if the selected rings have all events after `revision`.
    pub(crate) fn cover(&self, selection: &Selection, revision: u64) -> bool {
        match selection {
            Selection::One(ring) => ring.floor() <= revision,
            Selection::All => {
                let rings = self.by_prefix.read();
                rings
                    .values()
                    .chain([&self.general])
                    .all(|ring| ring.floor() <= revision)
            }
        }
    }

    /// Returns the number of rings, and the number of events and bytes in them.
    pub(crate) fn stats(&self) -> (usize, usize, usize) {
        let rings = self.by_prefix.read();
        let events = rings
            .values()
            .chain([&self.general])
            .map(|ring| ring.inner.lock().events.len())
            .sum();
        (rings.len() + 1, events, self.total.load(Ordering::Acquire))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_prefix_ends_after_the_resource() {
        let prefix = |key: &'static str| registry_prefix(key.as_bytes()).map(|length| &key[..length]);
        assert_eq!(prefix("/registry/core/pods/default/a"), Some("/registry/core/pods/"));
        assert_eq!(
            prefix("/registry/apps/deployments/"),
            Some("/registry/apps/deployments/")
        );
        assert_eq!(prefix("/registry/core/pods"), None);
        assert_eq!(prefix("/other/core/pods/x"), None);
    }
}
