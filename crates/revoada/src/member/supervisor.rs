//! Member startup and supervision loops. Keeps a replica open exactly while the member is in the Raft configuration.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::command::{Command, MeshCommand};
use revoada_mesh::gossip::{GossipDirectory, GossipTransport};
use revoada_mesh::{Mesh, StreamClass};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::advertised::Advertised;
use super::authorize::Call;
use super::contact::Contact;
use super::copy::StoredWatermarks;
use super::departure::REJOIN;
use super::faults::Faults;
use super::health::Health;
use super::lifecycle::{Lifecycle, LifecycleGuard, ReplicaLoss};
use super::propose::Attempt;
use super::requests::Requests;
use super::rounds::Rounds;
use super::service::{MemberReplicas, PeerService};
use super::tasks::Tasks;
use super::trust::EpochClaim;
use super::{Departure, Member, MemberOptions, MemberTrust, Shared, Start, StartError};
use crate::gossip::{self, DuplicateProcess, Gossip, HeartbeatPayload};
use crate::raft::replica::{History, Replica, ReplicaError};
use crate::raft::service::{RaftService, idle_heartbeat};
use crate::raft::signed::{LogSuffix, Signer};
use crate::raft::storage::Storage;
use crate::raft::timing::{Deadlines, Timing};
use crate::rpc::{MESH_SERVER, PeerStream, RpcClient, RpcPeer, mesh_server};

/// Interval of the role loop.
const TICK: Duration = Duration::from_millis(200);

/// Interval of the role loop while the replica is as it should be. Only a full disk needs it; other causes wake the loop.
const SETTLED_TICK: Duration = Duration::from_secs(1);

/// Interval at which unchanged addresses are confirmed to the address book.
const ADDRESSES_INTERVAL: Duration = Duration::from_secs(10);

/// A member outside the Raft configuration closes its replica after this long without leader contact.
const LEADERLESS: Duration = Duration::from_millis(2_000);

/// Timeout of the Raft liveness probe.
const CORE_DEADLINE: Duration = Duration::from_millis(200);

/// Delay before gossip is restarted.
const GOSSIP_RESTART_DELAY: Duration = Duration::from_millis(500);

