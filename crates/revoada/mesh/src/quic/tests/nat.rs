//! Tests of relays, hole punching and datagrams: whole meshes on an emulated internet, in paused time.

#![allow(clippy::disallowed_methods)]

use parking_lot::{MappedMutexGuard, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::internet::Kind::{self, Forwarded, Preserving, Public, Random};
use super::internet::{Internet, LATENCY, Site};
use super::*;
use crate::{DATAGRAM_BYTES_MAX, DATAGRAM_BYTES_UNSPLIT, LinkPath};

const SECOND: Duration = Duration::from_secs(1);

fn identity(n: usize) -> Identity {
    Identity::from_secret(&[n as u8; 32])
}

/// One member's view of the cluster.
#[derive(Default)]
struct View {
    members: Mutex<Vec<MemberId>>,
    neighbours: Mutex<Option<Vec<MemberId>>>,
    node: Mutex<Option<MemberId>>,
}

impl Trust for View {
    fn standing(&self, peer: MemberId) -> Standing {
        if self.members.lock().contains(&peer) {
            Standing::Admitted
        } else {
            Standing::Expelled
        }
    }
    fn members(&self) -> Vec<MemberId> {
        self.members.lock().clone()
    }
    fn neighbours(&self) -> Vec<MemberId> {
        self.neighbours.lock().clone().unwrap_or_else(|| self.members())
    }
    fn is_preferred_relay(&self, peer: MemberId) -> bool {
        *self.node.lock() != Some(peer)
    }
    fn hello(&self) -> LocalHello {
        Everyone.hello()
    }
    fn evidence(&self) -> Bytes {
        Bytes::new()
    }
    fn on_evidence(&self, _: MemberId, _: u64, _: Bytes) {}
}

/// Members that know each other's local addresses and echo every stream. They start at the test's first `await`.
struct Cluster {
    internet: Arc<Internet>,
    meshes: Vec<QuicMesh>,
    views: Vec<Arc<View>>,
    ids: Vec<MemberId>,
}

impl Cluster {
    fn new(kinds: &[Kind]) -> Self {
        let (internet, mut meshes, mut views) = (Arc::new(Internet::default()), Vec::new(), Vec::new());
        let ids: Vec<_> = (0..kinds.len()).map(|n| identity(n).id()).collect();
        tokio::spawn(internet.clone().run());
        for (n, kind) in kinds.iter().enumerate() {
            let ((wire, closed), view) = (internet.attach(*kind), Arc::new(View::default()));
            view.members.lock().clone_from(&ids);
            let mut config = MeshConfig::new(
                identity(n),
                wire.local_addr().unwrap(),
                view.clone(),
                Arc::new(Everyone),
                1,
            );
            config.discovery = None;
            meshes.push(QuicMesh::start(config, wire, closed).unwrap());
            views.push(view);
        }
        for mesh in meshes.clone() {
            for other in &meshes {
                mesh.update_addresses(other.me(), other.own_addresses());
            }
            tokio::spawn(async move {
                while let Some(incoming) = mesh.accept().await {
                    let (mut read, mut write) = tokio::io::split(incoming.stream);
                    tokio::spawn(async move { tokio::io::copy(&mut read, &mut write).await });
                }
            });
        }
        Self {
            internet,
            meshes,
            views,
            ids,
        }
    }

    /// Creates two homes whose NATs preserve ports, and a public member. Only one home dials the other, because the
    /// probes of two simultaneous attempts would cross, and succeed with any TTL.
    fn punchable() -> Self {
        let cluster = Self::new(&[Preserving, Preserving, Public]);
        *cluster.views[1].neighbours.lock() = Some(vec![cluster.ids[2]]);
        cluster
    }

    fn site(&self, n: usize) -> MappedMutexGuard<'_, Site> {
        MutexGuard::map(self.internet.state.lock(), |state| &mut state.sites[n])
    }

    fn link(&self, from: usize, to: usize) -> Option<LinkReport> {
        self.meshes[from]
            .links()
            .into_iter()
            .find(|link| link.peer == self.ids[to])
    }

    /// Returns the relays through which members 0 and 1 send to each other. `None` is a direct path.
    fn relays(&self) -> [Option<usize>; 2] {
        [self.link(0, 1), self.link(1, 0)].map(|link| match link.expect("a link").path {
            LinkPath::Direct { .. } => None,
            LinkPath::Relayed { via } => self.ids.iter().position(|id| *id == via),
        })
    }

    /// Lets the links settle, and opens a Raft stream from member 0 to member 1.
    async fn settled_stream(&self) -> MeshStream {
        sleep(8 * SECOND).await;
        let mut stream = self.meshes[0].open(self.ids[1], StreamClass::Raft).await.unwrap();
        echo(&mut stream, 20_000).await;
        stream
    }

    fn channels(&self) -> [Arc<dyn DatagramChannel>; 2] {
        [0, 1].map(|n| self.meshes[n].datagrams(7).unwrap())
    }

    /// Returns true if a datagram from member 0 reaches member 1.
    async fn carries(&self, bytes: usize) -> bool {
        let ([sender, receiver], payload) = (self.channels(), pattern(bytes));
        sender.send(self.ids[1], &payload);
        timeout(3 * SECOND, receiver.recv()).await == Ok(Some((self.ids[0], payload.into())))
    }
}

