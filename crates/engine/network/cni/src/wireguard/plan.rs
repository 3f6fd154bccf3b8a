//! Changes to the peers of a WireGuard device, and the choice of their endpoints.
//!
//! WireGuard moves a peer's endpoint to the source of its last authenticated packet (roaming). That is the only way to
//! learn the port of a member behind NAT, so the endpoint of a connected peer is left alone.
//!
//! A peer with a [`MeshTunnel`] first gets a round of short trials, which ends at the tunnel. Each trial drops the
//! session: the handshake then starts at once, and the peer's packets on the former path cannot move the endpoint back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Key, MeshTunnel};

/// Time for a handshake at one endpoint, before the next is tried. WireGuard retries every 5 s.
const ATTEMPT: Duration = Duration::from_secs(6);
/// Time for the handshake of a trial.
const TRIAL: Duration = Duration::from_secs(1);
/// Maximum number of a peer's own endpoints in a round of trials.
const TRIALS_MAX: usize = 3;
/// Time without a handshake after which a peer is reported.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(30);

/// A peer that the device should have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DesiredPeer {
    /// Name of the peer's Node.
    pub name: String,
    /// The peer's pod CIDRs, used as its `AllowedIPs`.
    pub ranges: BTreeSet<IpNet>,
    /// Candidate endpoints, in order of preference.
    pub endpoints: Vec<SocketAddr>,
    pub boot_id: String,
    pub is_alive: bool,
    pub tunnel: Option<MeshTunnel>,
}

/// The state of a device.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Device {
    pub public_key: Option<Key>,
    pub port: u16,
    pub peers: Vec<ObservedPeer>,
}

/// A peer that the device has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ObservedPeer {
    pub key: Key,
    pub ranges: BTreeSet<IpNet>,
    pub endpoint: Option<SocketAddr>,
    pub is_connected: bool,
}

/// Changes to a device's peers. Removals come first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Update {
    pub remove: Vec<Key>,
    pub set: Vec<PeerUpdate>,
}

/// Adds or changes a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PeerUpdate {
    pub key: Key,
    pub ranges: BTreeSet<IpNet>,
    /// `None` keeps the current one.
    pub endpoint: Option<SocketAddr>,
    /// True if the peer needs the keepalives that hold a NAT mapping open.
    #[serde(default)]
    pub crosses_nat: bool,
}

impl Update {
    pub fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.set.is_empty()
    }
}

/// The connection attempts to each peer. Times are relative to an arbitrary fixed instant.
#[derive(Default)]
pub(super) struct Tracker(BTreeMap<Key, PeerAttempts>);

struct PeerAttempts {
    boot_id: String,
    endpoints: Vec<SocketAddr>,
    /// The endpoint at which the peer was last connected, unless that was the tunnel.
    last_good: Option<SocketAddr>,
    attempts: usize,
    attempted_at: Duration,
    /// Start of the period in which the peer has been alive but not connected.
    silent_since: Option<Duration>,
    /// The tunnel at the previous step.
    tunnel: Option<MeshTunnel>,
    /// The remaining endpoints of the round.
    trials: VecDeque<SocketAddr>,
    /// True if a round has begun since the peer was last connected.
    has_tried: bool,
    /// True if the peer's own address was tried after the tunnel had shown its device to be up.
    has_retried: bool,
    /// The last [`PeerUpdate::crosses_nat`].
    crosses_nat: bool,
}

impl Tracker {
    /// Returns the changes that the device needs now.
    pub fn step(&mut self, wanted: &BTreeMap<Key, DesiredPeer>, observed: &[ObservedPeer], now: Duration) -> Update {
        let observed: BTreeMap<Key, &ObservedPeer> = observed.iter().map(|peer| (peer.key, peer)).collect();
        let mut update = Update::default();
        update
            .remove
            .extend(observed.keys().filter(|key| !wanted.contains_key(*key)));
        self.0.retain(|key, _| wanted.contains_key(key));
        for (key, peer) in wanted {
            let track = self.0.entry(*key).or_insert_with(|| PeerAttempts::new(peer, now));
            let mut seen = observed.get(key).copied();
            let is_closed = |at: SocketAddr| is_tunnel(at) && peer.tunnel.is_none_or(|tunnel| tunnel.endpoint != at);
            if seen.take_if(|seen| seen.endpoint.is_some_and(is_closed)).is_some() {
                update.remove.push(*key);
            }
            track.observe(peer, seen, now);
            // A rebooted host cannot initiate a handshake with a member behind NAT, which would keep its dead session
            // for minutes.
            if std::mem::replace(&mut track.boot_id, peer.boot_id.clone()) != peer.boot_id && seen.take().is_some() {
                update.remove.push(*key);
            }
            let trial = track.next_trial(peer, seen, now);
            if trial.is_some() && seen.take().is_some() {
                update.remove.push(*key);
            }
            let endpoint = trial.or(track.next_endpoint(peer, seen, now));
            // The mesh holds its own mapping open.
            let current = endpoint.or(seen.and_then(|seen| seen.endpoint));
            let crosses_nat = peer.tunnel.is_some_and(|tunnel| tunnel.is_translated) && !current.is_some_and(is_tunnel);
            let has_changed = std::mem::replace(&mut track.crosses_nat, crosses_nat) != crosses_nat;
            if has_changed || endpoint.is_some() || seen.is_none_or(|seen| seen.ranges != peer.ranges) {
                update.set.push(PeerUpdate {
                    key: *key,
                    ranges: peer.ranges.clone(),
                    endpoint,
                    crosses_nat,
                });
            }
        }
        update
    }

