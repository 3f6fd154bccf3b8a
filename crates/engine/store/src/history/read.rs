//! History reads: key versions at an old revision, and events for lagging watchers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use fjall::{Readable, Snapshot};

use super::disk::HistoryDb;
use super::rows::{self, Change, IndexKind, Reference};
use super::{History, HistoryError};
use crate::model::{Event, EventKind, KeyRange, KeyValue, PreviousVersion};

/// Approximate maximum number of event bytes read from disk in one call.
const EVENTS_BYTES: usize = 4 << 20;

/// Location of a key's version at some revision.
enum Source {
    Deleted,
    Memory(PreviousVersion),
    Base,
    Event { sub: u32 },
}

impl History {
    /// Returns the keys of `range` that existed at `revision` and have versions in the history, except those that
    /// `skip` matches. Only the first `values_max` come with their key-value pair.
    pub(crate) fn versions_at(
        &self,
        range: &KeyRange,
        revision: u64,
        values_max: usize,
        skip: impl Fn(&Bytes) -> bool,
    ) -> Result<Vec<(Bytes, Option<KeyValue>)>, HistoryError> {
        let reading = self.begin_read(|event| range.contains(&event.key))?;
        self.check_start(revision)?;

        let mut newest: BTreeMap<Bytes, (u64, Source)> = BTreeMap::new();
        let mut offer = |key: &Bytes, at: u64, source: Source| {
            if at > revision {
                return;
            }
            match newest.get_mut(key) {
                Some(known) if known.0 > at => {}
                Some(known) => *known = (at, source),
                None => {
                    newest.insert(key.clone(), (at, source));
                }
            }
        };
        let (start, end) = rows::index_span(range);
        let stored = reading.stored.as_ref();
        let index_rows = stored.map(|(disk, snapshot)| snapshot.range(&disk.table, start..end));
        for guard in index_rows.into_iter().flatten() {
            let (row, value) = guard.into_inner_if(|key| key.last() == Some(&b'r'))?;
            let index = rows::parse_index_key(&row).ok_or_else(|| HistoryError::broken("an index row is malformed"))?;
            let source = match value {
                None => Source::Base,
                Some(value) => match Reference::parse(&value) {
                    Some(Reference { delete: true, .. }) => Source::Deleted,
                    Some(Reference { sub, .. }) => Source::Event { sub },
                    None => return Err(HistoryError::broken("a reference is malformed")),
                },
            };
            offer(&index.key, index.revision, source);
        }
        for event in &reading.pending {
            if let Some(prev) = &event.prev {
                offer(&event.key, prev.mod_revision, Source::Memory(prev.clone()));
            }
            let source = match event.kind {
                EventKind::Delete => Source::Deleted,
                EventKind::Put => Source::Memory(as_previous(event)),
            };
            offer(&event.key, event.mod_revision, source);
        }

        let mut found = Vec::new();
        for (key, (at, source)) in newest {
            if matches!(source, Source::Deleted) || skip(&key) {
                continue;
            }
            let mut version = None;
            if found.len() < values_max {
                let prev = match (source, stored) {
                    (Source::Memory(prev), _) => prev,
                    (Source::Base, Some((disk, snapshot))) => {
                        base(disk, snapshot, &key, at)?.ok_or_else(|| HistoryError::broken("a base row is missing"))?
                    }
                    (Source::Event { sub }, Some((disk, snapshot))) => disk.version_at(snapshot, at, sub)?,
                    (Source::Deleted, _) | (_, None) => continue,
                };
                version = Some(prev.of(key.clone()));
            }
            found.push((key, version));
        }
        self.end_read(reading.generation)?;
        Ok(found)
    }

    /// Returns the events of `range` with revisions in `(after, upto]`, oldest first, and the revision up to which they
    /// are complete. That revision is less than `upto` if the scan stopped after about `seen_max` events. Never splits
    /// a revision.
    pub(crate) fn events(
        &self,
        range: &KeyRange,
        after: u64,
        upto: u64,
        seen_max: usize,
    ) -> Result<(Vec<Arc<Event>>, u64), HistoryError> {
        let wanted = |event: &Event| event.mod_revision > after && event.mod_revision <= upto;
        let reading = self.begin_read(wanted)?;
        self.check_start(after)?;

        let mut events = Vec::new();
        let (mut last, mut seen, mut bytes) = (after, 0, 0);
        let (start, end) = rows::event_span(after, u64::MAX);
        if let Some((disk, snapshot)) = &reading.stored {
            'rows: for guard in snapshot.range(&disk.events, start..end) {
                for change in rows::changes(&guard.value()?) {
                    let change = change?;
                    if change.revision <= after {
                        continue;
                    }
                    if change.revision > upto {
                        break 'rows;
                    }
                    if (seen >= seen_max || bytes >= EVENTS_BYTES) && change.revision != last {
                        self.end_read(reading.generation)?;
                        return Ok((events, last));
                    }
                    (last, seen) = (change.revision, seen + 1);
                    if range.contains(change.key) {
                        let event = event(disk, snapshot, change)?;
                        bytes += event.weight();
                        events.push(Arc::new(event));
                    }
                }
            }
        }
        let pending = reading.pending.into_iter().filter(|event| event.mod_revision > last);
        events.extend(pending.filter(|event| range.contains(&event.key)));
        self.end_read(reading.generation)?;
        Ok((events, upto))
    }
}

fn as_previous(event: &Event) -> PreviousVersion {
    PreviousVersion {
        value: event.value.clone(),
        create_revision: event.create_revision,
        mod_revision: event.mod_revision,
        version: event.version,
        lease: event.lease,
    }
}

fn base(
    disk: &HistoryDb,
    snapshot: &Snapshot,
    key: &[u8],
    revision: u64,
) -> Result<Option<PreviousVersion>, HistoryError> {
    let row = snapshot.get(&disk.table, rows::index_key(key, revision, IndexKind::Base))?;
    match row {
        None => Ok(None),
        Some(row) => rows::parse_base(&row, revision)
            .map(Some)
            .ok_or_else(|| HistoryError::broken("a base row is malformed")),
    }
}

fn event(disk: &HistoryDb, snapshot: &Snapshot, row: Change) -> Result<Event, HistoryError> {
    let prev = match row.prev {
        0 => None,
        at => Some(match base(disk, snapshot, row.key, at)? {
            Some(prev) => prev,
            None => {
                let reference = snapshot.get(&disk.table, rows::index_key(row.key, at, IndexKind::Reference))?;
                let reference = reference.as_deref().and_then(Reference::parse);
                let reference = reference.ok_or_else(|| HistoryError::broken("a replaced version is missing"))?;
                disk.version_at(snapshot, at, reference.sub)?
            }
        }),
    };
    Ok(Event {
        kind: if row.delete { EventKind::Delete } else { EventKind::Put },
        key: Bytes::copy_from_slice(row.key),
        value: Bytes::copy_from_slice(row.value),
        prev,
        create_revision: row.create,
        mod_revision: row.revision,
        version: row.version,
        lease: row.lease,
        sub: row.sub,
    })
}
