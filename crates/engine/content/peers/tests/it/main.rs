//! Integration tests of image stores that share content over real iroh endpoints on loopback.

#![allow(clippy::disallowed_methods)]

mod tags;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_content::testing::{Faults, TestImage, TestRegistry};
use engenho_content::{Credentials, Digest, GcPolicy, Images, ImagesOptions, Platform};
use engenho_peers::{Exchange, Members, Peer, Recipients, Socket};
use foundation::Wait;
use futures_util::future::join_all;
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::key::SecretKey;
use tokio_util::sync::{CancellationToken, DropGuard};

const BYTES: usize = 3 << 20;

type Roster = Arc<Mutex<Vec<Peer>>>;

/// The members of class `node`, which are not trusted with private images.
type Nodes = Arc<Mutex<Vec<MemberId>>>;

/// The last field has the members whose heartbeats are late.
struct View(MemberId, Roster, Nodes, Roster);

impl Members for View {
    fn peers(&self) -> Vec<Peer> {
        self.1.lock().iter().filter(|peer| peer.id != self.0).cloned().collect()
    }

    fn suspects(&self) -> Vec<Peer> {
        self.3.lock().clone()
    }

    fn is_admitted(&self, id: &MemberId) -> bool {
        [&self.1, &self.3]
            .iter()
            .any(|peers| peers.lock().iter().any(|peer| peer.id == *id))
    }

    fn is_trusted(&self, id: &MemberId) -> bool {
        !self.2.lock().contains(id)
    }
}

struct Machine {
    id: MemberId,
    images: Images,
    exchange: Arc<Exchange>,
    _stop: DropGuard,
    _dir: tempfile::TempDir,
}

impl Machine {
    /// Returns the bytes received from peers and from registries.
    fn got(&self) -> (u64, u64) {
        let traffic = self.images.traffic();
        (
            traffic.peers.load(Ordering::Relaxed),
            traffic.registries.load(Ordering::Relaxed),
        )
    }
}

/// Several members, and a registry with one image.
struct World {
    machines: Vec<Machine>,
    roster: Roster,
    nodes: Nodes,
    suspects: Roster,
    registry: TestRegistry,
    image: TestImage,
    name: String,
    layer_bytes: u64,
}

impl World {
    async fn new(count: u8, bytes: usize) -> Self {
        Self::of_platforms(vec![Platform::host(); count.into()], bytes).await
    }

    async fn of_platforms(platforms: Vec<Platform>, bytes: usize) -> Self {
        let (roster, nodes, mut machines) = (Roster::default(), Nodes::default(), Vec::new());
        let suspects = Roster::default();
        for (number, platform) in (1..).zip(platforms) {
            let (key, dir, stop) = (
                SecretKey::from_bytes(&[number; 32]),
                tempfile::tempdir().unwrap(),
                CancellationToken::new(),
            );
            let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
            let (id, socket) = (key.member_id(), Socket::bind(&key, at(0)).await.unwrap());
            roster.lock().push(Peer {
                id,
                addresses: vec![at(socket.port())],
            });
            let images = Images::open(ImagesOptions {
                reserve_bytes: 0,
                platform,
                ..ImagesOptions::new(dir.path())
            })
            .unwrap();
            let exchange = Exchange::new(
                socket,
                images.clone(),
                Arc::new(View(id, roster.clone(), nodes.clone(), suspects.clone())),
                stop.clone(),
            );
            tokio::spawn(exchange.clone().run());
            machines.push(Machine {
                id,
                images,
                exchange,
                _stop: stop.drop_guard(),
                _dir: dir,
            });
        }
        let (registry, image) = (TestRegistry::start().await.unwrap(), TestImage::noise(bytes, 0));
        let (name, layer_bytes) = (registry.push("app:1", &image), image.largest().1.len() as u64);
        Self {
            machines,
            roster,
            nodes,
            suspects,
            registry,
            image,
            name,
            layer_bytes,
        }
    }

    async fn pull(&self, machine: usize) -> &Machine {
        let machine = &self.machines[machine];
        machine.images.pull(&self.name, None, None).await.unwrap();
        let (digest, content) = self.image.largest();
        assert!(std::fs::read(machine.images.blob_path(digest).unwrap()).unwrap() == *content);
        machine
    }

    fn close_registry(&self) {
        self.registry.fail(Faults {
            broken: true,
            ..Faults::default()
        });
    }

