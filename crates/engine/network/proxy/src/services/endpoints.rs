//! Endpoint selection for a Service port on this node: readiness, topology hints and traffic policies.
//!
//! As in kube-proxy, ready endpoints are used. They are narrowed to those hinted for this node, or else its zone, if
//! every ready endpoint has such a hint and at least one matches. If none is ready, serving terminating endpoints are
//! used (KEP-1669).

use std::net::IpAddr;

use foundation::ordered::Order;

use super::info::EndpointInfo;

/// An endpoint's IP and port.
pub type Target = (IpAddr, u16);

/// The endpoints of a Service port for each traffic policy, sorted and deduplicated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SelectedEndpoints {
    /// Endpoints for the `Cluster` traffic policy.
    pub cluster: Vec<Target>,
    /// Endpoints for the `Local` traffic policy.
    pub local: Vec<Target>,
    /// True if the cluster has any usable endpoint, even if the traffic policy excludes it here.
    pub any: bool,
}

/// An endpoint with its port.
pub type Candidate<'a> = (&'a EndpointInfo, u16);

/// The topology hints that apply to `Cluster` traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Topology {
    None,
    Zone,
    Node,
}

/// Selects the endpoints for a node in `zone`.
pub fn choose(candidates: &[Candidate<'_>], zone: Option<&str>) -> SelectedEndpoints {
    let ready = || candidates.iter().filter(|(endpoint, _)| endpoint.ready);
    let ending = || {
        candidates
            .iter()
            .filter(|(endpoint, _)| !endpoint.ready && endpoint.serving && endpoint.terminating)
    };
    let topology = topology(candidates, zone);
    let near = |(endpoint, _): &&Candidate<'_>| match topology {
        Topology::None => true,
        Topology::Zone => in_zone(endpoint, zone),
        Topology::Node => endpoint.hinted == Some(true),
    };
    let local = |(endpoint, _): &&Candidate<'_>| endpoint.local;
    let cluster = or(targets(ready().filter(near)), || targets(ending()));
    SelectedEndpoints {
        any: !cluster.is_empty(),
        cluster,
        local: or(targets(ready().filter(local)), || targets(ending().filter(local))),
    }
}

fn or(first: Vec<Target>, second: impl FnOnce() -> Vec<Target>) -> Vec<Target> {
    if first.is_empty() { second() } else { first }
}

fn targets<'a>(candidates: impl Iterator<Item = &'a Candidate<'a>>) -> Vec<Target> {
    let mut targets: Vec<_> = candidates.map(|(endpoint, port)| (endpoint.address, *port)).collect();
    targets.order();
    targets.dedup();
    targets
}

fn in_zone(endpoint: &EndpointInfo, zone: Option<&str>) -> bool {
    zone.is_some_and(|zone| endpoint.zones.iter().any(|hint| **hint == *zone))
}

fn topology(candidates: &[Candidate<'_>], zone: Option<&str>) -> Topology {
    let ready = || {
        candidates
            .iter()
            .map(|(endpoint, _)| *endpoint)
            .filter(|endpoint| endpoint.ready)
    };
    let hinted_for_node = ready().all(|endpoint| endpoint.hinted.is_some());
    let hinted_for_zone = ready().all(|endpoint| !endpoint.zones.is_empty());
    if hinted_for_node && ready().any(|endpoint| endpoint.hinted == Some(true)) {
        Topology::Node
    } else if hinted_for_zone && ready().any(|endpoint| in_zone(endpoint, zone)) {
        Topology::Zone
    } else {
        Topology::None
    }
}
