//! A running replica: WAL, state machine and openraft instance, opened and closed together.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Raft, SnapshotPolicy};
use revoada_core::MemberId;
use revoada_log::{DamagedSnapshot, OpenError};
use tokio_util::sync::CancellationToken;

use super::error_text::describe;
use super::gate::Gate;
use super::log_store::LogStore;
use super::network::Network;
use super::read_index::ReadLease;
use super::signed::{LogSuffix, Signer};
use super::snapshot_policy::SNAPSHOT_AFTER_ENTRIES;
use super::state_machine::StateMachine;
use super::storage::Storage;
use super::timing::{Deadlines, Timing};
use super::types::{RaftMetrics, TypeConfig};
use crate::rpc::RpcClient;
use crate::watermark::Watermarks;

/// Timeout for Raft to stop, or to report its state after a start.
const CORE_DEADLINE: Duration = Duration::from_secs(5);

/// Time for the state machine to finish the entries that it reads from the log, before the log is closed.
const RELEASE_DEADLINE: Duration = Duration::from_secs(1);

/// The openraft handle with this crate's type parameters.
pub(super) type RaftHandle = Raft<TypeConfig, StateMachine>;

/// Error opening or running a replica.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The log is damaged or unreadable.
    #[error("{0}; {help}", help = .0.help())]
    Log(#[from] revoada_log::OpenError),
    /// An I/O operation outside the log failed.
    #[error("{what} in {path}: {source}")]
    Io {
        /// The failed operation.
        what: &'static str,
        /// The affected directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// Raft has stopped.
    #[error("Raft stopped: {0}")]
    Fatal(String),
    /// The replica's files are missing or unusable.
    #[error("{0}")]
    Lost(String),
    /// The replica's files are missing or unusable, and no other voter has a copy.
    #[error(
        "{0}, and no other voter has a copy: check that the directory is mounted; if the data is gone, run `engenho recover` \
         on a standby, or `engenho snapshot restore` into a new data directory (`engenho snapshot list` shows saved ones, \
         and `engenho snapshot save --salvage` saves what is still readable here)"
    )]
    Unrecoverable(String),
    /// The replica stays closed until disk space is available.
    #[error("the disk is full")]
    NoSpace,
}

impl ReplicaError {
    pub(crate) fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        move |source| Self::Io { what, path, source }
    }

    pub(crate) fn fatal(error: impl std::fmt::Display) -> Self {
        Self::Fatal(describe(error))
    }

    /// Returns whether a full disk is the cause.
    pub(crate) fn is_out_of_space(&self) -> bool {
        match self {
            Self::Io { source, .. } | Self::Log(OpenError::Io { source, .. }) => revoada_log::is_out_of_space(source),
            _ => false,
        }
    }

    /// Describes the damage, if this is a failed checksum or a missing part of the replica.
    pub(crate) fn damage(&self) -> Option<String> {
        match self {
            Self::Log(error @ OpenError::Damaged { .. }) => Some(error.to_string()),
            Self::Io { source, .. } => source
                .get_ref()?
                .downcast_ref::<DamagedSnapshot>()
                .map(ToString::to_string),
            _ => None,
        }
    }
}

/// What a replica tells its peers about the history that it belongs to.
pub(crate) struct History {
    /// The recovery epoch.
    pub epoch: u64,
    /// The start time of the epoch, after a recovery.
    pub recovered_ms: Option<u64>,
    /// The member's stored watermarks.
    pub watermarks: Arc<parking_lot::Mutex<Watermarks>>,
}

/// One open replica. Dropping it does not stop it; call [`Replica::close`].
pub(crate) struct Replica {
    /// The openraft handle. Calls that reach its core must pass [`Replica::gate`].
    pub(super) raft: RaftHandle,
    /// State machine.
    pub machine: StateMachine,
    /// The replica's recovery epoch.
    pub epoch: u64,
    pub(super) me: MemberId,
    pub(super) network: Network,
    pub(super) store: LogStore,
    votes_from: u64,
    timing: Timing,
    /// Cancelled when no openraft task uses the state machine any more.
    released: CancellationToken,
    is_retired: AtomicBool,
}

