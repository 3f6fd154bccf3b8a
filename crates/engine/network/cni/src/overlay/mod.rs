//! The way to other nodes' pods: planned in `plan`, made so here.

pub(crate) mod guard;
mod nodes;
mod plan;

use std::collections::BTreeMap;

use ipnet::IpNet;

pub(crate) use self::nodes::Nodes;
pub(crate) use self::plan::{Encrypted, Facts, Plan, listed, plan};
use self::plan::{Tunnel, changes};
use crate::error::Error;
use crate::kernel::{Hop, Kernel, Placed};
use crate::options;

/// Makes tunnel, neighbours and routes as planned, and removes what no plan wants any more. What fails does not keep the
/// rest from being done; the first failure is returned. `wireguard` is the index of that interface, if there is one.
pub(crate) async fn apply(
    kernel: &Kernel,
    plan: &Plan,
    interface: Option<&str>,
    wireguard: Option<u32>,
) -> Result<(), Error> {
    let mut routes = plan.direct.clone();
    if let (Some(encrypted), Some(index)) = (&plan.encrypted, wireguard) {
        routes.extend(
            encrypted
                .routes
                .iter()
                .map(|(range, via)| (*range, Hop { via: *via, index })),
        );
    }
    let mut index = None;
    let mut first = Ok(());
    if interface.is_none() {
        // Of a time when there was to be one.
        first = kernel.delete_link(&options::Tunnel::default().interface).await;
    }
    if let (Some(tunnel), Some(name)) = (&plan.tunnel, interface) {
        match ends(kernel, tunnel, name, &plan.settings.ranges).await {
            Ok(made) => {
                index = Some(made);
                let hop = |(range, via): (&IpNet, &std::net::IpAddr)| (*range, Hop { via: *via, index: made });
                routes.extend(tunnel.routes.iter().map(hop));
            }
            Err(error) => first = Err(error),
        }
    }
    let current = kernel.routes().await?;
    let changed = changes(&current, &routes);
    for (range, hop) in changed.set {
        let is_onlink = [index, wireguard].contains(&Some(hop.index));
        // Many kernels refuse an IPv6 gateway that a route on another interface covers.
        if let Some(old) = current.get(&range).filter(|_| is_onlink && hop.via.is_ipv6()) {
            first = first.and(kernel.delete_route(range, *old).await);
        }
        first = first.and(kernel.set_route(range, hop, is_onlink).await);
    }
    for (range, hop) in changed.gone {
        first = first.and(kernel.delete_route(range, hop).await);
    }
    if let (Some(tunnel), Some(index)) = (&plan.tunnel, index) {
        first = first.and(forget(kernel, tunnel, index).await);
    }
    first
}

/// Makes the tunnel and says who is at its other ends. Returns the number of its interface.
async fn ends(kernel: &Kernel, tunnel: &Tunnel, name: &str, ranges: &[IpNet]) -> Result<u32, Error> {
    let link = kernel.ensure_tunnel(name, tunnel.link, tunnel.mac, tunnel.mtu).await?;
    kernel.set_addresses(&link, &gateways(ranges), |_| false).await?;
    for (mac, machine) in changes(&kernel.forwards(link.index).await?, &tunnel.machines).set {
        kernel.set_forward(link.index, mac, machine).await?;
    }
    for (gateway, mac) in changes(&kernel.neighbours(link.index).await?, &tunnel.gateways).set {
        kernel.set_neighbour(link.index, gateway, mac).await?;
    }
    Ok(link.index)
}

/// Returns the addresses of a tunnel interface: the gateways of this node's pods. The host sends from them to the pods of
/// other nodes, so that the answers come back through the tunnel.
pub(crate) fn gateways(ranges: &[IpNet]) -> Vec<Placed> {
    let gateways = ranges.iter().filter_map(|range| crate::ipam::gateway(*range));
    let placed = |gateway| Placed {
        address: IpNet::from(gateway),
        as_source: true,
    };
    gateways.map(placed).collect()
}

/// Forgets ends of the tunnel that are gone, after no route leads there any more.
async fn forget(kernel: &Kernel, tunnel: &Tunnel, index: u32) -> Result<(), Error> {
    for (gateway, _) in changes(&kernel.neighbours(index).await?, &tunnel.gateways).gone {
        kernel.delete_neighbour(index, gateway).await?;
    }
    for (mac, _) in changes(&kernel.forwards(index).await?, &tunnel.machines).gone {
        kernel.delete_forward(index, mac).await?;
    }
    Ok(())
}

/// Removes the tunnel and all routes.
pub(crate) async fn clear(kernel: &Kernel, interface: Option<&str>) -> Result<(), Error> {
    for (range, hop) in changes(&kernel.routes().await?, &BTreeMap::new()).gone {
        kernel.delete_route(range, hop).await?;
    }
    match interface {
        Some(name) => kernel.delete_link(name).await,
        None => Ok(()),
    }
}
