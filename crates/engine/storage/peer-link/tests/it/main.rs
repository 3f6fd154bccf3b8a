//! Links over the loopback interface.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use engenho_peer_link::{Config, Error, Identity, Link, Listener, PublicKey, connect};
use foundation::Wait;
use foundation::task::Thread;

const LONG: Duration = Duration::from_secs(120);
const SHORT: Duration = Duration::from_millis(50);

fn config(change: impl FnOnce(&mut Config)) -> Config {
    let mut config = Config {
        handshake_timeout: LONG,
        silence_max: LONG * 4,
        ..Config::default()
    };
    change(&mut config);
    config
}

struct Fixture {
    client: Identity,
    key: PublicKey,
    listener: Listener,
    accepted: mpsc::Receiver<Link>,
}

impl Fixture {
    fn new(change: impl FnOnce(&mut Config)) -> Self {
        let [client, server] = [(); 2].map(|()| Identity::generate().unwrap());
        let (known, (links, accepted)) = (client.public_key(), mpsc::channel());
        let (is_known, serve) = (move |key: &PublicKey| *key == known, move |link| drop(links.send(link)));
        let listener = Listener::bind(([127, 0, 0, 1], 0).into(), &server, &config(change), is_known, serve).unwrap();
        Self {
            client,
            key: server.public_key(),
            listener,
            accepted,
        }
    }

    /// Returns the dialer's and the listener's end.
    fn dial(&self, change: impl FnOnce(&mut Config)) -> Result<[Link; 2], Error> {
        let link = connect(&self.client, self.listener.local_addr(), self.key, &config(change))?;
        Ok([link, self.accepted.recv_timeout(LONG).unwrap()])
    }
}

#[test]
fn frames_arrive_in_order_although_both_sides_send_before_they_read() {
    let fixture = Fixture::new(|_| ());
    let mut links = fixture.dial(|_| ()).unwrap();
    assert_eq!(
        [links[0].peer, links[1].peer],
        [fixture.key, fixture.client.public_key()]
    );
    let lengths = std::iter::repeat_n(30_000, 300).chain([0, 1, 2 << 20, 0, 128 << 10, 5]);
    let frames: Vec<Bytes> = lengths
        .enumerate()
        .map(|(index, length)| vec![index as u8; length].into())
        .collect();
    for link in &links {
        for frame in &frames {
            link.sender
                .send(frame.slice(..frame.len() / 3), frame.slice(frame.len() / 3..))
                .unwrap();
        }
    }
    for link in &mut links {
        assert!(frames.iter().all(|frame| link.receiver.recv().unwrap() == frame));
    }
    links[0].sender.close();
    assert!(
        links
            .iter_mut()
            .all(|link| matches!(link.receiver.recv(), Err(Error::Closed)))
    );
}

#[test]
fn frames_of_a_burst_arrive_in_order_with_its_last_frame_or_the_heartbeat() {
    let fixture = Fixture::new(|_| ());
    let [near, mut far] = fixture.dial(|_| ()).unwrap();
    for lengths in [&[1, 2][..], &[4096; 20], &[1, 1 << 20, 1], &[1, 1 << 20]] {
        let frames = Vec::from_iter(
            (0..)
                .zip(lengths)
                .map(|(byte, length)| Bytes::from(vec![byte; *length])),
        );
        for (index, frame) in frames.iter().enumerate() {
            let has_more = index + 1 < frames.len();
            near.sender
                .send_in_burst(frame.clone(), Bytes::new(), has_more)
                .unwrap();
        }
        assert!(frames.iter().all(|frame| far.receiver.recv().unwrap() == frame));
    }

    let [near, mut far] = fixture.dial(|config| config.silence_max = SHORT).unwrap();
    near.sender.send_in_burst("last".into(), Bytes::new(), true).unwrap();
    assert_eq!(far.receiver.recv().unwrap(), "last");
}

