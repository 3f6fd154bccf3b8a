//! openraft's log storage, implemented on the segmented WAL.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_log::{Log, SnapshotStore};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::signed::LogSuffix;
use super::types::{Entry, LogId, TypeConfig, Vote};
use super::{codec, v1};

/// State slots of the log.
const SLOT_VOTE: u8 = 1;
const SLOT_COMMITTED: u8 = 2;
const SLOT_IDENTITY: u8 = 3;

/// Maximum bytes of entries read for one replication request.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum number of signatures waiting for their entry to be appended. This limit evicts those of entries that the log
/// already had.
const SIGNATURES_MAX: usize = 32_768;

/// Maximum number of segments (1 GiB) that a witness retains for a lagging control member.
const RETAINED_SEGMENTS_MAX: usize = 128;

/// Identifies one log, so that a lost or swapped log is detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogIdentity {
    /// The member that owns the log.
    pub member: MemberId,
    /// A random number, chosen when the log was created.
    pub id: u64,
    /// The replica neither votes nor campaigns before the log reaches this index. Zero unless it replaced a lost log.
    pub votes_from: u64,
}

impl LogIdentity {
    /// Creates an identity.
    pub(crate) fn new(member: MemberId, id: u64, votes_from: u64) -> Self {
        Self { member, id, votes_from }
    }
}

/// Cheap handle to the log, shared by the writer and the readers.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: Log,
    snapshots: SnapshotStore,
    signatures: Arc<Mutex<BTreeMap<LogId, Bytes>>>,
    /// Entries after this index are not purged.
    retained_after: Arc<AtomicU64>,
    /// True once openraft has read its initial state.
    #[cfg(feature = "mutations")]
    pub(super) is_open: Arc<std::sync::atomic::AtomicBool>,
}

impl LogStore {
    /// Wraps an opened log.
    pub(crate) fn new(log: Log, snapshots: SnapshotStore) -> Self {
        Self {
            log,
            snapshots,
            signatures: Arc::default(),
            retained_after: Arc::new(AtomicU64::new(u64::MAX)),
            #[cfg(feature = "mutations")]
            is_open: Arc::default(),
        }
    }