impl Replica {
    /// Starts Raft on opened storage.
    pub(crate) async fn start(
        signer: Signer,
        storage: Storage,
        rpc: RpcClient,
        timing: Timing,
        deadlines: Deadlines,
        history: History,
    ) -> Result<Self, ReplicaError> {
        let votes_from = storage.identity()?.map_or(0, |identity| identity.votes_from);
        let Storage { store, machine, .. } = storage;
        let snapshots = machine.snapshots().clone();
        let me = signer.key.member_id();
        let epoch = history.epoch;
        let network = Network::new(rpc, snapshots, signer, history, timing, deadlines);
        Self::start_core(me, store, machine, network, timing, epoch, votes_from).await
    }

    /// Restarts Raft with another timing, which openraft cannot change at run time. The log and the state machine stay
    /// open. Peers see a fast restart, so a leader steps down. While Raft is stopped, the log adopts `suffix`.
    pub(crate) async fn restart(&self, timing: Timing, suffix: Option<LogSuffix>) -> Result<Self, ReplicaError> {
        self.is_retired.store(true, Ordering::Release);
        self.stop_core().await.map_err(ReplicaError::Fatal)?;
        self.released.cancelled().await;
        // The new instance assumes that every entry in the log is durable.
        self.store.flush().await.map_err(ReplicaError::fatal)?;
        if let Some(suffix) = suffix {
            self.store.clone().adopt(suffix).await.map_err(ReplicaError::fatal)?;
        }
        let mut network = self.network.clone();
        network.lease = Arc::new(ReadLease::new(timing));
        network.gate = Gate::default();
        let (store, machine) = (self.store.clone(), self.machine.clone());
        let next = Self::start_core(self.me, store, machine, network, timing, self.epoch, self.votes_from).await?;
        let (term, waiting) = (self.metrics().current_term, next.raft.wait(Some(CORE_DEADLINE)));
        let reported = waiting.metrics(|metrics| metrics.current_term >= term, "the stored term");
        reported.await.map_err(ReplicaError::fatal)?;
        Ok(next)
    }

    /// Returns the gate of this Raft instance.
    pub(super) fn gate(&self) -> &Gate {
        &self.network.gate
    }

    async fn stop_core(&self) -> Result<(), String> {
        self.gate().close().await;
        self.raft.shutdown().await.map_err(describe)
    }

    /// Returns whether [`Replica::restart`] has begun.
    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    async fn start_core(
        me: MemberId,
        store: LogStore,
        machine: StateMachine,
        network: Network,
        timing: Timing,
        epoch: u64,
        votes_from: u64,
    ) -> Result<Self, ReplicaError> {
        let config = openraft::Config {
            cluster_name: "engenho".into(),
            heartbeat_interval: timing.heartbeat_ms,
            election_timeout_min: timing.election_min_ms,
            election_timeout_max: timing.election_max_ms,
            install_snapshot_timeout: 120_000,
            max_payload_entries: 256,
            replication_lag_threshold: SNAPSHOT_AFTER_ENTRIES + 1_000,
            // See `take_snapshots`.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: 1_000,
            enable_pre_vote: Some(true),
            enable_elect: store.last_index().unwrap_or(0) >= votes_from,
            // A rebuilt replica has fewer entries than it acknowledged.
            allow_log_reversion: Some(true),
            // The committed index is written lazily, so a restarted leader must be elected before it may answer reads.
            enable_leader_restore: Some(false),
            api_channel_size: Some(4_096),
            notification_channel_size: Some(4_096),
            backoff: "50ms 100ms 200ms ...500ms".into(),
            ..Default::default()
        };
        let config = config
            .validate()
            .map_err(|error| ReplicaError::Fatal(describe(error)))?;
        let (lent, released) = machine.lend();
        let raft = Raft::new(me, Arc::new(config), network.clone(), store.clone(), lent)
            .await
            .map_err(|error| ReplicaError::Fatal(describe(error)))?;
        #[cfg(feature = "mutations")]
        store.is_open.store(true, Ordering::Relaxed);
        let replica = Self {
            raft,
            machine,
            epoch,
            me,
            network,
            store,
            votes_from,
            timing,
            released,
            is_retired: AtomicBool::new(false),
        };
        replica.wait_for_space(true);
        Ok(replica)
    }

