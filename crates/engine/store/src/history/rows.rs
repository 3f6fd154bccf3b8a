//! Row layout and encoding of the history database.
//!
//! | row | key | value |
//! |---|---|---|
//! | events | `e`, revision and sub-revision of the last event | consecutive events, with their keys and new values |
//! | reference | `k`, key, revision, `r` | a delete flag, and the sub-revision of the event that has the value |
//! | base | `k`, key, revision, `b` | a version from before the history's start, kept because it has been replaced since |
//! | meta | `m`, name | the history's start revision, or its snapshot marks |
//!
//! Integers are big-endian. Keys are escaped so that rows sort in key order.

use bytes::{Buf, BufMut, Bytes};

use super::HistoryError;
use crate::model::{Event, EventKind, KeyRange, PreviousVersion};

pub(super) const META_FLOOR: &[u8] = b"mfloor";
pub(super) const META_MARKS: &[u8] = b"mmarks";
/// Size at which an event row is full. Events share rows because the database's cost is per row, not per byte.
const EVENTS_ROW_BYTES: usize = 16 * 1024;
/// Size of an event's header, which precedes its key.
const EVENT_HEAD_BYTES: usize = 53;
const TERMINATOR: [u8; 2] = [0, 1];

/// Type of an index row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IndexKind {
    Base,
    Reference,
}

/// Position of a version in the index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IndexKey {
    pub key: Bytes,
    pub revision: u64,
    pub kind: IndexKind,
}

/// Value of a reference row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reference {
    pub sub: u32,
    pub delete: bool,
}

/// An event as stored on disk. The version that it replaced is looked up separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Change<'a> {
    pub revision: u64,
    pub sub: u32,
    pub delete: bool,
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub create: u64,
    pub version: u64,
    pub lease: i64,
    /// Revision of the replaced version; 0 for none.
    pub prev: u64,
}

pub(super) fn event_key(revision: u64, sub: u32) -> Vec<u8> {
    let mut out = Vec::with_capacity(13);
    out.push(b'e');
    out.put_u64(revision);
    out.put_u32(sub);
    out
}

/// Returns the key bounds of the rows whose last event has a revision in `(after, upto]`.
pub(super) fn event_span(after: u64, upto: u64) -> (Vec<u8>, Vec<u8>) {
    let end = match upto.checked_add(1) {
        Some(end) => event_key(end, 0),
        None => vec![b'f'],
    };
    match after.checked_add(1) {
        Some(start) => (event_key(start, 0).min(end.clone()), end),
        None => (end.clone(), end),
    }
}

/// Returns the common prefix of the index rows of `key`.
pub(super) fn index_prefix(key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 16);
    out.push(b'k');
    for byte in key {
        out.push(*byte);
        if *byte == 0 {
            out.push(0xff);
        }
    }
    out.extend_from_slice(&TERMINATOR);
    out
}

pub(super) fn index_key(key: &[u8], revision: u64, kind: IndexKind) -> Vec<u8> {
    let mut out = index_prefix(key);
    out.put_u64(revision);
    out.push(match kind {
        IndexKind::Base => b'b',
        IndexKind::Reference => b'r',
    });
    out
}

/// Returns the key bounds of the index rows of `range`.
pub(super) fn index_span(range: &KeyRange) -> (Vec<u8>, Vec<u8>) {
    let start = index_prefix(&range.start);
    let end = range.end.as_ref().map_or_else(|| vec![b'l'], |end| index_prefix(end));
    (start.clone().min(end.clone()), end)
}

pub(super) fn parse_index_key(row: &[u8]) -> Option<IndexKey> {
    let mut rest = row.strip_prefix(b"k")?;
    let mut key = Vec::with_capacity(rest.len());
    loop {
        match rest {
            [0, 0xff, tail @ ..] => {
                key.push(0);
                rest = tail;
            }
            [0, 1, tail @ ..] => {
                rest = tail;
                break;
            }
            [0, ..] | [] => return None,
            [byte, tail @ ..] => {
                key.push(*byte);
                rest = tail;
            }
        }
    }
    if rest.len() != 9 {
        return None;
    }
    let revision = rest.get_u64();
    let kind = match rest.get_u8() {
        b'b' => IndexKind::Base,
        b'r' => IndexKind::Reference,
        _ => return None,
    };
    Some(IndexKey {
        key: key.into(),
        revision,
        kind,
    })
}

impl Reference {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = vec![u8::from(self.delete)];
        out.put_u32(self.sub);
        out
    }

    pub(crate) fn parse(mut row: &[u8]) -> Option<Self> {
        if row.len() != 5 {
            return None;
        }
        Some(Self {
            delete: row.get_u8() != 0,
            sub: row.get_u32(),
        })
    }
}

/// Encodes `changes` as event rows, each a pair of key and value.
pub(super) fn event_rows(mut changes: &[Change<'_>]) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fills = |change: &Change| {
            bytes += EVENT_HEAD_BYTES + change.key.len() + change.value.len();
            bytes >= EVENTS_ROW_BYTES
        };
        let count = changes.iter().position(fills).map_or(changes.len(), |last| last + 1);
        let (taken, mut row) = (changes.split_off(..count)?, Vec::with_capacity(bytes));
        taken.iter().for_each(|change| change.encode(&mut row));
        taken.last().map(|last| (event_key(last.revision, last.sub), row))
    })
}