/// Minimum interval between writes of the member file.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn start(
    options: MemberOptions,
    start: Start,
    mesh: Arc<dyn Mesh>,
    trust: Arc<MemberTrust>,
    boot: u64,
) -> Result<Member, StartError> {
    let me = options.key.member_id();
    let membership = trust.membership_view();
    let cluster = membership.chain().cluster();
    trust.set_addresses(options.announcement.addresses.clone());
    if let Err(super::trust::TrustFileError::Io { path, source }) = trust.save() {
        // With the file from the last run, the member can start on a full disk. The write is retried later.
        if !revoada_log::is_out_of_space(&source) || !options.disk.exists(&path).unwrap_or(false) {
            let what = "writing";
            return Err(StartError::Io { what, path, source });
        }
    }
    let members: Vec<MemberId> = membership.chain().admitted().keys().copied().collect();
    let transport = GossipTransport::new(Arc::clone(&mesh), Arc::new(GossipDirectory::default()))
        .with_filter(gossip::filter(trust.watch()));
    let gossip = Gossip::start(me, cluster, boot, transport, members).await?;
    let shared = Arc::new(Shared {
        me,
        cluster,
        rpc: RpcClient::new(Arc::clone(&mesh)),
        mesh,
        trust,
        gossip,
        deadlines: Deadlines::new(options.timing),
        stop: CancellationToken::new(),
        lifecycle: Lifecycle::closed(),
        requests: Requests::new(me, boot),
        contact: Contact::default(),
        advertised: Advertised::new(&options),
        watermarks: StoredWatermarks::load(&options),
        faults: Faults::default(),
        health: Health::default(),
        tasks: Tasks::on_current_runtime(),
        rounds: Rounds::new(),
        joins: super::join::Joins::default(),
        sealing: Mutex::default(),
        api_streams: Mutex::default(),
        options,
    });
    let raft_service = RaftService::new(Arc::new(MemberReplicas {
        shared: Arc::clone(&shared),
    }));
    let peer_service = PeerService {
        shared: Arc::clone(&shared),
    };
    let gate = Arc::clone(&shared);
    let raft_gate = move |request: tonic::Request<()>| gate.authorize(&request, Call::Raft).map(|_| request);
    let (rpc_streams, server) = mesh_server(raft_service, raft_gate, peer_service, shared.stop.clone());
    shared.run(server);
    let (api_tx, api_rx) = mpsc::channel(64);
    shared.spawn("mesh streams", accept_streams(Arc::clone(&shared), rpc_streams, api_tx));
    *shared.api_streams.lock() = Some(api_rx);
    shared.spawn("idle heartbeats", serve_heartbeats(Arc::clone(&shared)));
    shared.spawn("gossip", gossip_loop(Arc::clone(&shared)));
    shared.spawn("gossip restart", gossip_restart_loop(Arc::clone(&shared)));
    shared.spawn("member file", trust_loop(Arc::clone(&shared)));
    shared.spawn("epoch", claim_loop(Arc::clone(&shared)));
    shared.spawn("membership sync", super::view_sync::run(Arc::clone(&shared)));
    match start {
        Start::Found(genesis) => found(&shared, genesis).await?,
        // The first start ended after it had written the member file, and perhaps before it had committed the genesis.
        Start::Continue(membership) if membership.version().index == 0 => {
            found(&shared, membership.chain().genesis_block().clone()).await?
        }
        Start::Continue(membership) => {
            let dir = shared.replica_dir(membership.version().epoch);
            let exists = |path: &std::path::Path| {
                shared.options.disk.exists(path).map_err(|source| StartError::Io {
                    what: "checking",
                    path: path.to_path_buf(),
                    source,
                })
            };
            if exists(&super::recover::intent_path(&shared))? {
                super::recover::resume(&shared)
                    .await
                    .map_err(|error| StartError::Recovery(error.to_string()))?;
            } else if membership.config().contains(&me) || exists(&dir.join("log"))? {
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
    shared.spawn("fork detection", super::fork::run(Arc::clone(&shared)));
    shared.spawn("disk probe", super::disk_probe::run(Arc::clone(&shared)));
    shared.spawn("watermarks", super::copy::run(Arc::clone(&shared)));
    shared.spawn("erasure", super::erase::run(Arc::clone(&shared)));
    Ok(Member { shared })
}

/// Bootstraps a new cluster: this member is the only voter and commits the genesis.
async fn found(shared: &Arc<Shared>, genesis: revoada_core::chain::Genesis) -> Result<(), StartError> {
    let replica = open_replica(shared).await?;
    let initialized = replica.is_initialized().await.map_err(StartError::Genesis)?;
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
            .propose_local(&replica, command.clone(), Duration::from_secs(2))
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

/// Dispatches incoming mesh streams by class.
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
        if shared.is_join_tunnel(&incoming.peer, incoming.class) {
            shared.answer_join_tunnel(incoming.stream);
            continue;
        }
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
                    return shared.report_exit(MESH_SERVER);
                }
            }
            class => {
                // If the queue is full, dropping the stream resets it, so the peer gets an error immediately.
                let _ = api.try_send((incoming.peer, class, incoming.stream));
            }
        }
    }
}

/// Answers the heartbeats of an idle leader, and receives the responses to this member's own.
async fn serve_heartbeats(shared: Arc<Shared>) {
    let source = MemberReplicas {
        shared: Arc::clone(&shared),
    };
    let serving = shared
        .rpc
        .heartbeats()
        .serve(|peer, raw| idle_heartbeat(&source, peer, raw));
    shared.stop.run_until_cancelled(serving).await;
}

