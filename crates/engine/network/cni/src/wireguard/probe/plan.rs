//! When to probe a peer's endpoints, and which one to use. Pure. Times are relative to an arbitrary fixed instant.
//!
//! A direct path that works gets no probes. A doubt starts a survey, in which each endpoint gets one at every tick.
//! Only answers move a peer, so one whose member is down or does not know these probes stays where it is.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::wireguard::plan::is_tunnel;

/// Interval between the probes of a survey.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// Time for which an answer counts, and that the current endpoint gets to give one.
const WINDOW: Duration = Duration::from_secs(2);
/// Answers within the window that keep an endpoint in use, and that make a direct one replace another.
const ANSWERS_WORKING: usize = 2;
const ANSWERS_STEADY: usize = 6;
/// Time for which a survey outlasts its last cause.
const SURVEY: Duration = Duration::from_secs(4);
/// Time for which the direct endpoints must be silent before the tunnel is probed, which may dial the member.
const TUNNEL_DELAY: Duration = Duration::from_millis(500);
/// Interval between probes of the direct endpoints while the tunnel is in use.
const RETURN_INTERVAL: Duration = Duration::from_secs(4);
/// Maximum number of a peer's announced endpoints that are probed.
const ANNOUNCED_MAX: usize = 4;

/// The state of a peer in the plan and in the device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    /// Its direct endpoints, in order of preference.
    pub announced: Vec<SocketAddr>,
    pub tunnel: Option<SocketAddr>,
    /// The endpoint that the device uses.
    pub current: Option<SocketAddr>,
    pub is_connected: bool,
    pub is_alive: bool,
}

struct Record {
    since: Duration,
    answers: VecDeque<Duration>,
}

/// The probes of one peer.
#[derive(Default)]
pub(crate) struct Survey {
    facts: Facts,
    /// The source of the peer's last request. Behind NAT, only this endpoint leads to it.
    learned: Option<SocketAddr>,
    has_cause: bool,
    until: Duration,
    /// The start of the survey, or its last answer from a direct endpoint.
    direct_at: Duration,
    return_at: Duration,
    /// Empty outside a survey.
    records: BTreeMap<SocketAddr, Record>,
}

impl Survey {
    pub(crate) fn update(&mut self, facts: Facts) {
        // The peer moves the endpoint by sending on another path.
        self.has_cause |= self.facts.current.is_some() && self.facts.current != facts.current;
        self.facts = facts;
    }

    /// Records the source of a request.
    pub(crate) fn request(&mut self, from: SocketAddr) {
        if !is_tunnel(from) {
            self.learned = Some(from);
        }
    }

    /// Records the answer to a probe of `endpoint`.
    pub(crate) fn answer(&mut self, endpoint: SocketAddr, now: Duration) {
        if !is_tunnel(endpoint) {
            self.direct_at = now;
            self.has_cause |= self.is_in_tunnel();
        }
        if let Some(record) = self.records.get_mut(&endpoint) {
            record.answers.push_back(now);
        }
    }

    /// Returns whether it needs the next tick.
    pub(crate) fn is_running(&self) -> bool {
        !self.records.is_empty()
    }

    /// Returns the endpoints to probe now. `is_suspect` tells that packets inside WireGuard are being lost.
    pub(crate) fn tick(&mut self, is_suspect: bool, now: Duration) -> Vec<SocketAddr> {
        if std::mem::take(&mut self.has_cause) || is_suspect || !self.facts.is_connected {
            self.until = now + SURVEY;
        }
        let mut endpoints = self.direct();
        if !self.facts.is_alive || now >= self.until {
            self.records.clear();
            if !self.facts.is_alive || !self.is_in_tunnel() || now < self.return_at {
                return Vec::new();
            }
            self.return_at = now + RETURN_INTERVAL;
            return endpoints;
        }
        if self.records.is_empty() {
            self.direct_at = now;
        }
        let needs_tunnel =
            endpoints.is_empty() || self.is_in_tunnel() || now >= self.direct_at + TUNNEL_DELAY || self.has_failed(now);
        endpoints.extend(self.facts.tunnel.filter(|_| needs_tunnel));
        self.records.retain(|endpoint, _| endpoints.contains(endpoint));
        for endpoint in &endpoints {
            let record = self.records.entry(*endpoint).or_insert_with(|| Record {
                since: now,
                answers: VecDeque::new(),
            });
            record.answers.retain(|at| now < *at + WINDOW);
        }
        endpoints
    }