#[test]
fn unknown_keys_are_refused_by_both_sides() {
    let mut fixture = Fixture::new(|_| ());
    fixture.client = Identity::generate().unwrap();
    assert!(matches!(fixture.dial(|_| ()), Err(Error::Refused)));
    fixture.key = fixture.client.public_key();
    assert!(matches!(fixture.dial(|_| ()), Err(Error::WrongKey)));
}

#[test]
fn highest_common_version_is_used() {
    let fixture = Fixture::new(|config| config.versions = 2..=4);
    assert_eq!(
        fixture
            .dial(|config| config.versions = 1..=3)
            .unwrap()
            .map(|link| link.version),
        [3, 3]
    );
    assert!(matches!(fixture.dial(|_| ()), Err(Error::NoCommonVersion)));
}

#[test]
fn exceeded_limit_closes_the_link() {
    let fixture = Fixture::new(|config| config.frame_bytes_max = 3);
    let [near, mut far] = fixture.dial(|_| ()).unwrap();
    near.sender.send("ab".into(), "cd".into()).unwrap();
    assert!(matches!(far.receiver.recv(), Err(Error::TooLarge { bytes: 4, .. })));
    assert!(matches!(far.receiver.recv(), Err(Error::Closed)));

    let ([near, _far], body) = (fixture.dial(|_| ()).unwrap(), Bytes::from(vec![0; 1 << 20]));
    let error = (0..1000).find_map(|_| near.sender.send(Bytes::new(), body.clone()).err());
    assert!(matches!(error, Some(Error::Full)));
    assert!(matches!(near.sender.send("a".into(), Bytes::new()), Err(Error::Closed)));
}

#[test]
fn silent_peer_is_detected() {
    let fixture = Fixture::new(|_| ());
    let [mut near, _far] = fixture.dial(|config| config.silence_max = SHORT).unwrap();
    assert!(matches!(near.receiver.recv(), Err(Error::Silent)));

    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let hasty = config(|config| config.handshake_timeout = SHORT);
    assert!(matches!(
        connect(&fixture.client, mute.local_addr().unwrap(), fixture.key, &hasty),
        Err(Error::Silent)
    ));
}

#[test]
fn idle_link_sends_heartbeats_that_are_no_frames() {
    let fixture = Fixture::new(|config| config.silence_max = SHORT);
    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    let (client, key, address) = (&fixture.client, fixture.key, relay.local_addr().unwrap());
    std::thread::scope(|scope| {
        let first = scope.spawn(|| connect(client, address, key, &config(|_| ()))?.receiver.recv());
        let (near, far) = (
            relay.accept().unwrap().0,
            TcpStream::connect(fixture.listener.local_addr()).unwrap(),
        );
        far.set_read_timeout(Some(LONG)).unwrap();
        let (mut from, mut to) = (near.try_clone().unwrap(), far.try_clone().unwrap());
        scope.spawn(move || std::io::copy(&mut from, &mut to));
        // The handshake is less than half of this.
        assert_eq!(std::io::copy(&mut (&far).take(1000), &mut &near).unwrap(), 1000);
        scope.spawn(move || std::io::copy(&mut &far, &mut &near));
        let link = fixture.accepted.recv_timeout(LONG).unwrap();
        link.sender.send("first".into(), Bytes::new()).unwrap();
        assert_eq!(first.join().unwrap().unwrap(), "first");
    });
}

/// Returns a link whose far end is idle, and whose near end writes on demand.
fn idle_link(fixture: &Fixture) -> [Link; 2] {
    let [near, mut far] = fixture.dial(|config| config.silence_max = SHORT).unwrap();
    assert_eq!(far.receiver.recv_unless_idle(&mut || ()).unwrap(), None);
    near.sender
        .write_on_demand(|writer| Thread::isolated("writer").spawn(|| writer.run()).map(drop));
    [near, far]
}

