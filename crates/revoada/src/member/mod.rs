//! The cluster member: it gossips, runs a replica while it is in the Raft configuration, leads when elected, and
//! provides consensus to the layer above in every role.

mod access;
mod admin;
mod advertised;
mod alarms;
mod authorize;
pub mod calls;
mod contact;
mod copy;
mod departure;
mod disk_full;
mod disk_probe;
mod divergence;
mod election_timeout;
mod erase;
mod expulsion;
mod failover;
mod faults;
mod file;
mod flood;
mod fork;
mod health;
mod health_alarms;
mod join;
mod join_proof;
mod leader;
mod lifecycle;
mod links;
mod propose;
mod reachable;
mod read;
mod reapply;
mod rebuild;
mod recover;
mod recovery_guard;
mod requests;
mod retry_pacer;
mod rounds;
mod seal;
mod service;
mod settle;
mod status;
mod supervisor;
mod tasks;
mod transition_span;
pub(crate) mod trust;
mod upgrade;
mod view_sync;
mod witness;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada_core::chain::Genesis;
use revoada_core::consensus::Application;
use revoada_core::env::{Clock, Entropy};
use revoada_core::key::SecretKey;
use revoada_core::policy::Policy;
use revoada_core::{ClusterId, MemberId};
use revoada_log::Disk;
use revoada_mesh::Mesh;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use admin::AdminError;
pub use copy::mark_copied;
pub use departure::Departure;
pub use file::MEMBER_FILE;
pub use health_alarms::HealthStatus;
pub use join::{
    Arrival, JoinCheck, JoinDialer, JoinError, JoinParams, Joined, Rendezvous, RendezvousError, RequestedName, join,
};
pub use links::{LinkStatus, PathKind, SoleRelay};
pub use propose::ConsensusHandle;
pub(crate) use reapply::SupersededFiles;
pub use reapply::{RecoveryReport, SUPERSEDED_DIR};
pub use recover::RecoverError;
pub(crate) use recover::plan_recovery;
pub use status::{ChainStatus, FormationStatus, MemberStatus, RaftState, RaftStats, Status, TransitionStatus};
pub use trust::{MemberTrust, TrustFileError};
pub use upgrade::AbsentMembers;

use crate::gossip::{Announcement, Gossip, GossipError};
use crate::membership::MembershipView;
use crate::raft::replica::{Replica, ReplicaError};
use crate::raft::timing::{Deadlines, Timing};
use crate::rpc::RpcClient;

/// Creates the engine's state machine each time a replica opens, and is notified when the replica closes.
pub trait ApplicationFactory: Send + Sync + 'static {
    /// Creates an empty state machine, which may keep its own files in `dir`.
    fn open(&self, dir: &std::path::Path) -> std::io::Result<Arc<dyn Application>>;

    /// Called when the replica has closed and no longer drives the state machine.
    fn close(&self);
}

/// Handler for the unary RPCs of the layer above.
#[async_trait::async_trait]
pub trait CallHandler: Send + Sync + 'static {
    /// Handles a call of `method` from `peer`.
    async fn call(&self, peer: MemberId, method: &str, payload: bytes::Bytes) -> Result<bytes::Bytes, String>;

    /// Returns whether nodes and witnesses may call `method`. All other methods are for control members only.
    fn is_public(&self, _method: &str) -> bool {
        false
    }
}

/// Startup mode of a member.
#[derive(Debug, Clone)]
pub enum Start {
    /// Found a new cluster.
    Found(Genesis),
    /// Start as an admitted member, with the membership view from a join or from the member file.
    Continue(MembershipView),
}

/// Configuration and dependencies of a member.
pub struct MemberOptions {
    /// The member's secret key.
    pub key: SecretKey,
    /// Directory for the replica and the member's own files.
    pub dir: PathBuf,
    /// The initial announcement. The layer above may replace it later.
    pub announcement: Announcement,
    /// The shortest election timing.
    pub timing: Timing,
    /// The format levels to announce: [`revoada_core::format::SUPPORTED`], except when emulating an older release.
    pub levels: revoada_core::format::Levels,
    /// The planner's policy.
    pub policy: Policy,
    /// Disk of the replica.
    pub disk: Arc<dyn Disk>,
    /// Options of the replica's WAL.
    pub log: revoada_log::LogOptions,
    /// Wall clock.
    pub clock: Arc<dyn Clock>,
    /// Source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Factory for the engine's state machine.
    pub application: Arc<dyn ApplicationFactory>,
    /// Handler for the engine's RPCs.
    pub calls: Arc<dyn CallHandler>,
    /// Called when the set of admitted keys may have changed, so that the transport drops refused peers at once.
    pub trust_changed: Arc<dyn Fn() + Send + Sync>,
}

