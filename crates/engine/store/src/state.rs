//! The replicated state in memory: newest versions, leases, the revision. Pure: it reads no clock and no disk.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::model::{Event, EventKind, KeyRange, KeyValue, Previous};

/// The newest version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stored {
    pub value: Bytes,
    pub create: u64,
    pub modified: u64,
    pub version: u64,
    pub lease: i64,
}

impl Stored {
    pub fn key_value(&self, key: &Bytes, keys_only: bool) -> KeyValue {
        KeyValue {
            key: key.clone(),
            value: if keys_only { Bytes::new() } else { self.value.clone() },
            create_revision: self.create,
            mod_revision: self.modified,
            version: self.version,
            lease: self.lease,
        }
    }

    pub fn previous(&self) -> Previous {
        Previous {
            value: self.value.clone(),
            create_revision: self.create,
            mod_revision: self.modified,
            version: self.version,
            lease: self.lease,
        }
    }
}

/// How long a lease lasts. When it ends is no part of the state: the leader decides and revokes it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Term {
    pub ttl_s: i64,
    /// Counts grants and keep-alives, so that a local clock sees that it must begin anew.
    pub renewals: u64,
    /// Its age at the last checkpoint since it was renewed.
    pub checkpoint_ms: u64,
    /// When this replica learnt of the last renewal or checkpoint. Not replicated: no command may depend on it.
    pub learnt: Instant,
}

/// A lease and the keys that end with it.
#[derive(Debug, Clone)]
pub(crate) struct Lease {
    pub term: Term,
    pub keys: BTreeSet<Bytes>,
}

/// One step from a state to the next.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    /// A key gets a new version, which may begin a new revision.
    Put(Bytes, Arc<Stored>),
    /// A key goes, at this revision.
    Delete(Bytes, u64),
    /// Older revisions than this can't be read any more.
    Compact(u64),
    /// The revision jumps to this one, and all earlier ones are compacted.
    Jump(u64),
    /// A lease is granted, or has another term.
    Lease(i64, Term),
    /// A lease without keys ends.
    LeaseEnd(i64),
}

impl Change {
    pub fn of(event: &Event) -> Self {
        let key = event.key.clone();
        match event.kind {
            EventKind::Put => {
                let stored = Stored {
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

/// Everything that replicas agree on. Clones share keys and versions.
#[derive(Debug, Clone)]
pub(crate) struct State {
    pub kv: BTreeMap<Bytes, Arc<Stored>>,
    pub leases: BTreeMap<i64, Lease>,
    /// Of the last write. An empty store is at 1, as etcd's is.
    pub revision: u64,
    /// The last compaction that was committed; what a replica can really read may begin later.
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
    /// The keys of `range`, in order.
    pub fn range<'a>(&'a self, range: &KeyRange) -> impl Iterator<Item = (&'a Bytes, &'a Stored)> + use<'a> {
        range_of(&self.kv, range).map(|(key, stored)| (key, &**stored))
    }

    pub fn change(&mut self, change: Change) {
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
            Change::Lease(id, term) => {
                let keys = BTreeSet::new();
                self.leases.entry(id).or_insert(Lease { term, keys }).term = term;
            }
            Change::LeaseEnd(id) => drop(self.leases.remove(&id)),
        }
    }

    fn put(&mut self, key: Bytes, stored: Arc<Stored>) {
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

/// The entries of an ordered map that lie in `range`. A range that ends before it begins holds none.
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