/// Publishes this member's heartbeat payload and refreshes the peer states.
async fn gossip_loop(shared: Arc<Shared>) {
    let mut due = Instant::now();
    let mut last_round = Instant::now();
    let (mut announcement, mut phase) = (
        shared.advertised.announcement.subscribe(),
        shared.lifecycle.watch_phase(),
    );
    let mut api_ready = shared.advertised.api_ready.subscribe();
    let mut links = super::links::LinkReporter::default();
    let (mut peer_states, mut addresses_at) = (shared.gossip.peer_states(), Instant::now());
    loop {
        tokio::select! {
            () = tokio::time::sleep_until(due) => {}
            () = shared.gossip.prompted(last_round, &*shared.mesh) => {}
            Ok(()) = phase.changed() => {}
            Ok(()) = announcement.changed() => {}
            Ok(()) = api_ready.changed() => {}
            () = shared.stop.cancelled() => break,
        }
        last_round = Instant::now();
        links.measure(&shared);
        let announced = announcement.borrow_and_update().clone();
        let membership = shared.trust.membership_view();
        let signer = revoada_core::format::records_access(membership.state().level()).then_some(&shared.options.key);
        shared.examine(&membership);
        shared.gossip.publish(&announced, &shared.heartbeat(), signer).await;
        let crash_due = shared.gossip.refresh(&membership, &*shared.mesh).await;
        shared.judge(&membership);
        let next = shared.gossip.run_round(&membership).await;
        due = match next.awaits_push {
            true => Instant::now() + next.pause,
            false => shared.tick(next.pause).deadline(),
        };
        due = due.min(crash_due.unwrap_or(due));
        shared.mesh.keep_alive();
        let is_settled = membership.state().in_flight().is_none() && !shared.is_recovering();
        shared
            .rounds
            .finish(next.is_calm && is_settled && shared.is_health_calm());
        let (majority_alive, has_leader) = (shared.quorum_lost().is_none(), shared.leader_hint().is_some());
        shared.trust.guard.observe(majority_alive, has_leader);
        if let Some(age) = shared.running().and_then(|replica| replica.quorum_ack_age()) {
            shared.trust.guard.record_replication(age);
        }
        match shared.gossip.check_duplicates().await {
            Some(DuplicateProcess::EarlierRuns) => shared.halt(format!(
                "another process uses the same key, so {} was cloned from a running member: \
                 {REJOIN}, on the clone",
                shared.options.dir.display()
            )),
            Some(DuplicateProcess::LaterStopped(generation)) => {
                tracing::error!("another process used the same key and has stopped; check for a clone of this machine");
                shared.requests.supersede(generation);
                shared.gossip.supersede(generation).await;
            }
            None => {}
        }
        if shared.follows_earlier_restore() {
            shared.halt(format!(
                "the cluster was restored again from the snapshot that this member's data descends from: {REJOIN}"
            ));
        }
        if !peer_states.has_changed().unwrap_or(false) && addresses_at.elapsed() < ADDRESSES_INTERVAL {
            continue;
        }
        addresses_at = Instant::now();
        for (id, peer_state) in peer_states.borrow_and_update().iter() {
            if *id != shared.me && !peer_state.announcement.addresses.is_empty() {
                shared
                    .mesh
                    .update_addresses(*id, peer_state.announcement.addresses.clone());
            }
        }
    }
    shared.gossip.stop().await;
}

/// Restarts gossip whenever it exits. Without gossip, peers would consider this member dead.
async fn gossip_restart_loop(shared: Arc<Shared>) {
    loop {
        tokio::select! {
            // Shutdown also ends gossip, which should not log a warning.
            biased;
            () = shared.stop.cancelled() => return,
            () = shared.gossip.ended() => {}
        }
        tokio::select! {
            () = tokio::time::sleep(GOSSIP_RESTART_DELAY) => {}
            () = shared.stop.cancelled() => return,
        }
        match shared.gossip.restart(&shared.trust.membership_view().members()).await {
            Ok(()) => tracing::warn!("restarted gossip"),
            Err(error) => tracing::error!(%error, "failed to restart gossip; retrying"),
        }
    }
}