/// Decodes the events in a row. The iterator ends after an error.
pub(super) fn changes(mut row: &[u8]) -> impl Iterator<Item = Result<Change<'_>, HistoryError>> {
    std::iter::from_fn(move || {
        (!row.is_empty()).then(|| {
            let (change, rest) =
                Change::parse(std::mem::take(&mut row)).ok_or_else(|| HistoryError::broken("an event is malformed"))?;
            row = rest;
            Ok(change)
        })
    })
}

impl<'a> Change<'a> {
    pub(crate) fn of(event: &'a Event) -> Self {
        Self {
            revision: event.mod_revision,
            sub: event.sub,
            delete: event.kind == EventKind::Delete,
            key: &event.key,
            value: &event.value,
            create: event.create_revision,
            version: event.version,
            lease: event.lease,
            prev: event.prev.as_ref().map_or(0, |prev| prev.mod_revision),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.key.len() as u32);
        out.put_u32(self.value.len() as u32);
        out.put_u64(self.revision);
        out.put_u32(self.sub);
        out.put_u8(u8::from(self.delete));
        out.put_u64(self.create);
        out.put_u64(self.version);
        out.put_i64(self.lease);
        out.put_u64(self.prev);
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.value);
    }

    /// Decodes the first event in `row`, and returns it with the remaining bytes.
    fn parse(mut row: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut head = row.split_off(..EVENT_HEAD_BYTES)?;
        let change = Self {
            key: row.split_off(..head.get_u32() as usize)?,
            value: row.split_off(..head.get_u32() as usize)?,
            revision: head.get_u64(),
            sub: head.get_u32(),
            delete: head.get_u8() != 0,
            create: head.get_u64(),
            version: head.get_u64(),
            lease: head.get_i64(),
            prev: head.get_u64(),
        };
        Some((change, row))
    }

    /// Returns the version that this event created.
    pub(crate) fn to_version(self) -> PreviousVersion {
        PreviousVersion {
            value: Bytes::copy_from_slice(self.value),
            create_revision: self.create,
            mod_revision: self.revision,
            version: self.version,
            lease: self.lease,
        }
    }
}

pub(super) fn encode_base(prev: &PreviousVersion) -> Vec<u8> {
    let mut out = Vec::with_capacity(24 + prev.value.len());
    out.put_u64(prev.create_revision);
    out.put_u64(prev.version);
    out.put_i64(prev.lease);
    out.extend_from_slice(&prev.value);
    out
}

pub(super) fn parse_base(mut row: &[u8], mod_revision: u64) -> Option<PreviousVersion> {
    if row.len() < 24 {
        return None;
    }
    let (create_revision, version, lease) = (row.get_u64(), row.get_u64(), row.get_i64());
    Some(PreviousVersion {
        value: Bytes::copy_from_slice(row),
        create_revision,
        mod_revision,
        version,
        lease,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn index_rows_sort_by_key_then_revision(
            a in proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(255), any::<u8>()], 0..6),
            b in proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(255), any::<u8>()], 0..6),
            (x, y) in (any::<u64>(), any::<u64>()),
        ) {
            let (row_a, row_b) =
                (index_key(&a, x, IndexKind::Reference), index_key(&b, y, IndexKind::Reference));
            prop_assert_eq!(row_a.cmp(&row_b), (&a, x).cmp(&(&b, y)));
            let parsed = parse_index_key(&row_a);
            prop_assert_eq!(parsed, Some(IndexKey { key: a.into(), revision: x, kind: IndexKind::Reference }));
        }

        #[test]
        fn event_rows_round_trip(lengths in proptest::collection::vec(0..20_000_usize, 0..12)) {
            let bytes = [7; 20_000];
            let change = |(index, length): (usize, &usize)| Change {
                revision: index as u64 / 3,
                sub: index as u32 % 3,
                delete: length % 2 == 0,
                key: &bytes[..length % 9],
                value: &bytes[..*length],
                create: 1,
                version: 2,
                lease: -3,
                prev: 4,
            };
            let written: Vec<_> = lengths.iter().enumerate().map(change).collect();
            let (rows, mut read): (Vec<_>, Vec<Change>) = (event_rows(&written).collect(), Vec::new());
            for (key, row) in &rows {
                read.extend(changes(row).map(Result::unwrap));
                let last = read.last().unwrap();
                prop_assert_eq!(key, &event_key(last.revision, last.sub));
            }
            prop_assert_eq!(read, written.clone());
        }

        #[test]
        fn parsing_arbitrary_rows_never_panics(row in proptest::collection::vec(any::<u8>(), 0..128)) {
            let _ = (parse_index_key(&row), changes(&row).count());
            let _ = (parse_base(&row, 1), Reference::parse(&row));
        }
    }
}
