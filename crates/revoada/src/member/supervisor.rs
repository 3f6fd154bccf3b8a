//! Starts a member, and keeps its role true: a replica while the Raft configuration has it, none otherwise.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::command::{Command, MeshCommand};
use revoada_mesh::gossip::{GossipDirectory, GossipTransport};
use revoada_mesh::{Mesh, StreamClass};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::gate::Call;
use super::propose::Attempt;
use super::service::{PeerService, Source};
use super::trust::EpochClaim;
use super::{Member, MemberOptions, MemberTrust, ReplicaPhase, Shared, Start, StartError};
use crate::gossip::{self, Gossip, Pulse, Twin};
use crate::raft::replica::{Replica, ReplicaError};
use crate::raft::service::RaftService;
use crate::raft::signed::{Signer, Suffix};
use crate::raft::storage::Storage;
use crate::raft::timing::{Deadlines, Timing};
use crate::rpc::{PeerStream, RpcClient, RpcPeer, spawn_mesh_server};

/// How often the member looks at itself.
const TICK: Duration = Duration::from_millis(200);

/// Without a word from a leader for this long, a member that is in no configuration closes its replica.
const LEADERLESS: Duration = Duration::from_millis(2_000);

/// How long the consensus core may take to answer that it lives.
const CORE_DEADLINE: Duration = Duration::from_millis(200);

/// Pause before gossip is started again.
const REVIVE_PAUSE: Duration = Duration::from_millis(500);

