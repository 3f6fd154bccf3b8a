//! Raft over links that are idle, or have long round trips or little bandwidth, on an in-memory mesh in paused time.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use foundation::{Wait, task};
use parking_lot::Mutex;
use revoada::{JoinDialer, Member, MembershipView, Start};
use revoada_core::MemberId;
use revoada_core::consensus::Consensus;
use revoada_core::key::SecretKey;
use revoada_core::view::Liveness;
use revoada_log::WriterMode;
use revoada_mesh::{IncomingJoin, IncomingStream, Mesh, MeshError, MeshStream, PeerStatus, StreamClass};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::it::cluster::{alone, voters};
use crate::it::harness::{Node, VERSION, genesis, key, options, trust};

const ADDRESS: &str = "127.0.0.1:1";
const DEADLINE: Duration = Duration::from_secs(5);

struct Inbox<T>(mpsc::UnboundedSender<T>, tokio::sync::Mutex<mpsc::UnboundedReceiver<T>>);

impl<T> Default for Inbox<T> {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self(sender, receiver.into())
    }
}

impl<T> Inbox<T> {
    async fn next(&self) -> Option<T> {
        self.1.lock().await.recv().await
    }
}

/// The links of three members. Gossip is never delayed.
#[derive(Default)]
struct Network {
    ids: Vec<MemberId>,
    streams: [Inbox<IncomingStream>; 3],
    gossip: [Inbox<(MemberId, Bytes)>; 3],
    heartbeats: [Inbox<(MemberId, Bytes)>; 3],
    joins: Inbox<IncomingJoin>,
    /// The numbers of stream writes, gossip messages and heartbeats.
    sent: [AtomicUsize; 3],
    loses_heartbeats: AtomicBool,
    is_founder_silent: AtomicBool,
    loses_founder_streams: AtomicBool,
    /// The time since which the third member's port is reported closed.
    third_closed_at: Mutex<Option<Instant>>,
    port_closed: [tokio::sync::Notify; 3],
    founder_rtt_ms: Mutex<u64>,
    /// Time that each byte takes on the third member's streams.
    third_byte_time: Mutex<Duration>,
}

impl Network {
    fn index(&self, id: MemberId) -> usize {
        self.ids.iter().position(|known| *known == id).unwrap()
    }

    fn rtt_ms(&self, ends: [usize; 2]) -> u64 {
        if ends.contains(&0) {
            *self.founder_rtt_ms.lock()
        } else {
            0
        }
    }

    fn is_cut(&self, ends: [usize; 2]) -> bool {
        ends.contains(&0) && self.is_founder_silent.load(Ordering::Relaxed)
    }

    fn take_sent(&self) -> [usize; 3] {
        self.sent.each_ref().map(|count| count.swap(0, Ordering::Relaxed))
    }

    fn connect(self: &Arc<Self>, ends: [usize; 2]) -> [MeshStream; 2] {
        let [(a, a_wire), (b, b_wire)] = ends.map(|_| duplex(1 << 16));
        let [(from_a, to_a), (from_b, to_b)] = [a_wire, b_wire].map(split);
        for (mut from, mut to) in [(from_a, to_b), (from_b, to_a)] {
            let (network, (sent, mut in_flight)) = (Arc::clone(self), mpsc::unbounded_channel());
            let send = async move {
                let mut data = BytesMut::with_capacity(1 << 16);
                while let Ok(bytes @ 1..) = from.read_buf(&mut data).await {
                    network.sent[0].fetch_add(1, Ordering::Relaxed);
                    let is_lost = ends.contains(&0) && network.loses_founder_streams.load(Ordering::Relaxed);
                    if is_lost || network.is_cut(ends) {
                        return std::future::pending().await;
                    }
                    let transfer = *network.third_byte_time.lock() * bytes as u32;
                    if ends.contains(&2) && !transfer.is_zero() {
                        sleep(transfer).await;
                    }
                    let due = Instant::now() + Duration::from_millis(network.rtt_ms(ends) / 2);
                    let _ = sent.send((due, data.split()));
                }
            };
            let deliver = async move {
                while let Some((due, data)) = in_flight.recv().await {
                    sleep_until(due).await;
                    let _ = to.write_all(&data).await;
                }
                let _ = to.shutdown().await;
            };
            task::isolated("link", futures_util::future::join(send, deliver)).spawn();
        }
        [a, b].map(MeshStream::new)
    }

    async fn start(self: &Arc<Self>, root: &Path, n: u8, membership: MembershipView, start: Start) -> Member {
        let mut options = options(root, n, vec![ADDRESS.parse().unwrap()]);
        options.log.segment_bytes = 1 << 16;
        options.log.writer = WriterMode::Driven(Arc::new(|flush| {
            task::isolated("flush", async move { flush.run_with_latency(Duration::ZERO) }).spawn();
        }));
        let mesh = Arc::new(Endpoint(Arc::clone(self), usize::from(n - 1)));
        Member::start(options, start, mesh, trust(root, n, membership), 1)
            .await
            .unwrap()
    }
}

