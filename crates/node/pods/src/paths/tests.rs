//! Tests of the probes' decisions on a simulated network.

use std::collections::BTreeMap;
use std::net::IpAddr;

use revoada_core::MemberId;
use revoada_core::health::{Cause, Finding, PathFault, PathLayer, Report, Subject, Verdicts};
use revoada_core::view::Liveness;

use super::plan::{Link, Own, Packet, Paths, Peer, ROUTINE_MAX, Target, URGENT_MAX};
use super::tracker::{Probe, TICKS_PER_S};

const ME: MemberId = MemberId([0; 32]);
const PEER: MemberId = MemberId([1; 32]);

fn host(n: u8) -> IpAddr {
    [192, 0, 2, n].into()
}

fn gateway(n: u8) -> IpAddr {
    [10, 244, n, 1].into()
}

/// The behaviour of the path to [`PEER`]. All others work.
#[derive(Clone, Copy)]
enum Wire {
    Good,
    Dead,
    OverlayBlocked,
    IgnoresEcho,
    DropsIcmp,
    SizeLimit(u32),
    LossPercent(u64),
    /// Answers take this many further ticks.
    Slow(u32),
}

struct World {
    paths: Paths,
    own: Own,
    peers: BTreeMap<MemberId, Peer>,
    verdicts: Verdicts,
    random: u64,
    full_size_probes: u32,
    /// Answers with their tick of arrival.
    in_flight: Vec<(u32, u32, IpAddr, u32, Probe)>,
}

impl World {
    fn new(peers: u8) -> Self {
        let range = |n| ipnet::IpNet::new(gateway(n), 24).unwrap().trunc();
        let peer = |n| Peer {
            targets: vec![Target {
                address: gateway(n),
                layer: PathLayer::Vxlan,
                range: Some(range(n)),
            }],
            addresses: vec![host(n)],
            incarnation: String::new(),
            is_alive: true,
            is_ready: true,
            link: Link::Direct,
        };
        Self {
            paths: Paths::default(),
            own: Own {
                ranges: vec![range(0)],
                addresses: vec![host(0)],
                mtu: 1450,
                blocked: Vec::new(),
            },
            peers: (1..=peers).map(|n| (MemberId([n; 32]), peer(n))).collect(),
            verdicts: Verdicts::default(),
            random: 1,
            full_size_probes: 0,
            in_flight: Vec::new(),
        }
    }

    fn settled(peers: u8) -> Self {
        let mut world = Self::new(peers);
        world.run(Wire::Good, 25);
        world
    }

    fn peer(&mut self) -> &mut Peer {
        self.peers.get_mut(&PEER).unwrap()
    }

    fn tick(&mut self, wire: Wire) {
        let now = self.paths.now() + 1;
        if now % TICKS_PER_S == 1 {
            self.paths.update(self.own.clone(), self.peers.clone());
        }
        for (_, serial, from, tick, probe) in self.in_flight.extract_if(.., |answer| answer.0 <= now) {
            self.paths.answer(serial, from, tick, probe);
        }
        let rounds = self.paths.tick(ME, &self.verdicts);
        assert!(rounds.len() <= URGENT_MAX + ROUTINE_MAX);
        for (serial, packets) in rounds {
            for packet in packets {
                let (to, probe, bytes) = match packet {
                    Packet::Probe { to, probe, bytes } => (to, probe, bytes),
                    Packet::Connect { to } => (to, Probe::Fallback, 0),
                    Packet::Hello { .. } => continue,
                };
                let n = serial as u8;
                self.full_size_probes += u32::from(bytes > 1000);
                self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let delay = match if n == 1 { wire } else { Wire::Good } {
                    Wire::Dead => continue,
                    Wire::OverlayBlocked if to != host(n) => continue,
                    Wire::IgnoresEcho if probe != Probe::Fallback => continue,
                    Wire::DropsIcmp if bytes > 0 => continue,
                    Wire::SizeLimit(limit) if bytes > limit => continue,
                    Wire::LossPercent(percent) if (self.random >> 33) % 100 < percent => continue,
                    Wire::Slow(ticks) => 1 + ticks,
                    _ => 1,
                };
                match packet {
                    Packet::Connect { .. } => self.paths.tracker(serial).unwrap().answer(now, probe),
                    _ => self.in_flight.push((now + delay, serial, host(n), now, probe)),
                }
            }
        }
    }

    /// Runs for a time, and returns the distinct faults that were reported in turn.
    fn run(&mut self, wire: Wire, seconds: u32) -> Vec<PathFault> {
        let mut faults = Vec::new();
        for _ in 0..seconds * TICKS_PER_S {
            self.tick(wire);
            faults.extend(self.fault());
        }
        faults.dedup();
        faults
    }