impl Shared {
    /// Returns whether a live member has the same epoch number from a later recovery.
    fn follows_earlier_restore(&self) -> bool {
        let membership = self.trust.membership_view();
        let Some(ours) = membership.last_recovery() else {
            return false;
        };
        let peer_states = self.gossip.peer_states().borrow().clone();
        let live = peer_states.values().filter(|peer_state| peer_state.liveness.is_alive());
        live.map(|peer_state| &peer_state.heartbeat)
            .any(|heartbeat| heartbeat.epoch == ours.epoch && heartbeat.recovered_ms > Some(ours.proposed_ms))
    }

    fn heartbeat(&self) -> HeartbeatPayload {
        let membership = self.trust.membership_view();
        let mut heartbeat = HeartbeatPayload {
            api_ready: *self.advertised.api_ready.borrow(),
            storage_ok: !self.faults.is_halted() && !self.is_disk_full(),
            disk_full: self.is_disk_full(),
            election_timeout_ms: self.advertised.election_timeout_ms(),
            role: membership.role(&self.me),
            levels: self.options.levels,
            epoch: membership.version().epoch,
            recovered_ms: membership.last_recovery().map(|block| block.proposed_ms),
            rebuilding: self.is_rebuilding(),
            rolled_back: self.rolled_back_peers(),
            refused_recovery: self.trust.guard.refused(),
            ..HeartbeatPayload::default()
        };
        if let Some(last_index) = self.copied_index() {
            heartbeat.copied = true;
            heartbeat.applied = last_index;
        }
        if let Some(replica) = self.running() {
            let status = replica.status();
            heartbeat.replica = true;
            heartbeat.watermark = self.watermark();
            heartbeat.sealed_head = membership
                .state()
                .seals()
                .values()
                .next_back()
                .map(|seal| (seal.index, seal.hash));
            heartbeat.height = membership.chain().height();
            if replica.epoch == heartbeat.epoch {
                heartbeat.hashes = replica.machine.hashes();
            }
            heartbeat.leader = status.leader;
            heartbeat.term = status.term;
            heartbeat.applied = status.applied_index();
            heartbeat.storage_ok &= status.failure.is_none() || replica.is_retired();
        }
        heartbeat
    }
}

/// Applies changes of the membership view to gossip, connections, RPC sessions and the member file.
async fn trust_loop(shared: Arc<Shared>) {
    let mut watch = shared.trust.watch();
    loop {
        let members: Vec<MemberId> = {
            let membership = watch.borrow_and_update();
            membership.chain().admitted().keys().copied().collect()
        };
        shared.gossip.set_members(&members).await;
        (shared.options.trust_changed)();
        shared.rpc.retain(|peer| members.contains(peer));
        let saved = shared.trust.save_unblocked().await;
        let is_saved = !matches!(saved, Some(Err(_)));
        if let Some(Err(error)) = saved {
            tracing::error!(%error, "failed to save the membership view; retrying");
        }
        if let Some(departure) = Departure::in_view(shared.me, &shared.trust.membership_view()) {
            shared.record_departure(departure).await;
        } else if !members.contains(&shared.me) {
            let standing = shared.trust.membership_view().chain().standing(&shared.me).to_string();
            shared.halt(format!(
                "this member's key is {standing} in cluster {}",
                shared.cluster.short()
            ));
        }
        shared.stop.run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL)).await;
        tokio::select! {
            // Save the latest change before stopping, because it may be an expulsion.
            biased;
            changed = watch.changed(), if is_saved => if changed.is_err() { return },
            () = shared.stop.cancelled() => return,
            () = std::future::ready(()), if !is_saved => {}
        }
    }
}

