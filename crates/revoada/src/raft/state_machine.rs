//! The replicated state machine: mesh state, request deduplication table, and the application of the layer above.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use revoada_core::chain::Standing;
use revoada_core::command::{Command, MeshCommand};
use revoada_core::consensus::{Application, LogPosition};
use revoada_core::dedupe::{Dedupe, Lookup};
use revoada_core::format;
use revoada_core::state::{MeshOutcome, MeshState};
use revoada_core::view::RaftView;
use revoada_log::{SnapshotRef, SnapshotStore};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::snapshot_policy::SnapshotTrigger;
use super::state_snapshot::{MeshSnapshot, StateHash, StateSnapshot};
use super::types::{ApplyResponse, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig};
use super::{codec, v1};
use crate::membership::MembershipView;

/// Number of state hashes kept for comparison.
const HASHES_MAX: usize = 3;

/// Retry interval for a snapshot while the disk is full.
const SPACE_POLL: Duration = Duration::from_secs(5);

/// The result of applying a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The application's response.
    App(Bytes),
    /// The mesh state's outcome.
    Mesh(MeshOutcome),
    /// The command was proposed for another term.
    Fenced {
        /// The term that the writer expected.
        fence: u64,
        /// Term of the entry.
        term: u64,
    },
    /// A retry whose first result is no longer in the deduplication table.
    TooOld,
    /// A leader of engenho 0.1.0 skipped an entry that it could not decode.
    Undecodable(String),
}

/// Metadata stored with a snapshot.
pub(crate) struct StoredMeta {
    /// Last entry included in the snapshot.
    pub last_log_id: Option<LogId>,
    /// Raft configuration at that entry.
    pub membership: StoredMembership,
}

impl StoredMeta {
    /// Returns the index of the last included entry.
    pub(crate) fn position(&self) -> u64 {
        self.last_log_id.map_or(0, |id| id.index)
    }
}

struct Inner {
    mesh: MeshState,
    dedupe: Dedupe,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    changed: u64,
    growth: SnapshotTrigger,
}

impl Inner {
    /// Returns true if `origin` is a former member.
    fn departed(&self, origin: &revoada_core::MemberId) -> bool {
        let standing = self.mesh.standing(origin);
        matches!(standing, Standing::Left | Standing::Expelled | Standing::Fenced { .. })
    }
}

/// Cheap handle to a replica's state machine.
#[derive(Clone)]
pub(crate) struct StateMachine {
    shared: Arc<Shared>,
    /// See [`StateMachine::lend`].
    _loan: Option<Arc<DropGuard>>,
}

/// Identifies a state machine without keeping it alive.
pub(crate) struct StateMachineId(std::sync::Weak<Shared>);

struct Shared {
    inner: Mutex<Inner>,
    app: Arc<dyn Application>,
    snapshots: SnapshotStore,
    view: watch::Sender<Option<Arc<MembershipView>>>,
    applied: watch::Sender<u64>,
    /// The id of the entry at `applied`. It has its own lock, so that a heartbeat never waits for `inner`.
    applied_id: Mutex<Option<LogId>>,
    /// The snapshot to be written next.
    due: Mutex<Option<StateSnapshot>>,
    /// The latest state hashes, oldest first.
    hashes: Mutex<Vec<StateHash>>,
    snapshot_due: Notify,
    waits_for_space: AtomicBool,
}

impl StateMachine {
    /// Restores the newest snapshot, if there is one. openraft applies the log entries after it.
    pub(crate) fn open(app: Arc<dyn Application>, snapshots: SnapshotStore) -> io::Result<Self> {
        let inner = Inner {
            mesh: MeshState::default(),
            dedupe: Dedupe::default(),
            last_applied: None,
            membership: StoredMembership::default(),
            changed: 0,
            growth: SnapshotTrigger::default(),
        };
        let machine = Self {
            shared: Arc::new(Shared {
                inner: Mutex::new(inner),
                app,
                snapshots,
                view: watch::Sender::new(None),
                applied: watch::Sender::new(0),
                applied_id: Mutex::new(None),
                due: Mutex::new(None),
                hashes: Mutex::default(),
                snapshot_due: Notify::new(),
                waits_for_space: AtomicBool::new(false),
            }),
            _loan: None,
        };
        if let Some(latest) = machine.shared.snapshots.latest() {
            let meta: StoredMeta = v1::decode("snapshot meta", &latest.meta)?;
            machine.restore(&latest, meta)?;
        }
        Ok(machine)
    }

    /// Returns a handle for openraft, and a token that is cancelled once that handle and all its clones are dropped.
    pub(super) fn lend(&self) -> (Self, CancellationToken) {
        let released = CancellationToken::new();
        let lent = Self {
            shared: Arc::clone(&self.shared),
            _loan: Some(Arc::new(released.clone().drop_guard())),
        };
        (lent, released)
    }

