//! Gossip (chitchat) and the failure detector: each member's announcement, heartbeat payload and liveness. Gossip is
//! only a hint; no decision relies on it alone.

mod decode;
mod detector;
mod duplicates;
pub(crate) mod links;
mod pace;
mod signed;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, spawn_chitchat};
use revoada_core::format::Levels;
use revoada_core::key::SecretKey;
use revoada_core::view::Liveness;
use revoada_core::{Class, ClusterId, MemberId, Role};
use revoada_mesh::Mesh;
use revoada_mesh::gossip::{GossipFilter, GossipTransport, gossip_address};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use self::decode::{Decoder, GossipedState, Values};
use self::detector::Detector;
use self::duplicates::DuplicateDetector;
pub use self::duplicates::DuplicateProcess;
pub(crate) use self::pace::{NextRound, PUSH_INTERVAL, SMALL_CLUSTER_MAX};
use self::pace::{Pacer, suspect_after_ms};
use self::signed::Slot;
use crate::membership::MembershipView;
use crate::raft::state_snapshot::StateHash;
use crate::watermark::Watermark;

/// Maximum number of members. A message lists every process that ran in the last five minutes, and holds 559. This
/// leaves room for a rolling upgrade.
pub const MEMBERS_MAX: usize = 250;

/// Interval of chitchat's own timer. It only forgets dead processes: [`pace`] starts rounds, and [`detector`] judges members.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);

/// chitchat counts a process as dead after this many mean heartbeat intervals of silence.
const PHI_THRESHOLD: f64 = 6.0;

/// Minimum interval between a round and one that a peer's message prompts.
const PROMPT_GAP: Duration = Duration::from_millis(50);

/// Time after which a dead process is forgotten. Messages omit it after half of that.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// A closed port counts as a crash once it has been reported for this long without a packet from the member.
const CLOSED_PORT_AFTER: Duration = Duration::from_millis(150);

/// Time for which other members may still relay the last heartbeats of a crashed member. A later one shows that it is
/// alive behind a firewall.
const RELAY_MS: u64 = 1_000;

/// Grace period after this member starts, before a peer that never sent a heartbeat counts as dead.
const START_GRACE: Duration = Duration::from_secs(4);

/// Maximum size of one published value.
const VALUE_BYTES_MAX: usize = 16 * 1024;

const KEY_ANNOUNCEMENT: &str = "announcement";
/// Gossip key of the [`HeartbeatPayload`].
const KEY_PULSE: &str = "pulse";
const KEY_HASHES: &str = "hashes";

/// Returns the filter that stops nodes and witnesses from relaying other members' state.
pub(crate) fn filter(membership: watch::Receiver<Arc<MembershipView>>) -> GossipFilter {
    GossipFilter::new(
        &[KEY_ANNOUNCEMENT, KEY_PULSE, KEY_HASHES],
        VALUE_BYTES_MAX,
        move |member| {
            #[cfg(feature = "mutations")]
            if sim_mutation::is("trust-relayed-gossip") {
                return true;
            }
            membership.borrow().state().is_trusted(&member)
        },
    )
}

/// A member's gossiped metadata that rarely changes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Announcement {
    /// The member's name.
    pub name: String,
    /// Addresses of the member's mesh port.
    pub addresses: Vec<SocketAddr>,
    /// URL of the member's API endpoint; empty if it serves none.
    pub api: String,
    /// Failure domain.
    pub zone: String,
    /// Software version.
    pub version: String,
    /// Git commit of the member's build; empty if unknown.
    pub commit: String,
    /// Opaque data of the layer above.
    pub extra: String,
}

/// A member's frequently changing state, gossiped with its heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HeartbeatPayload {
    /// Index of the last applied entry; zero without a replica. For a copy, the index of its last entry.
    pub applied: u64,
    /// The leader that the member follows.
    pub leader: Option<MemberId>,
    /// The member's current term.
    pub term: u64,
    /// True if the member's API endpoint is ready.
    pub api_ready: bool,
    /// True if the member's replica is open.
    pub replica: bool,
    /// True if the member can write its log.
    pub storage_ok: bool,
    /// True if a full disk prevents the member from writing its log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// The election timeout that the member's disk and network require, in milliseconds.
    pub election_timeout_ms: u64,
    /// The member's role in its own membership view.
    pub role: Option<Role>,
    /// Height of the member's copy of the chain. Zero without a replica: otherwise each block would make every member
    /// verify a new value of every other member.
    pub height: u64,
    /// Index and hash of the latest sealed block. Like the height, only a replica gossips it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sealed_head: Option<(u64, revoada_core::Hash32)>,
    /// Format levels that the member's binary supports.
    pub levels: Levels,
    /// The member's recovery epoch.
    pub epoch: u64,
    /// Proposal time of the recovery that started this epoch, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovered_ms: Option<u64>,
    /// True if the member lost its replica and may not vote yet.
    pub rebuilding: bool,
    /// True if that is because its files may be an old copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub copied: bool,
    /// The watermark of the member's open replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watermark: Option<Watermark>,
    /// The peers whose watermark has decreased, each with the highest that this member has seen.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rolled_back: Vec<(MemberId, Watermark)>,
    /// The survivor whose recovery this member refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused_recovery: Option<MemberId>,
    /// The member's latest state hashes, oldest first. They rarely change, so they are gossiped under a separate key.
    #[serde(skip)]
    pub hashes: Vec<StateHash>,
}

