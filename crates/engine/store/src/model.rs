//! The MVCC data model: key ranges, key-value pairs, range requests and watch events.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A half-open range of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// First key of the range.
    pub start: Bytes,
    /// Exclusive end of the range, or `None` for no upper bound.
    pub end: Option<Bytes>,
}

impl KeyRange {
    /// Returns the range that contains only `key`.
    pub fn key(key: impl Into<Bytes>) -> Self {
        let start = key.into();
        let end = Some(successor(&start));
        Self { start, end }
    }

    /// Returns the range of all keys with `prefix`. An empty prefix matches every key.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let start = prefix.into();
        let end = prefix_end(&start);
        Self { start, end }
    }

    /// Returns the range from `start` (inclusive) to `end` (exclusive).
    pub fn span(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self {
            start: start.into(),
            end: Some(end.into()),
        }
    }

    /// Returns the range of all keys.
    pub fn all() -> Self {
        Self {
            start: Bytes::new(),
            end: None,
        }
    }

    /// Returns true if `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start.as_ref() && self.end.as_ref().is_none_or(|end| key < end.as_ref())
    }

    /// Returns true if the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    /// Returns the key if the range can contain exactly one.
    pub fn single(&self) -> Option<&Bytes> {
        let end = self.end.as_ref()?;
        let one = end.len() == self.start.len() + 1 && end.ends_with(&[0]) && end.starts_with(&self.start);
        one.then_some(&self.start)
    }

    /// Returns true if `self` is a subrange of `outer`.
    pub fn within(&self, outer: &KeyRange) -> bool {
        self.start >= outer.start
            && match (&self.end, &outer.end) {
                (_, None) => true,
                (None, Some(_)) => false,
                (Some(mine), Some(theirs)) => mine <= theirs,
            }
    }
}

/// Returns the smallest key greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}

/// Returns the smallest key greater than all keys with `prefix`, if there is one.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

/// One version of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The stored value. Empty in the response to a `keys_only` request.
    pub value: Bytes,
    /// Revision of the write that created the key.
    pub create_revision: u64,
    /// Revision of the write that created this version.
    pub mod_revision: u64,
    /// Number of writes since the key was created, starting at 1.
    pub version: u64,
    /// ID of the attached lease, or 0 for none.
    pub lease: i64,
}

/// A request to read a key range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeRequest {
    /// Key range.
    pub range: KeyRange,
    /// Maximum number of keys to return, or 0 for no limit.
    pub limit: usize,
    /// Revision to read at, or `None` for the latest.
    pub revision: Option<u64>,
    /// If true, omits values.
    pub keys_only: bool,
    /// If true, returns only the count.
    pub count_only: bool,
}

impl RangeRequest {
    /// Creates a request for all keys in `range` at the latest revision.
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            limit: 0,
            revision: None,
            keys_only: false,
            count_only: false,
        }
    }

    /// Sets the maximum number of keys to return.
    pub fn limit(mut self, limit: usize) -> Self {
        self.limit = limit;
        self
    }

    /// Sets the revision to read at.
    pub fn at(mut self, revision: u64) -> Self {
        self.revision = Some(revision);
        self
    }
}

/// Response to a [`RangeRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RangeResponse {
    /// The key-value pairs, in key order.
    pub kvs: Vec<KeyValue>,
    /// True if the limit excluded some keys.
    pub more: bool,
    /// Number of keys in the whole range, regardless of the limit.
    pub count: u64,
    /// The revision that was read: the store's current one unless the request specified one.
    pub revision: u64,
}

/// Type of a watch event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// The key was created or updated.
    Put,
    /// The key was deleted.
    Delete,
}

/// The version of a key that an event replaced (etcd's `prev_kv`, without the key).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviousVersion {
    /// The value.
    pub value: Bytes,
    /// Revision of the write that created the key.
    pub create_revision: u64,
    /// Revision of the write that created this version.
    pub mod_revision: u64,
    /// Number of writes since the key was created, starting at 1.
    pub version: u64,
    /// ID of the attached lease, or 0 for none.
    pub lease: i64,
}

impl PreviousVersion {
    /// Converts this version into a key-value pair for `key`.
    pub(crate) fn of(self, key: Bytes) -> KeyValue {
        KeyValue {
            key,
            value: self.value,
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
        }
    }
}

/// A watch event: one change to one key. A key changes at most once per revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Put or delete.
    pub kind: EventKind,
    /// The key.
    pub key: Bytes,
    /// The stored value; empty for a delete.
    pub value: Bytes,
    /// The previous version, if the key existed.
    pub prev: Option<PreviousVersion>,
    /// Create revision of the key; 0 for a delete.
    pub create_revision: u64,
    /// The revision of this change.
    pub mod_revision: u64,
    /// Version of the key; 0 for a delete.
    pub version: u64,
    /// ID of the attached lease; 0 for none or for a delete.
    pub lease: i64,
    /// Sub-revision: the position among the changes of the same revision.
    pub sub: u32,
}

impl Event {
    /// Returns the key-value pair after the change. For a delete, only the key and `mod_revision` are set.
    pub fn after(&self) -> KeyValue {
        KeyValue {
            key: self.key.clone(),
            value: self.value.clone(),
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            lease: self.lease,
        }
    }

    /// Returns the key-value pair before the change, if the key existed.
    pub fn before(&self) -> Option<KeyValue> {
        Some(self.prev.clone()?.of(self.key.clone()))
    }

    /// Returns the approximate number of bytes that the event retains.
    pub(crate) fn weight(&self) -> usize {
        let prev = self.prev.as_ref().map_or(0, |prev| prev.value.len());
        self.key.len() + self.value.len() + prev + std::mem::size_of::<Self>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_skips_trailing_0xff_bytes() {
        assert_eq!(prefix_end(b"a\xff\xff"), Some(Bytes::from_static(b"b")));
        assert_eq!(prefix_end(b"\xff\xff"), None);
        assert_eq!(prefix_end(b""), None);
        assert!(KeyRange::prefix("/a/").contains(b"/a/z"));
        assert!(!KeyRange::prefix("/a/").contains(b"/a0"));
    }

    #[test]
    fn single_matches_only_one_key_ranges() {
        assert_eq!(KeyRange::key("x").single(), Some(&Bytes::from_static(b"x")));
        assert_eq!(KeyRange::prefix("x").single(), None);
        assert_eq!(KeyRange::span("x", "y\0").single(), None);
    }
}