#[test]
fn idle_link_offers_one_short_frame_and_leaves_the_others_in_order() {
    let fixture = Fixture::new(|_| ());
    let long = Bytes::from(vec![7; 1 << 20]);
    let short = Bytes::from("short");
    for (frames, accepts, taken_count) in [
        ([&short, &long], true, 1),
        ([&long, &short], true, 0),
        ([&short, &long], false, 0),
    ] {
        let [near, mut far] = idle_link(&fixture);
        for frame in frames {
            near.sender.send(frame.clone(), Bytes::new()).unwrap();
        }
        let mut taken = Vec::new();
        let mut take = |frame: &Bytes| {
            taken.extend(accepts.then(|| frame.clone()));
            accepts
        };
        let is_busy = || !far.receiver.skim(&mut take).unwrap();
        Wait::new("the frames", LONG).block_until_true(is_busy).unwrap();
        assert_eq!(taken.len(), taken_count);
        taken.extend((taken_count..2).map(|_| far.receiver.recv().unwrap()));
        assert!(taken.iter().eq(frames));
        assert_eq!(far.sender.keep_alive(), None);
    }
}

#[test]
fn idle_link_reports_its_end() {
    let fixture = Fixture::new(|_| ());
    let [near, mut far] = idle_link(&fixture);
    assert!(far.sender.keep_alive().is_some());
    drop(near);
    let has_ended = || far.receiver.skim(&mut |_| false).is_err();
    Wait::new("the end", LONG).block_until_true(has_ended).unwrap();
}

#[test]
fn failed_start_of_the_writer_is_repeated() {
    let fixture = Fixture::new(|_| ());
    let [near, mut far] = fixture.dial(|config| config.silence_max = SHORT).unwrap();
    let (starts, started) = mpsc::channel();
    near.sender.write_on_demand(move |writer| {
        starts.send(writer).unwrap();
        Err(std::io::ErrorKind::WouldBlock.into())
    });
    let long = Bytes::from(vec![7; 64 << 10]);
    // The first writer ends once it has had no work for a while.
    let wait = Wait::new("a start", LONG).every(SHORT);
    let needs_writer = || {
        near.sender.send(long.clone(), Bytes::new()).unwrap();
        let has_failed = started.try_recv().is_ok();
        assert!(has_failed || far.receiver.recv().unwrap() == long);
        has_failed
    };
    wait.block_until_true(needs_writer).unwrap();
    near.sender.keep_alive();
    let writer = started.try_recv().unwrap();
    Thread::isolated("writer").spawn(|| writer.run()).unwrap();
    assert_eq!(far.receiver.recv().unwrap(), long);
}

#[test]
fn idle_and_foreign_clients_do_not_lock_peers_out() {
    let fixture = Fixture::new(|config| config.handshakes_max = 2);
    let mut others = [(); 5].map(|()| TcpStream::connect(fixture.listener.local_addr()).unwrap());
    others[0].set_read_timeout(Some(LONG / 2)).unwrap();
    assert_eq!(others[0].read(&mut [0]).unwrap(), 0);
    fixture.dial(|_| ()).unwrap();
    others[4].write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    fixture.dial(|_| ()).unwrap();
}

#[test]
fn links_of_one_peer_are_limited() {
    let fixture = Fixture::new(|config| config.links_per_peer_max = 1);
    let first = fixture.dial(|_| ()).unwrap();
    assert!(matches!(fixture.dial(|_| ()), Err(Error::Closed)));
    drop(first);
    fixture.dial(|_| ()).unwrap();
}

#[test]
fn key_file_is_private_and_never_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("key");
    let key = Identity::load_or_create(&path).unwrap().public_key();
    assert_eq!(
        Identity::load_or_create(&path).unwrap().public_key(),
        key.to_string().parse().unwrap()
    );
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    std::fs::write(&path, "damaged").unwrap();
    assert!(matches!(Identity::load_or_create(&path), Err(Error::KeyFile { .. })));
    assert!("c2hvcnQ=".parse::<PublicKey>().is_err());
}
