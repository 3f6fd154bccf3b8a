//! The routes to other nodes' pods, as a summary for those who probe them. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use foundation::ordered::Order;
use ipnet::IpNet;

use super::{NodeInfo, Plan};
use crate::ipam::gateway;

/// The way in which packets travel to another node's pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// The VXLAN overlay.
    Vxlan,
    /// WireGuard.
    WireGuard,
    /// A plain route.
    Direct,
}

/// The route to one pod CIDR of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodRoute {
    /// The pod CIDR.
    pub range: IpNet,
    /// The other node's own address in that CIDR.
    pub gateway: IpAddr,
    /// The way there.
    pub transport: Transport,
}

/// The routes of the built-in pod network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodRoutes {
    /// This node's pod CIDRs.
    pub own: Vec<IpNet>,
    /// MTU of this node's pods, in bytes.
    pub mtu: u32,
    /// The routes to each other Node, by its name.
    pub nodes: BTreeMap<String, Vec<PodRoute>>,
    /// The pod CIDRs to which no packet is sent, because their member's WireGuard key is not known.
    pub blocked: Vec<IpNet>,
}

impl PodRoutes {
    pub(crate) fn of(plan: &Plan, nodes: &BTreeMap<String, NodeInfo>) -> Self {
        let transport = |range: &IpNet| {
            if plan.encrypted.as_ref().is_some_and(|it| it.routes.contains_key(range)) {
                Some(Transport::WireGuard)
            } else if plan.tunnel.as_ref().is_some_and(|it| it.routes.contains_key(range)) {
                Some(Transport::Vxlan)
            } else {
                plan.direct.contains_key(range).then_some(Transport::Direct)
            }
        };
        let mut routes = Self {
            own: plan.settings.ranges.clone(),
            mtu: plan.settings.mtu,
            nodes: BTreeMap::new(),
            blocked: plan.encrypted.iter().flat_map(|it| &it.blocked).copied().collect(),
        };
        // As in the plan, a pod CIDR belongs to the oldest Node that has it.
        let (mut nodes, mut claimed) = (Vec::from_iter(nodes), BTreeSet::new());
        nodes.order_by_key(|(_, node)| node.created_s);
        for (name, node) in nodes {
            for &range in node.ranges.iter().filter(|range| claimed.insert(**range)) {
                if let (Some(gateway), Some(transport)) = (gateway(range), transport(&range)) {
                    let route = PodRoute {
                        range,
                        gateway,
                        transport,
                    };
                    routes.nodes.entry(name.clone()).or_default().push(route);
                }
            }
        }
        routes
    }
}
