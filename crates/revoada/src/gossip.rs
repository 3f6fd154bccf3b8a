//! Gossip (chitchat) and the failure detector: each member's announcement, heartbeat payload and liveness. Gossip is
//! only a hint; no decision relies on it alone.

mod duplicates;
mod signed;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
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

use self::duplicates::DuplicateDetector;
pub use self::duplicates::DuplicateProcess;
use self::signed::{Slot, VerifiedValues};
use crate::membership::MembershipView;
use crate::raft::state_snapshot::StateHash;

#[allow(deprecated)]
pub use crate::compat::{Everyone, Heard, Pulse, Twin};

/// Interval of gossip rounds. A failure is detected after about eight missed heartbeats.
const INTERVAL: Duration = Duration::from_millis(250);

/// A member is suspect once its heartbeat has not advanced for this long.
const SUSPECT_AFTER: Duration = Duration::from_millis(1_200);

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
    /// Index of the last applied entry; zero without a replica.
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
    /// The election timeout that the member's disk and network require, in milliseconds. Zero from engenho 0.1.0.
    pub election_timeout_ms: u64,
    /// The member's role in its own membership view.
    pub role: Option<Role>,
    /// Height of the member's copy of the chain.
    pub height: u64,
    /// Format levels that the member's binary supports.
    pub levels: Levels,
    /// The member's recovery epoch. Zero from engenho 0.1.0.
    pub epoch: u64,
    /// Proposal time of the recovery that started this epoch, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovered_ms: Option<u64>,
    /// True if the member lost its replica and may not vote yet.
    pub rebuilding: bool,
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
            height: self.height,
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

/// The gossip state of every admitted member, including this one, by id.
pub type PeerStates = Arc<BTreeMap<MemberId, PeerState>>;

/// Error starting gossip.
#[derive(Debug, thiserror::Error)]
#[error("failed to start gossip: {0}")]
pub struct GossipError(String);