    /// Returns the number of ticks until a condition holds.
    fn ticks_until(&mut self, wire: Wire, holds: impl Fn(&Self) -> bool) -> u32 {
        let found = (1..1000).find(|_| {
            self.tick(wire);
            holds(self)
        });
        found.expect("the condition holds in the end")
    }

    fn fault(&self) -> Option<PathFault> {
        Some((*self.paths.report().get(&PEER)?)?.fault)
    }

    /// Returns the ranks of a member's pods and of its host.
    fn ranks(&self, n: u8) -> [u8; 2] {
        [gateway(n), host(n)].map(|address| self.paths.avoided(ME, &self.verdicts).rank(address))
    }
}

#[test]
fn dead_machine_is_avoided_after_six_ticks_and_its_reboots_are_no_fault() {
    let mut world = World::settled(2);
    for boot in 0..4 {
        assert_eq!(world.ticks_until(Wire::Dead, |it| it.ranks(1) == [2, 2]), 6);
        assert_eq!(world.run(Wire::Dead, 1), []);
        world.peer().is_alive = false;
        assert_eq!(world.run(Wire::Dead, 5), []);
        (world.peer().is_alive, world.peer().incarnation) = (true, boot.to_string());
        assert_eq!(world.run(Wire::OverlayBlocked, 10), []);
        assert_eq!((world.ranks(1), world.ranks(2)), ([2, 0], [0, 0]));
        assert_eq!(world.run(Wire::Good, 7), []);
        assert_eq!(world.ranks(1), [0, 0]);
    }
}

#[test]
fn pods_without_a_route_are_unreachable_and_no_fault() {
    let mut world = World::new(2);
    let targets = std::mem::take(&mut world.peer().targets);
    world.own.blocked.extend(targets[0].range);
    assert_eq!(world.run(Wire::Good, 1), []);
    assert_eq!((world.ranks(1), world.ranks(2)), ([2, 0], [0, 0]));
    (world.own.blocked, world.peer().targets) = (Vec::new(), targets);
    assert_eq!(world.run(Wire::Good, 7), []);
    assert_eq!(world.ranks(1), [0, 0]);
}

#[test]
fn restarting_member_keeps_its_pods() {
    let mut world = World::settled(2);
    (world.peer().is_alive, world.peer().is_ready) = (false, false);
    assert_eq!(world.run(Wire::Good, 30), []);
    assert_eq!(world.ranks(1), [0, 0]);
}

#[test]
fn blocked_overlay_is_reported_and_recovers_with_hysteresis() {
    let mut world = World::settled(2);
    assert_eq!(world.run(Wire::OverlayBlocked, 4), [PathFault::Down]);
    assert_eq!(world.run(Wire::Good, 1), [PathFault::Down]);
    world.run(Wire::Good, 2);
    assert_eq!((world.paths.report()[&PEER], world.ranks(1)), (None, [1, 0]));
    world.run(Wire::Good, 3);
    assert_eq!(world.ranks(1), [0, 0]);
}

#[test]
fn path_that_never_worked_is_reported_unless_that_is_expected() {
    let cases: [(fn(&mut Peer), bool); 6] = [
        (|_| {}, true),
        (|peer| peer.is_ready = false, false),
        (|peer| peer.link = Link::Translated, false),
        (|peer| peer.link = Link::Detour, false),
        (
            |peer| (peer.link, peer.targets[0].layer) = (Link::Translated, PathLayer::WireGuard),
            true,
        ),
        (
            |peer| (peer.link, peer.targets[0].layer) = (Link::Absent, PathLayer::Host),
            false,
        ),
    ];
    for (change, is_reported) in cases {
        let mut world = World::new(2);
        change(world.peer());
        assert_eq!(world.run(Wire::OverlayBlocked, 19), []);
        world.run(Wire::OverlayBlocked, 2);
        assert_eq!(world.fault(), is_reported.then_some(PathFault::Down));
        assert_eq!(world.paths.report().contains_key(&PEER), is_reported);
    }
}

#[test]
fn host_that_ignores_echo_requests_is_healthy_until_it_dies() {
    for mut world in [World::new(2), World::settled(2)] {
        for wire in [Wire::IgnoresEcho, Wire::Good, Wire::DropsIcmp] {
            for _ in 0..200 {
                world.tick(wire);
                assert_eq!((world.fault(), world.ranks(1)), (None, [0, 0]));
            }
        }
        assert!(world.ticks_until(Wire::Dead, |it| it.ranks(1)[0] == 2) <= 14);
    }
}

