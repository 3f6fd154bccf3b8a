//! VXLAN overlay and routes to the pods of other nodes. `plan` computes the desired state; this module applies it.

mod forwarded;
pub(crate) mod guard;
mod node_source;
mod nodes;
mod plan;
mod routes;

use std::collections::BTreeMap;

use ipnet::IpNet;

pub(crate) use self::nodes::NodeCache;
use self::plan::changes;
pub(crate) use self::plan::{NodeInfo, Plan, VxlanPlan, WireGuardPlan, blockable, listed, plan};
pub use self::routes::{PodRoute, PodRoutes, Transport};
use crate::error::Error;
use crate::kernel::{InterfaceAddress, Kernel, NextHop};
use crate::options;

/// Reconciles the VXLAN interface, FDB, neighbour entries and routes with the plan. Continues after a failure and
/// returns the first one. `wireguard` is the index of the WireGuard interface, if there is one.
pub(crate) async fn apply(
    kernel: &Kernel,
    plan: &Plan,
    interface: Option<&str>,
    wireguard: Option<u32>,
) -> Result<(), Error> {
    if let Err(error) = forwarded::pin(kernel, plan).await {
        tracing::warn!(%error, "failed to preserve forwarded connections while switching pod encryption");
    }
    let mut routes = plan.direct.clone();
    if let (Some(encrypted), Some(index)) = (&plan.encrypted, wireguard) {
        routes.extend(
            encrypted
                .routes
                .iter()
                .map(|(range, via)| (*range, NextHop { via: *via, index })),
        );
    }
    let mut index = None;
    let mut first = Ok(());
    if interface.is_none() {
        // Left over from when VXLAN was in use.
        first = kernel.delete_link(&options::VxlanOptions::default().interface).await;
    }
    if let (Some(tunnel), Some(name)) = (&plan.tunnel, interface) {
        match sync_vxlan(kernel, tunnel, name, &plan.settings.ranges).await {
            Ok(made) => {
                index = Some(made);
                let hop = |(range, via): (&IpNet, &std::net::IpAddr)| (*range, NextHop { via: *via, index: made });
                routes.extend(tunnel.routes.iter().map(hop));
            }
            Err(error) => first = Err(error),
        }
    }
    let current = kernel.routes().await?;
    let changed = changes(&current, &routes);
    for (range, hop) in changed.set {
        let is_onlink = [index, wireguard].contains(&Some(hop.index));
        // Many kernels reject an IPv6 gateway that a route on another interface covers.
        if let Some(old) = current.get(&range).filter(|_| is_onlink && hop.via.is_ipv6()) {
            first = first.and(kernel.delete_route(range, *old).await);
        }
        first = first.and(kernel.set_route(range, hop, is_onlink).await);
    }
    for (range, hop) in changed.gone {
        first = first.and(kernel.delete_route(range, hop).await);
    }
    if let (Some(tunnel), Some(index)) = (&plan.tunnel, index) {
        first = first.and(prune_vxlan(kernel, tunnel, index).await);
    }
    first
}

/// Ensures the VXLAN interface and its FDB and neighbour entries. Returns the interface's index.
async fn sync_vxlan(kernel: &Kernel, tunnel: &VxlanPlan, name: &str, ranges: &[IpNet]) -> Result<u32, Error> {
    let link = kernel.ensure_vxlan(name, tunnel.link, tunnel.mac, tunnel.mtu).await?;
    kernel.set_addresses(&link, &gateways(ranges), |_| false).await?;
    for (mac, machine) in changes(&kernel.fdb_entries(link.index).await?, &tunnel.machines).set {
        kernel.set_fdb_entry(link.index, mac, machine).await?;
    }
    for (gateway, mac) in changes(&kernel.neighbours(link.index).await?, &tunnel.gateways).set {
        kernel.set_neighbour(link.index, gateway, mac).await?;
    }
    Ok(link.index)
}

/// Returns the addresses of a VXLAN or WireGuard interface: this node's pod gateways. The host uses them as the source
/// of traffic to remote pods, so that replies return through the overlay.
pub(crate) fn gateways(ranges: &[IpNet]) -> Vec<InterfaceAddress> {
    let gateways = ranges.iter().filter_map(|range| crate::ipam::gateway(*range));
    let placed = |gateway| InterfaceAddress {
        address: IpNet::from(gateway),
        as_source: true,
    };
    gateways.map(placed).collect()
}

/// Deletes stale neighbour and FDB entries. Call it after the routes that use them are gone.
async fn prune_vxlan(kernel: &Kernel, tunnel: &VxlanPlan, index: u32) -> Result<(), Error> {
    for (gateway, _) in changes(&kernel.neighbours(index).await?, &tunnel.gateways).gone {
        kernel.delete_neighbour(index, gateway).await?;
    }
    for (mac, _) in changes(&kernel.fdb_entries(index).await?, &tunnel.machines).gone {
        kernel.delete_fdb_entry(index, mac).await?;
    }
    Ok(())
}

/// Deletes the VXLAN interface and all our routes.
pub(crate) async fn clear(kernel: &Kernel, interface: Option<&str>) -> Result<(), Error> {
    for (range, hop) in changes(&kernel.routes().await?, &BTreeMap::new()).gone {
        kernel.delete_route(range, hop).await?;
    }
    match interface {
        Some(name) => kernel.delete_link(name).await,
        None => Ok(()),
    }
}