impl HeartbeatPayload {
    /// Keeps only the fields that apply to a member without a replica.
    fn of_node(self) -> Self {
        Self {
            api_ready: self.api_ready,
            storage_ok: self.storage_ok,
            role: self.role.map(|_| Role::Worker),
            levels: self.levels,
            epoch: self.epoch,
            ..Self::default()
        }
    }

    /// Drops a witness's claims about the cluster, and keeps those about its own replica.
    fn of_witness(self) -> Self {
        Self {
            leader: None,
            term: 0,
            recovered_ms: None,
            refused_recovery: None,
            rolled_back: Vec::new(),
            ..self
        }
    }
}

/// One member's state according to gossip and the failure detector.
#[derive(Debug, Clone, PartialEq)]
pub struct PeerState {
    /// State in the failure detector, with times on the clock of [`Gossip::now_ms`].
    pub liveness: Liveness,
    /// Last time that the heartbeat advanced, on the clock of [`Gossip::now_ms`].
    pub heartbeat_ms: u64,
    /// The member's latest announcement.
    pub announcement: Announcement,
    /// The member's latest heartbeat payload.
    pub heartbeat: HeartbeatPayload,
}

impl PeerState {
    /// Returns the state of a member that has not been heard from.
    fn unknown(now_ms: u64) -> Self {
        Self {
            liveness: Liveness::Unknown,
            heartbeat_ms: now_ms,
            announcement: Announcement::default(),
            heartbeat: HeartbeatPayload::default(),
        }
    }
}

/// The gossip state of every admitted member, including this one, by id.
pub type PeerStates = Arc<BTreeMap<MemberId, PeerState>>;

/// Error starting gossip.
#[derive(Debug, thiserror::Error)]
#[error("failed to start gossip: {0}")]
pub struct GossipError(String);

/// A running chitchat instance and its generation.
struct ChitchatInstance {
    handle: ChitchatHandle,
    generation: u64,
}

/// This member's gossip service.
pub struct Gossip {
    me: MemberId,
    cluster: ClusterId,
    running: tokio::sync::RwLock<ChitchatInstance>,
    transport: GossipTransport,
    started: Instant,
    detectors: parking_lot::Mutex<BTreeMap<MemberId, Detector>>,
    peer_states: watch::Sender<PeerStates>,
    /// The values that were published last, and whether they were signed.
    published: parking_lot::Mutex<[(String, bool); 3]>,
    /// The inputs of those values. Comparing them in each round is cheaper than encoding them.
    inputs: parking_lot::Mutex<Option<(Announcement, links::Report, HeartbeatPayload, bool)>>,
    decoder: parking_lot::Mutex<Decoder>,
    duplicates: parking_lot::Mutex<DuplicateDetector>,
    pacer: parking_lot::Mutex<Pacer>,
    pub(crate) links: links::LinkReports,
}

impl Gossip {
    /// Starts gossiping with `members`. `generation` must increase with each start of this member.
    pub async fn start(
        me: MemberId,
        cluster: ClusterId,
        generation: u64,
        transport: GossipTransport,
        members: Vec<MemberId>,
    ) -> Result<Self, GossipError> {
        transport.set_members(members.iter().copied());
        let running = ChitchatInstance {
            handle: spawn(me, cluster, generation, &transport, &members).await?,
            generation,
        };
        Ok(Self {
            me,
            cluster,
            running: tokio::sync::RwLock::new(running),
            transport,
            started: Instant::now(),
            detectors: parking_lot::Mutex::default(),
            peer_states: watch::Sender::new(PeerStates::default()),
            published: parking_lot::Mutex::default(),
            inputs: parking_lot::Mutex::default(),
            decoder: parking_lot::Mutex::default(),
            duplicates: parking_lot::Mutex::default(),
            pacer: parking_lot::Mutex::new(Pacer::new(me)),
            links: links::LinkReports::default(),
        })
    }