/// Pictures are written to disk at most this often.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn start(
    options: MemberOptions,
    start: Start,
    mesh: Arc<dyn Mesh>,
    trust: Arc<MemberTrust>,
    boot: u64,
) -> Result<Member, StartError> {
    let me = options.key.member_id();
    let known = trust.known();
    let cluster = known.chain().cluster();
    trust.set_addresses(options.announcement.addresses.clone());
    if let Err(super::trust::TrustFileError::Io { path, source }) = trust.save() {
        // With the file of its last run it can start on a full disk. The write is repeated later.
        if !revoada_log::is_out_of_space(&source) || !options.disk.exists(&path).unwrap_or(false) {
            let what = "writing";
            return Err(StartError::Io { what, path, source });
        }
    }
    let members: Vec<MemberId> = known.chain().admitted().keys().copied().collect();
    let transport = GossipTransport::new(Arc::clone(&mesh), Arc::new(GossipDirectory::default()))
        .with_filter(gossip::filter(trust.watch()));
    let gossip = Gossip::start(me, cluster, boot, transport, members).await?;
    let announcement = watch::Sender::new(options.announcement.clone());
    let shared = Arc::new(Shared {
        me,
        cluster,
        boot: AtomicU64::new(boot),
        sequence: AtomicU64::new(1),
        proposals: tokio::sync::Semaphore::new(super::propose::IN_FLIGHT_MAX),
        rpc: RpcClient::new(Arc::clone(&mesh)),
        mesh,
        trust,
        gossip,
        announcement,
        api_ready: watch::Sender::new(false),
        replica: watch::Sender::new(None),
        phase: watch::Sender::new(ReplicaPhase::None),
        leadership: watch::Sender::new(None),
        opening: tokio::sync::Mutex::new(()),
        leader_contact: Mutex::new(None),
        deadlines: Deadlines::new(options.timing),
        needed_timeout_ms: AtomicU64::new(options.timing.election_min_ms),
        lacks_space: AtomicBool::new(false),
        sealing: Mutex::default(),
        recovering: AtomicBool::new(false),
        loss: Mutex::new(None),
        refused: watch::Sender::new(None),
        halted: watch::Sender::new(None),
        reads: super::read::ReadBatcher::default(),
        api_streams: Mutex::default(),
        stop: CancellationToken::new(),
        tasks: TaskTracker::new(),
        options,
    });
    let raft_service = RaftService::new(Arc::new(Source {
        shared: Arc::clone(&shared),
    }));
    let peer_service = PeerService {
        shared: Arc::clone(&shared),
    };
    let gate = Arc::clone(&shared);
    let raft_gate = move |request: tonic::Request<()>| gate.authorize(&request, Call::Raft).map(|_| request);
    let rpc_streams = spawn_mesh_server(
        raft_service,
        raft_gate,
        peer_service,
        shared.stop.clone(),
        &shared.tasks,
    );
    let (api_tx, api_rx) = mpsc::channel(64);
    shared.spawn("mesh streams", accept_streams(Arc::clone(&shared), rpc_streams, api_tx));
    *shared.api_streams.lock() = Some(api_rx);
    shared.spawn("gossip", gossip_loop(Arc::clone(&shared)));
    shared.spawn("gossip restart", revive_loop(Arc::clone(&shared)));
    shared.spawn("member file", trust_loop(Arc::clone(&shared)));
    shared.spawn("epoch", claim_loop(Arc::clone(&shared)));
    shared.spawn("membership sync", super::sync::run(Arc::clone(&shared)));
    match start {
        Start::Found(genesis) => found(&shared, genesis).await?,
        Start::Continue(known) => {
            let dir = shared.replica_dir(known.version().epoch);
            let exists = |path: &std::path::Path| {
                shared.options.disk.exists(path).map_err(|source| StartError::Io {
                    what: "looking at",
                    path: path.to_path_buf(),
                    source,
                })
            };
            if exists(&super::recover::intent_path(&shared))? {
                super::recover::resume(&shared)
                    .await
                    .map_err(|error| StartError::Recovery(error.to_string()))?;
            } else if known.config().contains(&me) || exists(&dir.join("log"))? {
                match open_replica(&shared).await {
                    Ok(_) | Err(ReplicaError::Lost(_) | ReplicaError::NoSpace) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
    }
    shared.spawn("role", role_loop(Arc::clone(&shared)));
    shared.spawn("state hashes", super::divergence::run(Arc::clone(&shared)));
    shared.spawn("election timeout", super::election_timeout::run(Arc::clone(&shared)));
    shared.spawn("witness entries", super::witness::run(Arc::clone(&shared)));
    shared.spawn("erasure", super::erase::run(Arc::clone(&shared)));
    Ok(Member { shared })
}

/// Genesis: this member is the only voter and writes the first entry.
async fn found(shared: &Arc<Shared>, genesis: revoada_core::chain::Genesis) -> Result<(), StartError> {
    let replica = open_replica(shared).await?;
    let initialized = replica
        .raft
        .is_initialized()
        .await
        .map_err(|error| StartError::Genesis(error.to_string()))?;
    if !initialized {
        replica.initialize(shared.me).await?;
    }
    let request = shared.next_request();
    let command = Command::Mesh {
        request,
        at_ms: genesis.created_ms,
        by: shared.me,
        command: MeshCommand::Found { genesis },
    };
    let command = command
        .encode()
        .map_err(|error| StartError::Genesis(error.to_string()))?;
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        match shared
            .propose_at(&replica, command.clone(), Duration::from_secs(2))
            .await
        {
            Attempt::Done { .. } => return Ok(()),
            _ if Instant::now() > deadline => {
                return Err(StartError::Genesis(
                    "the first entry was not committed within 10 s".into(),
                ));
            }
            _ => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

/// Hands streams that peers open to whoever serves their class.
async fn accept_streams(
    shared: Arc<Shared>,
    rpc: mpsc::Sender<PeerStream<RpcPeer>>,
    api: mpsc::Sender<(MemberId, StreamClass, revoada_mesh::MeshStream)>,
) {
    loop {
        let incoming = tokio::select! {
            incoming = shared.mesh.accept() => incoming,
            () = shared.stop.cancelled() => return,
        };
        let Some(incoming) = incoming else { return };
        if !shared.allows(incoming.peer, Call::Stream(incoming.class)) {
            continue;
        }
        match incoming.class {
            StreamClass::Raft | StreamClass::Rpc | StreamClass::Snapshot => {
                if rpc
                    .send(PeerStream::new(incoming.stream, RpcPeer(incoming.peer)))
                    .await
                    .is_err()
                {
                    return;
                }
            }
            class => {
                // Dropping the stream resets it: the peer sees an error at once instead of waiting.
                let _ = api.try_send((incoming.peer, class, incoming.stream));
            }
        }
    }
}

/// Publishes this member's pulse and looks at everyone else's.
async fn gossip_loop(shared: Arc<Shared>) {
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut announcement = shared.announcement.subscribe();
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            Ok(()) = announcement.changed() => {}
            () = shared.stop.cancelled() => break,
        }
        let said = announcement.borrow_and_update().clone();
        let known = shared.trust.known();
        let signer = (known.state().level() >= revoada_core::format::CLASSES).then_some(&shared.options.key);
        shared.gossip.publish(&said, &shared.pulse(), signer).await;
        shared.gossip.refresh(&known).await;
        shared.gossip.contact_trusted(&known).await;
        let (majority_alive, has_leader) = (shared.quorum_lost().is_none(), shared.leader_hint().is_some());
        shared.trust.guard.observe(majority_alive, has_leader);
        match shared.gossip.twin().await {
            Some(Twin::EarlierRuns) => shared.halt(format!(
                "another process uses the same key, so {} was cloned from a running member: \
                 move it aside on the clone and join with a new ticket",
                shared.options.dir.display()
            )),
            Some(Twin::LaterStopped(generation)) => {
                tracing::error!("another process used the same key and has stopped; is a machine a clone of this one?");
                // Replicas refuse the requests of an earlier boot than the last one that they have seen.
                shared.boot.fetch_max(generation + 1, Ordering::Relaxed);
                shared.gossip.supersede(generation).await;
            }
            None => {}
        }
        if shared.follows_earlier_restore() {
            shared.halt(
                "the cluster was restored again from the snapshot that this member's data descends from: \
                 move its data directory aside and join with a new ticket"
                    .to_owned(),
            );
        }
        for (id, heard) in shared.gossip.everyone().borrow().iter() {
            if *id != shared.me && !heard.announcement.addresses.is_empty() {
                shared.mesh.update_addresses(*id, heard.announcement.addresses.clone());
            }
        }
    }
    shared.gossip.stop().await;
}

/// Starts gossip again whenever it ends: without it the others would hold this member for dead.
async fn revive_loop(shared: Arc<Shared>) {
    loop {
        tokio::select! {
            // A stop ends gossip too, and that is no reason for a warning.
            biased;
            () = shared.stop.cancelled() => return,
            () = shared.gossip.ended() => {}
        }
        tokio::select! {
            () = tokio::time::sleep(REVIVE_PAUSE) => {}
            () = shared.stop.cancelled() => return,
        }
        match shared.gossip.revive(&shared.trust.known().members()).await {
            Ok(()) => tracing::warn!("gossip was started again"),
            Err(error) => tracing::error!(%error, "gossip cannot be started again; it is tried once more"),
        }
    }
}

impl Shared {
    /// Returns whether a live member has this epoch's number from a later recovery.
    fn follows_earlier_restore(&self) -> bool {
        let known = self.trust.known();
        let Some(ours) = known.last_recovery() else {
            return false;
        };
        let everyone = self.gossip.everyone().borrow().clone();
        let live = everyone.values().filter(|heard| heard.liveness.is_alive());
        live.map(|heard| &heard.pulse)
            .any(|pulse| pulse.epoch == ours.epoch && pulse.recovered_ms > Some(ours.proposed_ms))
    }

    fn pulse(&self) -> Pulse {
        let known = self.trust.known();
        let mut pulse = Pulse {
            api_ready: *self.api_ready.borrow(),
            storage_ok: self.halted.borrow().is_none() && !self.is_disk_full(),
            disk_full: self.is_disk_full(),
            election_timeout_ms: self.needed_timeout_ms.load(Ordering::Relaxed),
            role: known.role(&self.me),
            height: known.chain().height(),
            levels: self.options.levels,
            epoch: known.version().epoch,
            recovered_ms: known.last_recovery().map(|block| block.proposed_ms),
            rebuilding: self.is_rebuilding(),
            refused_recovery: self.trust.guard.refused(),
            ..Pulse::default()
        };
        if let Some(replica) = self.running() {
            let metrics = replica.raft.metrics().borrow_watched().clone();
            pulse.replica = true;
            if replica.epoch == pulse.epoch {
                pulse.hashes = replica.machine.hashes();
            }
            pulse.leader = metrics.current_leader;
            pulse.term = metrics.current_term;
            // Rounded down, so that a busy cluster does not gossip every entry.
            pulse.applied = metrics.last_applied.map_or(0, |id| id.index);
            pulse.storage_ok &= metrics.running_state.is_ok() || replica.is_retired();
        }
        pulse
    }
}

/// Follows the picture: peers, sessions and the member's file.
async fn trust_loop(shared: Arc<Shared>) {
    let mut watch = shared.trust.watch();
    loop {
        let members: Vec<MemberId> = {
            let known = watch.borrow_and_update();
            known.chain().admitted().keys().copied().collect()
        };
        shared.gossip.set_members(&members).await;
        (shared.options.trust_changed)();
        shared.rpc.retain(|peer| members.contains(peer));
        let trust = Arc::clone(&shared.trust);
        let saved = crate::blocking::run(move || trust.save()).await;
        let is_saved = !matches!(saved, Ok(Err(_)));
        if let Ok(Err(error)) = saved {
            tracing::error!(%error, "the picture of the cluster cannot be saved; trying again");
        }
        if !members.contains(&shared.me) {
            let standing = shared.trust.known().chain().standing(&shared.me).to_string();
            shared.halt(format!(
                "this member's key is {standing} in cluster {}",
                shared.cluster.short()
            ));
        }
        shared.stop.run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL)).await;
        tokio::select! {
            // The latest change is saved before a stop: it may be an expulsion.
            biased;
            changed = watch.changed(), if is_saved => if changed.is_err() { return },
            () = shared.stop.cancelled() => return,
            () = std::future::ready(()), if !is_saved => {}
        }
    }
}

/// A proved newer epoch: follow it, or stop for good.
async fn claim_loop(shared: Arc<Shared>) {
    let mut claims = shared.trust.watch_claim();
    loop {
        let claim = claims.borrow_and_update().clone();
        match claim {
            EpochClaim::None => {}
            EpochClaim::Kept { epoch } => {
                tracing::warn!(epoch, "closing the replica of the old epoch");
                close_replica(&shared).await;
                // The picture of the new epoch comes over connections of the new epoch only.
                (shared.options.trust_changed)();
            }
            EpochClaim::Fenced { epoch, survivor } => {
                close_replica(&shared).await;
                shared.halt(format!(
                    "this member is fenced: the cluster went on as epoch {epoch} without it, recovered by {}; \
                     move its data directory aside and join with a new ticket",
                    survivor.short()
                ));
            }
        }
        tokio::select! {
            changed = claims.changed() => if changed.is_err() { return },
            () = shared.stop.cancelled() => return,
        }
    }
}

impl Shared {
    pub(crate) fn halt(&self, reason: String) {
        self.halted.send_if_modified(|halted| {
            let first = halted.is_none();
            if first {
                tracing::error!(%reason, "this member halts");
                *halted = Some(reason);
            }
            first
        });
    }
}

/// Opens this member's replica unless it is open.
pub(super) async fn open_replica(shared: &Arc<Shared>) -> Result<Arc<Replica>, ReplicaError> {
    let _guard = shared.opening.lock().await;
    if let Some(replica) = shared.running() {
        return Ok(replica);
    }
    if shared.lacks_space.load(Ordering::Relaxed) {
        return Err(ReplicaError::NoSpace);
    }
    match open_locked(shared, shared.trust.known().version().epoch).await {
        Err(error) if error.is_out_of_space() && shared.has_rebuild_source() => {
            tracing::error!(%error, "the replica stays closed until the disk has room");
            shared.lacks_space.store(true, Ordering::Relaxed);
            Err(ReplicaError::NoSpace)
        }
        opened => opened,
    }
}

/// Opens the replica of an epoch; the caller holds the lock and has closed any other.
pub(super) async fn open_locked(shared: &Arc<Shared>, epoch: u64) -> Result<Arc<Replica>, ReplicaError> {
    let storage = super::rebuild::open_checked(shared, epoch).await?;
    start_locked(shared, storage, epoch).await
}

/// Starts a replica on opened files; the caller holds the lock.
pub(super) async fn start_locked(
    shared: &Arc<Shared>,
    storage: Storage,
    epoch: u64,
) -> Result<Arc<Replica>, ReplicaError> {
    let known = shared.trust.known();
    let recovery = known.last_recovery().filter(|block| block.epoch == epoch);
    let (rpc, recovered_ms) = (shared.rpc.clone(), recovery.map(|block| block.proposed_ms));
    let (timing, deadlines) = (shared.options.timing, shared.deadlines.clone());
    let signer = Signer {
        key: shared.options.key.clone(),
        known: shared.trust.watch(),
    };
    let replica = Replica::start(signer, storage, rpc, timing, deadlines, epoch, recovered_ms).await?;
    // It has the usual time to hear a leader.
    *shared.leader_contact.lock() = Some(Instant::now());
    shared.phase.send_replace(ReplicaPhase::Opening);
    Ok(run_replica(shared, replica))
}

/// Restarts the consensus core of `replica` with `timing` and any further entries, unless it was closed meanwhile.
pub(super) async fn restart_replica(shared: &Arc<Shared>, replica: &Replica, timing: Timing, suffix: Option<Suffix>) {
    let _guard = shared.opening.lock().await;
    if shared.is_current(replica) && !shared.is_recovering() {
        match replica.restart(timing, suffix).await {
            Ok(restarted) => drop(run_replica(shared, restarted)),
            Err(error) => shared.halt(error.to_string()),
        }
    }
}

/// Makes `replica` the running one, and starts its tasks.
fn run_replica(shared: &Arc<Shared>, replica: Replica) -> Arc<Replica> {
    let replica = Arc::new(replica);
    shared.replica.send_replace(Some(Arc::clone(&replica)));
    shared.spawn("replica", follow_replica(Arc::clone(shared), Arc::clone(&replica)));
    shared.spawn("leader", super::leader::run(Arc::clone(shared), Arc::clone(&replica)));
    let (stop, open) = (shared.stop.clone(), Arc::clone(&replica));
    shared.spawn("Raft snapshots", async move {
        stop.run_until_cancelled(open.take_snapshots()).await;
    });
    replica
}

/// Closes this member's replica; its files stay, because a key must never come back with an empty log.
pub(super) async fn close_replica(shared: &Arc<Shared>) {
    let _guard = shared.opening.lock().await;
    close_locked(shared).await;
}

pub(super) async fn close_locked(shared: &Arc<Shared>) {
    let Some(replica) = shared.replica.send_replace(None) else {
        return;
    };
    shared.phase.send_replace(ReplicaPhase::None);
    shared.leadership.send_replace(None);
    shared.options.application.close();
    // Closing fails the writes that wait for space. None of them was acknowledged.
    if let Err(error) = replica.close().await
        && !shared.lacks_space.load(Ordering::Relaxed)
    {
        tracing::error!(%error, "the replica did not close cleanly");
    }
    tracing::info!("the replica is closed");
}

/// While a replica is open: its picture is this member's, its leader decides whether it is ready.
async fn follow_replica(shared: Arc<Shared>, replica: Arc<Replica>) {
    let mut known = replica.machine.known();
    let mut metrics = replica.raft.server_metrics();
    let mut applied = replica.machine.applied();
    loop {
        if !shared.is_current(&replica) {
            return;
        }
        let newest = known.borrow_and_update().clone();
        // What a recovery passes through is nobody's picture until it has begun its epoch.
        if let Some(newest) = newest.filter(|_| !shared.is_recovering()) {
            shared.trust.accept(newest);
        }
        replica
            .raft
            .runtime_config()
            .elect(replica.may_vote() && !replica.is_disk_full() && !shared.is_restricted_witness());
        let state = replica.metrics();
        replica.machine.snapshots().keep_previous(!shared.has_rebuild_source());
        if let Err(fatal) = &state.running_state
            && shared.is_current(&replica)
        {
            shared.halt(format!("the replica stopped: {fatal}"));
        }
        // A core that died without a word still says so when it is asked.
        if let Ok(Err(fatal)) = tokio::time::timeout(CORE_DEADLINE, replica.raft.is_initialized()).await
            && shared.is_current(&replica)
        {
            shared.halt(format!("the replica stopped: {fatal}"));
        }
        let caught_up = !shared.is_recovering()
            && replica.may_vote()
            && state.current_leader.is_some()
            && state.last_applied.map(|id| id.index) >= state.local_committed.map(|id| id.index)
            && replica.machine.known().borrow().is_some();
        if caught_up && *shared.phase.borrow() == ReplicaPhase::Opening {
            shared.phase.send_replace(ReplicaPhase::Ready);
        }
        let opening = *shared.phase.borrow() == ReplicaPhase::Opening;
        // The end of a recovery is no event of the replica.
        let look = Duration::from_millis(if shared.is_recovering() { 50 } else { 1_000 });
        tokio::select! {
            changed = known.changed() => if changed.is_err() { return },
            changed = metrics.changed() => if changed.is_err() {
                // The core is gone. Unless the replica was closed on purpose, that is this member's end.
                let reason = match replica.metrics().running_state {
                    Err(fatal) => fatal.to_string(),
                    Ok(()) => "its core ended".to_owned(),
                };
                if shared.is_current(&replica) {
                    shared.halt(format!("the replica stopped: {reason}"));
                }
                return;
            },
            changed = applied.changed(), if opening => if changed.is_err() { return },
            () = tokio::time::sleep(look) => {}
            () = shared.stop.cancelled() => return,
        }
    }
}

/// Closes a replica that no configuration has, and opens the one that a configuration has.
async fn role_loop(shared: Arc<Shared>) {
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            () = shared.stop.cancelled() => return,
        }
        let known = shared.trust.known();
        // A picture without any voter is one that was made before the first configuration was known.
        let placed = !known.config().voters.is_empty();
        let wanted = known.config().contains(&shared.me) && shared.halted.borrow().is_none();
        if shared.is_recovering() {
            continue;
        }
        if super::space::follow(&shared).await {
            continue;
        }
        if let Some(loss) = shared.loss() {
            if let Err(error) = super::rebuild::attempt(&shared, &loss).await {
                shared.halt(error.to_string());
            }
            continue;
        }
        let epoch = known.version().epoch;
        match (shared.running(), wanted) {
            (Some(replica), _) if replica.epoch < shared.trust.epoch() => {
                tracing::warn!(epoch = replica.epoch, "closing the replica of an epoch that is over");
                close_replica(&shared).await;
            }
            (Some(_), false) if placed && shared.leaderless_for(LEADERLESS) => {
                tracing::info!("this member is in no Raft configuration any more: closing its replica");
                close_replica(&shared).await;
            }
            (None, true) if epoch == shared.trust.epoch() => match open_replica(&shared).await {
                Ok(_) | Err(ReplicaError::Lost(_) | ReplicaError::NoSpace) => {}
                Err(error) => shared.halt(error.to_string()),
            },
            _ => {}
        }
    }
}

