//! Changes to the peers of a WireGuard device, and the choice of their endpoints.
//!
//! WireGuard moves a peer's endpoint to the source of its last authenticated packet (roaming). That is the only way to
//! learn the port of a member behind NAT, so the endpoint of a connected peer is left alone.
//!
//! The probes choose a peer's endpoint whenever they get answers. Otherwise a peer without a session is tried at each
//! endpoint in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Key, MeshTunnel};

/// Time for a handshake at one endpoint, before the next is tried. WireGuard retries every 5 s.
const ATTEMPT: Duration = Duration::from_secs(6);
/// Number of attempts to move a connected peer after which its session is dropped. Under load, its packets on the
/// former path keep moving the endpoint back.
const MOVES_MAX: usize = 4;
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
    pub(crate) fn is_empty(&self) -> bool {
        self.remove.is_empty() && self.set.is_empty()
    }
}

/// The connection attempts to each peer. Times are relative to an arbitrary fixed instant.
#[derive(Default)]
pub(super) struct Tracker(BTreeMap<Key, PeerAttempts>);

struct PeerAttempts {
    boot_id: String,
    /// The endpoint at which the peer was last connected, unless that was the tunnel.
    last_good: Option<SocketAddr>,
    attempts: usize,
    attempted_at: Duration,
    /// Start of the period in which the peer has been alive but not connected.
    silent_since: Option<Duration>,
    /// The first of the candidates at the previous step.
    preferred: Option<SocketAddr>,
    /// Number of consecutive steps that moved the peer to its chosen endpoint.
    moves: usize,
    /// The last [`PeerUpdate::crosses_nat`].
    crosses_nat: bool,
}