/// Error starting a member.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Gossip failed to start.
    #[error(transparent)]
    Gossip(#[from] GossipError),
    /// The replica failed to open.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// I/O on the member's own files failed.
    #[error("{what} {path}: {source}")]
    Io {
        /// The failed operation.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The genesis block could not be committed.
    #[error("failed to found the cluster: {0}")]
    Genesis(String),
    /// A recovery that a crash interrupted could not be finished.
    #[error("failed to finish an interrupted recovery: {0}")]
    Recovery(String),
    /// This member belongs to an epoch that a recovery has ended.
    #[error("{0}")]
    Fenced(String),
}

/// Lifecycle phase of this member's replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplicaPhase {
    /// No replica is open.
    #[default]
    None,
    /// Open, but not yet caught up with a leader.
    Opening,
    /// Open, and following a leader or leading.
    Ready,
}

/// A running member; cheap to clone.
#[derive(Clone)]
pub struct Member {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) me: MemberId,
    pub(crate) cluster: ClusterId,
    pub(crate) options: MemberOptions,
    pub(crate) mesh: Arc<dyn Mesh>,
    pub(crate) trust: Arc<MemberTrust>,
    pub(crate) rpc: RpcClient,
    pub(crate) gossip: Gossip,
    pub(crate) deadlines: Deadlines,
    pub(crate) stop: CancellationToken,
    lifecycle: lifecycle::Lifecycle,
    requests: requests::Requests,
    contact: contact::Contact,
    advertised: advertised::Advertised,
    watermarks: copy::StoredWatermarks,
    faults: faults::Faults,
    health: health::Health,
    tasks: tasks::Tasks,
    rounds: rounds::Rounds,
    pub(crate) joins: join::Joins,
    /// Set while a round of seal collection runs.
    sealing: Mutex<bool>,
    api_streams:
        Mutex<Option<tokio::sync::mpsc::Receiver<(MemberId, revoada_mesh::StreamClass, revoada_mesh::MeshStream)>>>,
}

impl Member {
    /// Starts a member on an authenticated mesh. `boot` must increase with each start.
    pub fn start(
        options: MemberOptions,
        start: Start,
        mesh: Arc<dyn Mesh>,
        trust: Arc<MemberTrust>,
        boot: u64,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed here so that the consensus code is compiled in this crate, and not in the caller's with its
        // optimisation level.
        Box::pin(supervisor::start(options, start, mesh, trust, boot))
    }

    /// Returns this member's id.
    pub fn id(&self) -> MemberId {
        self.shared.me
    }

    /// Returns the cluster id.
    pub fn cluster(&self) -> ClusterId {
        self.shared.cluster
    }

    /// Returns a text that changes with each restore and recovery, or `None` while one is not committed yet. The epoch
    /// would not do: it recurs when a snapshot is restored twice.
    pub fn incarnation(&self) -> Option<String> {
        // A recovering member leads on the rewound store before it commits the block.
        let intent = recover::intent_path(&self.shared);
        if self.shared.options.disk.exists(&intent).ok()? {
            return None;
        }
        let view = self.membership_view();
        (view.chain().epoch() == self.shared.trust.epoch()).then(|| match view.last_recovery() {
            Some(block) => block.hash().to_string(),
            None => self.cluster().to_string(),
        })
    }

    /// Returns this member's latest membership view.
    pub fn membership_view(&self) -> Arc<MembershipView> {
        self.shared.trust.membership_view()
    }

    /// Subscribes to the membership view.
    pub fn watch_membership_view(&self) -> watch::Receiver<Arc<MembershipView>> {
        self.shared.trust.watch()
    }

    /// Subscribes to the phase of this member's replica.
    pub fn watch_phase(&self) -> watch::Receiver<ReplicaPhase> {
        self.shared.lifecycle.watch_phase()
    }

    /// Subscribes to leadership: the term while this member is the leader and has applied all earlier entries,
    /// otherwise `None`.
    pub fn watch_leadership(&self) -> watch::Receiver<Option<u64>> {
        self.shared.lifecycle.leadership.subscribe()
    }

    /// Subscribes to the gossip state of all members.
    pub fn watch_peer_states(&self) -> watch::Receiver<crate::gossip::PeerStates> {
        self.shared.gossip.peer_states()
    }

