//! The router's state for one connection: its keys, its route and the measurements of that route.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use revoada_core::MemberId;

use super::fragments::Fragments;
use super::frame::Cipher;
use super::heartbeat::Heartbeats;
use super::probe::{Mtu, Probes};
use super::punch::Punching;
use super::search::Search;
use super::shaper::{Bucket, Shaper};
use crate::report::LinkPath;

/// The two ends of a direct path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ends {
    pub remote: SocketAddr,
    /// The address that the peer sent to, from which a NAT expects the response. `None` lets the kernel choose.
    pub local: Option<IpAddr>,
}

impl From<SocketAddr> for Ends {
    fn from(remote: SocketAddr) -> Self {
        Self { remote, local: None }
    }
}

/// The way that a frame takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Direct(Ends),
    Relay(MemberId),
}

impl Route {
    pub(crate) fn ends(self) -> Option<Ends> {
        match self {
            Self::Direct(ends) => Some(ends),
            Self::Relay(_) => None,
        }
    }

    pub(crate) fn remote(self) -> Option<SocketAddr> {
        self.ends().map(|ends| ends.remote)
    }
}

/// The measurements of a direct path. They are discarded when the route changes.
#[derive(Default)]
pub(super) struct Hop {
    /// Time of the last frame on this path.
    pub heard_at: Duration,
    /// The destination of the peer's last probe. A change means that `observed` is stale.
    pub addressed_as: Option<SocketAddr>,
    /// This member's address as the peer sees it, if a NAT has changed it.
    pub observed: Option<SocketAddr>,
    /// True if the remote address belongs to a NAT.
    pub is_peer_mapped: bool,
    pub mtu: Mtu,
    pub shaper: Shaper,
}

pub(super) struct Session {
    pub peer: MemberId,
    pub is_preferred_relay: bool,
    pub cipher: Cipher,
    /// The address that QUIC knows, if the connection began at a relay.
    pub circuit: Option<SocketAddr>,
    pub route: Route,
    pub hop: Hop,
    /// True once the peer has sent a frame, which older releases never do.
    pub is_confirmed: bool,
    /// The time to forget the session, once its connection has closed.
    pub expires_at: Option<Duration>,
    /// True if the peer is no longer admitted.
    pub is_revoked: bool,
    pub fragments: Fragments,
    pub heartbeats: Heartbeats,
    pub probes: Probes,
    pub search: Search,
    pub punching: Punching,
    /// The peer's guaranteed share of this relay.
    pub reserve: Bucket,
}

/// A session's path, for reports and crash hints.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PathStatus {
    pub path: LinkPath,
    pub is_confirmed: bool,
    /// True if the remote address belongs to a NAT.
    pub is_peer_mapped: bool,
    /// True if there is a NAT on either side.
    pub is_translated: bool,
}

impl Session {
    pub(crate) fn is_usable(&self) -> bool {
        self.is_confirmed && self.expires_at.is_none()
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.route.ends().is_some()
    }

    /// Returns true if the connection crosses this member's NAT, and began without a relay.
    pub(crate) fn is_beyond_nat(&self) -> bool {
        self.circuit.is_none() && self.hop.observed.is_some()
    }

    pub(crate) fn status(&self) -> PathStatus {
        PathStatus {
            path: match self.route {
                Route::Direct(ends) => LinkPath::Direct { address: ends.remote },
                Route::Relay(via) => LinkPath::Relayed { via },
            },
            is_confirmed: self.is_confirmed,
            is_peer_mapped: self.hop.is_peer_mapped,
            is_translated: self.hop.is_peer_mapped || self.hop.observed.is_some(),
        }
    }
}