impl Tracker {
    /// Returns the changes that the device needs now. `chosen` has the endpoints that the probes found to work.
    pub(crate) fn step(
        &mut self,
        wanted: &BTreeMap<Key, DesiredPeer>,
        chosen: &BTreeMap<Key, SocketAddr>,
        observed: &[ObservedPeer],
        now: Duration,
    ) -> Update {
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
            let endpoint = match chosen.get(key).filter(|chosen| !is_closed(**chosen)) {
                Some(chosen) => {
                    track.attempted_at = now;
                    Some(*chosen).filter(|chosen| Some(*chosen) != seen.and_then(|seen| seen.endpoint))
                }
                None => track.next_endpoint(peer, seen, now),
            };
            track.moves = endpoint.map_or(0, |_| track.moves + 1);
            // For a new peer, the kernel starts the handshake at once.
            let starts_anew = |seen: &mut &ObservedPeer| !seen.is_connected || track.moves.is_multiple_of(MOVES_MAX);
            if endpoint.is_some() && seen.take_if(starts_anew).is_some() {
                update.remove.push(*key);
            }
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
    pub(crate) fn silent<'a>(&self, wanted: &'a BTreeMap<Key, DesiredPeer>, now: Duration) -> BTreeSet<&'a str> {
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
            last_good: None,
            attempts: 0,
            attempted_at: now,
            silent_since: None,
            preferred: None,
            moves: 0,
            crosses_nat: false,
        }
    }

    fn observe(&mut self, peer: &DesiredPeer, seen: Option<&ObservedPeer>, now: Duration) {
        let connected = seen.filter(|seen| seen.is_connected);
        if let Some(seen) = connected {
            self.last_good = seen.endpoint.filter(|endpoint| !is_tunnel(*endpoint));
            (self.attempts, self.attempted_at) = (0, now);
        }
        self.silent_since = (peer.is_alive && connected.is_none()).then(|| self.silent_since.unwrap_or(now));
    }

    /// Returns the peer's endpoints, in order of preference.
    fn candidates(&self, peer: &DesiredPeer) -> Vec<SocketAddr> {
        let tunnel = |is_routable| {
            peer.tunnel
                .filter(|it| it.is_routable == is_routable)
                .map(|it| it.endpoint)
        };
        let others = peer.endpoints.iter().filter(|other| Some(**other) != self.last_good);
        let first = self.last_good.into_iter().chain(tunnel(false));
        first.chain(others.copied()).chain(tunnel(true)).collect()
    }

    /// Returns the next endpoint to try, if one is due.
    fn next_endpoint(&mut self, peer: &DesiredPeer, seen: Option<&ObservedPeer>, now: Duration) -> Option<SocketAddr> {
        let candidates = self.candidates(peer);
        let preferred = *candidates.first()?;
        let is_new = self.preferred.replace(preferred) != Some(preferred);
        self.attempts = match seen {
            None => 0,
            Some(seen) if is_new && !seen.is_connected => 0,
            Some(_) if now < self.attempted_at + ATTEMPT => return None,
            Some(_) => self.attempts + 1,
        };
        self.attempted_at = now;
        Some(candidates[self.attempts % candidates.len()]).filter(|next| Some(*next) != seen.and_then(|it| it.endpoint))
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
        text(&tracker.step(wanted, &BTreeMap::new(), observed, Duration::from_secs(seconds)))
    }

    fn text(update: &Update) -> String {
        let removed = update.remove.iter().map(|_| "remove".to_owned());
        let set = update.set.iter().map(|peer| peer.endpoint.unwrap().to_string());
        removed.chain(set).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn silent_peer_is_tried_at_each_endpoint_and_then_reported() {
        let (tracker, mut peers) = (&mut Tracker::default(), wanted(&[PRIVATE, PUBLIC], ""));
        assert_eq!(step(tracker, &peers, &[], 0), PRIVATE);
        assert_eq!(step(tracker, &peers, &observed(PRIVATE, false), 2), "");
        assert_eq!(step(tracker, &peers, &observed(PRIVATE, false), 6), anew(PUBLIC));
        assert_eq!(step(tracker, &peers, &observed(PUBLIC, false), 12), anew(PRIVATE));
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
            is_routable: via == Some(endpoints[0]),
            is_translated: via == Some(MAPPED),
        });
        peers
    }

    fn anew(endpoint: &str) -> String {
        format!("remove {endpoint}")
    }

    #[test]
    fn only_an_endpoint_across_nat_gets_frequent_keepalives_and_keeps_its_session() {
        let mut tracker = Tracker::default();
        let mut changes = |via, endpoint| {
            let peers = tunnelled(&[PRIVATE], Some(via));
            let update = tracker.step(&peers, &BTreeMap::new(), &observed(endpoint, true), Duration::ZERO);
            assert!(update.remove.is_empty());
            update.set.first().map(|peer| (peer.endpoint, peer.crosses_nat))
        };
        assert_eq!(changes(PUBLIC, PUBLIC), None);
        assert_eq!(changes(MAPPED, MAPPED), Some((None, true)));
        assert_eq!(changes(MAPPED, MAPPED), None);
        assert_eq!(changes(MAPPED, TUNNEL), Some((None, false)));
    }

    #[test]
    fn tunnel_is_tried_first_only_for_a_member_that_its_addresses_do_not_reach() {
        let tracker = &mut Tracker::default();
        let routed = tunnelled(&[PUBLIC], Some(PUBLIC));
        assert_eq!(step(tracker, &routed, &[], 0), PUBLIC);
        assert_eq!(step(tracker, &routed, &observed(PUBLIC, false), 6), anew(TUNNEL));
        assert_eq!(step(tracker, &routed, &observed(TUNNEL, true), 9000), "");

        let tracker = &mut Tracker::default();
        let relayed = tunnelled(&[PRIVATE], None);
        assert_eq!(step(tracker, &wanted(&[PRIVATE], ""), &[], 0), PRIVATE);
        assert_eq!(step(tracker, &relayed, &observed(PRIVATE, false), 1), anew(TUNNEL));
        let of_earlier_run = observed("127.0.0.1:1", true);
        assert_eq!(step(tracker, &relayed, &of_earlier_run, 2), anew(TUNNEL));
    }

    #[test]
    fn chosen_endpoint_is_set_and_costs_the_session_only_if_it_does_not_hold() {
        let mut tracker = Tracker::default();
        let peers = tunnelled(&[PUBLIC], Some(PUBLIC));
        let chosen = [(KEY, PUBLIC.parse().unwrap())].into();
        let mut step = |endpoint, is_connected, seconds| {
            let now = Duration::from_secs(seconds);
            text(&tracker.step(&peers, &chosen, &observed(endpoint, is_connected), now))
        };
        for _ in 1..MOVES_MAX {
            assert_eq!(step(TUNNEL, true, 0), PUBLIC);
        }
        assert_eq!(step(TUNNEL, true, 1), anew(PUBLIC));
        assert_eq!(step(PUBLIC, false, 60), "");
    }
}
