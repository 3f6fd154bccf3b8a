//! Connections that this node masquerades to other nodes' pods, such as those of its NodePorts. They must survive
//! when encryption is turned on or off, which gives their route another interface.

use std::net::IpAddr;

use engenho_nft::{Netlink, Protocol, Version};
use ipnet::IpNet;

use super::Plan;
use crate::blocking::blocking;
use crate::error::Error;
use crate::kernel::Kernel;
use crate::{ipam, wireguard};

/// Pins the connections to the pod CIDRs that the plan moves into or out of WireGuard. Call it before the routes change.
pub(super) async fn pin(kernel: &Kernel, plan: &Plan) -> Result<(), Error> {
    let Some(link) = kernel.link(wireguard::INTERFACE).await? else {
        return Ok(());
    };
    let is_encrypted = |range: &IpNet| plan.encrypted.as_ref().is_some_and(|it| it.routes.contains_key(range));
    let routes = kernel.routes().await?.into_iter();
    let moved =
        routes.filter(|(range, hop)| plan.pods.contains(range) && (hop.index == link.index) != is_encrypted(range));
    let moved = Vec::from_iter(moved.map(|(range, _)| range));
    if moved.is_empty() {
        return Ok(());
    }
    let gateways = Vec::from_iter(plan.settings.ranges.iter().copied().filter_map(ipam::gateway));
    blocking(move || pin_flows(&gateways, &moved)).await
}

fn pin_flows(gateways: &[IpAddr], moved: &[IpNet]) -> Result<(), Error> {
    let mut netlink = Netlink::open()?;
    let mut first = Ok(());
    for gateway in gateways {
        for flow in netlink.flows(Version::of(*gateway), Protocol::Tcp)? {
            let pod = flow.reply.source.ip();
            if flow.reply.destination.ip() == *gateway && moved.iter().any(|range| range.contains(&pod)) {
                first = first.and(netlink.pin_flow(&flow));
            }
        }
    }
    Ok(first?)
}