    /// Returns this state machine's id.
    pub(crate) fn id(&self) -> StateMachineId {
        StateMachineId(Arc::downgrade(&self.shared))
    }

    /// Returns whether `id` identifies this state machine.
    pub(crate) fn is(&self, id: &StateMachineId) -> bool {
        std::ptr::eq(id.0.as_ptr(), Arc::as_ptr(&self.shared))
    }

    /// Subscribes to the latest membership view, which is `None` until the genesis is applied.
    pub(crate) fn membership_view(&self) -> watch::Receiver<Option<Arc<MembershipView>>> {
        self.shared.view.subscribe()
    }

    /// Subscribes to the index of the last applied entry.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.shared.applied.subscribe()
    }

    /// Returns the id of the last applied entry.
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.shared.inner.lock().last_applied
    }

    /// Returns the first of these ids that cannot be in one log with the last applied entry: it has another term at
    /// that index, or a later term before it.
    pub(super) fn first_conflict(&self, mut ids: impl Iterator<Item = LogId>) -> Option<LogId> {
        let applied = (*self.shared.applied_id.lock())?;
        ids.find(|id| id.index == applied.index && *id != applied || id.index < applied.index && *id > applied)
    }

    /// Waits until the log has grown enough for a snapshot.
    pub(super) async fn snapshot_due(&self) {
        while !self.wants_snapshot() {
            self.shared.snapshot_due.notified().await;
        }
    }

    /// See [`Application::erase_history`].
    pub(super) fn erase_history(&self) {
        self.shared.app.erase_history();
    }

    /// Sets whether a snapshot is retried when the disk is full, instead of stopping the replica.
    pub(super) fn wait_for_space(&self, waits: bool) {
        self.shared.waits_for_space.store(waits, Ordering::Relaxed);
    }

    fn wants_snapshot(&self) -> bool {
        self.shared.due.lock().is_some()
    }

    /// Captures the state if a snapshot is due after the entry that was just applied.
    fn note_growth(&self, entry: &Entry) {
        let bytes = match &entry.payload {
            EntryPayload::Normal(payload) => payload.0.len() as u64,
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        };
        let (index, last_bytes) = (entry.log_id.index, || {
            self.shared.snapshots.latest().map_or(0, |last| last.bytes)
        });
        let is_due = self.shared.inner.lock().growth.is_due(index, bytes, last_bytes);
        if is_due {
            self.shared.app.applied(index);
            *self.shared.due.lock() = Some(self.capture());
        }
    }

    /// Returns the snapshot store.
    pub(crate) fn snapshots(&self) -> &SnapshotStore {
        &self.shared.snapshots
    }

    fn restore(&self, snapshot: &SnapshotRef, meta: StoredMeta) -> io::Result<()> {
        let mut reader = self.shared.snapshots.open_reader(snapshot)?;
        let state = MeshSnapshot::read(&mut reader)?;
        let index = meta.last_log_id.map_or(0, |id| id.index);
        *self.shared.due.lock() = None;
        self.shared.app.restore(index, &mut reader)?;
        let mut inner = self.shared.inner.lock();
        inner.mesh = state.mesh;
        inner.dedupe = state.dedupe;
        inner.changed = state.changed;
        inner.growth = SnapshotTrigger::default();
        inner.last_applied = meta.last_log_id;
        inner.membership = meta.membership;
        self.publish(&inner);
        *self.shared.applied_id.lock() = inner.last_applied;
        self.shared.applied.send_replace(index);
        Ok(())
    }

    fn publish(&self, inner: &Inner) {
        // There is no membership view before the genesis is applied.
        if let Ok(view) = MembershipView::new(
            inner.changed,
            Arc::new(inner.mesh.clone()),
            raft_view(&inner.membership),
        ) {
            self.shared.view.send_replace(Some(Arc::new(view)));
        }
    }

    /// Decodes a command. Fails if this build cannot apply it.
    pub(crate) fn decode(&self, raw: &[u8]) -> Result<Command, String> {
        let command = Command::decode(raw).map_err(|error| error.to_string())?;
        match &command {
            // Term 0 does not exist, so such a payload is never applied.
            Command::App { fence: Some(0), .. } => {}
            Command::App { payload, .. } => self.shared.app.check(payload)?,
            Command::Mesh {
                command: MeshCommand::RaiseLevel { level },
                ..
            } if *level > format::SUPPORTED.max => return Err(format!("it raises the format level to {level}")),
            Command::Mesh { .. } => {}
        }
        Ok(command)
    }

    /// Applies one entry. An undecodable entry is an error and changes nothing, because skipping it would make this
    /// replica diverge.
    pub(crate) fn apply_entry(&self, entry: &Entry) -> io::Result<ApplyResponse> {
        let mut inner = self.shared.inner.lock();
        let log_id = entry.log_id;
        let at = LogPosition {
            index: log_id.index,
            term: **log_id.committed_leader_id(),
        };
        let answer = match &entry.payload {
            EntryPayload::Blank => ApplyResponse::default(),
            EntryPayload::Normal(payload) => {
                let command = self
                    .decode(&payload.0)
                    .map_err(|reason| undecodable(at.index, &reason))?;
                ApplyResponse(self.apply_command(&mut inner, at, command))
            }
            EntryPayload::Membership(membership) => {
                inner.membership = StoredMembership::new(Some(log_id), membership.clone());
                inner.changed = at.index;
                ApplyResponse::default()
            }
        };
        inner.last_applied = Some(log_id);
        if inner.changed == at.index {
            self.publish(&inner);
        }
        Ok(answer)
    }

    fn apply_command(&self, inner: &mut Inner, at: LogPosition, command: Command) -> Bytes {
        let request = *command.request();
        let lookup = if inner.departed(&request.origin) && !inner.dedupe.remembers(&request.origin) {
            Lookup::TooOld
        } else {
            inner.dedupe.lookup(&request)
        };
        #[cfg(feature = "mutations")]
        let lookup = if sim_mutation::is("apply-twice") {
            Lookup::New
        } else {
            lookup
        };
        match lookup {
            Lookup::Duplicate(answer) => return answer,
            Lookup::TooOld => return codec::encode(&Reply::TooOld),
            Lookup::New => {}
        }
        #[cfg(feature = "mutations")]
        let command = match command {
            Command::App { request, payload, .. } if sim_mutation::is("accept-old-fence") => Command::App {
                request,
                fence: None,
                payload,
            },
            command => command,
        };
        let reply = match command {
            Command::App { fence: Some(fence), .. } if fence != at.term => Reply::Fenced { fence, term: at.term },
            Command::App { payload, .. } => Reply::App(self.shared.app.apply(at, &payload)),
            Command::Mesh { at_ms, by, command, .. } => {
                inner.changed = at.index;
                Reply::Mesh(self.apply_mesh(inner, at, at_ms, by, command))
            }
        };
        let answer = codec::encode(&reply);
        inner.dedupe.record(&request, answer.clone());
        answer
    }

    fn apply_mesh(
        &self,
        inner: &mut Inner,
        at: LogPosition,
        at_ms: u64,
        by: revoada_core::MemberId,
        command: MeshCommand,
    ) -> MeshOutcome {
        let outcome = inner.mesh.apply(at, at_ms, by, &command);
        let Inner { mesh, dedupe, .. } = inner;
        dedupe.members_changed(|origin| mesh.standing(origin).is_admitted());
        outcome
    }

    /// Makes `me` the only voter, as if by one more entry, and returns that entry's id. The new index is needed because
    /// a snapshot at the last real index may already exist, and would not be replaced.
    pub(crate) fn begin_epoch(&self, me: revoada_core::MemberId, unix_ms: u64) -> LogId {
        let mut inner = self.shared.inner.lock();
        let last = inner.last_applied.unwrap_or_else(|| LogId::new_term_index(0, 0));
        let log_id = LogId::new(last.leader_id, last.index + 1);
        let membership = openraft::Membership::new_with_defaults(vec![[me].into()], [me]);
        inner.membership = StoredMembership::new(Some(log_id), membership);
        (inner.last_applied, inner.changed) = (Some(log_id), log_id.index);
        #[cfg(feature = "mutations")]
        let bumps_revision = !sim_mutation::is("reuse-revisions");
        #[cfg(not(feature = "mutations"))]
        let bumps_revision = true;
        if bumps_revision {
            self.shared.app.begin_epoch(unix_ms);
        }
        self.publish(&inner);
        log_id
    }

    /// Writes a snapshot of the current state. Blocks.
    pub(crate) fn write_snapshot(&self) -> io::Result<SnapshotRef> {
        self.capture().store(&self.shared.snapshots)
    }

    /// Returns a consistent copy of the current state.
    pub(crate) fn capture(&self) -> StateSnapshot {
        let inner = self.shared.inner.lock();
        StateSnapshot {
            meta: StoredMeta {
                last_log_id: inner.last_applied,
                membership: inner.membership.clone(),
            },
            mesh: MeshSnapshot {
                mesh: inner.mesh.clone(),
                dedupe: inner.dedupe.clone(),
                changed: inner.changed,
            },
            app: Mutex::new(self.shared.app.image()),
        }
    }

    /// Returns the latest state hashes, oldest first.
    pub(crate) fn hashes(&self) -> Vec<StateHash> {
        self.shared.hashes.lock().clone()
    }

    /// Hashes the current state. Blocks.
    pub(crate) fn hash_now(&self) -> io::Result<()> {
        self.add_hash(&mut self.capture())
    }

    fn add_hash(&self, state: &mut StateSnapshot) -> io::Result<()> {
        let hash = state.hash()?;
        let mut hashes = self.shared.hashes.lock();
        hashes.retain(|other| other.index != hash.index);
        hashes.push(hash);
        if hashes.len() > HASHES_MAX {
            hashes.remove(0);
        }
        Ok(())
    }
}

