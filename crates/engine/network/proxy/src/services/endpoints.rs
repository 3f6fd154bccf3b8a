//! Endpoint selection for a Service port on this node: readiness, topology hints and traffic policies.
//!
//! As in kube-proxy, ready endpoints are used. They are narrowed to those hinted for this node, or else its zone, if
//! every ready endpoint has such a hint and at least one matches. If none is ready, serving terminating endpoints are
//! used (KEP-1669).
//!
//! Before that, `Cluster` traffic leaves out the [`Avoided`] endpoints, unless there are no better ones.

use std::net::IpAddr;

use foundation::ordered::Order;

use super::info::EndpointInfo;
use crate::Avoided;

/// An endpoint's IP and port.
pub(crate) type Target = (IpAddr, u16);

/// The endpoints of a Service port for each traffic policy, sorted and deduplicated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SelectedEndpoints {
    /// Endpoints for the `Cluster` traffic policy.
    pub cluster: Vec<Target>,
    /// Endpoints for the `Local` traffic policy.
    pub local: Vec<Target>,
    /// True if the cluster has any usable endpoint, even if the traffic policy excludes it here.
    pub any: bool,
    /// The avoided endpoints that are not in `cluster`.
    pub avoided: Vec<Target>,
}

/// An endpoint with its port.
pub(crate) type Candidate<'a> = (&'a EndpointInfo, u16);

/// The topology hints that apply to `Cluster` traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Topology {
    None,
    Zone,
    Node,
}

/// Selects the endpoints for a node in `zone`.
pub(crate) fn choose(candidates: &[Candidate<'_>], zone: Option<&str>, avoided: &Avoided) -> SelectedEndpoints {
    let is_ending = |endpoint: &EndpointInfo| !endpoint.ready && endpoint.serving && endpoint.terminating;
    let usable = || candidates.iter().filter(|(it, _)| it.ready || is_ending(it));
    // A terminating endpoint is better than an unreachable one, but not than a degraded one.
    let order = |(endpoint, _): &Candidate<'_>| {
        let rank = avoided.rank(endpoint.address);
        (rank == Avoided::RANK_UNREACHABLE, !endpoint.ready, rank)
    };
    let best_order = usable().map(order).min();
    let (best, others): (Vec<Candidate<'_>>, Vec<_>) = usable().partition(|it| Some(order(it)) == best_order);
    let topology = topology(&best, zone);
    let cluster = targets(best.iter().filter(|(endpoint, _)| match topology {
        Topology::None => true,
        Topology::Zone => in_zone(endpoint, zone),
        Topology::Node => endpoint.hinted == Some(true),
    }));
    let mut left_out = targets(others.iter().filter(|(it, _)| avoided.rank(it.address) > 0));
    left_out.retain(|target| cluster.binary_search(target).is_err());
    let local = |ready| targets(usable().filter(|(it, _)| it.local && it.ready == ready));
    SelectedEndpoints {
        any: !cluster.is_empty(),
        cluster,
        local: or(local(true), || local(false)),
        avoided: left_out,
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