    /// Returns the endpoint that the device should use, if the answers tell. Call it after [`Survey::tick`].
    pub(crate) fn choice(&self, now: Duration) -> Option<SocketAddr> {
        let works = |endpoint: &SocketAddr| self.answers(*endpoint) >= ANSWERS_WORKING;
        if self.facts.current.is_some() && !self.is_in_tunnel() && !self.has_failed(now) {
            return self.facts.current.filter(works);
        }
        let mut direct = self.direct().into_iter();
        let steady = direct.find(|endpoint| self.answers(*endpoint) >= ANSWERS_STEADY);
        steady.or(self.facts.tunnel.filter(works))
    }

    fn is_in_tunnel(&self) -> bool {
        self.facts.current.is_some_and(is_tunnel)
    }

    /// Returns whether the current endpoint had its time, and does not work.
    fn has_failed(&self, now: Duration) -> bool {
        let record = self.facts.current.and_then(|current| self.records.get(&current));
        record.is_some_and(|record| now >= record.since + WINDOW && record.answers.len() < ANSWERS_WORKING)
    }

    fn answers(&self, endpoint: SocketAddr) -> usize {
        self.records.get(&endpoint).map_or(0, |record| record.answers.len())
    }

    /// Returns the direct endpoints, in order of preference.
    fn direct(&self) -> Vec<SocketAddr> {
        let announced = self.facts.announced.iter().take(ANNOUNCED_MAX);
        let mut direct = Vec::new();
        for endpoint in announced.chain(&self.learned).chain(&self.facts.current) {
            if !is_tunnel(*endpoint) && !direct.contains(endpoint) {
                direct.push(*endpoint);
            }
        }
        direct
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "192.0.2.2:8473";
    const MAPPED: &str = "203.0.113.1:40000";
    const TUNNEL: &str = "127.0.0.1:50000";

    struct World {
        survey: Survey,
        now: Duration,
        probes: usize,
    }

    impl World {
        fn connected_at(endpoint: &str) -> Self {
            let mut survey = Survey::default();
            survey.update(Facts {
                announced: vec![OWN.parse().unwrap()],
                tunnel: TUNNEL.parse().ok(),
                current: endpoint.parse().ok(),
                is_connected: true,
                is_alive: true,
            });
            Self {
                survey,
                now: Duration::ZERO,
                probes: 0,
            }
        }

        /// Runs for some seconds in which only `working` answer. Returns the endpoints that the peer was moved to.
        fn run(&mut self, working: &[&str], seconds: u32) -> Vec<String> {
            let works = |endpoint: &SocketAddr| working.contains(&endpoint.to_string().as_str());
            let mut moves = Vec::new();
            for _ in 0..seconds * 4 {
                self.now += TICK;
                let mut facts = self.survey.facts.clone();
                let probed = self.survey.tick(!works(&facts.current.unwrap()), self.now);
                if let Some(choice) = self.survey.choice(self.now).filter(|it| Some(*it) != facts.current) {
                    moves.push(choice.to_string());
                    facts.current = Some(choice);
                    self.survey.update(facts);
                }
                self.probes += probed.len();
                for endpoint in probed.into_iter().filter(works) {
                    self.survey.answer(endpoint, self.now);
                }
            }
            moves
        }
    }

    #[test]
    fn dead_path_is_left_for_the_tunnel_until_it_works_again() {
        let mut world = World::connected_at(OWN);
        assert!(world.run(&[OWN, TUNNEL], 60).is_empty());
        assert_eq!(world.probes, 0);
        assert_eq!(world.run(&[TUNNEL], 3), [TUNNEL]);
        assert!(world.run(&[TUNNEL], 10).is_empty());
        world.probes = 0;
        assert!(world.run(&[TUNNEL], 400).is_empty());
        assert_eq!(world.probes, 100);
        assert_eq!(world.run(&[OWN, TUNNEL], 7), [OWN]);
    }

    #[test]
    fn peer_that_answers_nowhere_stays() {
        assert!(World::connected_at(OWN).run(&[], 60).is_empty());
        assert!(World::connected_at(TUNNEL).run(&[], 60).is_empty());
    }

    #[test]
    fn path_that_works_for_moments_is_not_returned_to() {
        let mut world = World::connected_at(TUNNEL);
        for _ in 0..20 {
            assert!(world.run(&[OWN, TUNNEL], 1).is_empty());
            assert!(world.run(&[TUNNEL], 2).is_empty());
        }
    }

    #[test]
    fn peer_behind_nat_is_reached_at_the_source_of_its_requests() {
        let mut world = World::connected_at(TUNNEL);
        assert!(world.run(&[MAPPED, TUNNEL], 10).is_empty());
        world.survey.request(MAPPED.parse().unwrap());
        assert_eq!(world.run(&[MAPPED, TUNNEL], 7), [MAPPED]);
    }
}