    /// Returns the underlying WAL, for statistics and shutdown.
    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    fn read_range(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&index) => index.saturating_add(1),
            Bound::Excluded(&index) => index,
            Bound::Unbounded => u64::MAX,
        };
        // openraft allows missing entries only at the two ends of the range.
        let first = self.log.first_index().unwrap_or(u64::MAX).max(start);
        let last = self.log.last_index().map_or(0, |last| last.saturating_add(1)).min(end);
        if first >= last {
            return Ok(Vec::new());
        }
        let raw = self.log.read(first..last, bytes_max)?;
        let entries = raw
            .iter()
            .map(|(_, bytes)| v1::decode("log entry", bytes).map_err(io::Error::from));
        #[cfg(feature = "mutations")]
        let entries = entries.map(|entry| entry.map(|entry| self.learners_vote(entry)));
        entries.collect()
    }

    /// Mutation hook: a starting replica counts the learners in its log as voters.
    #[cfg(feature = "mutations")]
    fn learners_vote(&self, mut entry: Entry) -> Entry {
        if let openraft::EntryPayload::Membership(membership) = &mut entry.payload
            && sim_mutation::is("count-learners")
            && !self.is_open.load(Ordering::Relaxed)
        {
            let peer_states: std::collections::BTreeSet<_> = membership.nodes().map(|(id, ())| *id).collect();
            *membership = openraft::Membership::new_with_defaults(vec![peer_states.clone()], peer_states);
        }
        entry
    }

    fn slot<T: v1::Versioned>(&self, slot: u8, what: &'static str) -> io::Result<Option<T>> {
        match self.log.state(slot) {
            Some(raw) => Ok(Some(v1::decode(what, &raw)?)),
            None => Ok(None),
        }
    }

    /// Returns the index of the last entry, purged or not.
    pub(crate) fn last_index(&self) -> Option<u64> {
        self.log
            .last_index()
            .or_else(|| self.log.purged().map(|(index, _)| index))
    }

    /// Returns whether the log never held an entry or a vote.
    pub(crate) fn is_blank(&self) -> bool {
        self.last_index().is_none() && self.log.state(SLOT_VOTE).is_none()
    }

    /// Returns the term of the stored vote.
    pub(super) fn term(&self) -> io::Result<u64> {
        let vote = self.slot::<Vote>(SLOT_VOTE, "vote")?;
        Ok(vote.map_or(0, |vote| vote.leader_id.term))
    }

    /// Returns the identity, if one was stored.
    pub(crate) fn identity(&self) -> io::Result<Option<LogIdentity>> {
        let raw = self.log.state(SLOT_IDENTITY);
        Ok(raw.map(|raw| codec::decode("log identity", &raw)).transpose()?)
    }

    /// Stores the identity durably.
    pub(crate) async fn set_identity(&self, identity: LogIdentity) -> io::Result<()> {
        wait(|done| self.log.put_state(SLOT_IDENTITY, codec::encode(&identity), true, done)).await
    }

    /// Returns the duration of the latest fsync.
    pub(crate) fn sync_ms(&self) -> u64 {
        self.log.latest_fsync().as_millis() as u64
    }

    /// Waits until all earlier appends are durable.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        // The log completes operations in order, and this one writes nothing new.
        let committed = self.log.state(SLOT_COMMITTED);
        let committed = committed.unwrap_or_else(|| v1::encode(&None::<LogId>));
        wait(|done| self.log.put_state(SLOT_COMMITTED, committed, false, done)).await
    }

    fn id_at(&self, index: u64) -> io::Result<Option<LogId>> {
        Ok(self
            .read_range(index..=index, usize::MAX)?
            .pop()
            .map(|entry| entry.log_id))
    }

    /// Returns the actual purge point when openraft requests `wanted`. The previous snapshot is only usable with all
    /// entries after it.
    fn purge_point(&self, wanted: LogId) -> io::Result<Option<LogId>> {
        let mut limit = match self.snapshots.keeps_previous() {
            true => self.snapshots.previous_position(),
            false => Some(u64::MAX),
        };
        if self.log.stats().segments <= RETAINED_SEGMENTS_MAX {
            limit = limit.min(Some(self.retained_after.load(Ordering::Relaxed)));
        }
        // An installed snapshot replaces a log that does not have its last entry.
        if limit >= Some(wanted.index) || self.id_at(wanted.index)? != Some(wanted) {
            return Ok(Some(wanted));
        }
        limit.map_or(Ok(None), |limit| self.id_at(limit))
    }

    /// Keeps the entries after `index` when the log is purged, within [`RETAINED_SEGMENTS_MAX`].
    pub(super) fn retain_after(&self, index: u64) {
        self.retained_after.store(index, Ordering::Relaxed);
    }

    /// Returns the index up to which a purge is not held back by [`Self::retain_after`].
    pub(super) fn retained_after(&self) -> u64 {
        self.retained_after.load(Ordering::Relaxed)
    }

    /// Queues each signature to be stored with its entry when the entry is appended.
    pub(super) fn add_signatures(&self, entries: &[Entry], signatures: Vec<Bytes>) {
        let mut waiting = self.signatures.lock();
        // Copied, because a slice would keep the whole message in memory.
        let signatures = signatures
            .into_iter()
            .map(|signature| Bytes::copy_from_slice(&signature));
        waiting.extend(entries.iter().map(|entry| entry.log_id).zip(signatures));
        while waiting.len() > SIGNATURES_MAX {
            waiting.pop_first();
        }
    }

    fn record(&self, entry: &Entry) -> (u64, Bytes) {
        let record = match self.signatures.lock().remove(&entry.log_id) {
            Some(signature) => [v1::encode(entry), signature].concat().into(),
            None => v1::encode(entry),
        };
        (entry.log_id.index, record)
    }

    /// Returns stored records from index `first` on, or from the oldest one if that is later.
    pub(super) fn records(&self, first: u64) -> io::Result<Vec<Bytes>> {
        let range = self.log.first_index().zip(self.log.last_index());
        let Some((oldest, last)) = range.filter(|(_, last)| first <= *last) else {
            return Ok(Vec::new());
        };
        let records = self.log.read(first.max(oldest)..last + 1, READ_BYTES_MAX)?;
        Ok(records.into_iter().map(|(_, record)| record).collect())
    }

    fn purged_id(&self) -> io::Result<Option<LogId>> {
        let marker = self.log.purged().map(|(_, marker)| v1::decode("purge marker", &marker));
        Ok(marker.transpose()?)
    }

    /// Returns the id of the last entry, purged or not.
    pub(super) fn last_id(&self) -> io::Result<Option<LogId>> {
        match self.log.last_index() {
            Some(index) => self.id_at(index),
            None => self.purged_id(),
        }
    }

    /// Returns whether the log has this entry, or was purged exactly up to it.
    pub(super) fn holds(&self, id: LogId) -> io::Result<bool> {
        Ok(self.id_at(id.index)? == Some(id) || self.purged_id()? == Some(id))
    }

    /// Replaces the end of the log with `suffix`, if that makes the log more up to date. Raft must not be running.
    ///
    /// This is safe for the same reason as Raft's election restriction: a more up-to-date log has every committed entry
    /// of this one.
    pub(super) async fn adopt(&mut self, LogSuffix { mut prev, entries }: LogSuffix) -> io::Result<()> {
        let Some(last) = entries.last().map(|entry| entry.log_id) else {
            return Ok(());
        };
        if Some(last) <= self.last_id()? || !self.holds(prev)? {
            return Ok(());
        }
        let mut records = Vec::new();
        for entry in &entries {
            match records.is_empty() && self.holds(entry.log_id)? {
                true => prev = entry.log_id,
                false => records.push(self.record(entry)),
            }
        }
        // No entry may have a later term than the vote.
        let term = last.leader_id.term;
        if self.read_vote().await?.is_none_or(|vote| vote.leader_id.term < term) {
            self.save_vote(&Vote::new(term, MemberId::default())).await?;
        }
        if self.last_index() > Some(prev.index) {
            self.truncate_after(Some(prev)).await?;
        }
        wait(|done| self.log.append(records, done)).await
    }

    /// Purges the log up to and including `last`, after a snapshot that covers those entries.
    pub(crate) async fn purge_all(&self, last: LogId) -> io::Result<()> {
        wait(|done| self.log.purge_to(last.index, v1::encode(&last), done)).await
    }
}