struct HeartbeatTracker {
    counter: u64,
    moved_ms: u64,
    liveness: Liveness,
}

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
    tracks: parking_lot::Mutex<BTreeMap<MemberId, HeartbeatTracker>>,
    peer_states: watch::Sender<PeerStates>,
    /// The values that were published last, and whether they were signed.
    published: parking_lot::Mutex<[(String, bool); 3]>,
    accepted: parking_lot::Mutex<VerifiedValues>,
    duplicates: parking_lot::Mutex<DuplicateDetector>,
    /// Counts the calls of [`Gossip::contact_trusted`].
    contacts: AtomicUsize,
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
            tracks: parking_lot::Mutex::default(),
            peer_states: watch::Sender::new(PeerStates::default()),
            published: parking_lot::Mutex::default(),
            accepted: parking_lot::Mutex::default(),
            duplicates: parking_lot::Mutex::default(),
            contacts: AtomicUsize::new(usize::from(me.as_bytes()[0])),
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
        Ok(())
    }

    /// Returns the monotonic milliseconds since gossip started. All times in this module use this clock.
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Subscribes to the peer states. Receivers are notified of every change except a mere heartbeat advance.
    pub fn peer_states(&self) -> watch::Receiver<PeerStates> {
        self.peer_states.subscribe()
    }

    /// Replaces the set of members to gossip with, after a membership change.
    pub async fn set_members(&self, members: &[MemberId]) {
        self.transport.set_members(members.iter().copied());
        let running = self.running.read().await;
        for id in members.iter().filter(|id| **id != self.me) {
            // Fails only if chitchat has exited, which the supervisor detects separately.
            let _ = running.handle.gossip(gossip_address(*id));
        }
    }

    /// Gossips with the next trusted member, preferring live ones. Only trusted members relay heartbeats, and among
    /// many nodes chitchat's random choice would rarely pick one. Does nothing if all members are trusted.
    pub async fn contact_trusted(&self, membership: &MembershipView) {
        let (mut trusted, untrusted): (Vec<_>, Vec<_>) = membership
            .members()
            .into_iter()
            .partition(|id| membership.state().is_trusted(id));
        trusted.retain(|id| *id != self.me);
        if trusted.is_empty() || untrusted.is_empty() {
            return;
        }
        let peer_states = self.peer_states.borrow().clone();
        let is_alive = |id: &MemberId| {
            peer_states
                .get(id)
                .is_some_and(|peer_state| peer_state.liveness.is_alive())
        };
        if trusted.iter().any(is_alive) {
            trusted.retain(is_alive);
        }
        let next = trusted[self.contacts.fetch_add(1, Ordering::Relaxed) % trusted.len()];
        // Fails only if chitchat has exited, which the supervisor detects separately.
        let _ = self.running.read().await.handle.gossip(gossip_address(next));
    }

    /// Publishes this member's announcement and heartbeat payload, signed if `signer` is given.
    pub async fn publish(&self, announcement: &Announcement, heartbeat: &HeartbeatPayload, signer: Option<&SecretKey>) {
        let fresh =
            [encode(announcement), encode(heartbeat), encode(&heartbeat.hashes)].map(|json| (json, signer.is_some()));
        let published = std::mem::replace(&mut *self.published.lock(), fresh.clone());
        if published == fresh {
            return;
        }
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
    /// about consensus are ignored.
    pub async fn refresh(&self, membership: &MembershipView, mesh: &dyn Mesh) {
        let (members, nodes) = (&membership.members(), membership.chain().nodes());
        let now_ms = self.now_ms();
        let in_grace = self.started.elapsed() < START_GRACE;
        let seen = self
            .running
            .read()
            .await
            .handle
            .with_chitchat(|chitchat| self.newest_states(chitchat, !nodes.is_empty()))
            .await;
        let mut tracks = self.tracks.lock();
        tracks.retain(|id, _| members.contains(id));
        let mut peer_states = BTreeMap::new();
        for id in members {
            let mine = *id == self.me;
            let state = seen.get(id);
            let counter = state.map_or(0, |state| state.counter);
            let track = tracks.entry(*id).or_insert(HeartbeatTracker {
                counter: 0,
                moved_ms: now_ms,
                liveness: Liveness::Unknown,
            });
            if counter != track.counter || mine {
                track.counter = counter;
                track.moved_ms = now_ms;
            }
            let stale = now_ms.saturating_sub(track.moved_ms) > SUSPECT_AFTER.as_millis() as u64;
            let result = match state {
                _ if mine => DetectorResult::Alive,
                Some(state) if state.live && !stale => DetectorResult::Alive,
                Some(state) if state.live => DetectorResult::Suspect,
                // The failure detector reports a starting member as dead until it has seen two heartbeats.
                _ if in_grace || (!stale && counter > 0) => DetectorResult::Unknown,
                _ => DetectorResult::Dead,
            };
            let crashed_ms = mesh
                .crashed_at(*id)
                .filter(|at| at.elapsed() >= CLOSED_PORT_AFTER)
                .map(|at| at.duration_since(self.started).as_millis() as u64)
                .filter(|crashed_ms| track.moved_ms <= crashed_ms + RELAY_MS);
            track.liveness = match crashed_ms {
                Some(crashed_ms) => next_liveness(track.liveness, DetectorResult::Dead, crashed_ms),
                None => next_liveness(track.liveness, result, now_ms),
            };
            let (announcement, heartbeat) = state.map_or_else(Default::default, |state| {
                (state.announcement.clone(), state.heartbeat.clone())
            });
            let heartbeat = match membership.chain().class(id) {
                Some(Class::Node) => heartbeat.of_node(),
                Some(Class::Witness) if !membership.state().is_trusted(id) => heartbeat.of_witness(),
                _ => heartbeat,
            };
            peer_states.insert(
                *id,
                PeerState {
                    liveness: track.liveness,
                    heartbeat_ms: track.moved_ms,
                    announcement,
                    heartbeat,
                },
            );
        }
        drop(tracks);
        self.peer_states.send_if_modified(|current| {
            let changed = !same_except_heartbeat_time(current, &peer_states);
            *current = Arc::new(peer_states);
            changed
        });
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
        gossip_interval: INTERVAL,
        listen_addr: address,
        seed_nodes: others.map(|id| gossip_address(*id).to_string()).collect(),
        failure_detector_config: FailureDetectorConfig::new(
            8.0,
            200,
            Duration::from_secs(3),
            Duration::from_millis(400),
            Duration::from_secs(3600),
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

fn same_except_heartbeat_time(a: &BTreeMap<MemberId, PeerState>, b: &BTreeMap<MemberId, PeerState>) -> bool {
    a.len() == b.len()
        && a.iter().zip(b).all(|((id_a, a), (id_b, b))| {
            id_a == id_b && a.liveness == b.liveness && a.heartbeat == b.heartbeat && a.announcement == b.announcement
        })
}

struct GossipedState {
    generation: u64,
    live: bool,
    counter: u64,
    announcement: Announcement,
    heartbeat: HeartbeatPayload,
}

impl Gossip {
    /// Returns the state of each member's newest generation. With `needs_signature`, a generation without a signed
    /// announcement is ignored.
    fn newest_states(&self, chitchat: &chitchat::Chitchat, needs_signature: bool) -> BTreeMap<MemberId, GossipedState> {
        let live: BTreeSet<_> = chitchat.live_nodes().cloned().collect();
        let (mut newest, mut present) = (BTreeMap::<MemberId, GossipedState>::new(), BTreeSet::new());
        let mut accepted = self.accepted.lock();
        for (id, state) in chitchat.node_states() {
            let (Ok(member), generation) = (id.node_id.parse::<MemberId>(), id.generation_id) else {
                continue;
            };
            present.insert((member, generation));
            if newest.get(&member).is_some_and(|seen| seen.generation > generation) {
                continue;
            }
            let [announcement, heartbeat, hashes] = [KEY_ANNOUNCEMENT, KEY_PULSE, KEY_HASHES].map(|key| {
                let text = state
                    .get(key)
                    .filter(|text| text.len() <= VALUE_BYTES_MAX)
                    .unwrap_or_default();
                accepted
                    .read(
                        self.cluster,
                        Slot {
                            member,
                            generation,
                            key,
                        },
                        text,
                        needs_signature,
                    )
                    .map(str::to_owned)
            });
            if needs_signature && announcement.is_none() {
                continue;
            }
            let seen = GossipedState {
                generation,
                live: live.contains(id),
                counter: state.heartbeat().into(),
                announcement: value(announcement),
                heartbeat: HeartbeatPayload {
                    hashes: value(hashes),
                    ..value(heartbeat)
                },
            };
            newest.insert(member, seen);
        }
        accepted.retain(|slot| present.contains(&(slot.member, slot.generation)));
        newest
    }
}

fn encode<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("plain data has a JSON form")
}

/// Parses a peer's value. An unreadable value is treated as absent.
fn value<T: serde::de::DeserializeOwned + Default>(json: Option<String>) -> T {
    json.and_then(|json| serde_json::from_str(&json).ok())
        .unwrap_or_default()
}