impl Shared {
    /// Whether no leader has spoken to this replica for a while, nor does it lead itself.
    pub(crate) fn leaderless_for(&self, time: Duration) -> bool {
        let time = self.deadlines.scale(time);
        if self.leadership.borrow().is_some() {
            // A leader that hears nobody may have been taken out without hearing of that either.
            return self
                .running()
                .is_some_and(|replica| !super::propose::heard_majority(&replica, time));
        }
        self.leader_contact.lock().is_none_or(|at| at.elapsed() > time)
    }
}

impl Member {
    /// Streams of the layer above; taken once.
    pub fn take_api_streams(&self) -> Option<mpsc::Receiver<(MemberId, StreamClass, revoada_mesh::MeshStream)>> {
        self.shared.api_streams.lock().take()
    }

    /// Stops: hands leadership over if it can, closes the replica, ends every task. Bounded.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = self.hand_over_leadership(Duration::from_secs(1)).await {
                tracing::info!(%error, "leadership was not handed over");
            }
            self.shared.stop.cancel();
            close_replica(&self.shared).await;
            self.shared.tasks.close();
            if tokio::time::timeout(Duration::from_secs(3), self.shared.tasks.wait())
                .await
                .is_err()
            {
                tracing::warn!("some tasks did not end within 3 s");
            }
        })
    }
}