    fn layer(&self, machine: usize) -> std::fs::File {
        let path = self.machines[machine].images.blob_path(self.image.largest().0).unwrap();
        std::fs::File::options().write(true).open(path).unwrap()
    }
}

async fn until(is_so: impl Fn() -> bool) {
    Wait::new("a condition", Duration::from_secs(60))
        .until_true(is_so)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_holder_serves_all_members_without_the_registry() {
    for bytes in [1_000, BYTES] {
        let world = World::new(4, bytes).await;
        world.pull(0).await;
        world.close_registry();
        for machine in join_all([1, 2, 3].map(|machine| world.pull(machine))).await {
            assert_eq!(machine.got(), (world.layer_bytes, 0));
        }
        assert_eq!(
            world.layer(1).metadata().unwrap().nlink(),
            2,
            "the layer arrived in verified pieces and is stored once"
        );
        let holders = world.machines[0].exchange.blob_holders(&world.name).await.unwrap();
        assert!(
            holders.len() == 3 && holders.iter().all(|blob| blob.members.len() == 4),
            "{holders:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_registry_download_is_forwarded() {
    let world = World::new(2, BYTES).await;
    // The receiver is of class `node`, so it gets only public images.
    world.nodes.lock().push(world.machines[1].id);
    world.registry.fail(Faults {
        stall_bytes: Some(BYTES / 2),
        ..Faults::default()
    });
    let (first, second) = (&world.machines[0], &world.machines[1]);
    let has_half = |machine: &Machine| machine.images.partial_bytes(world.image.largest().0) == BYTES as u64 / 2;
    let ahead = async {
        tokio::select! {
            _ = world.pull(0) => panic!("the pull finished although the registry stalls"),
            () = until(|| has_half(second)) => world.registry.fail(Faults::default()),
        }
    };
    let behind = async {
        until(|| has_half(first)).await;
        world.pull(1).await;
    };
    tokio::join!(ahead, behind);
    assert_eq!(second.got(), (BYTES as u64 / 2, world.layer_bytes - BYTES as u64 / 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_switches_from_registry_to_late_discovered_predecessor() {
    let world = World::new(2, BYTES).await;
    let (first, second, quarter) = (&world.machines[0], &world.machines[1], BYTES as u64 / 4);
    let stall_at = |quarters: u64| {
        world.registry.fail(Faults {
            stall_bytes: Some((quarters * quarter) as usize),
            ..Faults::default()
        });
    };
    let has = |machine: &Machine, quarters| machine.images.partial_bytes(world.image.largest().0) == quarters * quarter;
    stall_at(2);
    let late = async {
        until(|| has(first, 2)).await;
        stall_at(1);
        let unheard = world.roster.lock().remove(0);
        let heard = async {
            until(|| has(second, 1)).await;
            world.roster.lock().push(unheard);
            until(|| has(second, 2)).await;
        };
        tokio::select! {
            _ = world.pull(1) => panic!("the pull finished although the registry stalls"),
            () = heard => {}
        }
    };
    tokio::select! {
        _ = world.pull(0) => panic!("the pull finished although the registry stalls"),
        () = late => assert_eq!(second.got(), (quarter, quarter)),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn download_resumes_from_a_holder_when_the_predecessor_quits() {
    use engenho_content::Peers as _;

    let world = World::new(3, BYTES).await;
    let (before, last, digest) = (&world.machines[1], &world.machines[2], world.image.largest().0);
    world.registry.fail(Faults {
        stall_bytes: Some(BYTES / 2),
        ..Faults::default()
    });
    tokio::select! {
        _ = world.pull(2) => panic!("the pull finished although the registry stalls"),
        () = until(|| last.images.partial_bytes(digest) == BYTES as u64 / 2) => {}
    }
    until(|| last.exchange.stats().arriving == 0).await;
    world.registry.fail(Faults::default());
    world.pull(0).await;
    world.close_registry();
    let wanted = before.exchange.want(digest);
    tokio::time::sleep(Duration::from_millis(5)).await;
    tokio::join!(world.pull(2), async {
        // By then the last member is waiting for this one, unless the host is very busy.
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(wanted);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_advertises_a_wrong_hash_is_distrusted() {
    let world = World::new(2, BYTES).await;
    let liar = world.pull(0).await;
    world.layer(0).write_all_at(b"forged", 1 << 20).unwrap();
    let honest = world.pull(1).await;
    assert_eq!(
        (honest.exchange.distrusted(), honest.got().1),
        (vec![liar.id], world.layer_bytes)
    );
    let sent = liar.exchange.stats().sent_bytes;
    honest.images.remove(&world.name).await.unwrap();
    world.pull(1).await;
    assert_eq!(liar.exchange.stats().sent_bytes, sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_sends_a_wrong_manifest_is_distrusted() {
    let world = World::new(2, 1_000).await;
    let (liar, honest) = (world.pull(0).await, &world.machines[1]);
    std::fs::write(liar.images.blob_path(&world.image.manifest).unwrap(), "forged").unwrap();
    world.close_registry();
    assert!(honest.images.pull(&world.name, None, None).await.is_err());
    assert_eq!(honest.exchange.distrusted(), [liar.id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn expelled_member_gets_no_content() {
    let world = World::new(2, BYTES).await;
    world.pull(0).await;
    world.close_registry();
    let expelled = world.pull(1).await;
    expelled.images.remove(&world.name).await.unwrap();
    world.roster.lock().pop();
    assert!(expelled.images.pull(&world.name, None, None).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn private_image_is_not_resolved_by_peers() {
    let world = World::new(2, BYTES).await;
    let credentials = Credentials::RegistryToken("secret".to_owned());
    world.machines[0]
        .images
        .pull(&world.name, Some(credentials), None)
        .await
        .unwrap();
    world.close_registry();
    for machine in &world.machines {
        assert!(machine.images.pull(&world.name, None, None).await.is_err());
    }
    world.registry.fail(Faults::default());
    assert_eq!(
        world.pull(1).await.got(),
        (0, world.layer_bytes),
        "only the registry can tell whether the pull may have the layers"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_gets_a_private_image_only_from_its_registry() {
    let world = World::new(2, BYTES).await;
    let (holder, node) = (&world.machines[0], &world.machines[1]);
    world.nodes.lock().push(node.id);
    let credentials = || Some(Credentials::RegistryToken("secret".to_owned()));
    holder.images.pull(&world.name, credentials(), None).await.unwrap();
    node.images.pull(&world.name, credentials(), None).await.unwrap();
    assert_eq!(node.got(), (0, world.layer_bytes));
    assert_eq!(holder.exchange.stats().sent_bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_gets_a_public_image_from_peers() {
    let world = World::new(2, BYTES).await;
    world.nodes.lock().push(world.machines[1].id);
    world.pull(0).await;
    world.close_registry();
    assert_eq!(world.pull(1).await.got(), (world.layer_bytes, 0));
    assert_eq!(
        world.layer(1).metadata().unwrap().nlink(),
        2,
        "the layer arrived in verified pieces"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_is_authoritative_for_a_moved_tag() {
    let mut world = World::new(2, 1_000).await;
    world.pull(0).await;
    world.image = TestImage::noise(BYTES, 1);
    world.registry.push("app:1", &world.image);
    world.pull(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn collected_image_can_be_pulled_again_and_leaves_no_files() {
    let world = World::new(2, BYTES).await;
    world.pull(0).await;
    let all = GcPolicy {
        bytes_max: Some(0),
        age_min: Duration::ZERO,
        ..GcPolicy::default()
    };
    let collect = async |machine: usize| {
        world.machines[machine]
            .images
            .collect(&Default::default(), &all)
            .await
            .unwrap()
            .images
            .len()
    };
    for machine in [1, 0, 1, 0] {
        world.close_registry();
        world.pull(machine).await;
        // Without the registry, a copy from another member might be the last.
        world.registry.fail(Faults::default());
        assert_eq!(collect(1 - machine).await, 1);
    }
    let layer = world.layer(0);
    assert_eq!((layer.metadata().unwrap().nlink(), collect(0).await), (2, 1));
    until(|| layer.metadata().unwrap().nlink() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn image_being_sent_to_a_peer_is_not_collected() {
    let world = World::new(2, BYTES).await;
    let source = &world.pull(0).await.images;
    world.close_registry();
    let all = GcPolicy {
        bytes_max: Some(0),
        age_min: Duration::from_secs(3),
        ..GcPolicy::default()
    };
    tokio::time::sleep(all.age_min).await;
    assert!(source.sent_within(Duration::MAX).is_empty());
    let began = std::time::Instant::now();
    world.pull(1).await;
    let mut collections = 0;
    while source
        .collect(&Default::default(), &all)
        .await
        .unwrap()
        .images
        .is_empty()
    {
        collections += 1;
        assert!(collections < 600, "the image was never collected");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(began.elapsed() >= all.age_min);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_sends_a_large_watch_event_only_twice() {
    let (world, recipients) = (World::new(8, 1_000).await, Recipients::default());
    let line = bytes::Bytes::from("x".repeat(900_000));
    let sent: Vec<_> = world
        .machines
        .iter()
        .map(|machine| recipients.refer(line.clone(), machine.id))
        .collect();
    assert_eq!(sent.iter().filter(|sent| **sent == line).count(), 2);
    // The last member requests the event before its source has it, and times out.
    let last = &world.machines[7].exchange;
    assert!(last.resolve_event(sent[7].clone()).await.is_err() && !last.takes_references());
    for (machine, sent) in world.machines.iter().zip(sent) {
        assert!(machine.exchange.resolve_event(sent).await.unwrap() == line);
    }
    assert!(
        world
            .machines
            .iter()
            .all(|machine| machine.exchange.stats().sent_bytes <= 1_800_000)
    );
    for wrong in [
        "@",
        "@00 70000 00",
        &format!("@{0} 99999999999 {0}", world.machines[0].id),
    ] {
        assert!(last.resolve_event(wrong.to_owned().into()).await.is_err());
    }
    let buffer = bytes::Bytes::from(vec![b'x'; 1 << 20]);
    last.resolve_event(buffer.slice(..100_000)).await.unwrap();
    assert!(buffer.is_unique(), "the cache keeps the whole read buffer");
}

/// Peers that claim every layer but never finish sending one.
struct Slow;

#[async_trait::async_trait]
impl engenho_content::Peers for Slow {
    async fn arriving(&self, _: &Digest) -> Option<std::path::PathBuf> {
        None
    }

    async fn survey(
        &self,
        _: &engenho_content::Reference,
        _: &str,
        _: engenho_content::SurveyScope,
    ) -> engenho_content::TagSurvey {
        engenho_content::TagSurvey::default()
    }

    async fn ask(&self, _: &str) -> Vec<Vec<u8>> {
        Vec::new()
    }

    async fn until_too_far_ahead(&self, _: &Digest) {
        std::future::pending().await
    }

    fn want(&self, _: &Digest) -> Box<dyn Send + Sync> {
        Box::new(())
    }

    async fn fetch(&self, _: &Digest, _: u64, report: &(dyn Fn(u64) + Sync)) -> Option<std::path::PathBuf> {
        report(100);
        std::future::pending().await
    }

    async fn stream(
        &self,
        _: &Digest,
        _: u64,
    ) -> Option<futures_util::stream::BoxStream<'static, std::io::Result<bytes::Bytes>>> {
        None
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_peers_fall_back_to_the_registry() {
    let (world, dir) = (World::new(0, BYTES).await, tempfile::tempdir().unwrap());
    let (images, slow) = (
        Images::open(ImagesOptions::new(dir.path())).unwrap(),
        Arc::new(Slow) as Arc<dyn engenho_content::Peers>,
    );
    images.share_with(Arc::downgrade(&slow));
    tokio::time::timeout(Duration::from_secs(60), images.pull(&world.name, None, None))
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn prepare_hashes_large_layers_in_advance() {
    // iroh-blobs keeps the hash tree of a blob up to 4 MiB in its database, not in a file.
    let world = World::new(2, 5 << 20).await;
    let machine = world.pull(0).await;
    let trees = || {
        let files = std::fs::read_dir(machine.images.dir().join("shared/data"));
        files.into_iter().flatten().count()
    };
    assert_eq!(trees(), 0);
    let pulled = machine.images.find(&world.name).unwrap();
    machine.exchange.clone().prepare(pulled).await;
    assert_eq!(trees(), 1);
}

/// Relays datagrams between one member and `to`. After `before_loss` datagrams, drops all for `outage`.
async fn relay(socket: tokio::net::UdpSocket, to: SocketAddr, before_loss: usize, outage: Duration) {
    let (mut datagram, mut asker, mut lost_since) = ([0; 2048], to, None);
    for count in 0.. {
        let (bytes, from) = socket.recv_from(&mut datagram).await.unwrap();
        let next = if from == to { asker } else { to };
        if from != to {
            asker = from;
        }
        let is_lost = count >= before_loss && lost_since.get_or_insert_with(std::time::Instant::now).elapsed() < outage;
        if !is_lost {
            socket.send_to(&datagram[..bytes], next).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn air_gapped_pull_waits_for_a_holder_that_misses_the_query_timeout() {
    let world = World::new(2, 1_000).await;
    let mut roster = std::mem::take(&mut *world.roster.lock());
    world.pull(0).await;
    world.close_registry();
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let holder = std::mem::replace(&mut roster[0].addresses[0], socket.local_addr().unwrap());
    *world.roster.lock() = roster;
    tokio::select! {
        // The outage outlasts `QUERY_DEADLINE`.
        () = relay(socket, holder, 0, Duration::from_millis(2_500)) => panic!("the relay stopped"),
        machine = world.pull(1) => assert_eq!(machine.got(), (world.layer_bytes, 0)),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn air_gapped_pull_tries_a_holder_whose_heartbeats_are_late() {
    let world = World::new(2, 1_000).await;
    world.pull(0).await;
    world.close_registry();
    let holder = world.roster.lock().remove(0);
    world.suspects.lock().push(holder);
    assert_eq!(world.pull(1).await.got(), (world.layer_bytes, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_holder_is_listed_although_it_is_late() {
    let world = World::new(2, 1_000).await;
    world.pull(0).await;
    let holder = world.roster.lock().remove(0);
    world.suspects.lock().push(holder);
    let holders = world.machines[1].exchange.blob_holders(&world.name).await.unwrap();
    assert_eq!(holders[0].members[0].0, world.machines[0].id);
}

/// Regression test for the loss probe panic that `window.rs` describes.
#[tokio::test(flavor = "multi_thread")]
async fn connection_survives_packet_loss_at_any_point_of_startup() {
    for _ in 0..4 {
        join_all((0..16).map(async |before_loss| {
            let world = World::new(2, 1_000).await;
            let mut roster = std::mem::take(&mut *world.roster.lock());
            world.pull(0).await;
            let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let holder = std::mem::replace(&mut roster[0].addresses[0], socket.local_addr().unwrap());
            *world.roster.lock() = roster;
            let answered = async { while world.machines[1].exchange.blob_holders(&world.name).await.is_none() {} };
            tokio::select! {
                // The outage lasts a few probe timeouts.
                () = relay(socket, holder, before_loss, Duration::from_millis(400)) => {}
                answered = tokio::time::timeout(Duration::from_secs(60), answered) => answered.unwrap(),
            }
        }))
        .await;
    }
}

impl Machine {
    async fn import(&self, name: &str, seed: u8) {
        let archive = tempfile::NamedTempFile::new().unwrap();
        TestImage::noise(1_000, seed)
            .write_docker_archive(archive.path(), &[name])
            .unwrap();
        self.images.import(archive.path()).await.unwrap();
        self.exchange.announce(name).await;
    }

    async fn collect_all(&self) {
        let all = GcPolicy {
            bytes_max: Some(0),
            age_min: Duration::ZERO,
            ..GcPolicy::default()
        };
        self.images.collect(&BTreeSet::new(), &all).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gc_keeps_one_copy_of_an_imported_image() {
    let world = World::new(3, 1_000).await;
    let [shared, unused] = ["shared:1", "unused:1"].map(|tag| world.name.replace("app:1", tag));
    let holders = |name: &str| -> Vec<bool> {
        let machines = world.machines.iter();
        machines.map(|machine| machine.images.find(name).is_some()).collect()
    };
    world.machines[0].import(&shared, 1).await;
    world.machines[0].import(&unused, 2).await;
    for (number, machine) in world.machines.iter().enumerate() {
        machine.images.pull(&shared, None, None).await.unwrap();
        world.pull(number).await;
    }
    join_all(world.machines.iter().map(Machine::collect_all)).await;
    assert_eq!(holders(&shared), [true, false, false]);
    assert_eq!(holders(&unused), [true, false, false]);
    assert_eq!(holders(&world.name), [false; 3], "the registry has it");
    world.machines[0].images.remove_unless_last(&shared).await.unwrap_err();

    // Without the original, no copy relies on another.
    for machine in &world.machines[1..] {
        machine.images.pull(&shared, None, None).await.unwrap();
    }
    assert!(world.machines[0].images.remove(&shared).await.unwrap());
    join_all(world.machines.iter().map(Machine::collect_all)).await;
    assert_eq!(holders(&shared), [false, true, true]);
}
