//! Changes to the peers of a WireGuard device, and the choice of their endpoints.
//!
//! WireGuard moves a peer's endpoint to the source of its last authenticated packet (roaming). That is the only way to
//! learn the port of a member behind NAT, so the endpoint of a connected peer is left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::Key;

/// Time for a handshake at one endpoint, before the next is tried. WireGuard retries every 5 s.
const ATTEMPT: Duration = Duration::from_secs(6);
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
    /// The endpoint at which the peer was last connected.
    last_good: Option<SocketAddr>,
    attempts: usize,
    attempted_at: Duration,
    /// Start of the period in which the peer has been alive but not connected.
    silent_since: Option<Duration>,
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
            track.observe(peer, seen, now);
            // A rebooted host cannot initiate a handshake with a member behind NAT, which would keep its dead session
            // for minutes.
            if std::mem::replace(&mut track.boot_id, peer.boot_id.clone()) != peer.boot_id && seen.take().is_some() {
                update.remove.push(*key);
            }
            let endpoint = track.next_endpoint(peer, seen, now);
            if endpoint.is_some() || seen.is_none_or(|seen| seen.ranges != peer.ranges) {
                update.set.push(PeerUpdate {
                    key: *key,
                    ranges: peer.ranges.clone(),
                    endpoint,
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

impl PeerAttempts {
    fn new(peer: &DesiredPeer, now: Duration) -> Self {
        Self {
            boot_id: peer.boot_id.clone(),
            endpoints: peer.endpoints.clone(),
            last_good: None,
            attempts: 0,
            attempted_at: now,
            silent_since: None,
        }
    }

    fn observe(&mut self, peer: &DesiredPeer, seen: Option<&ObservedPeer>, now: Duration) {
        let connected = seen.filter(|seen| seen.is_connected);
        if let Some(seen) = connected {
            (self.last_good, self.attempts, self.attempted_at) = (seen.endpoint, 0, now);
        }
        self.silent_since = (peer.is_alive && connected.is_none()).then(|| self.silent_since.unwrap_or(now));
    }

    /// Returns the endpoint to set, if it should change.
    fn next_endpoint(&mut self, peer: &DesiredPeer, seen: Option<&ObservedPeer>, now: Duration) -> Option<SocketAddr> {
        let before = std::mem::replace(&mut self.endpoints, peer.endpoints.clone());
        let others = peer.endpoints.iter().filter(|other| Some(**other) != self.last_good);
        let candidates: Vec<SocketAddr> = self.last_good.iter().chain(others).copied().collect();
        let Some(seen) = seen else {
            (self.attempts, self.attempted_at) = (0, now);
            return candidates.first().copied();
        };
        let is_listed = |current: SocketAddr| peer.endpoints.iter().any(|listed| listed.ip() == current.ip());
        let added = peer.endpoints.iter().find(|endpoint| !before.contains(endpoint));
        if added.is_some() && !seen.endpoint.is_some_and(is_listed) {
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

    fn wanted(endpoints: &[&str], boot_id: &str) -> BTreeMap<Key, DesiredPeer> {
        let peer = DesiredPeer {
            name: "b".to_owned(),
            ranges: ["10.244.2.0/24".parse().unwrap()].into(),
            endpoints: endpoints.iter().map(|text| text.parse().unwrap()).collect(),
            boot_id: boot_id.to_owned(),
            is_alive: true,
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
}
