//! A replica's storage without a running Raft instance. Opened before Raft starts, and by recovery and backups.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::RaftLogReader as _;
use openraft::storage::RaftLogStorage as _;
use revoada_core::MemberId;
use revoada_core::consensus::Application;
use revoada_log::{Disk, Log, LogOptions, OpenError, SnapshotStore};

use super::log_store::{LogIdentity, LogStore};
use super::replica::ReplicaError;
use super::state_machine::StateMachine;
use super::types::Vote;

/// Number of entries read at once during a replay.
const REPLAY_ENTRIES: u64 = 64;

/// The log, and the state machine as of the newest snapshot.
pub(crate) struct Storage {
    pub(super) store: LogStore,
    /// State machine.
    pub machine: StateMachine,
    dir: PathBuf,
}

/// The part of the log to replay.
#[derive(Clone, Copy)]
pub(crate) enum Replay {
    /// The entries that this replica knows to be committed.
    Committed,
    /// All entries. The last ones may not have been committed.
    All,
}

/// Opens the snapshot store. A damaged snapshot is moved aside if an older one and the log can replace it.
fn open_snapshots(disk: Arc<dyn Disk>, dir: &Path, log: &Log) -> Result<SnapshotStore, OpenError> {
    let mut positions = SnapshotStore::positions(&*disk, dir)?;
    let purged = log.purged().map(|(index, _)| index);
    while let Some(newest) = positions.pop() {
        let is_replaceable = positions.last().copied() >= purged && log.last_index() >= Some(newest);
        if !is_replaceable || !SnapshotStore::set_aside_if_damaged(Arc::clone(&disk), dir, newest)? {
            break;
        }
    }
    let snapshots = SnapshotStore::open(disk, dir)?;
    // Keep the previous snapshot until the member has determined whether peers could rebuild the replica.
    snapshots.keep_previous(true);
    Ok(snapshots)
}

impl Storage {
    /// Opens the files in `dir`, or creates empty ones.
    pub(crate) async fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        app: Arc<dyn Application>,
        log_options: LogOptions,
    ) -> Result<Self, ReplicaError> {
        let dir = dir.to_path_buf();
        let open = move || {
            let log = Log::open(Arc::clone(&disk), &dir.join("log"), log_options)?;
            let snapshots = open_snapshots(disk, &dir.join("snapshots"), &log)?;
            let restored = snapshots.latest().map(|snapshot| snapshot.position);
            if let Some((purged, _)) = log.purged().filter(|(purged, _)| Some(*purged) > restored) {
                return Err(ReplicaError::Log(OpenError::Damaged {
                    path: dir.join("snapshots"),
                    offset: 0,
                    what: format!("no snapshot holds the entries up to {purged}"),
                }));
            }
            let store = LogStore::new(log, snapshots.clone());
            let machine =
                StateMachine::open(app, snapshots).map_err(ReplicaError::io("restoring the snapshot", &dir))?;
            Ok(Self { store, machine, dir })
        };
        crate::blocking::run(open).await.map_err(ReplicaError::fatal)?
    }

    /// Returns whether the log never held an entry or a vote.
    pub(crate) fn is_blank(&self) -> bool {
        self.store.is_blank()
    }

    /// Returns the index of the last entry.
    pub(crate) fn last_index(&self) -> Option<u64> {
        self.store.last_index()
    }

    /// Returns the log's identity. Logs of engenho 0.1.0 have none.
    pub(crate) fn identity(&self) -> Result<Option<LogIdentity>, ReplicaError> {
        self.store
            .identity()
            .map_err(ReplicaError::io("reading the log", &self.dir))
    }

    /// Stores the log's identity.
    pub(crate) async fn set_identity(&self, identity: LogIdentity) -> Result<(), ReplicaError> {
        let stored = self.store.set_identity(identity).await;
        stored.map_err(ReplicaError::io("writing the log", &self.dir))
    }

    /// Stores a vote for `term`, so that a log without a later vote rejects leaders of earlier terms and candidates up
    /// to `term`.
    pub(crate) async fn begin_at_term(&mut self, term: u64) -> Result<(), ReplicaError> {
        let stored = self.store.save_vote(&Vote::new(term, MemberId::default())).await;
        stored.map_err(ReplicaError::io("writing the log", &self.dir))
    }

    /// Applies the entries after the snapshot.
    pub(crate) async fn replay(&mut self, extent: Replay) -> Result<(), ReplicaError> {
        let replayed = async {
            let last = match extent {
                Replay::Committed => self.store.read_committed().await?.map(|id| id.index),
                Replay::All => self.store.log().last_index(),
            };
            let end = last.map_or(0, |last| last + 1);
            let first = self.machine.last_applied().map_or(0, |id| id.index + 1);
            for start in (first..end).step_by(REPLAY_ENTRIES as usize) {
                let range = start..end.min(start + REPLAY_ENTRIES);
                for entry in self.store.try_get_log_entries(range).await? {
                    self.machine.apply_entry(&entry)?;
                }
            }
            io::Result::Ok(())
        };
        replayed.await.map_err(ReplicaError::io("replaying the log", &self.dir))
    }

    /// Replaces the log with a snapshot of all entries, committed or not, with `me` as the only voter.
    pub(crate) async fn rewrite_as_sole_voter(&mut self, me: MemberId, unix_ms: u64) -> Result<(), ReplicaError> {
        self.replay(Replay::All).await?;
        let last = self.machine.begin_epoch(me, unix_ms);
        // A restored replica has no vote, and must not be elected in a term before that of its last entry.
        let (vote, term) = (self.store.read_vote().await, **last.committed_leader_id());
        let vote = vote.map_err(ReplicaError::io("reading the log", &self.dir))?;
        if vote.is_none_or(|vote| vote.leader_id.term < term) {
            self.begin_at_term(term).await?;
        }
        let machine = self.machine.clone();
        let written = crate::blocking::run(move || machine.write_snapshot()).await;
        written
            .map_err(ReplicaError::fatal)?
            .map_err(ReplicaError::io("writing the recovery snapshot", &self.dir))?;
        let purged = self.store.purge_all(last).await;
        purged.map_err(ReplicaError::io("purging the log", &self.dir))?;
        match self.identity()? {
            Some(identity) => {
                self.set_identity(LogIdentity {
                    votes_from: 0,
                    ..identity
                })
                .await
            }
            None => Ok(()),
        }
    }

    /// Closes the log.
    pub(crate) async fn close(self) -> Result<(), ReplicaError> {
        let log = self.store.log().clone();
        let closed = crate::blocking::run(move || log.close()).await;
        closed
            .map_err(ReplicaError::fatal)?
            .map_err(ReplicaError::io("closing the log", &self.dir))
    }
}
