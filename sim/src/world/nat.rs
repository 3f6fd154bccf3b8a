//! NAT, relays and hole punching, for plans with a layout.
//!
//! The real mesh relays QUIC packets, so a stream outlives a change of path. Here two machines keep their end-to-end
//! turmoil link, which has the latency of their current path, and is held while they have none. Relays are chosen and
//! timed by [`revoada_mesh::relays`], among the members that the simulated mesh has really connected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use revoada::member::SoleRelay;
use revoada_core::MemberId;
use revoada_mesh::relays::{Candidate, HEAD_START, ROUND_WAITS, SILENCE, to_ask};
use sim_check::relays::RelayLoss;
use sim_plan::layout::{Layout, Site};
use sim_plan::{Action, Step};

use super::mesh::IDLE_TIMEOUT;
use super::runner::World;

/// Interval at which paths are updated.
const ROUTE_MS: u64 = 50;

/// Time from a relayed link to a direct one, where that is possible.
const PUNCH_MS: u64 = 1_000;

/// Time without faults before and after the loss of a relay, for its effect to be checked.
const CALM_BEFORE_MS: u64 = 6_000;
const CALM_AFTER_MS: u64 = 14_000;

/// The state that a host shares with the router.
#[derive(Default)]
pub(crate) struct State {
    /// The relay and the round trip to each peer.
    pub routes: Mutex<BTreeMap<MemberId, (Option<MemberId>, u64)>>,
    /// The connected peers, and whether each is a preferred relay.
    pub connected: Mutex<BTreeMap<MemberId, bool>>,
    /// The member's warnings about relays, and whether it has a quorum.
    pub status: Mutex<(Vec<SoleRelay>, bool)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Path {
    Direct,
    Relayed { via: u16, since_ms: u64 },
    Searching { round: u32, due_ms: u64 },
}

/// The paths between all machines.
pub(super) struct Router {
    pub(super) layout: Layout,
    paths: BTreeMap<(u16, u16), Path>,
    /// The links that turmoil holds.
    held: BTreeSet<(u16, u16)>,
    pub(super) losses: Vec<RelayLoss>,
}

impl Router {
    pub(super) fn new(layout: Layout) -> Self {
        let count = layout.sites.len() as u16;
        let pairs = (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b)));
        let paths = pairs
            .map(|pair| (pair, Path::Searching { round: 0, due_ms: 0 }))
            .collect();
        Self {
            layout,
            paths,
            held: BTreeSet::new(),
            losses: Vec::new(),
        }
    }
}