    /// Completes when the chitchat task exits for any reason. An inconsistent message from a peer can cause that.
    pub async fn ended(&self) {
        let watcher = self.running.read().await.handle.termination_watcher();
        if let Err(error) = watcher.await {
            tracing::warn!(error = %format!("{error:#}"), "gossip task exited");
        }
    }

    /// Restarts chitchat after it has exited, with the next generation.
    pub async fn restart(&self, members: &[MemberId]) -> Result<(), GossipError> {
        let mut running = self.running.write().await;
        let generation = running.generation + 1;
        running.handle.abort();
        let handle = spawn(self.me, self.cluster, generation, &self.transport, members).await?;
        *running = ChitchatInstance { handle, generation };
        // The new generation has published nothing yet.
        *self.published.lock() = Default::default();
        *self.inputs.lock() = None;
        self.decoder.lock().clear();
        Ok(())
    }

    /// Returns the monotonic milliseconds since gossip started. All times in this module use this clock.
    pub fn now_ms(&self) -> u64 {
        self.ms_of(Instant::now())
    }

    fn ms_of(&self, at: Instant) -> u64 {
        at.duration_since(self.started).as_millis() as u64
    }

    /// Completes when the leader's round, a peer's new values or the report of a closed port have arrived since the round
    /// at `last_round`.
    pub(crate) async fn prompted(&self, last_round: Instant, mesh: &dyn Mesh) {
        tokio::select! {
            biased;
            () = self.transport.directory().prompted() => {}
            () = mesh.port_closed() => {}
        }
        if last_round.elapsed() < PROMPT_GAP {
            tokio::time::sleep_until(last_round + PROMPT_GAP).await;
        }
    }

    /// Subscribes to the peer states. Receivers are notified of every change except a mere heartbeat advance.
    pub fn peer_states(&self) -> watch::Receiver<PeerStates> {
        self.peer_states.subscribe()
    }

    /// Replaces the set of members to gossip with, after a membership change.
    pub async fn set_members(&self, members: &[MemberId]) {
        self.transport.set_members(members.iter().copied());
        if members.len() <= SMALL_CLUSTER_MAX {
            self.contact(members.iter().copied().filter(|id| *id != self.me)).await;
        }
    }

    /// Starts the exchanges that are due, and returns the time of the next call. Call [`Gossip::refresh`] first.
    pub(crate) async fn run_round(&self, membership: &MembershipView) -> NextRound {
        let peer = |(id, peer_state): (&MemberId, &PeerState)| pace::Peer {
            id: *id,
            is_replica: membership.config().contains(id),
            is_trusted: membership.state().is_trusted(id),
            leads: (peer_state.heartbeat.leader == Some(*id))
                .then_some((peer_state.heartbeat.epoch, peer_state.heartbeat.term)),
            liveness: peer_state.liveness,
            heartbeat_ms: peer_state.heartbeat_ms,
        };
        let peers: Vec<pace::Peer> = self.peer_states.borrow().iter().map(peer).collect();
        let directory = self.transport.directory();
        let pushed_ms = directory.arrivals().pushed.map(|at| self.ms_of(at));
        let round = self.pacer.lock().round(&peers, pushed_ms, self.now_ms());
        directory.follow(round.pusher);
        self.contact(round.contacts).await;
        round.next
    }

    async fn contact(&self, peers: impl IntoIterator<Item = MemberId>) {
        let running = self.running.read().await;
        for peer in peers {
            self.transport.directory().allow_round(peer);
            // Fails only if chitchat has exited, which the supervisor detects separately.
            let _ = running.handle.gossip(gossip_address(peer));
        }
    }

    /// Publishes this member's announcement and heartbeat payload, signed if `signer` is given.
    pub async fn publish(&self, announcement: &Announcement, heartbeat: &HeartbeatPayload, signer: Option<&SecretKey>) {
        let report = self.links.own.lock().clone();
        let inputs = Some((announcement.clone(), report, heartbeat.clone(), signer.is_some()));
        if !update(&mut *self.inputs.lock(), &inputs) {
            return;
        }
        let fresh = [
            self.links.encode(announcement),
            encode(heartbeat),
            encode(&heartbeat.hashes),
        ]
        .map(|json| (json, signer.is_some()));
        let published = std::mem::replace(&mut *self.published.lock(), fresh.clone());
        let keys = [KEY_ANNOUNCEMENT, KEY_PULSE, KEY_HASHES];
        let running = self.running.read().await;
        let set = |chitchat: &mut chitchat::Chitchat| {
            for ((key, (json, _)), _) in keys
                .iter()
                .zip(&fresh)
                .zip(&published)
                .filter(|((_, new), old)| new != old)
            {
                let slot = Slot {
                    member: self.me,
                    generation: running.generation,
                    key,
                };
                let value =
                    signer.map_or_else(|| json.clone(), |signer| signed::sign(signer, self.cluster, slot, json));
                chitchat.self_node_state().set(key, value);
            }
        };
        running.handle.with_chitchat(set).await;
    }

