//! The MVCC store: the Raft state machine, and its read API (get, range, watch, leases, stats).

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::consensus::{Application, ApplicationSnapshot, LogPosition};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::command::{NestedTxn, StoreCommand, Txn};
use crate::history::{History, HistoryCloser, HistoryError};
use crate::lease::LeaseInfo;
use crate::left_right::{BackBuffer, LeftRight};
use crate::model::{Event, KeyRange, KeyValue, RangeRequest, RangeResponse};
use crate::recorder::{Attribution, Author, Recorder};
use crate::response::{StoreError, StoreResponse, TxnResponse, encode_response};
use crate::ring::{PrefixOf, RingLimits, Rings, registry_prefix};
use crate::snapshot::{self, StoreSnapshot};
use crate::state::{Change, Lease, LeaseTiming};
use crate::txn::{self, RESPONSE_BYTES_MAX, limit_of};
use crate::watch::{WatchError, Watcher};

/// Maximum number of keys scanned under one read guard. Applying a log entry may have to wait for the guard.
const CHUNK_KEYS: usize = 4096;

/// Revision bump at the start of a new epoch, if the clock is of no use.
const EPOCH_REVISIONS: u64 = 1_000_000_000;

/// A new epoch starts at no less than this many revisions per millisecond since 1970, so that two restores of the same
/// snapshot do not reuse revisions.
const REVISIONS_PER_MS: u64 = 100;

/// Local configuration of a store. None of it affects the replicated state.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Directory of the MVCC history. With `None`, only the latest revision is readable.
    pub history_dir: Option<PathBuf>,
    /// Maps a key to its ring in the watch cache.
    pub prefix_of: PrefixOf,
    /// Maximum number of events in one ring.
    pub ring_events_max: usize,
    /// Maximum number of bytes that the events of one ring retain.
    pub ring_bytes_max: usize,
    /// Maximum number of bytes that all rings together retain.
    pub rings_bytes_max: usize,
    /// The observer of all changes. Without one, this replica's proposals name no author.
    pub recorder: Option<Arc<dyn Recorder>>,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            history_dir: None,
            prefix_of: registry_prefix,
            ring_events_max: 4096,
            ring_bytes_max: 4 * 1024 * 1024,
            rings_bytes_max: 32 * 1024 * 1024,
            recorder: None,
        }
    }
}

impl StoreOptions {
    /// Returns the default options with a history in `dir`.
    pub fn with_history(dir: impl Into<PathBuf>) -> Self {
        Self {
            history_dir: Some(dir.into()),
            ..Self::default()
        }
    }
}

/// Store statistics for metrics and status output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreStats {
    /// Revision of the last write.
    pub revision: u64,
    /// The oldest revision this replica can read.
    pub compacted: u64,
    /// Number of keys.
    pub keys: usize,
    /// Sum of the lengths of keys and values.
    pub bytes: u64,
    /// Number of leases.
    pub leases: usize,
    /// Size of the history on disk, in bytes.
    pub history_bytes: u64,
    /// Number of rings in the watch cache.
    pub rings: usize,
    /// Number of events in the rings.
    pub ring_events: usize,
    /// Number of bytes that the rings retain.
    pub ring_bytes: usize,
}

/// Hash of the state, equal on all replicas at the same revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// BLAKE3 over all keys, values, revisions and leases.
    pub hash: [u8; 32],
    /// Revision of the hashed state.
    pub revision: u64,
    /// Revision of the last committed compaction.
    pub compacted: u64,
}

/// The MVCC key-value store of one replica.
pub struct Store {
    state: LeftRight,
    history: History,
    rings: Rings,
    recorder: Option<Arc<dyn Recorder>>,
    /// The latest revision that is visible to watchers.
    published: watch::Sender<u64>,
    /// Counts the times at which the store may have got its first lease.
    first_leases: watch::Sender<u64>,
    /// True once a log entry has been applied or a snapshot restored.
    initialized: AtomicBool,
    /// True if the history must be erased after the next batch of log entries.
    erases_history: AtomicBool,
    /// Number of snapshots restored, and the revision of the last one.
    restores: Mutex<(u64, u64)>,
}

impl Store {
    /// Opens an empty store. Its state comes from [`Application::restore`], if there is a snapshot, and from applying
    /// the Raft log. An unreadable history is discarded and never prevents startup.
    pub fn open(options: StoreOptions) -> Arc<Self> {
        Self::new(options, false)
    }