#[async_trait::async_trait]
impl JoinDialer for Network {
    async fn dial(&self, address: &str, key: &SecretKey) -> Result<(MemberId, MeshStream), String> {
        let (ours, theirs) = duplex(1 << 16);
        let _ = self.joins.0.send(IncomingJoin {
            peer: key.member_id(),
            remote: address.parse().unwrap(),
            stream: MeshStream::new(theirs),
        });
        Ok((self.ids[0], MeshStream::new(ours)))
    }
}

/// The mesh of the member with this index.
struct Endpoint(Arc<Network>, usize);

#[async_trait::async_trait]
impl Mesh for Endpoint {
    fn me(&self) -> MemberId {
        self.0.ids[self.1]
    }

    async fn open(&self, peer: MemberId, class: StreamClass) -> Result<MeshStream, MeshError> {
        let (to, peer) = (self.0.index(peer), self.me());
        let [ours, stream] = self.0.connect([self.1, to]);
        let _ = self.0.streams[to].0.send(IncomingStream { peer, class, stream });
        Ok(ours)
    }

    async fn accept(&self) -> Option<IncomingStream> {
        self.0.streams[self.1].next().await
    }

    async fn gossip_send(&self, peer: MemberId, message: Bytes) -> Result<(), MeshError> {
        let to = self.0.index(peer);
        self.0.sent[1].fetch_add(1, Ordering::Relaxed);
        if !self.0.is_cut([self.1, to]) {
            let _ = self.0.gossip[to].0.send((self.me(), message));
        }
        Ok(())
    }

    fn heartbeat_send(&self, peer: MemberId, message: &[u8]) -> bool {
        let to = self.0.index(peer);
        if self.0.rtt_ms([self.1, to]) > 0 {
            return false;
        }
        self.0.sent[2].fetch_add(1, Ordering::Relaxed);
        if !self.0.is_cut([self.1, to]) && !self.0.loses_heartbeats.load(Ordering::Relaxed) {
            let _ = self.0.heartbeats[to].0.send((self.me(), message.to_vec().into()));
        }
        true
    }

    async fn heartbeat_recv(&self) -> Option<(MemberId, Bytes)> {
        self.0.heartbeats[self.1].next().await
    }

    async fn gossip_recv(&self) -> Option<(MemberId, Bytes)> {
        self.0.gossip[self.1].next().await
    }

    fn peers(&self) -> Vec<PeerStatus> {
        let status = |peer: usize| PeerStatus {
            id: self.0.ids[peer],
            connected: true,
            address: None,
            rtt_ms: Some(self.0.rtt_ms([self.1, peer])),
            last_error: None,
            last_seen: None,
        };
        (0..3).filter(|peer| *peer != self.1).map(status).collect()
    }

    async fn port_closed(&self) {
        self.0.port_closed[self.1].notified().await;
    }

    fn crashed_at(&self, peer: MemberId) -> Option<Instant> {
        self.0.third_closed_at.lock().filter(|_| peer == self.0.ids[2])
    }

    fn update_addresses(&self, _: MemberId, _: Vec<SocketAddr>) {}

    fn reset_backoff(&self, _: MemberId) {}
}

/// Starts three voters. The first is the founder and the leader.
async fn three_voters(root: &Path) -> (Arc<Network>, Vec<Member>) {
    let network = Arc::new(Network {
        ids: (1..=3).map(|n| key(n).member_id()).collect(),
        ..Network::default()
    });
    let (genesis, listener) = (genesis(1), Arc::clone(&network));
    let expires_ms = genesis.created_ms + 3_600_000;
    let membership = MembershipView::founding(&genesis).unwrap();
    let founder = network.start(root, 1, membership, Start::Found(genesis)).await;
    founder.serve_joins(VERSION, move || {
        let network = Arc::clone(&listener);
        async move { network.joins.next().await }
    });
    let ticket = founder
        .issue_ticket(revoada_core::Class::Control, expires_ms, 2, "")
        .await
        .unwrap();
    let mut members = vec![founder];
    for n in 2..=3 {
        let view = Node::admitted(&*network, n, &ticket, VERSION).await.unwrap().membership;
        members.push(network.start(root, n, view.clone(), Start::Continue(view)).await);
    }
    let wait = Wait::new("three voters", Duration::from_secs(30));
    wait.until_true(|| voters(&members[0].status()) == 3).await.unwrap();
    (network, members)
}

async fn write_on_all(members: &[Member], rtt_ms: u64) {
    for member in members {
        let written = member.consensus().propose("x".into(), None, DEADLINE).await;
        assert_eq!(written.err(), None, "at {rtt_ms} ms");
    }
}

