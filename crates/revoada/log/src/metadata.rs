//! Log metadata derived from the records: index range, purge marker and state slots. Used by recovery and by the
//! writer.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::record::Record;

/// The log's metadata after the records so far. The entries are `first..next`; their data is stored elsewhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogMetadata {
    pub(crate) first: u64,
    pub(crate) next: u64,
    pub(crate) purged: Option<(u64, Bytes)>,
    pub(crate) states: BTreeMap<u8, Bytes>,
}

impl LogMetadata {
    pub(crate) fn is_empty(&self) -> bool {
        self.first == self.next
    }

    pub(crate) fn last(&self) -> Option<u64> {
        if self.is_empty() { None } else { Some(self.next - 1) }
    }

    pub(crate) fn purged_index(&self) -> Option<u64> {
        self.purged.as_ref().map(|(index, _)| *index)
    }

    /// Returns the index that the next entry must have, or `None` if any index is valid, as in a new log.
    pub(crate) fn expected(&self) -> Option<u64> {
        if self.is_empty() && self.purged.is_none() {
            None
        } else {
            Some(self.next)
        }
    }

    /// Adds entry `index`, or fails if it cannot be the next entry.
    pub(crate) fn append(&mut self, index: u64) -> Result<(), String> {
        if let Some(expected) = self.expected()
            && index != expected
        {
            return Err(format!("expected entry {expected}, got entry {index}"));
        }
        let Some(next) = index.checked_add(1) else {
            return Err(format!("entry index {index} overflows"));
        };
        if self.is_empty() {
            self.first = index;
        }
        self.next = next;
        Ok(())
    }

    /// Removes the entries after `last_kept`.
    pub(crate) fn truncate_after(&mut self, last_kept: Option<u64>) -> Result<(), String> {
        let purged = self.purged_index();
        if let (Some(kept), Some(purged)) = (last_kept, purged)
            && kept < purged
        {
            return Err(format!(
                "cannot truncate after entry {kept}: entries up to {purged} are purged"
            ));
        }
        let next = last_kept.map_or(0, |kept| kept.saturating_add(1)).max(self.first);
        self.next = self.next.min(next);
        Ok(())
    }

    /// Removes the entries up to `index`, which may be beyond the last. Returns true if anything changed.
    pub(crate) fn purge_to(&mut self, index: u64, marker: &Bytes) -> bool {
        if self.purged_index().is_some_and(|purged| index <= purged) || index == u64::MAX {
            return false;
        }
        self.purged = Some((index, marker.clone()));
        if self.is_empty() {
            // The next entry must directly follow the purged range, even if this log never had those entries.
            self.first = index + 1;
            self.next = index + 1;
        } else {
            self.first = self.first.max(index + 1);
            self.next = self.next.max(self.first);
        }
        true
    }

    pub(crate) fn put_state(&mut self, slot: u8, value: Bytes) {
        self.states.insert(slot, value);
    }

    /// Replays one record other than a base.
    pub(crate) fn apply(&mut self, record: &Record<'_>) -> Result<(), String> {
        match *record {
            Record::Entry { index, .. } => self.append(index)?,
            Record::TruncateAfter { last_kept } => self.truncate_after(last_kept)?,
            Record::PurgeTo { index, marker } => {
                self.purge_to(index, &Bytes::copy_from_slice(marker));
            }
            Record::State { slot, value } => self.put_state(slot, Bytes::copy_from_slice(value)),
            Record::Base { .. } => return Err("a base record is not the first record of its segment".into()),
        }
        Ok(())
    }

    /// Encodes a segment's first payload: the state of all earlier segments except their entries.
    pub(crate) fn encode_base(&self, prev_end: u64, out: &mut Vec<u8>) {
        Record::Base {
            prev_end,
            first: self.first,
            next: self.next,
        }
        .encode(out);
        if let Some((index, marker)) = &self.purged {
            Record::PurgeTo { index: *index, marker }.encode(out);
        }
        for (slot, value) in &self.states {
            Record::State { slot: *slot, value }.encode(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, next: u64) -> LogMetadata {
        LogMetadata {
            first,
            next,
            ..LogMetadata::default()
        }
    }

    #[test]
    fn entries_are_consecutive() {
        let mut log = LogMetadata::default();
        log.append(5).unwrap();
        log.append(6).unwrap();
        assert!(log.append(8).is_err());
        assert!(log.append(6).is_err());
        assert_eq!((log.first, log.next), (5, 7));
    }

    #[test]
    fn truncation_stays_within_the_log() {
        let mut log = range(5, 10);
        log.truncate_after(Some(20)).unwrap();
        assert_eq!(log.next, 10);
        log.truncate_after(Some(7)).unwrap();
        assert_eq!(log.last(), Some(7));
        log.truncate_after(None).unwrap();
        assert!(log.is_empty());
        assert_eq!(log.expected(), None);
        log.purge_to(3, &Bytes::new());
        assert!(log.truncate_after(Some(2)).is_err());
        log.truncate_after(None).unwrap();
        assert_eq!(log.expected(), Some(4));
    }

    #[test]
    fn purge_beyond_the_end_advances_the_next_index() {
        let mut log = range(0, 3);
        assert!(log.purge_to(1, &Bytes::from_static(b"a")));
        assert_eq!((log.first, log.next), (2, 3));
        assert!(!log.purge_to(0, &Bytes::from_static(b"b")));
        assert!(log.purge_to(9, &Bytes::from_static(b"c")));
        assert_eq!((log.first, log.next, log.purged_index()), (10, 10, Some(9)));
        assert!(log.append(3).is_err());
        log.append(10).unwrap();
    }
}