async fn wait(start: impl FnOnce(revoada_log::Completion)) -> io::Result<()> {
    let (tx, rx) = oneshot::channel();
    start(Box::new(move |result| {
        // The receiver is gone only if its task was dropped. The write is unaffected.
        let _ = tx.send(result);
    }));
    rx.await
        .unwrap_or_else(|_| Err(io::Error::other("the log writer stopped")))
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        self.read_range(range, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("forget-vote") {
            return Ok(None);
        }
        self.slot(SLOT_VOTE, "vote")
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read_range(start..end, READ_BYTES_MAX)
    }

    // `get_key_log_ids` keeps openraft's default implementation: its documentation asks for the first entry of each
    // leader, but its code needs the last.
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState {
            last_purged_log_id: self.purged_id()?,
            last_log_id: self.last_id()?,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let value = v1::encode(vote);
        wait(|done| self.log.put_state(SLOT_VOTE, value, true, done)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // Only a hint that saves work after a restart, so it is written with the next durable batch.
        self.log
            .put_state(SLOT_COMMITTED, v1::encode(&committed), false, Box::new(|_| {}));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self
            .slot::<Option<LogId>>(SLOT_COMMITTED, "committed log id")?
            .flatten())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let encoded = entries.into_iter().map(|entry| self.record(&entry)).collect();
        let done = move |result| callback.io_completed(result);
        self.log.append(encoded, Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        wait(|done| self.log.truncate_after(last_log_id.map(|id| id.index), done)).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        if let Some(last) = self.purge_point(log_id)? {
            self.log.purge_to(last.index, v1::encode(&last), Box::new(|_| {}));
        }
        Ok(())
    }
}