impl World<'_> {
    /// Updates every path, and applies it to the network.
    pub(super) fn route(&mut self) {
        let is_due = self.now_ms().is_multiple_of(ROUTE_MS);
        let Some(mut router) = self.router.take_if(|_| is_due) else {
            return;
        };
        for ((a, b), before) in router.paths.clone() {
            let path = self.next_path(&router, a, b, before);
            router.paths.insert((a, b), path);
            let via = match path {
                Path::Direct => None,
                Path::Relayed { via, .. } => Some(via),
                Path::Searching { .. } => {
                    if router.held.insert((a, b)) {
                        self.sim.hold(self.name(a), self.name(b));
                    }
                    continue;
                }
            };
            if path != before {
                let at = self.recorder.stamp_at(self.now_ms());
                self.recorder.trace(at, format_args!("m{a} and m{b}: {path:?}"));
            }
            self.set_route(&router.layout, a, b, via);
            if router.held.remove(&(a, b)) {
                self.sim.release(self.name(a), self.name(b));
            }
        }
        self.router = Some(router);
    }

    fn next_path(&self, router: &Router, a: u16, b: u16, path: Path) -> Path {
        let (layout, now_ms) = (&router.layout, self.now_ms());
        let search = |round, wait: Duration| Path::Searching {
            round,
            due_ms: now_ms + wait.as_millis() as u64,
        };
        let is_cut = self.held.contains(&(a, b)) || self.one_way.iter().any(|cut| [(a, b), (b, a)].contains(cut));
        // Nobody dials a machine that has yet to join.
        let dials = |from, to| layout.can_dial(from, to) && self.member_of(to).is_some();
        let can_punch = !is_cut
            && [a, b]
                .iter()
                .all(|end| matches!(layout.site(*end), Site::Home(_)) && self.is_running(*end));
        let carries = |via| self.has_direct_link(router, a, via) && self.has_direct_link(router, via, b);
        match path {
            _ if !is_cut && (dials(a, b) || dials(b, a)) => Path::Direct,
            Path::Direct if can_punch => path,
            Path::Direct => search(0, IDLE_TIMEOUT + HEAD_START),
            Path::Relayed { via, .. } if !carries(via) => search(0, SILENCE),
            Path::Relayed { since_ms, .. } if can_punch && now_ms >= since_ms + PUNCH_MS => Path::Direct,
            Path::Searching { round, due_ms } if now_ms >= due_ms => {
                let turn = round as usize % ROUND_WAITS.len();
                let asked = [a, b].map(|end| to_ask(self.candidates(router, end), turn as u32, round as usize));
                let mut machines = asked.into_iter().flatten().filter_map(|id| self.machine_of(id));
                match machines.find(|via| carries(*via)) {
                    Some(via) => Path::Relayed { via, since_ms: now_ms },
                    None => search(round + 1, ROUND_WAITS[turn]),
                }
            }
            _ => path,
        }
    }

    fn member_of(&self, machine: u16) -> Option<MemberId> {
        self.hosts[usize::from(machine)].status.lock().member
    }

    fn nat(&self, machine: u16) -> &State {
        &self.hosts[usize::from(machine)].nat
    }

    fn has_direct_link(&self, router: &Router, a: u16, b: u16) -> bool {
        let hears = |end, peer| {
            self.is_running(end)
                && self
                    .member_of(peer)
                    .is_some_and(|id| self.nat(end).connected.lock().contains_key(&id))
        };
        router.paths.get(&(a.min(b), a.max(b))) == Some(&Path::Direct) && hears(a, b) && hears(b, a)
    }

    fn candidates(&self, router: &Router, of: u16) -> Vec<Candidate> {
        let connected = self.nat(of).connected.lock().clone();
        let candidate = |(id, is_preferred)| {
            let peer = self
                .machine_of(id)
                .filter(|peer| self.has_direct_link(router, of, *peer))?;
            let is_beyond_nat = router.layout.can_dial(of, peer) && !router.layout.can_dial(peer, of);
            Some(Candidate {
                id,
                is_preferred,
                is_beyond_nat,
            })
        };
        connected.into_iter().filter_map(candidate).collect()
    }

    fn set_route(&self, layout: &Layout, a: u16, b: u16, via: Option<u16>) {
        let (hops, distance_ms) = match via {
            Some(via) => (2, layout.latency_ms(a, via) + layout.latency_ms(via, b)),
            None => (1, layout.latency_ms(a, b)),
        };
        let min_ms = distance_ms + hops * u64::from(self.plan.network.latency_min_ms);
        let rtt_ms = 2 * distance_ms + hops * self.hosts[0].rtt_ms.load(Ordering::Relaxed);
        let [min, max] = [min_ms, min_ms.max(rtt_ms - min_ms)].map(Duration::from_millis);
        self.sim.set_link_latency(self.name(a), self.name(b), min);
        self.sim.set_link_max_message_latency(self.name(a), self.name(b), max);
        let route = (via.and_then(|via| self.member_of(via)), rtt_ms);
        for (end, peer) in [(a, b), (b, a)] {
            self.nat(end)
                .routes
                .lock()
                .extend(self.member_of(peer).map(|id| (id, route)));
        }
    }

    /// Notes the leader's prediction if step `index` is about to crash a relay in calm weather.
    pub(super) fn predict_relay_loss(&mut self, index: usize) -> Option<()> {
        let (before, [step, after @ ..]) = self.plan.steps.split_at(index) else {
            return None;
        };
        let Action::Crash { target, .. } = step.action else {
            return None;
        };
        let relay = self.resolve(target)?;
        let is_calm = |last: &Step| last.action == Action::Settle && last.at_ms + CALM_BEFORE_MS <= step.at_ms;
        let next = after
            .iter()
            .find(|next| !matches!(next.action, Action::ExpectWrite { .. }));
        let stays_calm = step.at_ms + CALM_AFTER_MS <= next.map_or(self.plan.faults_end_ms, |next| next.at_ms);
        let relays = |path: &Path| matches!(path, Path::Relayed { via, .. } if *via == relay);
        if !(self.router.as_ref()?.paths.values().any(relays) && is_calm(before.last()?) && stays_calm) {
            return None;
        }
        let warnings = self.nat(self.leader()?).status.lock().0.clone();
        let warning = warnings
            .into_iter()
            .find(|sole| Some(sole.relay) == self.member_of(relay));
        let cut_off = warning.map_or(Some(Vec::new()), |sole| sole.cuts_off);
        let loss = RelayLoss {
            at: self.recorder.stamp_at(self.now_ms()),
            predicted: cut_off.map(|ids| ids.into_iter().filter_map(|id| self.machine_of(id)).collect()),
            has_quorum: BTreeMap::new(),
        };
        self.deferred.push((
            self.now_ms() + CALM_AFTER_MS - ROUTE_MS,
            super::runner::Deferred::ObserveRelayLoss,
        ));
        self.router.as_mut()?.losses.push(loss);
        Some(())
    }

    /// Records the effect of the latest loss of a relay.
    pub(super) fn observe_relay_loss(&mut self) {
        let is_member = |machine: &u16| {
            self.is_running(*machine) && self.member_of(*machine).is_some_and(|id| self.is_admitted(id))
        };
        let members = (0..self.hosts.len() as u16).filter(is_member);
        let has_quorum = members
            .map(|machine| (machine, self.nat(machine).status.lock().1))
            .collect();
        let at = self.recorder.stamp_at(self.now_ms());
        if let Some(loss) = self.router.as_mut().and_then(|router| router.losses.last_mut()) {
            loss.has_quorum = has_quorum;
            self.recorder.trace(at, format_args!("{loss:?}"));
        }
    }
}
