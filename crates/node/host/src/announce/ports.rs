//! The ports that a member and its host use. No Service, host port or Gateway listener may take them.

use std::net::SocketAddr;

use revoada::Announcement;
use revoada_mesh::discovery::BEACON_PORT;
use serde::{Deserialize, Serialize};

use crate::announce::NodeAnnouncement;

/// Default UDP port of the mesh.
pub const MESH_PORT: u16 = 7443;
/// UDP ports of the VXLAN and WireGuard overlays.
pub const OVERLAY_PORTS: [u16; 2] = [8472, 8473];
/// TCP and UDP port of the cluster DNS server.
const DNS_PORT: u16 = 10_253;
/// TCP ports of a member that runs pods: kube-proxy's status, the kubelet, DNS, kube-proxy's health, HTTP contracts.
const NODE_PORTS: [u16; 5] = [10_249, 10_250, DNS_PORT, 10_256, 10_270];

/// Port numbers by protocol.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ports {
    /// TCP ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tcp: Vec<u16>,
    /// UDP ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub udp: Vec<u16>,
}

/// The ports that are open on a Node's addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortReport {
    /// The member's configured ports that the rest of its announcement may not name, such as that of metrics.
    pub member: Ports,
    /// The ports of the host's other processes.
    pub host: Ports,
    /// The ports that the member and its gateway have open. Those beyond [`member_ports`] come and go with objects.
    pub gateway: Ports,
}

/// Returns the address of a member's API endpoint.
pub fn api_address(announcement: &Announcement) -> Option<SocketAddr> {
    announcement.api.strip_prefix("https://")?.parse().ok()
}

/// Returns the ports that every member with pods has by default, except that of the API.
pub fn usual_ports() -> Ports {
    let mut extra = NodeAnnouncement::default();
    extra.agent.get_or_insert_default();
    let mut ports = member_ports(&Announcement::default(), &extra);
    ports.udp.push(MESH_PORT);
    ports
}

/// Returns a member's own ports, whether or not they are open at the moment. Works for announcements of every release.
pub fn member_ports(announcement: &Announcement, extra: &NodeAnnouncement) -> Ports {
    let mut ports = extra
        .ports
        .as_ref()
        .map(|report| report.member.clone())
        .unwrap_or_default();
    let etcd = extra
        .etcd
        .as_deref()
        .and_then(|url| url.split_once("://")?.1.parse::<SocketAddr>().ok());
    let etcd = etcd.filter(|etcd| !etcd.ip().is_loopback()).map(|etcd| etcd.port());
    ports
        .tcp
        .extend(api_address(announcement).map(|api| api.port()).into_iter().chain(etcd));
    let sockets = announcement.addresses.iter().chain(&extra.content);
    ports.udp.extend(sockets.map(SocketAddr::port).chain([BEACON_PORT]));
    if extra.agent.is_some() {
        ports.tcp.extend(NODE_PORTS);
        ports.udp.extend(OVERLAY_PORTS.into_iter().chain([DNS_PORT]));
    }
    for list in [&mut ports.tcp, &mut ports.udp] {
        list.sort_unstable();
        list.dedup();
    }
    ports
}
