//! The store: the replicated state machine and everything that is read from it.

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use revoada_core::consensus::{Application, ApplicationImage, LogPosition};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::command::{NestedTxn, StoreCommand, Txn};
use crate::history::{History, HistoryError};
use crate::image::{self, Image};
use crate::lease::LeaseInfo;
use crate::model::{Event, KeyRange, KeyValue, RangeRequest, RangeResponse};
use crate::response::{StoreError, StoreResponse, TxnResponse, encode_response};
use crate::ring::{PrefixOf, RingLimits, Rings, registry_prefix};
use crate::sides::{Back, Sides};
use crate::state::{Change, Lease, Term};
use crate::txn::{self, ANSWER_BYTES_MAX, limit_of};
use crate::watch::{WatchError, Watcher};

/// Keys visited in one look at the state, for the end of which applying may have to wait.
const CHUNK_KEYS: usize = 4096;

/// A new epoch begins at least this many revisions ahead.
const EPOCH_REVISIONS: u64 = 1_000_000_000;

/// It also begins no lower than this many revisions for each millisecond since 1970, so that two restores of one snapshot
/// do not use the same revisions.
const REVISIONS_PER_MS: u64 = 100;

/// How a store is set up on one replica. Nothing in here changes what is replicated.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Folder of the history; `None` for none: then only the newest revision can be read.
    pub history_dir: Option<PathBuf>,
    /// Which keys share a ring of events.
    pub prefix_of: PrefixOf,
    /// Most events in one ring.
    pub ring_events_max: usize,
    /// Most bytes that the events of one ring keep alive.
    pub ring_bytes_max: usize,
    /// The same for all rings together.
    pub rings_bytes_max: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            history_dir: None,
            prefix_of: registry_prefix,
            ring_events_max: 4096,
            ring_bytes_max: 4 * 1024 * 1024,
            rings_bytes_max: 32 * 1024 * 1024,
        }
    }
}

impl StoreOptions {
    /// With a history in `dir`.
    pub fn with_history(dir: impl Into<PathBuf>) -> Self {
        Self {
            history_dir: Some(dir.into()),
            ..Self::default()
        }
    }
}

/// Figures for metrics and people.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreStats {
    /// Of the last write.
    pub revision: u64,
    /// The oldest revision this replica can read.
    pub compacted: u64,
    /// Number of keys.
    pub keys: usize,
    /// Sum of the lengths of keys and values.
    pub bytes: u64,
    /// Number of leases.
    pub leases: usize,
    /// Bytes of the history on disk.
    pub history_bytes: u64,
    /// Number of rings.
    pub rings: usize,
    /// Events in them.
    pub ring_events: usize,
    /// Bytes these keep alive.
    pub ring_bytes: usize,
}

/// A fingerprint of the state, equal on all replicas at the same revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// BLAKE3 over all keys, values, revisions and leases.
    pub hash: [u8; 32],
    /// Of the state.
    pub revision: u64,
    /// Last committed compaction.
    pub compacted: u64,
}

/// The revisioned key-value store of one replica.
pub struct Store {
    state: Sides,
    history: History,
    rings: Rings,
    /// The revision that watchers may see.
    published: watch::Sender<u64>,
    /// Whether the state has a beginning: an applied entry or a restored image.
    begun: AtomicBool,
    /// Whether the history is erased after the next batch.
    erases_history: AtomicBool,
    /// Number of restored images, and the revision of the last.
    restores: Mutex<(u64, u64)>,
}

impl Store {
    /// An empty store. It gets its state by [`Application::restore`], if there is an image, and by applying the
    /// log. A history that can't be read is discarded; it never keeps the store from starting.
    pub fn open(options: StoreOptions) -> Arc<Self> {
        let limits = RingLimits {
            events_max: options.ring_events_max,
            bytes_max: options.ring_bytes_max,
            total_bytes_max: options.rings_bytes_max,
        };
        let state = Sides::default();
        let published = watch::Sender::new(state.read().revision);
        Arc::new(Self {
            published,
            state,
            history: History::open(options.history_dir.as_deref()),
            rings: Rings::new(options.prefix_of, limits),
            begun: AtomicBool::new(false),
            erases_history: AtomicBool::new(false),
            restores: Mutex::new((0, 0)),
        })
    }

