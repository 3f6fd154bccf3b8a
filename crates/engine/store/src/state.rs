//! The replicated in-memory state: latest key versions, leases and the current revision. Reads no clock and no disk.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::model::{Event, EventKind, KeyRange, KeyValue, PreviousVersion};

/// The latest version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredValue {
    pub value: Bytes,
    pub create: u64,
    pub modified: u64,
    pub version: u64,
    pub lease: i64,
}

impl StoredValue {
    pub(crate) fn key_value(&self, key: &Bytes, keys_only: bool) -> KeyValue {
        KeyValue {
            key: key.clone(),
            value: if keys_only { Bytes::new() } else { self.value.clone() },
            create_revision: self.create,
            mod_revision: self.modified,
            version: self.version,
            lease: self.lease,
        }
    }

    pub(crate) fn previous(&self) -> PreviousVersion {
        PreviousVersion {
            value: self.value.clone(),
            create_revision: self.create,
            mod_revision: self.modified,
            version: self.version,
            lease: self.lease,
        }
    }
}

/// TTL and renewal state of a lease. The expiry deadline is not replicated: the leader tracks it and revokes the lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseTiming {
    pub ttl_s: i64,
    /// Renewal counter. Changes with each grant and keep-alive, which makes the leader reset its deadline.
    pub renewals: u64,
    /// Age of the lease at the last checkpoint since its renewal.
    pub checkpoint_ms: u64,
    /// Time at which this replica applied the last renewal or checkpoint. Not replicated, so no command may depend on
    /// it.
    pub applied_at: Instant,
}

/// A lease and its attached keys.
#[derive(Debug, Clone)]
pub(crate) struct Lease {
    pub timing: LeaseTiming,
    pub keys: BTreeSet<Bytes>,
}

/// A single mutation of the state.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    /// Writes a new version of a key, which may start a new revision.
    Put(Bytes, Arc<StoredValue>),
    /// Deletes a key at this revision.
    Delete(Bytes, u64),
    /// Makes revisions before this one unreadable.
    Compact(u64),
    /// Bumps the current revision to this one and marks all earlier ones as compacted.
    Jump(u64),
    /// Grants, renews or checkpoints a lease.
    Lease(i64, LeaseTiming),
    /// Removes a lease whose keys have been deleted.
    LeaseEnd(i64),
}

impl Change {
    pub(crate) fn of(event: &Event) -> Self {
        let key = event.key.clone();
        match event.kind {
            EventKind::Put => {
                let stored = StoredValue {
                    value: event.value.clone(),
                    create: event.create_revision,
                    modified: event.mod_revision,
                    version: event.version,
                    lease: event.lease,
                };
                Self::Put(key, Arc::new(stored))
            }
            EventKind::Delete => Self::Delete(key, event.mod_revision),
        }
    }
}

/// The state that is identical on all replicas. Clones share keys and values.
#[derive(Debug, Clone)]
pub(crate) struct State {
    pub kv: BTreeMap<Bytes, Arc<StoredValue>>,
    pub leases: BTreeMap<i64, Lease>,
    /// Revision of the last write. An empty store is at revision 1, as in etcd.
    pub revision: u64,
    /// Revision of the last committed compaction. A replica's local history may start later.
    pub compacted: u64,
    /// Sum of the lengths of keys and values.
    pub bytes: u64,
}

impl Default for State {
    fn default() -> Self {
        Self {
            kv: BTreeMap::new(),
            leases: BTreeMap::new(),
            revision: 1,
            compacted: 0,
            bytes: 0,
        }
    }
}

impl State {
    /// Returns the keys of `range`, in order.
    pub(crate) fn range<'a>(
        &'a self,
        range: &KeyRange,
    ) -> impl Iterator<Item = (&'a Bytes, &'a StoredValue)> + use<'a> {
        range_of(&self.kv, range).map(|(key, stored)| (key, &**stored))
    }

    pub(crate) fn change(&mut self, change: Change) {
        match change {
            Change::Put(key, stored) => {
                self.revision = stored.modified;
                self.put(key, stored);
            }
            Change::Delete(key, revision) => {
                self.revision = revision;
                self.delete(&key);
            }
            Change::Compact(revision) => self.compacted = revision,
            Change::Jump(revision) => (self.revision, self.compacted) = (revision, revision),
            Change::Lease(id, timing) => {
                let keys = BTreeSet::new();
                self.leases.entry(id).or_insert(Lease { timing, keys }).timing = timing;
            }
            Change::LeaseEnd(id) => drop(self.leases.remove(&id)),
        }
    }

    fn put(&mut self, key: Bytes, stored: Arc<StoredValue>) {
        let lease = stored.lease;
        self.bytes += (key.len() + stored.value.len()) as u64;
        let before = self.kv.insert(key.clone(), stored);
        if let Some(before) = &before {
            self.bytes -= (key.len() + before.value.len()) as u64;
        }
        let lease_before = before.map_or(0, |before| before.lease);
        if lease_before != lease {
            self.detach(lease_before, &key);
            if let Some(lease) = self.leases.get_mut(&lease) {
                lease.keys.insert(key);
            }
        }
    }

    fn delete(&mut self, key: &Bytes) {
        if let Some(before) = self.kv.remove(key) {
            self.bytes -= (key.len() + before.value.len()) as u64;
            self.detach(before.lease, key);
        }
    }

    fn detach(&mut self, lease: i64, key: &Bytes) {
        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.keys.remove(key);
        }
    }
}

/// Returns the entries of `map` in `range`. An inverted range has none.
pub(crate) fn range_of<'a, V>(
    map: &'a BTreeMap<Bytes, V>,
    range: &KeyRange,
) -> std::collections::btree_map::Range<'a, Bytes, V> {
    let start = Bound::Included(range.start.clone());
    match &range.end {
        Some(end) if *end <= range.start => map.range((start, Bound::Excluded(range.start.clone()))),
        Some(end) => map.range((start, Bound::Excluded(end.clone()))),
        None => map.range((start, Bound::Unbounded)),
    }
}