/// Waits until the founding of the cluster has no more effect on the traffic.
async fn fall_idle(network: &Network) {
    sleep(Duration::from_millis(15_050)).await;
    network.take_sent();
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_uses_streams_only_while_heartbeats_are_lost() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let (network, members) = three_voters(root.path()).await;
    let term = members[0].status().term;
    for _ in 0..2 {
        fall_idle(&network).await;
        sleep(Duration::from_secs(4)).await;
        // Each follower gets a heartbeat every 200 ms and a push every 400 ms, and responds to each.
        assert_eq!(network.take_sent(), [0, 40, 80]);
        network.loses_heartbeats.store(true, Ordering::Relaxed);
        sleep(Duration::from_secs(4)).await;
        assert!(network.take_sent()[0] >= 80);
        network.loses_heartbeats.store(false, Ordering::Relaxed);
        write_on_all(&members, 0).await;
        assert_eq!(members[0].status().term, term);
    }
}

#[tokio::test(start_paused = true)]
async fn silent_leader_of_an_idle_cluster_is_replaced_and_found_dead_in_time() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let (network, members) = three_voters(root.path()).await;
    fall_idle(&network).await;
    let founder = members[0].id();
    let silent_at = Instant::now();
    network.is_founder_silent.store(true, Ordering::Relaxed);
    sleep_until(silent_at + Duration::from_millis(1_300)).await;
    assert!(members[1].status().leader.is_some_and(|id| id != founder));
    sleep_until(silent_at + Duration::from_millis(2_200)).await;
    for member in &members[1..] {
        for (id, state) in member.watch_peer_states().borrow().iter() {
            let is_dead = matches!(state.liveness, Liveness::Dead { .. });
            assert_eq!((is_dead, state.liveness.is_alive()), (*id == founder, *id != founder));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_leader_that_loses_only_its_streams_is_replaced_at_the_next_write() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let (network, members) = three_voters(root.path()).await;
    fall_idle(&network).await;
    network.loses_founder_streams.store(true, Ordering::Relaxed);
    let consensus = members[0].consensus();
    let write = consensus.propose("x".into(), None, DEADLINE);
    assert!(tokio::time::timeout(Duration::from_millis(1_300), write).await.is_err());
    assert!(members[1].status().leader.is_some_and(|id| id != members[0].id()));
}

#[tokio::test(start_paused = true)]
async fn closed_port_counts_between_the_rounds_of_an_idle_cluster() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let (network, members) = three_voters(root.path()).await;
    fall_idle(&network).await;
    *network.third_closed_at.lock() = Some(Instant::now());
    network.port_closed.iter().for_each(tokio::sync::Notify::notify_one);
    for (pause_ms, is_alive) in [(145, true), (10, false)] {
        sleep(Duration::from_millis(pause_ms)).await;
        for member in &members[..2] {
            let liveness = member.watch_peer_states().borrow()[&members[2].id()].liveness;
            assert_eq!(liveness.is_alive(), is_alive);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn leader_commits_although_round_trips_outlast_the_heartbeat_interval() {
    let (_alone, root) = (alone().await, tempfile::tempdir().unwrap());
    let (network, members) = three_voters(root.path()).await;
    let term = members[0].status().term;
    for (rtt_ms, idle_s) in [(0, 3), (150, 3), (280, 12), (400, 3), (0, 3)] {
        *network.founder_rtt_ms.lock() = rtt_ms;
        // Without writes, only heartbeats renew the leader's lease.
        sleep(Duration::from_secs(idle_s)).await;
        write_on_all(&members, rtt_ms).await;
        assert_eq!(members[0].status().term, term, "at {rtt_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_too_distant_for_reads_steps_down() {
    let (_alone, root) = (alone().await, tempfile::tempdir().unwrap());
    let (network, members) = three_voters(root.path()).await;
    *network.founder_rtt_ms.lock() = 400;
    let is_replaced = || members[0].status().leader.is_some_and(|id| id != members[0].id());
    let wait = Wait::new("another leader", Duration::from_secs(30));
    wait.until_true(is_replaced).await.unwrap();
    write_on_all(&members, 400).await;
    for member in &members {
        member.consensus().read_index(DEADLINE).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn large_entry_reaches_a_follower_at_100_kb_a_second() {
    let (_alone, root) = (alone().await, tempfile::tempdir().unwrap());
    let (network, members) = three_voters(root.path()).await;
    *network.third_byte_time.lock() = Duration::from_micros(10);
    let [leader, follower] = [0, 2].map(|n| members[n].consensus());
    let written = leader.propose(vec![7; 1_500_000].into(), None, DEADLINE).await.unwrap();
    let wait = Wait::new("the follower to apply the entry", Duration::from_secs(25));
    wait.until_true(|| follower.status().applied >= written.index)
        .await
        .unwrap();
}