    /// Opens an empty store for a short-lived process. Its history stays in memory until it is large or is compacted,
    /// and then replaces any that `history_dir` has.
    pub fn scratch(history_dir: impl Into<PathBuf>) -> Arc<Self> {
        Self::new(StoreOptions::with_history(history_dir), true)
    }

    fn new(options: StoreOptions, defers_history: bool) -> Arc<Self> {
        let limits = RingLimits {
            events_max: options.ring_events_max,
            bytes_max: options.ring_bytes_max,
            total_bytes_max: options.rings_bytes_max,
        };
        let state = LeftRight::default();
        let published = watch::Sender::new(state.read().revision);
        Arc::new(Self {
            published,
            first_leases: watch::Sender::new(0),
            state,
            history: History::open(options.history_dir.as_deref(), defers_history),
            rings: Rings::new(options.prefix_of, limits),
            recorder: options.recorder,
            initialized: AtomicBool::new(false),
            erases_history: AtomicBool::new(false),
            restores: Mutex::new((0, 0)),
        })
    }

    /// Returns the revision of the last write.
    pub fn revision(&self) -> u64 {
        self.state.read().revision
    }

    /// Returns the oldest revision that this replica can read. Other replicas may have older ones.
    pub fn compacted(&self) -> u64 {
        let (revision, compacted) = {
            let state = self.state.read();
            (state.revision, state.compacted)
        };
        compacted.max(self.history.floor().min(revision))
    }

    /// Returns the revision of the last compaction, which is the same on all replicas, or 0 if there was none.
    pub fn compaction(&self) -> u64 {
        self.state.read().compacted
    }

    /// Returns the oldest revision whose events this replica is guaranteed to have for a watch.
    pub fn watchable(&self) -> u64 {
        let state = self.state.read();
        state.compacted.max(self.history.floor().min(state.revision) + 1)
    }

    /// Returns the bytes of keys and values in memory.
    pub fn live_bytes(&self) -> u64 {
        self.state.read().bytes
    }

    /// Returns the bytes of keys and values in memory plus the size of the history on disk.
    pub fn bytes(&self) -> u64 {
        self.live_bytes() + self.history.bytes()
    }

    /// Evaluates a read-only transaction against the local state. Writes are not applied.
    pub fn evaluate(&self, txn: &NestedTxn) -> Result<TxnResponse, StoreError> {
        let mut budget = RESPONSE_BYTES_MAX;
        Ok(txn::evaluate(&self.state.read(), &txn.0, &mut budget)?.response)
    }