fn undecodable(index: u64, reason: &str) -> io::Error {
    let supported = format::SUPPORTED;
    let what = format!(
        "log entry {index} cannot be decoded ({reason}), this build supports format {supported}: \
         install the version of engenho that the other members run"
    );
    io::Error::new(io::ErrorKind::Unsupported, what)
}

/// Converts openraft's membership to the planner's [`RaftView`].
pub(super) fn raft_view(stored: &StoredMembership) -> RaftView {
    let membership = stored.membership();
    RaftView::new(
        membership.get_joint_config().clone(),
        membership.nodes().map(|(id, ())| *id),
    )
}

/// A snapshot that was captured under the state machine's lock and is written outside it.
pub struct SnapshotJob {
    machine: StateMachine,
    state: StateSnapshot,
}

impl SnapshotJob {
    fn write(&mut self) -> io::Result<SnapshotRef> {
        self.machine.add_hash(&mut self.state)?;
        self.state.store(self.machine.snapshots())
    }
}

/// Pairs a snapshot with the metadata stored in its file. The store may return a newer snapshot than the one just
/// written or received, so the metadata must come from the file.
pub(super) fn with_stored_meta(
    snapshot: SnapshotRef,
) -> io::Result<openraft::alias::SnapshotOf<TypeConfig, SnapshotRef>> {
    let meta: StoredMeta = v1::decode("snapshot meta", &snapshot.meta)?;
    let meta = SnapshotMeta {
        last_log_id: meta.last_log_id,
        last_membership: meta.membership,
    };
    Ok(openraft::Snapshot { meta, snapshot })
}