    /// Returns whether this replica may vote and campaign: always, unless it was rebuilt and has not caught up.
    pub(crate) fn may_vote(&self) -> bool {
        self.store.last_index().unwrap_or(0) >= self.votes_from
    }

    /// Keeps the entries after `index`, also when a snapshot covers them.
    pub(crate) fn retain_after(&self, index: u64) {
        self.store.retain_after(index);
    }

    /// Sets whether a full disk makes writes wait instead of stopping the replica.
    fn wait_for_space(&self, waits: bool) {
        self.store.log().wait_for_space(waits);
        self.machine.wait_for_space(waits);
    }

    /// Returns whether the log is waiting for disk space.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.store.log().is_full()
    }

    /// See [`revoada_log::Log::release_cache`].
    pub(crate) fn release_log_cache(&self) {
        self.store.log().release_cache();
    }

    /// See [`revoada_log::Log::unfinished_write`].
    pub(crate) fn unfinished_write(&self) -> Option<u64> {
        self.store.log().unfinished_write()
    }

    /// Triggers a snapshot whenever one is due, until the replica stops.
    pub(crate) async fn take_snapshots(&self) {
        let mut running = self.raft.server_metrics();
        loop {
            tokio::select! {
                biased;
                changed = running.changed() => if changed.is_err() { return },
                () = self.machine.snapshot_due() => if self.trigger_snapshot().await.is_err() { return },
            }
            // openraft ignores the trigger while it is building another snapshot.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Bootstraps a cluster with this member as its only voter.
    pub(crate) async fn initialize(&self, me: MemberId) -> Result<(), ReplicaError> {
        let initializing = self.raft.initialize(BTreeMap::from([(me, ())]));
        self.gate().call(initializing).await.map_err(ReplicaError::Fatal)
    }

    /// Returns the timing that this replica was started with.
    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    pub(crate) fn deadlines(&self) -> &Deadlines {
        &self.network.deadlines
    }

    /// Returns the duration of the latest WAL fsync.
    pub(crate) fn sync_ms(&self) -> u64 {
        self.store.sync_ms()
    }

    /// Returns a copy of openraft's current metrics.
    pub(super) fn metrics(&self) -> RaftMetrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Locks the counters of elections and replication.
    pub(crate) fn counters(&self) -> parking_lot::MutexGuard<'_, super::counters::RaftCounters> {
        self.network.counters.lock()
    }

    /// Returns the WAL statistics.
    pub(crate) fn log_stats(&self) -> revoada_log::LogStats {
        self.store.log().stats()
    }

    /// Stops Raft and closes the log. All acknowledged entries are already on disk.
    pub(crate) async fn close(&self) -> Result<(), ReplicaError> {
        self.wait_for_space(false);
        let stopped = tokio::time::timeout(CORE_DEADLINE, self.stop_core()).await;
        // A snapshot that is being written takes longer, but does not read the log.
        let _ = tokio::time::timeout(RELEASE_DEADLINE, self.released.cancelled()).await;
        let log = self.store.log().clone();
        // Closing joins the writer thread.
        let closed = crate::blocking::run(move || log.close()).await;
        match (stopped, closed) {
            (Ok(Ok(())), Ok(Ok(()))) => Ok(()),
            (_, Ok(Err(error))) => Err(ReplicaError::Fatal(describe(error))),
            (Err(_), _) => Err(ReplicaError::Fatal("shutdown timed out after 5 s".into())),
            (Ok(Err(error)), _) => Err(ReplicaError::Fatal(error)),
            (_, Err(error)) => Err(ReplicaError::Fatal(describe(error))),
        }
    }
}