    /// Returns the monotonic time in milliseconds, on the clock of the peer states.
    pub fn now_ms(&self) -> u64 {
        self.shared.gossip.now_ms()
    }

    /// Subscribes to the halt reason, which is set once this member can no longer take part in the cluster.
    pub fn watch_halted(&self) -> watch::Receiver<Option<String>> {
        self.shared.faults.halted.subscribe()
    }

    /// Sets the API readiness that this member gossips.
    pub fn set_api_ready(&self, ready: bool) {
        self.shared.advertised.api_ready.send_replace(ready);
    }

    /// Replaces this member's announcement.
    pub fn announce(&self, announcement: Announcement) {
        self.shared.trust.set_addresses(announcement.addresses.clone());
        self.shared.advertised.announcement.send_if_modified(|current| {
            let changed = *current != announcement;
            *current = announcement;
            changed
        });
    }

    /// Returns the mesh, for the streams of the layer above.
    pub fn mesh(&self) -> Arc<dyn Mesh> {
        Arc::clone(&self.shared.mesh)
    }

    /// Returns the engine's consensus handle, which works with or without a replica.
    pub fn consensus(&self) -> Arc<ConsensusHandle> {
        Arc::new(ConsensusHandle::new(Arc::clone(&self.shared)))
    }

    /// Calls `method` on another member's [`CallHandler`].
    fn call<'a>(
        &'a self,
        peer: MemberId,
        method: &'a str,
        payload: bytes::Bytes,
        deadline: std::time::Duration,
    ) -> BoxFuture<'a, Result<bytes::Bytes, crate::rpc::RpcError>> {
        Box::pin(async move {
            let mut client = self.shared.rpc.peer(peer);
            let request = crate::rpc::pb::CallRequest {
                method: method.to_owned(),
                payload,
            };
            let reply = crate::rpc::call(peer, deadline, client.call(request)).await?;
            if reply.error.is_empty() {
                Ok(reply.payload)
            } else {
                Err(crate::rpc::RpcError::Refused {
                    peer: peer.short(),
                    code: "Refused".into(),
                    message: reply.error,
                })
            }
        })
    }

    /// Returns a token that is cancelled when this member stops.
    pub fn stop_token(&self) -> CancellationToken {
        self.shared.stop.clone()
    }

    /// Returns the wall clock.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.shared.options.clock)
    }

    /// Returns the source of randomness.
    pub fn entropy(&self) -> Arc<dyn Entropy> {
        Arc::clone(&self.shared.options.entropy)
    }

    /// Frees the log entries that a burst of writes has left in memory.
    pub fn release_memory(&self) {
        if let Some(replica) = self.shared.running() {
            replica.release_log_cache();
        }
    }

    /// Returns this member's secret key.
    pub fn key(&self) -> &SecretKey {
        &self.shared.options.key
    }
}

impl Shared {
    pub(crate) fn running(&self) -> Option<Arc<Replica>> {
        self.lifecycle.running()
    }

    /// Returns whether `replica` is the running one, and is not being restarted.
    pub(crate) fn is_current(&self, replica: &Replica) -> bool {
        !replica.is_retired() && self.running().is_some_and(|current| std::ptr::eq(&*current, replica))
    }

    /// Returns the running replica if it belongs to `epoch`.
    pub(crate) fn replica_of(&self, epoch: u64) -> Option<Arc<Replica>> {
        self.running().filter(|replica| replica.epoch == epoch)
    }

    /// Like [`Shared::replica_of`], for requests from peers: a replica under recovery serves none.
    pub(crate) fn serving(&self, epoch: u64) -> Option<Arc<Replica>> {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("ignore-epoch") {
            return self.running();
        }
        self.replica_of(epoch).filter(|_| !self.is_recovering())
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.lifecycle.is_recovering()
    }

    pub(crate) fn next_request(&self) -> revoada_core::command::RequestId {
        self.requests.reserve(1)
    }

    pub(crate) fn unix_ms(&self) -> u64 {
        self.options.clock.unix_ms()
    }

    pub(crate) fn replica_dir(&self, epoch: u64) -> PathBuf {
        replica_dir(&self.options.dir, epoch)
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.advertised.announcement.borrow().addresses.clone()
    }
}

/// Returns the directory of the replica of `epoch`.
pub fn replica_dir(data_dir: &std::path::Path, epoch: u64) -> PathBuf {
    data_dir.join("raft").join(format!("epoch-{epoch}"))
}