impl RaftSnapshotBuilder<TypeConfig> for Option<SnapshotJob> {
    type SnapshotData = SnapshotRef;

    async fn build_snapshot(&mut self) -> io::Result<openraft::alias::SnapshotOf<TypeConfig, SnapshotRef>> {
        let mut job = self
            .take()
            .ok_or_else(|| io::Error::other("this snapshot was built already"))?;
        loop {
            let attempt = crate::blocking::run(move || (job.write(), job));
            let written;
            (written, job) = attempt.await.map_err(io::Error::other)?;
            let shared = Arc::clone(&job.machine.shared);
            let waits = || shared.waits_for_space.load(Ordering::Relaxed);
            match written {
                Err(error) if revoada_log::is_out_of_space(&error) && waits() => {
                    tracing::warn!(%error, "failed to write a Raft snapshot because the disk is full; retrying");
                    tokio::time::sleep(SPACE_POLL).await;
                    if !waits() {
                        return Err(error);
                    }
                }
                written => return with_stored_meta(written?),
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotRef;
    type SnapshotBuilder = Option<SnapshotJob>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let inner = self.shared.inner.lock();
        Ok((inner.last_applied, inner.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut answered = Vec::new();
        let mut last = None;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let answer = self.apply_entry(&entry)?;
            self.note_growth(&entry);
            last = Some(entry.log_id);
            if let Some(responder) = responder {
                answered.push((responder, answer));
            }
        }
        if let Some(index) = last.map(|id| id.index) {
            *self.shared.applied_id.lock() = last;
            self.shared.app.applied(index);
            self.shared.applied.send_replace(index);
        }
        if self.wants_snapshot() {
            self.shared.snapshot_due.notify_one();
        }
        for (responder, answer) in answered {
            responder.send(answer);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Option<SnapshotJob> {
        let due = self.shared.due.lock().take();
        Some(SnapshotJob {
            machine: self.clone(),
            state: due.unwrap_or_else(|| self.capture()),
        })
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotRef) -> io::Result<()> {
        let machine = self.clone();
        let meta = StoredMeta {
            last_log_id: meta.last_log_id,
            membership: meta.last_membership.clone(),
        };
        crate::blocking::run(move || machine.restore(&snapshot, meta))
            .await
            .map_err(io::Error::other)?
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<openraft::alias::SnapshotOf<TypeConfig, SnapshotRef>>> {
        let Some(latest) = self.shared.snapshots.latest() else {
            return Ok(None);
        };
        with_stored_meta(latest).map(Some)
    }
}
