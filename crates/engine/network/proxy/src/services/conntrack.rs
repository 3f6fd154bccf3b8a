//! Detection of stale UDP conntrack entries of Services.
//!
//! NAT rules see only the first packet of a flow. A client that keeps its source port would stay on a removed endpoint,
//! or on none if there was none at first. TCP connections end by themselves, so only UDP matters.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use engenho_nft::{FlowTuple, Protocol, Version};

use super::info::{ServiceInfo, SliceInfo};
use super::plan::candidates;

/// A Service frontend: an IP and port, or a NodePort.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Frontend {
    Address(SocketAddr),
    /// A NodePort.
    Port(Version, u16),
}

impl Frontend {
    /// Returns the frontend's IP family.
    pub fn version(&self) -> Version {
        match self {
            Self::Address(address) => Version::of(address.ip()),
            Self::Port(version, _) => *version,
        }
    }
}

/// The serving endpoints of each frontend. Traffic policies are ignored, so a flow keeps its endpoint for as long as
/// possible.
pub type Frontends = BTreeMap<Frontend, BTreeSet<SocketAddr>>;

/// Returns the frontends of a Service's UDP ports.
pub fn frontends(service: &ServiceInfo, slices: &[&SliceInfo]) -> Frontends {
    let mut frontends = Frontends::new();
    for port in service.ports.iter().filter(|port| port.protocol == Protocol::Udp) {
        for cluster_ip in &service.cluster_ips {
            let version = Version::of(*cluster_ip);
            let serving: BTreeSet<SocketAddr> = candidates(slices, port, version)
                .into_iter()
                .filter(|(endpoint, _)| endpoint.serving)
                .map(|(endpoint, number)| (endpoint.address, number).into())
                .collect();
            let external = service
                .external_ips
                .iter()
                .filter(|address| Version::of(**address) == version);
            for address in external.chain([cluster_ip]) {
                frontends.insert(Frontend::Address((*address, port.port).into()), serving.clone());
            }
            if let Some(number) = port.node_port {
                frontends.insert(Frontend::Port(version, number), serving);
            }
        }
    }
    frontends
}

/// Returns whether a flow goes through one of the frontends to an endpoint that no longer serves it. `own` holds the
/// node's addresses.
pub fn is_stale(frontends: &Frontends, own: &[IpAddr], original: FlowTuple, reply: FlowTuple) -> bool {
    let to = original.destination;
    let left = |serving: &BTreeSet<SocketAddr>| !serving.contains(&reply.source);
    if let Some(serving) = frontends.get(&Frontend::Address(to)) {
        return left(serving);
    }
    // Other hosts may use the same port number on their own addresses.
    let through_node = reply.source != to || own.contains(&to.ip());
    through_node
        && frontends
            .get(&Frontend::Port(Version::of(to.ip()), to.port()))
            .is_some_and(left)
}