    /// Returns the names of live members with which no handshake succeeds.
    pub fn silent<'a>(&self, wanted: &'a BTreeMap<Key, DesiredPeer>, now: Duration) -> BTreeSet<&'a str> {
        let is_silent = |key: &Key| {
            let since = self.0.get(key).and_then(|track| track.silent_since);
            since.is_some_and(|since| now >= since + HANDSHAKE_GRACE)
        };
        let silent = wanted.iter().filter(|(key, _)| is_silent(key));
        silent.map(|(_, peer)| peer.name.as_str()).collect()
    }
}

/// Returns whether an endpoint is that of a [`MeshTunnel`], possibly of an earlier run.
pub(super) fn is_tunnel(endpoint: SocketAddr) -> bool {
    endpoint.ip().is_loopback()
}

impl PeerAttempts {
    fn new(peer: &DesiredPeer, now: Duration) -> Self {
        Self {
            boot_id: peer.boot_id.clone(),
            endpoints: peer.endpoints.clone(),
            last_good: None,
            attempts: 0,
            attempted_at: now,
            silent_since: None,
            tunnel: None,
            trials: VecDeque::new(),
            has_tried: false,
            has_retried: false,
            crosses_nat: false,
        }
    }

    fn observe(&mut self, peer: &DesiredPeer, seen: Option<&ObservedPeer>, now: Duration) {
        let connected = seen.filter(|seen| seen.is_connected);
        if let Some(seen) = connected {
            self.last_good = seen.endpoint.filter(|endpoint| !is_tunnel(*endpoint));
            (self.attempts, self.attempted_at, self.has_tried) = (0, now, false);
            self.has_retried &= self.last_good.is_none();
            self.trials.clear();
        }
        self.silent_since = (peer.is_alive && connected.is_none()).then(|| self.silent_since.unwrap_or(now));
    }

    /// Returns the peer's own endpoints, in order of preference.
    fn candidates(&self, peer: &DesiredPeer) -> Vec<SocketAddr> {
        let others = peer.endpoints.iter().filter(|other| Some(**other) != self.last_good);
        self.last_good.iter().chain(others).copied().collect()
    }

    /// Returns the endpoint at which to start a new session, if a trial is due.
    fn next_trial(&mut self, peer: &DesiredPeer, seen: Option<&ObservedPeer>, now: Duration) -> Option<SocketAddr> {
        let before = std::mem::replace(&mut self.tunnel, peer.tunnel);
        let tunnel = peer.tunnel?;
        let has_moved = before.map_or(tunnel.address.is_none(), |before| before.address != tunnel.address);
        self.has_retried &= !has_moved && seen.is_some();
        self.has_tried &= before == peer.tunnel && seen.is_some();
        let mut own = self.candidates(peer);
        match seen.filter(|seen| seen.is_connected).and_then(|seen| seen.endpoint) {
            Some(endpoint) if is_tunnel(endpoint) => {
                own.retain(|own| tunnel.is_routable && Some(own.ip()) == tunnel.address);
                if own.is_empty() || std::mem::replace(&mut self.has_retried, true) {
                    return None;
                }
            }
            // A session counts as connected for minutes after its path has failed. The mesh notices sooner.
            Some(_) if !has_moved => return None,
            None if self.has_tried => return self.trials.pop_front_if(|_| now >= self.attempted_at + TRIAL),
            _ => own.retain(|own| tunnel.address.is_some() || Some(*own) == self.last_good),
        }
        self.has_tried = true;
        self.trials = own.into_iter().take(TRIALS_MAX).chain([tunnel.endpoint]).collect();
        self.trials.pop_front()
    }