    /// Returns the latest version of a key.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        let state = self.state.read();
        let (key, stored) = state.kv.get_key_value(key)?;
        Some(stored.key_value(key, false))
    }

    /// Reads a range. The result is consistent at one revision, even with concurrent writes.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, StoreError> {
        self.scan_with_fallback(request, true)
    }

    /// Like [`Store::range`], but stops scanning at the limit, so `count` is only a lower bound that shows whether more
    /// keys exist. Use this to paginate a large range at a cost per page that is independent of the range's size.
    pub fn range_page(&self, request: &RangeRequest) -> Result<RangeResponse, StoreError> {
        self.scan_with_fallback(request, request.count_only)
    }

    fn scan_with_fallback(&self, request: &RangeRequest, counted: bool) -> Result<RangeResponse, StoreError> {
        match self.scan(request, CHUNK_KEYS, counted) {
            // Concurrent writes advanced the revision and the history cannot supply the old versions. Rescan under one
            // guard.
            Err(StoreError::Compacted { .. } | StoreError::History { .. }) if request.revision.is_none() => {
                self.scan(request, usize::MAX, counted)
            }
            scanned => scanned,
        }
    }

    fn scan(&self, request: &RangeRequest, chunk_keys: usize, counted: bool) -> Result<RangeResponse, StoreError> {
        let limit = if request.count_only { 0 } else { limit_of(request) };
        let mut response = RangeResponse::default();
        let mut revision = request.revision;
        let mut cursor = request.range.clone();
        loop {
            let wanted = limit - response.kvs.len();
            let visited_max = if counted {
                chunk_keys
            } else {
                chunk_keys.min(wanted.saturating_add(64))
            };
            let chunk = self.chunk(&cursor, &mut revision, visited_max, wanted, request.keys_only)?;
            response.revision = chunk.revision;
            let part = KeyRange {
                start: cursor.start,
                end: chunk.next.clone().or_else(|| cursor.end.clone()),
            };
            if chunk.newest {
                response.count += chunk.count;
                response.kvs.extend(chunk.kvs);
            } else {
                self.merge_history(&mut response, chunk.kvs, &part, limit, request.keys_only)?;
            }
            let full = response.count > response.kvs.len() as u64;
            match chunk.next.filter(|_| counted || !full) {
                Some(next) => {
                    cursor = KeyRange {
                        start: next,
                        end: cursor.end,
                    }
                }
                None => break,
            }
        }
        response.more = !request.count_only && response.count > response.kvs.len() as u64;
        Ok(response)
    }

    /// Scans up to `keys_max` keys under one read guard.
    fn chunk(
        &self,
        range: &KeyRange,
        revision: &mut Option<u64>,
        keys_max: usize,
        wanted: usize,
        keys_only: bool,
    ) -> Result<Chunk, StoreError> {
        let state = self.state.read();
        let at = *revision.get_or_insert(state.revision);
        if at > state.revision {
            return Err(StoreError::FutureRevision {
                revision: at,
                current: state.revision,
            });
        }
        if at < state.compacted {
            return Err(StoreError::Compacted {
                revision: at,
                compacted: state.compacted,
            });
        }
        let newest = at == state.revision;
        let mut chunk = Chunk {
            revision: at,
            newest,
            kvs: Vec::new(),
            count: 0,
            next: None,
        };
        for (visited, (key, stored)) in state.range(range).enumerate() {
            if visited == keys_max {
                chunk.next = Some(key.clone());
                break;
            }
            if newest {
                chunk.count += 1;
                if chunk.kvs.len() < wanted {
                    chunk.kvs.push(stored.key_value(key, keys_only));
                }
            } else if stored.modified <= at {
                chunk.kvs.push(stored.key_value(key, keys_only));
            }
        }
        Ok(chunk)
    }

    /// Merges into `response` the keys that are `unchanged` since its revision and the old versions of keys that have
    /// changed.
    fn merge_history(
        &self,
        response: &mut RangeResponse,
        unchanged: Vec<KeyValue>,
        part: &KeyRange,
        limit: usize,
        keys_only: bool,
    ) -> Result<(), StoreError> {
        let is_unchanged = |key: &Bytes| unchanged.binary_search_by(|kv| kv.key.cmp(key)).is_ok();
        let wanted = limit - response.kvs.len();
        let changed = self
            .history
            .versions_at(part, response.revision, wanted, is_unchanged)
            .map_err(|error| self.history_error(response.revision, error))?;
        response.count += (unchanged.len() + changed.len()) as u64;
        let mut changed = changed.into_iter().filter_map(|(_, version)| version).peekable();
        let mut unchanged = unchanged.into_iter().peekable();
        while response.kvs.len() < limit {
            let next = match (unchanged.peek(), changed.peek()) {
                (None, None) => break,
                (Some(same), Some(other)) if same.key < other.key => unchanged.next(),
                (Some(_), None) => unchanged.next(),
                _ => changed.next(),
            };
            let Some(mut next) = next else { break };
            if keys_only {
                next.value = Bytes::new();
            }
            response.kvs.push(next);
        }
        Ok(())
    }

    fn history_error(&self, revision: u64, error: HistoryError) -> StoreError {
        match error {
            HistoryError::Gone { .. } => StoreError::Compacted {
                revision,
                compacted: self.compacted(),
            },
            HistoryError::Broken { reason } => StoreError::History { reason },
        }
    }

    /// Watches `range` for changes after `from_revision`, which may be a future revision.
    pub fn watch(self: &Arc<Self>, range: KeyRange, from_revision: u64) -> Result<Watcher, WatchError> {
        Watcher::new(self.clone(), range, from_revision)
    }

    /// Waits until this replica has applied `revision` and made it visible to watchers. Returns false on timeout.
    pub async fn wait_revision(&self, revision: u64, deadline: Duration) -> bool {
        let mut published = self.published.subscribe();
        let reached = published.wait_for(|published| *published >= revision);
        matches!(tokio::time::timeout(deadline, reached).await, Ok(Ok(_)))
    }

    /// Returns all leases in ID order. The leader passes them to a [`crate::LeaseClock`].
    pub fn leases(&self) -> Vec<LeaseInfo> {
        self.leases_in(..)
    }

    /// Subscribes to a counter that changes when a store without leases gets one.
    pub fn watch_first_lease(&self) -> watch::Receiver<u64> {
        self.first_leases.subscribe()
    }

    /// Returns the lease with this ID.
    pub fn lease(&self, id: i64) -> Option<LeaseInfo> {
        self.leases_in(id..=id).pop()
    }

    fn leases_in(&self, ids: impl std::ops::RangeBounds<i64>) -> Vec<LeaseInfo> {
        let state = self.state.read();
        let info = |(id, Lease { timing, keys }): (&i64, &Lease)| LeaseInfo {
            id: *id,
            ttl_s: timing.ttl_s,
            renewals: timing.renewals,
            keys: keys.len(),
            age: timing.applied_at.elapsed() + Duration::from_millis(timing.checkpoint_ms),
        };
        state.leases.range(ids).map(info).collect()
    }

    /// Returns the keys attached to a lease, in order, or `None` if the lease does not exist.
    pub fn lease_keys(&self, id: i64) -> Option<Vec<Bytes>> {
        self.state
            .read()
            .leases
            .get(&id)
            .map(|lease| lease.keys.iter().cloned().collect())
    }

    /// Store statistics for metrics and status output.
    pub fn stats(&self) -> StoreStats {
        let compacted = self.compacted();
        let (rings, ring_events, ring_bytes) = self.rings.stats();
        let history_bytes = self.history.bytes();
        let state = self.state.read();
        StoreStats {
            revision: state.revision,
            compacted,
            keys: state.kv.len(),
            bytes: state.bytes,
            leases: state.leases.len(),
            history_bytes,
            rings,
            ring_events,
            ring_bytes,
        }
    }

    /// Hashes the state, for comparing replicas. Reads every value.
    pub fn hash_kv(&self) -> HashKv {
        let (snapshot, revision, compacted) = {
            let state = self.state.read();
            (
                StoreSnapshot::of(&state, self.history.marker(), None),
                state.revision,
                state.compacted,
            )
        };
        HashKv {
            hash: snapshot.hash(),
            revision,
            compacted,
        }
    }

    /// Blocks until all queued history is written to disk. Returns false on timeout.
    pub fn wait_for_history(&self, deadline: Duration) -> bool {
        self.history.wait_for_history(deadline)
    }

    /// Returns a handle that closes the history while the store is still referenced.
    pub fn history_closer(&self) -> HistoryCloser {
        self.history.closer()
    }

    /// Starts reclaiming the disk space of compacted history. [`Store::wait_for_compaction`] waits for completion.
    pub fn defragment(&self) {
        self.history.defragment();
    }

    /// Frees the memory that a burst of writes has left: the watch cache except for its newest events, and the
    /// history's write buffers. Watchers that start further back then read the history.
    pub fn release_memory(&self) {
        // Without a history, the watch cache is all that a watcher can resume from.
        if self.history.floor() <= self.revision() {
            self.rings.shrink();
            self.history.release_buffers();
        }
    }

    /// Blocks until all requested compactions and defragmentations have finished on disk. Returns false on timeout.
    pub fn wait_for_compaction(&self, deadline: Duration) -> bool {
        self.history.wait_for_compaction(deadline)
    }

    pub(crate) fn recorder(&self) -> Option<&dyn Recorder> {
        self.recorder.as_deref()
    }

    pub(crate) fn rings(&self) -> &Rings {
        &self.rings
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// Returns the latest revision that is visible to watchers.
    pub fn published(&self) -> u64 {
        *self.published.borrow()
    }

    /// Subscribes to changes of [`Store::published`].
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.published.subscribe()
    }

    /// Number of snapshots restored, and the revision of the last one.
    pub(crate) fn restores(&self) -> (u64, u64) {
        *self.restores.lock()
    }

    fn execute(
        &self,
        state: &mut BackBuffer<'_>,
        at: LogPosition,
        command: &StoreCommand,
        attribution: Option<&Attribution>,
    ) -> Result<StoreResponse, StoreError> {
        command.validate(crate::command::TXN_OPS_HARD_MAX)?;
        let mut budget = RESPONSE_BYTES_MAX;
        let author = |index| attribution?.author(index);
        match command {
            StoreCommand::Txn(txn) => {
                #[cfg(feature = "mutations")]
                let txn = &self.read_as_watched(txn);
                self.transact(state, std::slice::from_ref(txn), author(0), &mut budget)
                    .map(StoreResponse::Txn)
            }
            StoreCommand::Batch(txns) => Ok(StoreResponse::Batch(
                txns.iter()
                    .enumerate()
                    .map(|(index, txn)| self.transact(state, &txn.0, author(index), &mut budget))
                    .collect(),
            )),
            StoreCommand::Compact { revision } => compact(state, *revision),
            StoreCommand::LeaseGrant { id, ttl_s } => lease_grant(state, at, *id, *ttl_s),
            StoreCommand::LeaseRevoke { id } => self.lease_end(state, *id, None),
            StoreCommand::LeaseExpire { id, renewals } => self.lease_end(state, *id, Some(*renewals)),
            StoreCommand::LeaseCheckpoint(ages) => {
                for (id, renewals, age_ms) in ages {
                    if let Some(lease) = state.leases.get(id).filter(|lease| lease.timing.renewals == *renewals) {
                        let timing = LeaseTiming {
                            checkpoint_ms: *age_ms,
                            applied_at: Instant::now(),
                            ..lease.timing
                        };
                        state.change(Change::Lease(*id, timing));
                    }
                }
                Ok(StoreResponse::LeaseCheckpoint)
            }
            StoreCommand::LeaseKeepAlive { id } => {
                let lease = state.leases.get(id).ok_or(StoreError::LeaseNotFound { id: *id })?;
                let LeaseTiming { ttl_s, renewals, .. } = lease.timing;
                state.change(renewed(*id, ttl_s, renewals + 1));
                let revision = state.revision;
                Ok(StoreResponse::LeaseKeepAlive { revision, ttl_s })
            }
        }
    }

    fn transact(
        &self,
        state: &mut BackBuffer<'_>,
        txns: &[Txn],
        author: Option<Author>,
        budget: &mut usize,
    ) -> Result<TxnResponse, StoreError> {
        let outcome = txn::evaluate(state, txns, budget)?;
        self.commit(state, &outcome.events, author);
        Ok(outcome.response)
    }

    #[cfg(feature = "mutations")]
    fn read_as_watched(&self, txn: &Txn) -> Txn {
        let mut txn = txn.clone();
        if sim_mutation::is("local-apply") {
            for op in txn.success.iter_mut().chain(&mut txn.failure) {
                if let crate::command::Op::Range(request) = op {
                    request.revision = Some(self.published());
                }
            }
        }
        txn
    }

    /// Applies events. The history and the rings get them first, so that a read at an older revision always finds the
    /// replaced versions.
    fn commit(&self, state: &mut BackBuffer<'_>, events: &[Arc<Event>], author: Option<Author>) {
        if let Some(recorder) = self.recorder().filter(|_| !events.is_empty()) {
            recorder.record(author, events);
        }
        self.history.push(events);
        self.rings.push(events);
        events.iter().for_each(|event| state.change(Change::of(event)));
    }

    /// Revokes a lease. If `renewals` is given, fails unless it matches the lease's renewal counter.
    fn lease_end(
        &self,
        state: &mut BackBuffer<'_>,
        id: i64,
        renewals: Option<u64>,
    ) -> Result<StoreResponse, StoreError> {
        let lease = state.leases.get(&id).ok_or(StoreError::LeaseNotFound { id })?;
        if renewals.is_some_and(|renewals| renewals != lease.timing.renewals) {
            return Err(StoreError::LeaseRenewed { id });
        }
        let events = txn::delete_keys(state, lease.keys.iter().cloned());
        self.commit(state, &events, None);
        state.change(Change::LeaseEnd(id));
        Ok(StoreResponse::LeaseRevoke {
            revision: state.revision,
            deleted: events.len() as u64,
        })
    }
}