    /// Replaces this member's health report. A change is gossiped quickly.
    pub(crate) fn set_health(&self, report: revoada_core::health::Report) {
        if update(&mut self.links.own.lock().health, &report) {
            self.pacer.lock().changed(self.me, self.now_ms());
        }
    }

    /// Checks for other processes that use this member's key. Call it periodically.
    pub async fn check_duplicates(&self) -> Option<DuplicateProcess> {
        let (running, me) = (self.running.read().await, self.me.to_string());
        let others = |chitchat: &mut chitchat::Chitchat| -> Vec<(u64, u64)> {
            let states = chitchat.node_states().iter();
            let mine = states.filter(|(id, _)| *id.node_id == *me && id.generation_id != running.generation);
            mine.map(|(id, state)| (id.generation_id, state.heartbeat().into()))
                .collect()
        };
        let heartbeats = running.handle.with_chitchat(others).await;
        self.duplicates
            .lock()
            .observe(running.generation, heartbeats, self.now_ms())
    }

    /// Stops chitchat, so that [`Gossip::restart`] starts it with a generation above `generation`.
    pub async fn supersede(&self, generation: u64) {
        let mut running = self.running.write().await;
        running.generation = running.generation.max(generation);
        // Fails only if chitchat has already exited.
        let _ = running.handle.initiate_shutdown();
    }

    /// Polls the failure detector, and publishes new peer states if anything changed. Claims of nodes and witnesses
    /// about consensus are ignored. Returns the next time at which a closed port begins to count as a crash.
    pub async fn refresh(&self, membership: &MembershipView, mesh: &dyn Mesh) -> Option<Instant> {
        let (admitted, needs_signature) = (membership.chain().admitted(), !membership.chain().nodes().is_empty());
        let decode = |chitchat: &mut chitchat::Chitchat| {
            let mut decoder = self.decoder.lock();
            decoder.newest_states(self.cluster, chitchat, needs_signature)
        };
        let seen = self.running.read().await.handle.with_chitchat(decode).await;
        let members = seen.iter().filter(|(id, _)| admitted.contains_key(id));
        self.links.receive(members.map(|(id, state)| (id, &state.values.links)));
        let (now_ms, unknown) = (self.now_ms(), Values::default());
        let is_replica = membership.config().contains(&self.me);
        // The leader reads the responses to one round only in the next.
        let arrived = self.transport.directory().arrivals().last;
        let arrived_ms = arrived.map_or(now_ms, |at| self.ms_of(at).min(now_ms));
        let mut detectors = self.detectors.lock();
        detectors.retain(|id, _| admitted.contains_key(id));
        let closed_ports = admitted.keys().filter_map(|id| Some((*id, mesh.crashed_at(*id)?)));
        let (crashes, recent): (BTreeMap<_, _>, _) =
            closed_ports.partition(|(_, at)| at.elapsed() >= CLOSED_PORT_AFTER);
        self.peer_states.send_if_modified(|peer_states| {
            let peer_states = Arc::make_mut(peer_states);
            let before = peer_states.len();
            peer_states.retain(|id, _| admitted.contains_key(id));
            let mut is_modified = peer_states.len() != before;
            for id in admitted.keys() {
                let mut is_news = !peer_states.contains_key(id);
                let peer_state = peer_states.entry(*id).or_insert_with(|| PeerState::unknown(now_ms));
                let state = seen.get(id);
                let (generation, counter) = state.map_or((0, 0), |state| (state.generation, state.counter));
                let detector = detectors.entry(*id).or_default();
                if *id == self.me {
                    peer_state.heartbeat_ms = now_ms;
                } else if detector.observe(generation, counter, arrived_ms) {
                    peer_state.heartbeat_ms = arrived_ms.max(peer_state.heartbeat_ms);
                }
                let limit_ms = suspect_after_ms(admitted.len(), is_replica && membership.config().contains(id));
                let is_stale = now_ms.saturating_sub(peer_state.heartbeat_ms) > limit_ms;
                let result = self.detect(*id, state, detector.is_live(now_ms, limit_ms), is_stale);
                let crashed_ms = crashes
                    .get(id)
                    .map(|at| self.ms_of(*at))
                    .filter(|at| peer_state.heartbeat_ms <= *at + RELAY_MS);
                let liveness = match crashed_ms {
                    Some(crashed_ms) => next_liveness(peer_state.liveness, DetectorResult::Dead, crashed_ms),
                    None => next_liveness(peer_state.liveness, result, now_ms),
                };
                let values = state.map_or(&unknown, |state| &state.values);
                let heartbeat = match membership.chain().class(id) {
                    Some(Class::Node) => values.heartbeat.clone().of_node(),
                    Some(Class::Witness) if !membership.state().is_trusted(id) => values.heartbeat.clone().of_witness(),
                    _ => values.heartbeat.clone(),
                };
                // The applied index changes with every write, which is no reason to gossip faster.
                is_modified |= update(&mut peer_state.heartbeat.applied, &heartbeat.applied);
                is_news |= update(&mut peer_state.heartbeat, &heartbeat)
                    | update(&mut peer_state.announcement, &values.announcement)
                    | update(&mut peer_state.liveness, &liveness);
                if is_news {
                    self.pacer.lock().changed(*id, now_ms);
                }
                is_modified |= is_news;
            }
            is_modified
        });
        recent.into_values().min().map(|at| at + CLOSED_PORT_AFTER)
    }

