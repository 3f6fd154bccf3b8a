//! A resync over a slow link, with scripted replicas.

use super::*;
use crate::{Placement, Regions, ReplicaState};

const REGIONS: u64 = 6;
const TICK_MS: u64 = 100;
/// The time for a region at 32 kB/s.
const REPLACE_MS: u64 = 33_000;

/// The primary a, and the requests on their way to the target b.
struct World {
    primary: Primary,
    link: VecDeque<Request>,
    /// The time that the first request has spent on the link.
    sent_ms: u64,
    now_ms: u64,
    completed: u64,
}

fn answer(is_source: bool, stamp: (u64, u64), Request { id, command }: Request) -> Response {
    let mut all = Regions::default();
    all.extend(0..REGIONS);
    let reply = match command {
        Command::Open(_) => Reply::Opened(Box::new(Opened {
            intact: true,
            complete: is_source,
            stamp,
            confirmed: (0, 0),
            applied: 0,
            joined: 0,
            marked: Regions::default(),
            missed: all,
            missed_since: (0, 0),
            departures: Vec::new(),
        })),
        Command::Digest { .. } => Reply::Digest {
            hash: [is_source.into(); 32],
            doubtful: false,
        },
        Command::Fetch { .. } => Reply::Data(Bytes::new()),
        _ => Reply::Done,
    };
    Response { id, result: Ok(reply) }
}

impl World {
    /// Runs until the first region is on the link.
    fn resyncing() -> Self {
        let states = [("a", ReplicaState::InSync), ("b", ReplicaState::Syncing)];
        let placement = |state| Placement {
            state,
            ..Placement::default()
        };
        let mut primary = Primary::new("a", 1, None, Tuning::default());
        primary.apply(&Record {
            revision: 1,
            epoch: 1,
            size_bytes: REGIONS * crate::REGION_BYTES,
            primary: Some("a".into()),
            replicas: states.map(|(node, state)| (node.to_owned(), placement(state))).into(),
            ..Record::default()
        });
        primary.attach(7);
        states.iter().for_each(|(node, _)| primary.connected(node));
        let mut world = Self {
            primary,
            link: VecDeque::new(),
            sent_ms: 0,
            now_ms: 0,
            completed: 0,
        };
        while world.sent_ms == 0 {
            world.transfer();
        }
        world
    }

    /// Advances the time, in which only a answers.
    fn tick(&mut self) {
        self.now_ms += TICK_MS;
        assert!(self.now_ms < REPLACE_MS * REGIONS * 2, "the resync does not end");
        for output in self.primary.poll(self.now_ms) {
            match output {
                Output::Send { to, request } if to == "a" => {
                    let stamp = self.primary.history.stamp.max((1, 1));
                    self.primary.receive("a", answer(true, stamp, request));
                }
                Output::Send { request, .. } => self.link.push_back(request),
                Output::Done { result: Ok(_), .. } => self.completed += 1,
                other => panic!("{other:?}"),
            }
        }
    }

    /// Advances the time and the link, and checks that b is not reported.
    fn transfer(&mut self) {
        let is_long = |request: &Request| matches!(request.command, Command::Replace { .. });
        if self.link.front().is_some_and(is_long) && self.sent_ms < REPLACE_MS {
            self.sent_ms += TICK_MS;
            self.primary.receive("b", Response::PROGRESS);
        } else if let Some(request) = self.link.pop_front() {
            self.sent_ms = 0;
            self.primary.receive("b", answer(false, (1, 1), request));
        }
        self.tick();
        assert_eq!(self.primary.faults.get("b"), None);
    }

    fn has_joined(&self) -> bool {
        self.primary.members[1].complete
    }
}

#[test]
fn idle_volume_resyncs_at_the_rate_of_a_slow_link() {
    let mut world = World::resyncing();
    while !world.has_joined() {
        world.transfer();
    }
    assert!((0..10_000).contains(&(world.now_ms - REGIONS * REPLACE_MS)));
}