/// Handles proof of a newer epoch: follows it, or halts if this member is fenced.
async fn claim_loop(shared: Arc<Shared>) {
    let mut claims = shared.trust.watch_claim();
    loop {
        let claim = claims.borrow_and_update().clone();
        match claim {
            EpochClaim::None => {}
            EpochClaim::Kept { epoch } => {
                tracing::warn!(epoch, "closing the replica of the old epoch");
                // A replica can take seconds to close. Peers of the old epoch must not count it for a quorum meanwhile.
                (shared.options.trust_changed)();
                close_replica(&shared).await;
                // The new epoch's membership view arrives only over connections of the new epoch.
                (shared.options.trust_changed)();
            }
            EpochClaim::Fenced { epoch, survivor } => {
                close_replica(&shared).await;
                shared.halt(format!(
                    "this member is fenced: the cluster went on as epoch {epoch} without it, recovered by {}; \
                     {REJOIN}",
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
        if self.faults.set_halted(reason.clone()) {
            tracing::error!(%reason, "halting this member");
        }
    }
}

/// Opens this member's replica, unless it is already open.
pub(super) async fn open_replica(shared: &Arc<Shared>) -> Result<Arc<Replica>, ReplicaError> {
    let guard = shared.lifecycle.lock().await;
    if let Some(replica) = shared.running() {
        return Ok(replica);
    }
    if shared.lifecycle.lacks_space() {
        return Err(ReplicaError::NoSpace);
    }
    match open_locked(shared, &guard, shared.trust.membership_view().version().epoch).await {
        Err(error) if error.is_out_of_space() && shared.has_rebuild_source() => {
            tracing::error!(%error, "the disk is full; the replica stays closed until space is available");
            shared.lifecycle.set_lacks_space(true);
            Err(ReplicaError::NoSpace)
        }
        opened => opened,
    }
}

/// Opens the replica of an epoch. The caller has closed any other replica.
pub(super) async fn open_locked(
    shared: &Arc<Shared>,
    guard: &LifecycleGuard<'_>,
    epoch: u64,
) -> Result<Arc<Replica>, ReplicaError> {
    let storage = super::rebuild::open_checked(shared, guard, epoch).await?;
    start_locked(shared, guard, storage, epoch).await
}

/// Starts a replica on opened storage.
pub(super) async fn start_locked(
    shared: &Arc<Shared>,
    guard: &LifecycleGuard<'_>,
    storage: Storage,
    epoch: u64,
) -> Result<Arc<Replica>, ReplicaError> {
    let membership = shared.trust.membership_view();
    let recovery = membership.last_recovery().filter(|block| block.epoch == epoch);
    let history = History {
        epoch,
        recovered_ms: recovery.map(|block| block.proposed_ms),
        watermarks: Arc::clone(&shared.watermarks.current),
    };
    let (timing, deadlines) = (shared.options.timing, shared.deadlines.clone());
    let signer = Signer {
        key: shared.options.key.clone(),
        membership: shared.trust.watch(),
    };
    let start = Replica::start(signer, storage, shared.rpc.clone(), timing, deadlines, history);
    let replica = Arc::new(shared.on_own_runtime(start).await?);
    // Give the new replica the usual time to hear from a leader.
    shared.contact.reset_silence();
    guard.open(Arc::clone(&replica));
    spawn_replica_tasks(shared, &replica);
    Ok(replica)
}

/// Restarts the Raft instance of `replica` with `timing` and any extra entries, unless the replica was closed
/// meanwhile.
pub(super) async fn restart_replica(
    shared: &Arc<Shared>,
    replica: &Replica,
    timing: Timing,
    suffix: Option<LogSuffix>,
) {
    let guard = shared.lifecycle.lock().await;
    if shared.is_current(replica) && !shared.is_recovering() {
        match shared.on_own_runtime(replica.restart(timing, suffix)).await {
            Ok(restarted) => {
                let restarted = Arc::new(restarted);
                guard.restart(Arc::clone(&restarted));
                spawn_replica_tasks(shared, &restarted);
            }
            Err(error) => shared.halt(error.to_string()),
        }
    }
}

/// Starts the tasks of the replica that has just become the running one.
fn spawn_replica_tasks(shared: &Arc<Shared>, replica: &Arc<Replica>) {
    shared.spawn("replica", follow_replica(Arc::clone(shared), Arc::clone(replica)));
    shared.spawn("leader", super::leader::run(Arc::clone(shared), Arc::clone(replica)));
    let (stop, failover) = (
        shared.stop.clone(),
        super::failover::run(Arc::clone(shared), Arc::clone(replica)),
    );
    shared.spawn("failover", async move {
        stop.run_until_cancelled(failover).await;
    });
    let (stop, open) = (shared.stop.clone(), Arc::clone(replica));
    shared.spawn("Raft snapshots", async move {
        stop.run_until_cancelled(open.take_snapshots()).await;
    });
}

/// Closes this member's replica. Its files are kept, because a member must never return with an empty log.
pub(super) async fn close_replica(shared: &Arc<Shared>) {
    let guard = shared.lifecycle.lock().await;
    close_locked(shared, &guard, None).await;
}

/// Closes the replica if it is open. With a `loss`, it then waits for a rebuild.
pub(super) async fn close_locked(shared: &Arc<Shared>, guard: &LifecycleGuard<'_>, loss: Option<ReplicaLoss>) {
    let Some(replica) = guard.close(loss) else {
        return;
    };
    shared.rounds.set_raft_calm(true);
    shared.options.application.close();
    // Closing fails the writes that wait for space. None of them was acknowledged.
    if let Err(error) = replica.close().await
        && !shared.lifecycle.lacks_space()
    {
        tracing::error!(%error, "failed to close the replica cleanly");
    }
    tracing::info!("closed the replica");
}

/// Follows an open replica: publishes its membership view, marks it ready once it has caught up, and halts if it fails.
async fn follow_replica(shared: Arc<Shared>, replica: Arc<Replica>) {
    let mut membership = replica.machine.membership_view();
    let mut server_state = replica.watch_server_state();
    let mut applied = replica.machine.applied();
    loop {
        if !shared.is_current(&replica) {
            return;
        }
        let newest = membership.borrow_and_update().clone();
        // Intermediate states of a recovery are not published until the new epoch has started.
        if let Some(newest) = newest.filter(|_| !shared.is_recovering()) {
            shared.trust.accept(newest);
        }
        replica.enable_elections(shared.may_campaign(&replica));
        let status = replica.status();
        if status.leader.is_some() {
            replica.counters().see_leader(status.term);
        }
        replica.machine.snapshots().keep_previous(!shared.has_rebuild_source());
        if let Some(fatal) = &status.failure
            && shared.is_current(&replica)
        {
            shared.halt(format!("the replica stopped: {fatal}"));
        }
        // Probe Raft, because it may have stopped without updating its metrics.
        if let Ok(Err(fatal)) = tokio::time::timeout(CORE_DEADLINE, replica.is_initialized()).await
            && shared.is_current(&replica)
        {
            shared.halt(format!("the replica stopped: {fatal}"));
        }
        let caught_up = !shared.is_recovering()
            && replica.may_vote()
            && status.leader.is_some()
            && status.last_applied >= status.committed
            && replica.machine.membership_view().borrow().is_some();
        if caught_up {
            shared.lifecycle.mark_ready();
        }
        let opening = shared.lifecycle.is_opening();
        // The end of a recovery triggers no replica event, so poll faster.
        let look = Duration::from_millis(if shared.is_recovering() { 50 } else { 1_000 });
        tokio::select! {
            changed = membership.changed() => if changed.is_err() { return },
            changed = server_state.changed() => if changed.is_err() {
                // Raft has stopped. Unless the replica was closed deliberately, the member halts.
                let reason = replica.status().failure.unwrap_or_else(|| "the Raft task exited".to_owned());
                if shared.is_current(&replica) {
                    shared.halt(format!("the replica stopped: {reason}"));
                }
                return;
            },
            changed = applied.changed(), if opening => if changed.is_err() { return },
            () = shared.rounds.round_or(shared.tick(look)) => {}
            () = shared.stop.cancelled() => return,
        }
    }
}

/// Opens the replica while this member is in the Raft configuration, and closes it otherwise.
async fn role_loop(shared: Arc<Shared>) {
    let (mut views, mut replicas, mut halted) = (
        shared.trust.watch(),
        shared.lifecycle.watch(),
        shared.faults.halted.subscribe(),
    );
    let mut pause = Duration::ZERO;
    loop {
        tokio::select! {
            () = shared.tick(pause), if pause != SETTLED_TICK => {}
            () = shared.rounds.every(SETTLED_TICK) => {}
            Ok(()) = views.changed() => {}
            Ok(()) = replicas.changed() => {}
            Ok(()) = halted.changed() => {}
            () = shared.stop.cancelled() => return,
        }
        if shared.stop.is_cancelled() {
            return;
        }
        pause = TICK;
        let membership = shared.trust.membership_view();
        // A view without voters predates the first Raft configuration.
        let placed = !membership.config().voters.is_empty();
        let wanted = membership.config().contains(&shared.me) && !shared.faults.is_halted();
        if shared.is_recovering() {
            continue;
        }
        if super::disk_full::follow(&shared).await {
            continue;
        }
        if let Some(loss) = shared.loss() {
            if let Err(error) = super::rebuild::attempt(&shared, &loss).await {
                shared.halt(error.to_string());
            }
            continue;
        }
        let epoch = membership.version().epoch;
        match (shared.running(), wanted) {
            (Some(replica), _) if replica.epoch < shared.trust.epoch() => {
                tracing::warn!(epoch = replica.epoch, "closing the replica of an earlier epoch");
                close_replica(&shared).await;
            }
            (Some(_), false) if placed && shared.leaderless_for(LEADERLESS) => {
                if !shared.faults.is_halted() {
                    tracing::info!("closing the replica because this member is no longer in the Raft configuration");
                }
                close_replica(&shared).await;
            }
            (None, true) if epoch == shared.trust.epoch() => match open_replica(&shared).await {
                Ok(_) | Err(ReplicaError::Lost(_) | ReplicaError::NoSpace) => {}
                Err(error) => shared.halt(error.to_string()),
            },
            (Some(_), true) | (None, false) => pause = SETTLED_TICK,
            _ => {}
        }
    }
}

impl Shared {
    /// Returns true if this replica has had no leader contact for `time` or, as the leader, no quorum acknowledgement.
    pub(crate) fn leaderless_for(&self, time: Duration) -> bool {
        let time = self.deadlines.scale(time);
        if self.lifecycle.leadership.borrow().is_some() {
            // An isolated leader may have been removed from the configuration without learning of it.
            return self
                .running()
                .is_some_and(|replica| !replica.has_quorum_ack_within(time));
        }
        self.contact.silence().is_none_or(|silence| silence > time)
    }
}

impl Member {
    /// Takes the receiver of the streams for the layer above. Returns `None` after the first call.
    pub fn take_api_streams(&self) -> Option<mpsc::Receiver<(MemberId, StreamClass, revoada_mesh::MeshStream)>> {
        self.shared.api_streams.lock().take()
    }

    /// Shuts down in bounded time: transfers leadership if possible, closes the replica, and stops every task.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = self.hand_over_leadership(Duration::from_secs(1)).await {
                tracing::info!(%error, "failed to transfer leadership before shutdown");
            }
            if !self.close(Duration::from_secs(3)).await {
                tracing::warn!("some member tasks did not stop within 3 s");
            }
        })
    }

    /// Stops the member as [`Member::shutdown`] does, without transferring leadership first. Returns whether its tasks
    /// ended within `tasks_max` after the replica was closed.
    pub fn close(&self, tasks_max: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            self.shared.stop.cancel();
            close_replica(&self.shared).await;
            self.shared.tasks.tracker.close();
            tokio::time::timeout(tasks_max, self.shared.tasks.tracker.wait())
                .await
                .is_ok()
        })
    }
}