fn compact(state: &mut BackBuffer<'_>, revision: u64) -> Result<StoreResponse, StoreError> {
    let (current, compacted) = (state.revision, state.compacted);
    if revision > current {
        return Err(StoreError::FutureRevision { revision, current });
    }
    if revision <= compacted {
        return Err(StoreError::Compacted { revision, compacted });
    }
    state.change(Change::Compact(revision));
    Ok(StoreResponse::Compact { revision: current })
}

fn lease_grant(state: &mut BackBuffer<'_>, at: LogPosition, id: i64, ttl_s: i64) -> Result<StoreResponse, StoreError> {
    let mut chosen = id;
    if id == 0 {
        // The log index is the same on all replicas, and can only collide with an ID that a client chose.
        chosen = i64::try_from(at.index).unwrap_or(i64::MAX).max(1);
        while state.leases.contains_key(&chosen) {
            chosen = chosen.checked_add(1).unwrap_or(1);
        }
    } else if state.leases.contains_key(&id) {
        return Err(StoreError::LeaseExists { id });
    }
    // No earlier lease with this ID reached this counter, because each grant and keep-alive is a separate log entry.
    state.change(renewed(chosen, ttl_s, at.index));
    Ok(StoreResponse::LeaseGrant {
        revision: state.revision,
        id: chosen,
        ttl_s,
    })
}