fn pattern(bytes: usize) -> Vec<u8> {
    (0..251).cycle().take(bytes).collect()
}

/// Returns the time in which `bytes` come back.
async fn echo(stream: &mut MeshStream, bytes: usize) -> Duration {
    let (started, sent, mut received) = (Instant::now(), pattern(bytes), vec![0; bytes]);
    stream.write_all(&sent).await.unwrap();
    timeout(60 * SECOND, stream.read_exact(&mut received))
        .await
        .unwrap()
        .unwrap();
    assert!(received == sent);
    started.elapsed()
}

/// Returns the longest round trip of `count` heartbeats.
async fn slowest_heartbeat(stream: &mut MeshStream, count: usize) -> Duration {
    let mut slowest = Duration::ZERO;
    for _ in 0..count {
        slowest = slowest.max(echo(stream, 100).await);
        sleep(SECOND / 10).await;
    }
    slowest
}

#[tokio::test(start_paused = true)]
async fn random_ports_stay_relayed() {
    let cluster = Cluster::new(&[Preserving, Random, Public]);
    let mut stream = cluster.settled_stream().await;
    sleep(60 * SECOND).await;
    assert_eq!(echo(&mut stream, 1).await, 4 * LATENCY);
    assert_eq!(cluster.relays(), [Some(2); 2]);
    assert!(cluster.link(0, 1).unwrap().rtt >= 4 * LATENCY);
    assert!(
        [(0, 1), (0, 2), (2, 0)]
            .iter()
            .all(|(from, to)| cluster.link(*from, *to).unwrap().needs_tunnel())
    );
    let [home, other, public] = &cluster.meshes[..] else {
        panic!()
    };
    assert_eq!(home.observed_addresses(), ["203.0.113.1:7000".parse().unwrap()]);
    assert_eq!(public.observed_addresses(), []);
    assert!(public.relay_stats().forwarded_bytes > 40_000);
    assert!(
        home.peers()
            .iter()
            .all(|peer| peer.address.is_none() == (peer.id == other.me()))
    );
    assert_eq!(home.address_book().candidates(other.me()), other.own_addresses());
    assert_eq!(home.crashed_at(other.me()), None);
    other.shutdown().await;
    sleep(SECOND).await;
    assert!(home.shut_down_at(other.me()).is_some());
}