    /// Combines the detector's verdict on a member with the age of its heartbeat.
    fn detect(&self, id: MemberId, state: Option<&GossipedState>, is_live: bool, is_stale: bool) -> DetectorResult {
        match state {
            _ if id == self.me => DetectorResult::Alive,
            _ if is_live && !is_stale => DetectorResult::Alive,
            _ if is_live => DetectorResult::Suspect,
            // The failure detector reports a starting member as dead until it has seen two heartbeats.
            Some(state) if !is_stale && state.counter > 0 => DetectorResult::Unknown,
            _ if self.started.elapsed() < START_GRACE => DetectorResult::Unknown,
            _ => DetectorResult::Dead,
        }
    }

    /// Stops gossiping.
    pub async fn stop(&self) {
        let running = self.running.read().await;
        // An error means that chitchat has already exited.
        let _ = running.handle.initiate_shutdown();
        running.handle.abort();
    }
}

async fn spawn(
    me: MemberId,
    cluster: ClusterId,
    generation: u64,
    transport: &GossipTransport,
    members: &[MemberId],
) -> Result<ChitchatHandle, GossipError> {
    let address = gossip_address(me);
    let others = members.iter().filter(|id| **id != me);
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(me.to_string(), generation, address),
        cluster_id: cluster.to_string(),
        gossip_interval: CLEANUP_INTERVAL,
        listen_addr: address,
        seed_nodes: others.map(|id| gossip_address(*id).to_string()).collect(),
        failure_detector_config: FailureDetectorConfig::new(
            PHI_THRESHOLD,
            200,
            Duration::from_secs(3),
            Duration::from_millis(400),
            FORGET_AFTER,
        ),
        marked_for_deletion_grace_period: Duration::from_secs(3600),
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    spawn_chitchat(config, Vec::new(), transport)
        .await
        .map_err(|error| GossipError(format!("{error:#}")))
}

#[derive(Clone, Copy)]
enum DetectorResult {
    Alive,
    Suspect,
    Dead,
    Unknown,
}

fn next_liveness(before: Liveness, result: DetectorResult, now_ms: u64) -> Liveness {
    match (result, before) {
        (DetectorResult::Alive, Liveness::Alive { .. })
        | (DetectorResult::Suspect, Liveness::Suspect { .. })
        | (DetectorResult::Dead, Liveness::Dead { .. }) => before,
        // An inconclusive result keeps the previous state and its start time.
        (DetectorResult::Unknown, Liveness::Alive { .. } | Liveness::Suspect { .. } | Liveness::Dead { .. }) => before,
        (DetectorResult::Alive, _) => Liveness::Alive { since_ms: now_ms },
        (DetectorResult::Suspect, _) => Liveness::Suspect { since_ms: now_ms },
        (DetectorResult::Dead, _) => Liveness::Dead { since_ms: now_ms },
        (DetectorResult::Unknown, Liveness::Unknown) => Liveness::Unknown,
    }
}

/// Sets a value, and returns whether that changed it.
fn update<T: Clone + PartialEq>(current: &mut T, new: &T) -> bool {
    let differs = current != new;
    if differs {
        current.clone_from(new);
    }
    differs
}

fn encode<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("plain data has a JSON form")
}
