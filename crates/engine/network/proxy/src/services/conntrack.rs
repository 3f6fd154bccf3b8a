//! Detection of stale UDP conntrack entries of Services.
//!
//! NAT rules see only the first packet of a flow. A client that keeps its source port would stay on a removed endpoint,
//! or on none if there was none at first. Established TCP connections end by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use engenho_nft::{FlowTuple, Version};

/// A Service frontend: an IP and port, or a NodePort.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Frontend {
    Address(SocketAddr),
    /// A NodePort.
    Port(Version, u16),
}

impl Frontend {
    /// Returns the frontend's IP family.
    pub(crate) fn version(&self) -> Version {
        match self {
            Self::Address(address) => Version::of(address.ip()),
            Self::Port(version, _) => *version,
        }
    }
}

/// The serving endpoints of a Service port. Traffic policies are ignored, so a flow keeps its endpoint for as long as
/// possible.
pub(crate) type Serving = Arc<BTreeSet<SocketAddr>>;

/// A UDP port of a Service in one IP family.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UdpPort {
    pub frontends: Vec<Frontend>,
    pub serving: Serving,
}

/// The endpoints of all Services that claim each frontend.
pub(crate) type Frontends = BTreeMap<Frontend, Vec<Serving>>;

/// Returns whether a flow goes through one of the frontends to an endpoint that no longer serves it. `own` holds the
/// node's addresses.
pub(crate) fn is_stale(frontends: &Frontends, own: &[IpAddr], original: FlowTuple, reply: FlowTuple) -> bool {
    let to = original.destination;
    let left = |serving: &Vec<Serving>| !serving.iter().any(|serving| serving.contains(&reply.source));
    if let Some(serving) = frontends.get(&Frontend::Address(to)) {
        return left(serving);
    }
    // Other hosts may use the same port number on their own addresses.
    let through_node = reply.source != to || own.contains(&to.ip()) || to.ip().is_loopback();
    through_node
        && frontends
            .get(&Frontend::Port(Version::of(to.ip()), to.port()))
            .is_some_and(left)
}