    /// The revision of the last write.
    pub fn revision(&self) -> u64 {
        self.state.read().revision
    }

    /// The oldest revision that can be read here. Other replicas may reach further back.
    pub fn compacted(&self) -> u64 {
        let (revision, compacted) = {
            let state = self.state.read();
            (state.revision, state.compacted)
        };
        compacted.max(self.history.floor().min(revision))
    }

    /// The revision of the last compaction, the same on all replicas; 0 if there was none.
    pub fn compaction(&self) -> u64 {
        self.state.read().compacted
    }

    /// The oldest revision whose changes can surely be watched here.
    pub fn watchable(&self) -> u64 {
        let state = self.state.read();
        state.compacted.max(self.history.floor().min(state.revision) + 1)
    }

    /// Returns the bytes of keys and values in memory.
    pub fn live_bytes(&self) -> u64 {
        self.state.read().bytes
    }

    /// Bytes of keys and values in memory, and of the history on disk.
    pub fn bytes(&self) -> u64 {
        self.live_bytes() + self.history.bytes()
    }

    /// What a transaction would answer now. Nothing is changed: for those that only read.
    pub fn evaluate(&self, txn: &NestedTxn) -> Result<TxnResponse, StoreError> {
        let mut room = ANSWER_BYTES_MAX;
        Ok(txn::evaluate(&self.state.read(), &txn.0, &mut room)?.response)
    }

    /// The newest version of a key.
    pub fn get(&self, key: &[u8]) -> Option<KeyValue> {
        let state = self.state.read();
        let (key, stored) = state.kv.get_key_value(key)?;
        Some(stored.key_value(key, false))
    }