    /// Returns the endpoint to set, if it should change.
    fn next_endpoint(&mut self, peer: &DesiredPeer, seen: Option<&ObservedPeer>, now: Duration) -> Option<SocketAddr> {
        let before = std::mem::replace(&mut self.endpoints, peer.endpoints.clone());
        let tunnel = peer.tunnel.map(|tunnel| tunnel.endpoint);
        let candidates: Vec<SocketAddr> = tunnel.into_iter().chain(self.candidates(peer)).collect();
        let Some(seen) = seen else {
            (self.attempts, self.attempted_at) = (0, now);
            return candidates.first().copied();
        };
        let is_listed = |current: SocketAddr| peer.endpoints.iter().any(|listed| listed.ip() == current.ip());
        let added = peer.endpoints.iter().find(|endpoint| !before.contains(endpoint));
        if added.is_some() && tunnel.is_none() && !seen.endpoint.is_some_and(is_listed) {
            // The member's address has changed.
            self.attempted_at = now;
            return added.copied();
        }
        if now < self.attempted_at + ATTEMPT || candidates.is_empty() {
            return None;
        }
        (self.attempts, self.attempted_at) = (self.attempts + 1, now);
        Some(candidates[self.attempts % candidates.len()]).filter(|next| Some(*next) != seen.endpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Key = [1; 32];
    const PRIVATE: &str = "10.0.0.2:8473";
    const PUBLIC: &str = "192.0.2.2:8473";
    const MAPPED: &str = "192.0.2.2:40000";
    const TUNNEL: &str = "127.0.0.1:50000";

    fn wanted(endpoints: &[&str], boot_id: &str) -> BTreeMap<Key, DesiredPeer> {
        let peer = DesiredPeer {
            name: "b".to_owned(),
            ranges: ["10.244.2.0/24".parse().unwrap()].into(),
            endpoints: endpoints.iter().map(|text| text.parse().unwrap()).collect(),
            boot_id: boot_id.to_owned(),
            is_alive: true,
            tunnel: None,
        };
        [(KEY, peer)].into()
    }

    fn observed(endpoint: &str, is_connected: bool) -> Vec<ObservedPeer> {
        vec![ObservedPeer {
            key: KEY,
            ranges: ["10.244.2.0/24".parse().unwrap()].into(),
            endpoint: endpoint.parse().ok(),
            is_connected,
        }]
    }

    /// Returns the step's changes as text.
    fn step(
        tracker: &mut Tracker,
        wanted: &BTreeMap<Key, DesiredPeer>,
        observed: &[ObservedPeer],
        seconds: u64,
    ) -> String {
        let update = tracker.step(wanted, observed, Duration::from_secs(seconds));
        let removed = update.remove.iter().map(|_| "remove".to_owned());
        let set = update.set.iter().map(|peer| peer.endpoint.unwrap().to_string());
        removed.chain(set).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn silent_peer_is_tried_at_each_endpoint_and_then_reported() {
        let (tracker, mut peers) = (&mut Tracker::default(), wanted(&[PRIVATE, PUBLIC], ""));
        assert_eq!(step(tracker, &peers, &[], 0), PRIVATE);
        assert_eq!(step(tracker, &peers, &observed(PRIVATE, false), 2), "");
        assert_eq!(step(tracker, &peers, &observed(PRIVATE, false), 6), PUBLIC);
        assert_eq!(step(tracker, &peers, &observed(PUBLIC, false), 12), PRIVATE);
        assert!(tracker.silent(&peers, Duration::from_secs(12)).is_empty());
        assert_eq!(tracker.silent(&peers, HANDSHAKE_GRACE), ["b"].into());
        peers.get_mut(&KEY).unwrap().is_alive = false;
        step(tracker, &peers, &observed(PRIVATE, false), 30);
        assert!(tracker.silent(&peers, HANDSHAKE_GRACE).is_empty());
    }

    #[test]
    fn roamed_endpoint_is_kept_and_given_to_a_new_device() {
        let (tracker, peers) = (&mut Tracker::default(), wanted(&[PRIVATE, PUBLIC], ""));
        assert_eq!(step(tracker, &wanted(&[PRIVATE], ""), &observed(MAPPED, true), 0), "");
        assert_eq!(step(tracker, &peers, &observed(MAPPED, true), 100), "");
        assert_eq!(step(tracker, &peers, &[], 102), MAPPED);
    }

    #[test]
    fn moved_member_gets_its_new_address() {
        let tracker = &mut Tracker::default();
        assert_eq!(step(tracker, &wanted(&[PRIVATE], ""), &observed(PRIVATE, true), 0), "");
        assert_eq!(
            step(tracker, &wanted(&[PUBLIC], ""), &observed(PRIVATE, true), 2),
            PUBLIC
        );
    }

    #[test]
    fn restarted_host_gets_a_new_session_and_a_former_member_none() {
        let (tracker, connected) = (&mut Tracker::default(), observed(PUBLIC, true));
        assert_eq!(step(tracker, &wanted(&[PUBLIC], "1"), &connected, 0), "");
        assert_eq!(
            step(tracker, &wanted(&[PUBLIC], "2"), &connected, 2),
            format!("remove {PUBLIC}")
        );
        assert_eq!(step(tracker, &BTreeMap::new(), &connected, 4), "remove");
    }

    /// Returns a peer whose own address is the first endpoint's, and which the mesh reaches at that of `via`.
    fn tunnelled(endpoints: &[&str], via: Option<&str>) -> BTreeMap<Key, DesiredPeer> {
        let mut peers = wanted(endpoints, "");
        peers.get_mut(&KEY).unwrap().tunnel = Some(MeshTunnel {
            endpoint: TUNNEL.parse().unwrap(),
            address: via.map(|via| via.parse::<SocketAddr>().unwrap().ip()),
            is_routable: via == Some(endpoints[0]),
            is_translated: via == Some(MAPPED),
        });
        peers
    }

    fn trial(endpoint: &str) -> String {
        format!("remove {endpoint}")
    }

    #[test]
    fn only_an_endpoint_across_nat_gets_frequent_keepalives_and_keeps_its_session() {
        let mut tracker = Tracker::default();
        let mut changes = |via, endpoint| {
            let peers = tunnelled(&[PRIVATE], Some(via));
            let update = tracker.step(&peers, &observed(endpoint, true), Duration::ZERO);
            assert!(update.remove.is_empty());
            update.set.first().map(|peer| (peer.endpoint, peer.crosses_nat))
        };
        assert_eq!(changes(PUBLIC, PUBLIC), None);
        assert_eq!(changes(MAPPED, MAPPED), Some((None, true)));
        assert_eq!(changes(MAPPED, MAPPED), None);
        assert_eq!(changes(MAPPED, TUNNEL), Some((None, false)));
    }

    #[test]
    fn closed_port_is_retried_once_after_the_tunnel_works() {
        let (tracker, peers) = (&mut Tracker::default(), tunnelled(&[PUBLIC], Some(PUBLIC)));
        assert_eq!(step(tracker, &peers, &[], 0), PUBLIC);
        assert_eq!(step(tracker, &peers, &observed(PUBLIC, false), 0), "");
        assert_eq!(step(tracker, &peers, &observed(PUBLIC, false), 2), trial(TUNNEL));
        assert_eq!(step(tracker, &peers, &observed(TUNNEL, true), 4), trial(PUBLIC));
        assert_eq!(step(tracker, &peers, &observed(PUBLIC, false), 6), trial(TUNNEL));
        assert_eq!(step(tracker, &peers, &observed(TUNNEL, true), 8), "");
        assert_eq!(step(tracker, &peers, &observed(TUNNEL, true), 9000), "");
    }

    #[test]
    fn relayed_peer_starts_in_the_tunnel_and_stays_after_hole_punching() {
        let (tracker, punched) = (&mut Tracker::default(), tunnelled(&[PRIVATE, PUBLIC], Some(PUBLIC)));
        assert_eq!(step(tracker, &tunnelled(&[PRIVATE], None), &[], 0), TUNNEL);
        assert_eq!(step(tracker, &punched, &observed(TUNNEL, true), 2), "");
        assert_eq!(
            step(tracker, &punched, &observed("127.0.0.1:1", true), 4),
            trial(PRIVATE)
        );
    }

    #[test]
    fn working_endpoint_is_left_only_while_the_mesh_needs_a_relay() {
        let (tracker, relayed) = (&mut Tracker::default(), tunnelled(&[PUBLIC], None));
        let (routed, neighbour) = (tunnelled(&[PUBLIC], Some(PUBLIC)), wanted(&[PUBLIC], ""));
        for (direct, at) in [(&routed, 0), (&neighbour, 10), (&routed, 20)] {
            assert_eq!(step(tracker, direct, &observed(PUBLIC, true), at), "");
            assert_eq!(step(tracker, &relayed, &observed(PUBLIC, true), at + 2), trial(PUBLIC));
            assert_eq!(step(tracker, &relayed, &observed(PUBLIC, false), at + 4), trial(TUNNEL));
            assert_eq!(step(tracker, &relayed, &observed(TUNNEL, true), at + 6), "");
            assert_eq!(step(tracker, direct, &observed(TUNNEL, true), at + 8), trial(PUBLIC));
        }
    }
}