/// Returns the change that restarts a lease's TTL.
fn renewed(id: i64, ttl_s: i64, renewals: u64) -> Change {
    let timing = LeaseTiming {
        ttl_s,
        renewals,
        checkpoint_ms: 0,
        applied_at: Instant::now(),
    };
    Change::Lease(id, timing)
}

/// Result of scanning under one read guard.
struct Chunk {
    revision: u64,
    /// True if `revision` was the current revision, so the history is not needed.
    newest: bool,
    kvs: Vec<KeyValue>,
    count: u64,
    /// Key to continue from, or `None` at the end of the range.
    next: Option<Bytes>,
}

impl Application for Store {
    fn check(&self, payload: &[u8]) -> Result<(), String> {
        StoreCommand::decode(payload)
            .map(drop)
            .map_err(|error| error.to_string())
    }

    fn begin_epoch(&self, unix_ms: u64) {
        let current = self.revision();
        let by_clock = unix_ms.saturating_mul(REVISIONS_PER_MS);
        // After an earlier epoch, the minimum bump would run hours ahead of the clock, and be the same at each restore.
        let revision = match current >= EPOCH_REVISIONS && by_clock > current {
            true => by_clock,
            false => by_clock.max(current + EPOCH_REVISIONS),
        };
        self.history.rebase(revision, [0; 32]);
        if let Some(recorder) = self.recorder() {
            recorder.jump(revision);
        }
        self.state.write(|state| state.change(Change::Jump(revision)));
        self.rings.reset(revision);
    }