#[tokio::test(start_paused = true)]
async fn every_change_of_a_link_is_signalled_and_an_idle_mesh_is_silent() {
    let cluster = Cluster::punchable();
    let mesh = &cluster.meshes[0];
    let state = || {
        let links = mesh.links().into_iter().map(|link| LinkReport { rtt: SECOND, ..link });
        (Vec::from_iter(links), mesh.observed_addresses())
    };
    let (mut changes, mut known) = (mesh.watch_links(), state());
    let mut is_signalled = async || {
        let mut is_signalled = false;
        for _ in 0..2_000 {
            let current = state();
            match timeout(LATENCY / 2, changes.changed()).await {
                Ok(_) => (known, is_signalled) = (state(), true),
                Err(_) => assert_eq!(known, current),
            }
        }
        is_signalled
    };
    assert!(is_signalled().await);
    assert!(!is_signalled().await);
    cluster.internet.state.lock().cuts.extend([(0, 1)]);
    assert!(is_signalled().await);
    cluster.site(0).reconnect([198, 51, 100, 9].into());
    assert!(is_signalled().await);
    cluster.site(1).has_crashed = true;
    assert!(is_signalled().await);
}

#[tokio::test(start_paused = true)]
async fn punched_path_outlives_its_relay() {
    let cluster = Cluster::punchable();
    let mut stream = cluster.settled_stream().await;
    assert_eq!(cluster.relays(), [None; 2]);
    cluster.site(2).has_crashed = true;
    sleep(60 * SECOND).await;
    assert_eq!(echo(&mut stream, 1).await, 2 * LATENCY);
    assert!(cluster.link(0, 1).unwrap().is_translated && cluster.carries(1_452).await);
}

#[tokio::test(start_paused = true)]
async fn forwarded_port_is_found_again_without_the_relay_that_revealed_it() {
    let cluster = Cluster::new(&[Random, Forwarded, Public]);
    cluster.settled_stream().await;
    assert_eq!(cluster.relays(), [None; 2]);
    cluster.site(2).has_crashed = true;
    cluster.internet.state.lock().cuts.extend([(0, 1), (1, 0)]);
    sleep(20 * SECOND).await;
    assert_eq!(cluster.link(0, 1), None);
    cluster.site(0).reconnect([198, 51, 100, 9].into());
    cluster.internet.state.lock().cuts.clear();
    sleep(45 * SECOND).await;
    assert_eq!(cluster.relays(), [None; 2]);
}

#[tokio::test(start_paused = true)]
async fn attempt_that_conntrack_spoiled_succeeds_later() {
    let cluster = Cluster::punchable();
    cluster.internet.state.lock().ignores_ttl = true;
    let mut stream = cluster.settled_stream().await;
    assert_eq!(cluster.relays(), [Some(2); 2]);
    cluster.internet.state.lock().ignores_ttl = false;
    sleep(45 * SECOND).await;
    assert_eq!(echo(&mut stream, 1).await, 2 * LATENCY);
}