    /// Reads a range. The result is of one revision, though writes go on meanwhile.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, StoreError> {
        self.scan_or_hold(request, true)
    }

    /// Like [`Store::range`], but stops at the limit: `count` then only says that there is at least one key more.
    /// For reading a large range in pages at a cost that doesn't grow with the range.
    pub fn range_page(&self, request: &RangeRequest) -> Result<RangeResponse, StoreError> {
        self.scan_or_hold(request, request.count_only)
    }

    fn scan_or_hold(&self, request: &RangeRequest, counted: bool) -> Result<RangeResponse, StoreError> {
        match self.scan(request, CHUNK_KEYS, counted) {
            // Writes came between, and there is no history to undo them with.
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

    /// Visits some keys of one state.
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

    /// Adds to `response` the keys that still are as they were (`unchanged`) and those that were changed since.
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

    /// Watches `range` for changes after `from_revision`, which may lie in the future.
    pub fn watch(self: &Arc<Self>, range: KeyRange, from_revision: u64) -> Result<Watcher, WatchError> {
        Watcher::new(self.clone(), range, from_revision)
    }

    /// Waits until this replica has applied `revision` and its watchers may see it; false after `deadline`.
    pub async fn wait_revision(&self, revision: u64, deadline: Duration) -> bool {
        let mut published = self.published.subscribe();
        let reached = published.wait_for(|published| *published >= revision);
        matches!(tokio::time::timeout(deadline, reached).await, Ok(Ok(_)))
    }

    /// The leases, by id. Feed them to a [`crate::LeaseClock`] on the leader.
    pub fn leases(&self) -> Vec<LeaseInfo> {
        self.leases_in(..)
    }

    /// One lease.
    pub fn lease(&self, id: i64) -> Option<LeaseInfo> {
        self.leases_in(id..=id).pop()
    }

    fn leases_in(&self, ids: impl std::ops::RangeBounds<i64>) -> Vec<LeaseInfo> {
        let state = self.state.read();
        let info = |(id, Lease { term, keys }): (&i64, &Lease)| LeaseInfo {
            id: *id,
            ttl_s: term.ttl_s,
            renewals: term.renewals,
            keys: keys.len(),
            age: term.learnt.elapsed() + Duration::from_millis(term.checkpoint_ms),
        };
        state.leases.range(ids).map(info).collect()
    }

    /// The keys attached to a lease, in order; `None` if there is no such lease.
    pub fn lease_keys(&self, id: i64) -> Option<Vec<Bytes>> {
        self.state
            .read()
            .leases
            .get(&id)
            .map(|lease| lease.keys.iter().cloned().collect())
    }

    /// Figures for metrics and people.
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

    /// A fingerprint of the state, to compare replicas. Costs a pass over all values.
    pub fn hash_kv(&self) -> HashKv {
        let (image, revision, compacted) = {
            let state = self.state.read();
            (
                Image::of(&state, self.history.marker()),
                state.revision,
                state.compacted,
            )
        };
        HashKv {
            hash: image.hash(),
            revision,
            compacted,
        }
    }

    /// Waits until the history is on disk; false after `deadline`.
    pub fn settled(&self, deadline: Duration) -> bool {
        self.history.settled(deadline)
    }

    /// Has the history give back the space of what was compacted. [`Store::tidied`] waits for that.
    pub fn defragment(&self) {
        self.history.defragment();
    }

    /// Blocks until compactions and defragmentations so far are done on disk; false after `deadline`.
    pub fn tidied(&self, deadline: Duration) -> bool {
        self.history.tidied(deadline)
    }

    pub(crate) fn rings(&self) -> &Rings {
        &self.rings
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// The newest revision that watchers may see.
    pub fn published(&self) -> u64 {
        *self.published.borrow()
    }

    /// Follows [`Store::published`].
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.published.subscribe()
    }

    /// Number of restored images, and the revision of the last.
    pub(crate) fn restores(&self) -> (u64, u64) {
        *self.restores.lock()
    }

    fn execute(
        &self,
        state: &mut Back<'_>,
        at: LogPosition,
        command: &StoreCommand,
    ) -> Result<StoreResponse, StoreError> {
        command.validate(crate::command::TXN_OPS_HARD_MAX)?;
        let mut room = ANSWER_BYTES_MAX;
        match command {
            StoreCommand::Txn(txn) => {
                #[cfg(feature = "mutations")]
                let txn = &self.read_as_watched(txn);
                self.transact(state, std::slice::from_ref(txn), &mut room)
                    .map(StoreResponse::Txn)
            }
            StoreCommand::Batch(txns) => Ok(StoreResponse::Batch(
                txns.iter().map(|txn| self.transact(state, &txn.0, &mut room)).collect(),
            )),
            StoreCommand::Compact { revision } => compact(state, *revision),
            StoreCommand::LeaseGrant { id, ttl_s } => lease_grant(state, at, *id, *ttl_s),
            StoreCommand::LeaseRevoke { id } => self.lease_end(state, *id, None),
            StoreCommand::LeaseExpire { id, renewals } => self.lease_end(state, *id, Some(*renewals)),
            StoreCommand::LeaseCheckpoint(ages) => {
                for (id, renewals, age_ms) in ages {
                    if let Some(lease) = state.leases.get(id).filter(|lease| lease.term.renewals == *renewals) {
                        let term = Term {
                            checkpoint_ms: *age_ms,
                            learnt: Instant::now(),
                            ..lease.term
                        };
                        state.change(Change::Lease(*id, term));
                    }
                }
                Ok(StoreResponse::LeaseCheckpoint)
            }
            StoreCommand::LeaseKeepAlive { id } => {
                let lease = state.leases.get(id).ok_or(StoreError::LeaseNotFound { id: *id })?;
                let Term { ttl_s, renewals, .. } = lease.term;
                state.change(renewed(*id, ttl_s, renewals + 1));
                let revision = state.revision;
                Ok(StoreResponse::LeaseKeepAlive { revision, ttl_s })
            }
        }
    }

    fn transact(&self, state: &mut Back<'_>, txns: &[Txn], room: &mut usize) -> Result<TxnResponse, StoreError> {
        let outcome = txn::evaluate(state, txns, room)?;
        self.commit(state, &outcome.events);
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

    /// Before a change is visible, history and rings have it: who reads an older revision finds what was replaced.
    fn commit(&self, state: &mut Back<'_>, events: &[Arc<Event>]) {
        self.history.push(events);
        self.rings.push(events);
        events.iter().for_each(|event| state.change(Change::of(event)));
    }

    /// Ends a lease; with `renewals`, only if it has just those.
    fn lease_end(&self, state: &mut Back<'_>, id: i64, renewals: Option<u64>) -> Result<StoreResponse, StoreError> {
        let lease = state.leases.get(&id).ok_or(StoreError::LeaseNotFound { id })?;
        if renewals.is_some_and(|renewals| renewals != lease.term.renewals) {
            return Err(StoreError::LeaseRenewed { id });
        }
        let events = txn::delete_keys(state, lease.keys.iter().cloned());
        self.commit(state, &events);
        state.change(Change::LeaseEnd(id));
        Ok(StoreResponse::LeaseRevoke {
            revision: state.revision,
            deleted: events.len() as u64,
        })
    }
}

fn compact(state: &mut Back<'_>, revision: u64) -> Result<StoreResponse, StoreError> {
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

fn lease_grant(state: &mut Back<'_>, at: LogPosition, id: i64, ttl_s: i64) -> Result<StoreResponse, StoreError> {
    let mut chosen = id;
    if id == 0 {
        // The log index is the same on all replicas and was never used before, but by a client's own choice.
        chosen = i64::try_from(at.index).unwrap_or(i64::MAX).max(1);
        while state.leases.contains_key(&chosen) {
            chosen = chosen.checked_add(1).unwrap_or(1);
        }
    } else if state.leases.contains_key(&id) {
        return Err(StoreError::LeaseExists { id });
    }
    // No lease of this id ever had as many: each grant and each keep-alive is an entry of its own.
    state.change(renewed(chosen, ttl_s, at.index));
    Ok(StoreResponse::LeaseGrant {
        revision: state.revision,
        id: chosen,
        ttl_s,
    })
}

/// The time of a lease begins now.
fn renewed(id: i64, ttl_s: i64, renewals: u64) -> Change {
    let term = Term {
        ttl_s,
        renewals,
        checkpoint_ms: 0,
        learnt: Instant::now(),
    };
    Change::Lease(id, term)
}

/// What was seen in one look at the state.
struct Chunk {
    revision: u64,
    /// Whether the state was at that revision: nothing needs to be undone.
    newest: bool,
    kvs: Vec<KeyValue>,
    count: u64,
    /// Where to go on; `None` at the end.
    next: Option<Bytes>,
}

impl Application for Store {
    fn check(&self, payload: &[u8]) -> Result<(), String> {
        StoreCommand::decode(payload)
            .map(drop)
            .map_err(|error| error.to_string())
    }

    fn begin_epoch(&self, unix_ms: u64) {
        let revision = (self.revision() + EPOCH_REVISIONS).max(unix_ms.saturating_mul(REVISIONS_PER_MS));
        self.history.rebase(revision, [0; 32]);
        self.state.write(|state| state.change(Change::Jump(revision)));
        self.rings.reset(revision);
    }

    fn apply(&self, at: LogPosition, payload: &[u8]) -> Bytes {
        if !self.begun.swap(true, Ordering::AcqRel) {
            self.history.begin();
        }
        let answer = match StoreCommand::decode(payload) {
            Ok(command) => {
                let answer = self.state.write(|state| self.execute(state, at, &command));
                if let (StoreCommand::Compact { revision }, Ok(_)) = (command, &answer) {
                    // Only now that readers know of it. As in etcd, a watch may begin with the changes of that revision.
                    self.history.compact(revision - 1);
                }
                answer
            }
            Err(error) => Err(StoreError::BadCommand {
                reason: error.to_string(),
            }),
        };
        encode_response(&answer)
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

    fn image(&self) -> Box<dyn ApplicationImage> {
        Box::new(Image::of(&self.state.read(), self.history.marker()))
    }

    fn restore(&self, index: u64, input: &mut dyn Read) -> std::io::Result<()> {
        let (mut restored, hash) = image::read(input)?;
        let revision = restored.revision;
        self.begun.store(true, Ordering::Release);
        self.history.rebase(revision, hash);
        // All that may have taken seconds, in which nobody could renew them here.
        for lease in restored.leases.values_mut() {
            lease.term.learnt = Instant::now();
        }
        let before = self.state.replace(restored);
        {
            let mut restores = self.restores.lock();
            *restores = (restores.0 + 1, revision);
        }
        // In this order: who saw the new revision beside the old rings would take it that nothing happened in between.
        self.rings.reset(revision);
        self.published.send_replace(revision);
        self.rings.wake(revision);
        drop(before);
        tracing::info!(index, revision, "the store was restored from an image");
        Ok(())
    }
}
