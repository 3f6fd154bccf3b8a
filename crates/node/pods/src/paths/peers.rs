//! The members and addresses to probe, from gossip, the mesh and the pod network's routes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use engenho_cni::{PodRoute, Transport};
use engenho_member::announce::NodeAnnouncement;
use revoada::{Announcement, Member};
use revoada_core::MemberId;
use revoada_core::health::PathLayer;
use revoada_mesh::LinkPath;

use super::plan::{Link, Own, Peer, Target};
use crate::KubeletSlot;

/// Maximum number of a member's addresses that are used.
const ADDRESSES_MAX: usize = 8;

/// The facts of one announcement, which is parsed only when it changes.
#[derive(Default)]
struct Announced {
    extra: String,
    addresses: Vec<IpAddr>,
    incarnation: String,
    is_ready: bool,
    /// The address of the last direct link without NAT. An announced one may belong to another host of this network.
    host: Option<IpAddr>,
    /// The announced addresses of the mesh. When they change, `host` may no longer be the member's.
    mesh_addresses: Vec<SocketAddr>,
}

impl Announced {
    fn update(&mut self, announcement: &Announcement) {
        if self.mesh_addresses != announcement.addresses {
            self.mesh_addresses.clone_from(&announcement.addresses);
            self.host = None;
        }
        if self.extra != announcement.extra {
            let node = NodeAnnouncement::of(announcement);
            self.extra.clone_from(&announcement.extra);
            let keys = [&node.pod_key, &node.default_pod_key].map(Option::is_some);
            self.incarnation = format!("{} {} {keys:?}", node.boot_id, announcement.commit);
            self.is_ready = node.agent.is_some_and(|kubelet| kubelet.not_ready.is_none());
            let addresses = node.ips.into_iter().filter(is_remote);
            self.addresses = addresses.take(ADDRESSES_MAX).collect();
        }
    }
}

fn is_remote(address: &IpAddr) -> bool {
    let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !(address.is_loopback() || address.is_unspecified() || address.is_multicast() || is_link_local)
}

/// Reads the members from memory.
#[derive(Default)]
pub(crate) struct Peers(BTreeMap<MemberId, Announced>);

impl Peers {
    /// Returns this member and the other admitted ones.
    pub(crate) fn read(&mut self, member: &Member, slot: &KubeletSlot) -> (Own, BTreeMap<MemberId, Peer>) {
        let (view, states) = (member.membership_view(), member.watch_peer_states().borrow().clone());
        let (admitted, routes) = (view.chain().admitted(), slot.routes());
        let links: BTreeMap<_, _> = member.mesh().links().into_iter().map(|it| (it.peer, it)).collect();
        let mut own = Own {
            ranges: routes.own.clone(),
            addresses: Vec::new(),
            mtu: routes.mtu,
            blocked: routes.blocked.clone(),
        };
        let mut peers = BTreeMap::new();
        self.0.retain(|id, _| admitted.contains_key(id));
        for (id, admitted) in admitted {
            let (announced, state) = (self.0.entry(*id).or_default(), states.get(id));
            state.inspect(|state| announced.update(&state.announcement));
            if *id == member.id() {
                own.addresses.clone_from(&announced.addresses);
                continue;
            }
            let link = match links.get(id).map(|link| (link.is_translated, &link.path)) {
                Some((true, _)) => {
                    announced.host = None;
                    Link::Translated
                }
                Some((false, LinkPath::Direct { address })) => {
                    announced.host = Some(address.ip().to_canonical()).filter(is_remote);
                    Link::Direct
                }
                None if slot.is_separated() != Some(true) => Link::Absent,
                _ => Link::Detour,
            };
            let targets = match routes.nodes.get(&admitted.name) {
                Some(routes) => routes.iter().map(pod_target).collect(),
                None => Vec::from_iter(announced.host.map(host_target)),
            };
            let peer = Peer {
                targets,
                addresses: announced.addresses.clone(),
                incarnation: announced.incarnation.clone(),
                is_alive: state.is_some_and(|state| state.liveness.is_alive()),
                is_ready: announced.is_ready,
                link,
            };
            peers.insert(*id, peer);
        }
        (own, peers)
    }
}

fn pod_target(route: &PodRoute) -> Target {
    Target {
        address: route.gateway,
        layer: match route.transport {
            Transport::Vxlan => PathLayer::Vxlan,
            Transport::WireGuard => PathLayer::WireGuard,
            _ => PathLayer::Routed,
        },
        range: Some(route.range),
    }
}

fn host_target(address: IpAddr) -> Target {
    Target {
        address,
        layer: PathLayer::Host,
        range: None,
    }
}