#[tokio::test(start_paused = true)]
async fn stream_survives_the_loss_of_either_direction_of_a_punched_path() {
    for cuts in [&[(0, 1)][..], &[(1, 0)], &[(0, 1), (1, 0)]] {
        let cluster = Cluster::punchable();
        let mut stream = cluster.settled_stream().await;
        cluster.internet.state.lock().cuts.extend(cuts);
        assert!(echo(&mut stream, 100).await < 2 * SECOND, "{cuts:?}");
        sleep(10 * SECOND).await;
        assert_eq!(cluster.relays(), [Some(2); 2], "{cuts:?}");
        cluster.internet.state.lock().cuts.clear();
        sleep(45 * SECOND).await;
        assert_eq!(echo(&mut stream, 1).await, 2 * LATENCY, "{cuts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_relays_only_once_the_preferred_relay_is_lost() {
    for (preferred, node, is_crash) in [(2, 3, true), (3, 2, false)] {
        let cluster = Cluster::new(&[Random, Random, Public, Public]);
        cluster
            .views
            .iter()
            .for_each(|view| *view.node.lock() = Some(cluster.ids[node]));
        let mut stream = cluster.settled_stream().await;
        assert_eq!(cluster.relays(), [Some(preferred); 2]);
        cluster.site(preferred).has_crashed = is_crash;
        let relay = cluster.meshes[preferred].clone();
        tokio::spawn(async move { relay.shutdown().await });
        let slowest = slowest_heartbeat(&mut stream, 5).await;
        assert!(slowest < if is_crash { 2 * SECOND } else { SECOND / 2 }, "{slowest:?}");
        assert_eq!(cluster.relays(), [Some(node); 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn stream_survives_a_new_public_address_of_a_home() {
    for (kind, home, relay) in [(Preserving, 0, None), (Preserving, 1, None), (Random, 1, Some(2))] {
        let cluster = Cluster::new(&[Preserving, kind, Public]);
        let mut stream = cluster.settled_stream().await;
        cluster.site(home).reconnect([198, 51, 100, 9].into());
        assert!(echo(&mut stream, 100).await < 2 * SECOND);
        sleep(50 * SECOND).await;
        assert_eq!(cluster.relays(), [relay; 2]);
        assert_eq!(
            cluster.meshes[home].observed_addresses()[0].ip(),
            cluster.site(home).public
        );
        echo(&mut stream, 100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn links_return_after_an_outage_of_the_only_relay() {
    let cluster = Cluster::new(&[Random, Random, Public]);
    cluster.settled_stream().await;
    cluster.site(2).has_crashed = true;
    sleep(60 * SECOND).await;
    assert_eq!(cluster.meshes[0].links(), []);
    cluster.site(2).has_crashed = false;
    sleep(15 * SECOND).await;
    cluster.settled_stream().await;
}

#[tokio::test(start_paused = true)]
async fn stream_survives_a_new_address_of_a_home_that_the_relay_dialled() {
    let cluster = Cluster::new(&[Random, Random, Public]);
    let mut stream = cluster.settled_stream().await;
    let (relay, home) = (&cluster.meshes[2].inner, cluster.ids[0]);
    cluster.meshes[0].inner.book.lock().retain(|_| false);
    relay.connect(home).await.unwrap().close(Refusal::Superseded, "");
    sleep(3 * SECOND).await;
    assert_eq!(relay.connect(home).await.unwrap().origin.dialled_by, relay.me());
    // QUIC cannot follow the side that accepted, so the link to the relay times out.
    cluster.site(0).reconnect([198, 51, 100, 9].into());
    assert!(slowest_heartbeat(&mut stream, 80).await < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn public_member_with_a_new_address_is_found_through_another() {
    let cluster = Cluster::new(&[Random, Public, Public]);
    cluster.settled_stream().await;
    cluster.site(1).reconnect([198, 51, 100, 9].into());
    cluster.settled_stream().await;
    assert_eq!(cluster.relays(), [None; 2]);
}

#[tokio::test(start_paused = true)]
async fn closed_port_of_a_nat_is_no_crash() {
    let cluster = Cluster::new(&[Public, Random, Public]);
    cluster.settled_stream().await;
    let (mesh, public) = (&cluster.meshes[0], cluster.site(1).public);
    let LinkPath::Direct { address } = cluster.link(0, 1).unwrap().path else {
        panic!()
    };
    cluster.site(1).reconnect(public);
    cluster.internet.state.lock().cuts.extend([(1, 0), (1, 2)]);
    cluster.site(2).has_crashed = true;
    // Before the idle timeout, and after it.
    for _ in 0..2 {
        sleep(2 * SECOND).await;
        assert!(mesh.inner.closed_ports.since(address).is_some());
        assert_eq!([1, 2].map(|n| mesh.crashed_at(cluster.ids[n]).is_some()), [false, true]);
    }
}

#[tokio::test(start_paused = true)]
async fn streams_and_datagrams_cross_the_smallest_mtu() {
    for kind in [Random, Preserving] {
        let cluster = Cluster::new(&[Preserving, kind, Public]);
        cluster.site(1).mtu = 1_200;
        cluster.settled_stream().await;
        for bytes in [0, 1_200, 1_452, DATAGRAM_BYTES_MAX] {
            assert!(cluster.carries(bytes).await, "{bytes}");
        }
        assert!(!cluster.carries(DATAGRAM_BYTES_MAX + 1).await);
    }
}

#[tokio::test(start_paused = true)]
async fn datagram_is_split_only_once_the_mtu_shrinks() {
    let cluster = Cluster::new(&[Random, Random, Public]);
    cluster.settled_stream().await;
    let before = cluster.site(0).sent_frames;
    cluster.channels()[0].send(cluster.ids[1], &[0; DATAGRAM_BYTES_UNSPLIT]);
    assert_eq!(cluster.site(0).sent_frames, before + 1);
    cluster.site(0).mtu = 1_252;
    sleep(5 * SECOND).await;
    assert!(cluster.carries(DATAGRAM_BYTES_UNSPLIT).await);
}

#[tokio::test(start_paused = true)]
async fn datagram_flood_fills_a_slow_link_without_delaying_raft() {
    // The bottleneck is at the sender, and then at the relay, whose own stream is measured.
    for slow in [0, 2] {
        let cluster = Cluster::new(&[Random, Random, Public]);
        cluster.settled_stream().await;
        let mut stream = cluster.meshes[slow]
            .open(cluster.ids[1], StreamClass::Raft)
            .await
            .unwrap();
        cluster.site(slow).uplink_bytes_per_second = 500e3;
        let ([sender, receiver], to, started) = (cluster.channels(), cluster.ids[1], Instant::now());
        let (mut received, mut ticks) = (0, tokio::time::interval(SECOND / 200));
        let flood = async {
            loop {
                tokio::select! {
                    _ = ticks.tick() => (0..8).for_each(|_| _ = sender.send(to, &[0; 1_300])),
                    Some((_, payload)) = receiver.recv() => received += payload.len(),
                }
            }
        };
        let slowest = tokio::select! {
            slowest = slowest_heartbeat(&mut stream, 60) => slowest,
            never = flood => never,
        };
        let rate = received as f64 / started.elapsed().as_secs_f64();
        println!("slowest heartbeat {slowest:?}, {rate:.0} bytes/s");
        assert!(slowest < SECOND * 3 / 10 && rate > 300e3);
    }
}

#[tokio::test(start_paused = true)]
async fn relayed_snapshot_fills_a_slow_link_without_delaying_raft() {
    let cluster = Cluster::new(&[Random, Random, Public]);
    let mut relayed = cluster.settled_stream().await;
    let mut own = cluster.meshes[2].open(cluster.ids[0], StreamClass::Raft).await.unwrap();
    let mut snapshot = cluster.meshes[0]
        .open(cluster.ids[1], StreamClass::Snapshot)
        .await
        .unwrap();
    cluster.site(0).uplink_bytes_per_second = 500e3;
    let times = tokio::join!(
        slowest_heartbeat(&mut relayed, 25),
        slowest_heartbeat(&mut own, 25),
        echo(&mut snapshot, 2_000_000)
    );
    println!("{times:?}");
    assert!(times.0.max(times.1) < SECOND * 3 / 10 && times.2 < 6 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn relay_refuses_a_member_that_it_knows_as_expelled() {
    let cluster = Cluster::new(&[Random, Random, Public]);
    cluster.settled_stream().await;
    assert!(cluster.carries(10).await);
    // The expelled member does not hear of it, and keeps sending.
    cluster.internet.state.lock().cuts.insert((2, 0));
    cluster.views[2].members.lock().remove(0);
    cluster.meshes[2].trust_changed();
    assert!(!cluster.carries(10).await);
}

#[tokio::test(start_paused = true)]
async fn workers_meet_at_a_public_member_that_is_no_neighbour() {
    let cluster = Cluster::new(&[Random, Random, Random, Public, Public, Public, Public, Public]);
    cluster
        .views
        .iter()
        .for_each(|view| *view.neighbours.lock() = Some(vec![cluster.ids[2]]));
    *cluster.views[2].neighbours.lock() = None;
    sleep(8 * SECOND).await;
    assert!(cluster.link(0, 2).is_some() && cluster.link(0, 1).is_none());
    assert_eq!(cluster.meshes[0].links().len(), 4);
    assert!(cluster.carries(148).await, "the first datagram waits for the dial");
    for mesh in &cluster.meshes[3..] {
        echo(&mut mesh.open(cluster.ids[0], StreamClass::Rpc).await.unwrap(), 10).await;
    }
}

#[tokio::test(start_paused = true)]
async fn older_release_keeps_its_direct_links_and_is_no_relay() {
    let cluster = Cluster::new(&[Random, Public, Random]);
    cluster.site(1).is_old = true;
    cluster.settled_stream().await;
    assert!(!cluster.link(0, 1).unwrap().carries_datagrams && cluster.link(0, 2).is_none());
    assert!(!cluster.channels()[0].send(cluster.ids[1], b"x"));
}

#[tokio::test(start_paused = true)]
async fn idle_link_without_nat_costs_one_unacknowledged_frame_a_second() {
    let cluster = Cluster::new(&[Public; 3]);
    let mut stream = cluster.settled_stream().await;
    let sent = || {
        let site = cluster.site(0);
        (site.sent_frames, site.sent_packets)
    };
    echo(&mut stream, 100_000).await;
    let before = sent();
    sleep(60 * SECOND).await;
    let frames = sent().0 - before.0;
    let quic_packets = sent().1 - before.1 - frames;
    assert!(
        frames <= 122 && quic_packets <= 12,
        "{frames} frames, {quic_packets} QUIC packets"
    );
    assert_eq!(cluster.meshes[0].inner.paths.with(|router| router.deadline()), None);
    assert!(!cluster.link(0, 1).unwrap().needs_tunnel());
}

#[tokio::test(start_paused = true)]
async fn heartbeats_need_an_untranslated_link_to_a_current_release() {
    for (kind, is_old, carries) in [(Public, false, true), (Public, true, false), (Preserving, false, false)] {
        let cluster = Cluster::new(&[kind, Public]);
        cluster.site(1).is_old = is_old;
        let mut stream = cluster.settled_stream().await;
        for bytes in [1, 2_000] {
            assert_eq!(
                cluster.meshes[0].heartbeat_send(cluster.ids[1], &pattern(bytes)),
                carries
            );
            let received = timeout(SECOND, cluster.meshes[1].heartbeat_recv()).await;
            let expected = carries.then(|| (cluster.ids[0], pattern(bytes).into()));
            assert_eq!(received.ok().flatten(), expected, "{kind:?}");
        }
        assert!(!cluster.meshes[0].heartbeat_send(cluster.ids[1], &pattern(3_000)));
        sleep(120 * SECOND).await;
        assert_eq!(echo(&mut stream, 1).await, 2 * LATENCY, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn idle_link_closes_at_both_ends_once_either_direction_is_silent() {
    for kind in [Public, Preserving] {
        for cuts in [&[(0, 1)][..], &[(1, 0)], &[(0, 1), (1, 0)]] {
            let cluster = Cluster::new(&[kind, Public]);
            cluster.settled_stream().await;
            sleep(5 * SECOND).await;
            cluster.internet.state.lock().cuts.extend(cuts);
            let open = || [cluster.link(0, 1), cluster.link(1, 0)].map(|link| link.is_some());
            sleep(3 * SECOND / 2).await;
            assert_eq!(open(), [true; 2], "{kind:?} {cuts:?}");
            sleep(11 * SECOND / 5).await;
            assert_eq!(open(), [false; 2], "{kind:?} {cuts:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn link_that_loses_only_its_frames_falls_back_to_quic() {
    let cluster = Cluster::new(&[Public; 2]);
    let mut stream = cluster.settled_stream().await;
    assert!(cluster.meshes[0].heartbeat_send(cluster.ids[1], b"x"));
    cluster.site(1).is_old = true;
    sleep(10 * SECOND).await;
    assert!(!cluster.meshes[0].heartbeat_send(cluster.ids[1], b"x"));
    assert_eq!(echo(&mut stream, 1).await, 2 * LATENCY);
}

#[tokio::test(start_paused = true)]
async fn idle_stream_survives_a_new_address_of_the_dialler() {
    for (phase, drops_frames) in [(0, false), (1, true), (2, false), (3, true)] {
        let cluster = Cluster::new(&[Public; 2]);
        let mut stream = cluster.settled_stream().await;
        sleep(4 * SECOND + SECOND * phase / 4).await;
        let link = cluster.meshes[0].inner.connect(cluster.ids[1]).await.unwrap();
        let dialler = usize::from(link.origin.dialled_by == cluster.ids[1]);
        cluster.site(dialler).reconnect([198, 51, 100, 9].into());
        cluster.site(dialler).drops_frames = drops_frames;
        sleep(10 * SECOND).await;
        assert_eq!(echo(&mut stream, 1).await, 2 * LATENCY, "phase {phase}");
    }
}

#[tokio::test(start_paused = true)]
async fn link_that_loses_only_quic_refuses_heartbeats_and_closes() {
    for blocked in 0..2 {
        let cluster = Cluster::new(&[Public; 2]);
        let mut stream = cluster.settled_stream().await;
        sleep(4 * SECOND).await;
        let beat = || cluster.meshes[0].heartbeat_send(cluster.ids[1], b"x");
        assert!(beat());
        cluster.site(blocked).drops_quic = true;
        stream.write_all(b"x").await.unwrap();
        for expected in [true, false] {
            sleep(SECOND / 10).await;
            assert_eq!(beat(), expected);
        }
        sleep(3 * SECOND).await;
        assert_eq!(cluster.link(0, 1), None);
    }
}

#[tokio::test(start_paused = true)]
async fn loss_of_frames_costs_gossip_one_exchange() {
    for blocked in [&[0][..], &[1], &[0, 1]] {
        let cluster = Cluster::new(&[Public; 2]);
        cluster.settled_stream().await;
        // Returns the numbers of failed exchanges, and of QUIC packets.
        let exchange = async |count| {
            let quic_packets = || {
                let site = cluster.site(0);
                site.sent_packets - site.sent_frames
            };
            let before = quic_packets();
            let mut failed = 0;
            for _ in 0..count {
                let next = sleep(SECOND * 2 / 5);
                for (from, to) in [(0, 1), (1, 0)] {
                    let sending = cluster.meshes[from].gossip_send(cluster.ids[to], Bytes::from_static(b"x"));
                    sending.await.unwrap();
                    if timeout(2 * LATENCY, cluster.meshes[to].gossip_recv()).await.is_err() {
                        failed += 1;
                        break;
                    }
                }
                next.await;
            }
            (failed, quic_packets() - before)
        };
        exchange(2).await;
        assert_eq!(exchange(10).await, (0, 0));
        blocked.iter().for_each(|n| cluster.site(*n).drops_frames = true);
        assert_eq!(exchange(15).await.0, 1, "{blocked:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn both_ends_of_an_idle_link_follow_its_round_trip() {
    let cluster = Cluster::new(&[Public; 2]);
    cluster.settled_stream().await;
    let rtts = || [cluster.link(0, 1), cluster.link(1, 0)].map(|link| link.unwrap().rtt);
    cluster.site(0).delay = 18 * LATENCY;
    sleep(15 * SECOND).await;
    assert!(rtts().iter().all(|rtt| *rtt > 5 * LATENCY), "{:?}", rtts());
    cluster.site(0).delay = Duration::ZERO;
    sleep(120 * SECOND).await;
    assert!(cluster.meshes[0].heartbeat_send(cluster.ids[1], b"x"), "{:?}", rtts());
}

#[tokio::test(start_paused = true)]
async fn closed_port_is_signalled_once() {
    let cluster = Cluster::new(&[Public; 2]);
    cluster.settled_stream().await;
    let is_signalled = async || timeout(2 * SECOND, cluster.meshes[0].port_closed()).await.is_ok();
    assert!(!is_signalled().await);
    cluster.site(1).has_crashed = true;
    assert!(is_signalled().await && cluster.meshes[0].crashed_at(cluster.ids[1]).is_some());
    assert!(!is_signalled().await);
}