#[test]
fn size_limit_is_a_fault_only_below_both_mtus() {
    let mut world = World::settled(2);
    assert_eq!(world.run(Wire::SizeLimit(1300), 20), [PathFault::Mtu]);
    assert_eq!(world.ranks(1), [1, 0]);
    world.paths.hello(gateway(1), 1300);
    world.run(Wire::SizeLimit(1300), 3);
    assert_eq!(world.fault(), None);

    world.own.mtu = 8950;
    world.paths.hello(gateway(1), 8950);
    assert_eq!(world.run(Wire::SizeLimit(1450), 25), [PathFault::Mtu]);
}

#[test]
fn settled_path_gets_few_full_size_probes_that_still_find_a_size_limit() {
    let mut world = World::settled(1);
    world.full_size_probes = 0;
    world.run(Wire::Good, 60);
    assert_eq!(world.full_size_probes, 60);
    let ticks = world.ticks_until(Wire::SizeLimit(1300), |it| it.fault() == Some(PathFault::Mtu));
    assert!(ticks <= 4 * TICKS_PER_S, "{ticks}");
}

#[test]
fn heavy_loss_is_found_soon_and_light_loss_or_latency_never() {
    let mut ticks = Vec::from_iter((0..100).map(|seed| {
        let mut world = World::settled(1);
        world.random = seed;
        let ticks = world.ticks_until(Wire::LossPercent(20), |it| it.fault().is_some());
        assert_eq!(world.run(Wire::LossPercent(20), 10), [PathFault::Lossy]);
        assert!(world.ticks_until(Wire::Good, |it| it.fault().is_none()) > 5 * TICKS_PER_S);
        ticks
    }));
    ticks.sort_unstable();
    assert!(
        ticks[75] <= 8 * TICKS_PER_S && ticks[99] <= 16 * TICKS_PER_S,
        "{ticks:?}"
    );
    // Twice 2 %, for the two directions.
    assert_eq!(World::settled(1).run(Wire::LossPercent(4), 3600), []);
    assert_eq!(World::settled(1).run(Wire::Slow(3), 60), []);
}

#[test]
fn flapping_is_held_after_the_third_outage() {
    for (down_s, outages) in [(3, 3), (1, 6)] {
        let mut world = World::settled(2);
        for outage in 1..=outages {
            world.run(Wire::Dead, down_s);
            world.run(Wire::Good, 4);
            assert_eq!(world.fault(), (outage == outages).then_some(PathFault::Flapping));
        }
        world.run(Wire::Good, 50);
        assert_eq!((world.fault(), world.ranks(1)), (Some(PathFault::Flapping), [1, 1]));
        world.run(Wire::Good, 10);
        assert_eq!((world.fault(), world.ranks(1)), (None, [0, 0]));
    }
}

#[test]
fn flapping_path_that_stays_down_is_reported_as_down() {
    let mut world = World::settled(2);
    for _ in 0..3 {
        world.run(Wire::Dead, 3);
        world.run(Wire::Good, 4);
    }
    assert_eq!(world.run(Wire::Dead, 15), [PathFault::Flapping, PathFault::Down]);
}

#[test]
fn answers_that_this_host_lost_are_no_loss() {
    let mut world = World::settled(2);
    for _ in 0..100 {
        world.tick(Wire::Dead);
        world.paths.discard();
    }
    assert_eq!((world.run(Wire::Good, 1), world.ranks(1)), (vec![], [0, 0]));
}

#[test]
fn large_cluster_probes_all_in_turn_and_a_suspect_at_once() {
    let mut world = World::settled(249);
    assert_eq!(world.paths.report().len(), 249);
    assert!(world.ticks_until(Wire::OverlayBlocked, |it| it.ranks(1)[0] == 2) <= 32 + 6);
    world.run(Wire::Good, 10);
    world.peer().is_alive = false;
    assert!(world.ticks_until(Wire::Dead, |it| it.ranks(1)[0] == 2) <= TICKS_PER_S + 6);
}

#[test]
fn unhealthy_members_are_degraded_but_not_the_addresses_of_others() {
    let mut world = World::new(2);
    world.peer().addresses.extend([host(2), gateway(2)]);
    world.run(Wire::Good, 1);
    for (cause, own, other) in [
        (Cause::DiskStalled, [1, 1], [1, 1]),
        (Cause::NetworkLossy, [0, 0], [1, 1]),
        (Cause::NetworkBlocked, [0, 0], [1, 0]),
        (Cause::RuntimeFailed, [0, 0], [0, 0]),
    ] {
        let mut report = Report::default();
        report.findings.push(Finding::new(cause, ""));
        let subjects = [ME, PEER].map(|id| Subject::new(id, true, Liveness::Alive { since_ms: 0 }, &report));
        world.verdicts = Verdicts::default().judge(&subjects, 0);
        assert_eq!([0, 1, 2].map(|n| world.ranks(n)), [own, other, [0, 0]]);
    }
}