    fn apply(&self, at: LogPosition, payload: &[u8]) -> Bytes {
        if !self.initialized.swap(true, Ordering::AcqRel) {
            self.history.begin();
        }
        let result = match StoreCommand::decode_attributed(payload) {
            Ok((attribution, command)) => {
                let result = self
                    .state
                    .write(|state| self.execute(state, at, &command, attribution.as_ref()));
                if matches!(command, StoreCommand::LeaseGrant { .. }) && self.state.read().leases.len() == 1 {
                    self.first_leases.send_modify(|count| *count += 1);
                }
                if let (StoreCommand::Compact { revision }, Ok(_)) = (command, &result) {
                    // Compact the history only after readers can see the compaction. As in etcd, a watch may start at
                    // the compacted revision itself.
                    self.history.compact(revision - 1);
                }
                result
            }
            Err(error) => Err(StoreError::BadCommand {
                reason: error.to_string(),
            }),
        };
        encode_response(&result)
    }

    fn applied(&self, _index: u64) {
        let revision = self.state.read().revision;
        let moved = self
            .published
            .send_if_modified(|published| std::mem::replace(published, revision) != revision);
        if moved {
            self.rings.wake(revision);
        }
        if self.erases_history.swap(false, Ordering::AcqRel) {
            self.history.erase(revision);
        }
    }

    fn erase_history(&self) {
        self.erases_history.store(true, Ordering::Release);
    }

    fn image(&self) -> Box<dyn ApplicationSnapshot> {
        let marker = self.history.marker();
        Box::new(StoreSnapshot::of(&self.state.read(), marker, self.recorder.clone()))
    }

    fn restore(&self, index: u64, input: &mut dyn Read) -> std::io::Result<()> {
        let (mut restored, hash) = snapshot::read(input)?;
        let revision = restored.revision;
        self.initialized.store(true, Ordering::Release);
        self.history.rebase(revision, hash);
        if let Some(recorder) = self.recorder() {
            recorder.jump(revision);
        }
        // The restore may have taken seconds, during which leases could not be renewed on this replica.
        for lease in restored.leases.values_mut() {
            lease.timing.applied_at = Instant::now();
        }
        let before = self.state.replace(restored);
        {
            let mut restores = self.restores.lock();
            *restores = (restores.0 + 1, revision);
        }
        // The order matters: a watcher that saw the new revision with the old rings would miss the events in between.
        self.rings.reset(revision);
        self.published.send_replace(revision);
        self.rings.wake(revision);
        self.first_leases.send_modify(|count| *count += 1);
        drop(before);
        tracing::info!(index, revision, "restored the store from a snapshot");
        Ok(())
    }
}
