//! The way to other nodes' pods: planned in `plan`, made so here.

pub(crate) mod guard;
mod nodes;
mod plan;

use std::collections::BTreeMap;

use ipnet::IpNet;

pub(crate) use self::nodes::Nodes;
pub(crate) use self::plan::{Facts, Plan, plan};
use self::plan::{Tunnel, changes};
use crate::error::Error;
use crate::kernel::{Hop, Kernel, Placed};
use crate::options;

/// Makes tunnel, neighbours and routes as planned, and removes what no plan wants any more. What fails does not keep the
/// rest from being done; the first failure is returned.
pub(crate) async fn apply(kernel: &Kernel, plan: &Plan, interface: Option<&str>) -> Result<(), Error> {
    let mut routes = plan.direct.clone();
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
    let changed = changes(&kernel.routes().await?, &routes);
    for (range, hop) in changed.set {
        first = first.and(kernel.set_route(range, hop, Some(hop.index) == index).await);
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
    // The machine speaks to other nodes' pods with the address that its own pods know it by. Answers find back through
    // the tunnel then.
    let own: Vec<Placed> = ranges
        .iter()
        .filter_map(|range| crate::ipam::gateway(*range))
        .map(|gateway| Placed {
            address: IpNet::from(gateway),
            as_source: true,
        })
        .collect();
    kernel.set_addresses(&link, &own, |_| false).await?;
    for (mac, machine) in changes(&kernel.forwards(link.index).await?, &tunnel.machines).set {
        kernel.set_forward(link.index, mac, machine).await?;
    }
    for (gateway, mac) in changes(&kernel.neighbours(link.index).await?, &tunnel.gateways).set {
        kernel.set_neighbour(link.index, gateway, mac).await?;
    }
    Ok(link.index)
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