#[test]
fn progress_acknowledges_nothing_and_its_end_is_detected() {
    let mut world = World::resyncing();
    world.primary.submit(1, Io::Flush);
    (0..200).for_each(|_| world.transfer());
    let stopped_ms = world.now_ms;
    while world.primary.faults.is_empty() {
        world.tick();
    }
    assert_eq!(
        (world.now_ms - stopped_ms, world.completed),
        (Tuning::default().silent_ms, 0)
    );
}

#[test]
fn new_session_waits_behind_the_requests_of_the_last() {
    let mut world = World::resyncing();
    (0..400).for_each(|tag| world.primary.submit(tag, Io::Flush));
    world.tick();
    world.primary.restart();
    while world.primary.members[1].opened.is_none() {
        world.transfer();
    }
    assert_eq!(world.completed, 0);
}

#[test]
fn slow_resync_leaves_time_for_io() {
    let (mut world, mut submitted) = (World::resyncing(), 0);
    while !world.has_joined() {
        if submitted == world.completed {
            submitted += 1;
            world.primary.submit(submitted, Io::Flush);
        }
        world.transfer();
    }
    assert!(world.completed > 20 * REGIONS, "{}", world.completed);
}

#[test]
fn silent_target_holds_up_io_only_once_it_lacks_too_much() {
    let mut world = World::resyncing();
    world.primary.members[1].is_slow = false;
    world.primary.inbox.clear();
    for tag in 0..20 {
        let data = vec![1; 1 << 20].into();
        world.primary.submit(tag, Io::Write { offset: 0, data });
    }
    (0..5).for_each(|_| world.tick());
    assert_eq!(world.completed, 16);

    world.primary.disconnected("b");
    (0..6).for_each(|_| world.tick());
    assert_eq!(world.primary.faults.get("b"), Some(&Fault::Unreachable));
}

#[test]
fn stopping_replica_is_reported_at_once_and_until_it_reconnects() {
    let mut world = World::resyncing();
    let fault = |world: &World| world.primary.report().unwrap().faults.get("b").copied();
    world.primary.receive("b", Response::STOPPING);
    world.transfer();
    assert_eq!(fault(&world), Some(Fault::Unreachable));
    assert!(world.primary.report().unwrap().serving);
    world.primary.connected("b");
    assert_eq!(fault(&world), None);
}

#[test]
fn new_target_holds_up_io_only_once_it_has_answered() {
    let mut world = World::resyncing();
    world.primary.disconnected("b");
    let mut record = world.primary.record.clone();
    for state in [ReplicaState::Away, ReplicaState::Syncing] {
        record.revision += 1;
        record.epoch = record.revision;
        let placement = record.replicas.get_mut("b").unwrap();
        (placement.state, placement.since) = (state, record.revision);
        world.primary.apply(&record);
        world.primary.submit(record.revision, Io::Flush);
        (0..5).for_each(|_| world.tick());
    }
    assert_eq!(world.completed, 2);
    (0..50).for_each(|_| world.tick());
    assert_eq!(world.primary.faults.get("b"), Some(&Fault::Unreachable));

    world.link.clear();
    world.primary.connected("b");
    world.primary.submit(9, Io::Flush);
    (0..5).for_each(|_| world.tick());
    assert_eq!((world.completed, world.primary.members.len()), (3, 1));
    world.transfer();
    assert_eq!(world.primary.members.len(), 2);
}

#[test]
fn unmark_clears_a_region_that_was_just_written() {
    let mut world = World::resyncing();
    while !world.has_joined() {
        world.transfer();
    }
    let data = Bytes::from_static(&[1; 4096]);
    world.primary.submit(1, Io::Write { offset: 0, data });
    while world.completed == 0 {
        world.transfer();
    }
    assert!(world.primary.has_marks());
    world.primary.unmark();
    // A periodic checkpoint would keep the mark until the one after it.
    (0..Tuning::default().checkpoint_ms / TICK_MS / 2).for_each(|_| world.transfer());
    assert!(!world.primary.has_marks() && world.primary.stage == Stage::Serving);
}
