//! The addresses at which members can be reached from outside: for tickets, joining members and the address book.
//!
//! A member behind a port forward, or a cloud VM, does not know its public address. Its peers do, and gossip it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use revoada_core::ticket::TICKET_ADDRESSES_MAX;
use revoada_core::{Class, MemberId};
use revoada_mesh::address_book::usable;
use tokio::sync::watch;

use super::{Member, Shared};
use crate::gossip::links::NAMES_MAX;

/// Maximum number of observed addresses of one member, and of its public addresses in a ticket.
const OUTSIDE_MAX: usize = 2;

/// Maximum number of the issuer's announced addresses in a ticket.
const ISSUER_MAX: usize = 8;

/// A live member's candidates for a ticket.
#[derive(Default)]
struct Entrance {
    is_issuer: bool,
    is_control: bool,
    is_relay: bool,
    names: Vec<String>,
    observed: Vec<SocketAddr>,
    announced: Vec<SocketAddr>,
}

/// Chooses a ticket's addresses: the issuer's, those that are likely to work from anywhere, and then one of each control
/// member, so that the ticket works after its issuer is gone.
fn choose(mut members: Vec<Entrance>) -> Vec<String> {
    members.sort_by_key(|member| (!member.is_issuer, !member.is_relay, !member.is_control));
    let text = |address: &SocketAddr| usable(*address).map(|address| address.to_string());
    let (mut first, mut last) = (Vec::new(), Vec::new());
    for member in members {
        let inside = member.announced.iter().filter_map(text);
        if member.is_issuer || member.is_relay {
            first.extend(inside.take(if member.is_issuer { ISSUER_MAX } else { 1 }));
        } else if member.is_control {
            last.extend(inside.take(1));
        }
        let public = member.announced.iter().filter(|address| is_public(address.ip()));
        let outside = member.observed.iter().chain(public).filter_map(text);
        first.extend(member.names.into_iter().chain(outside.take(OUTSIDE_MAX)));
    }
    let mut chosen = Vec::new();
    for address in first.into_iter().chain(last) {
        if !chosen.contains(&address) && chosen.len() < TICKET_ADDRESSES_MAX {
            chosen.push(address);
        }
    }
    chosen
}

fn is_public(ip: IpAddr) -> bool {
    match ip {
        // RFC 6598's range is for carrier-grade NAT.
        IpAddr::V4(ip) if matches!(ip.octets(), [100, 64..128, ..]) => false,
        IpAddr::V4(ip) => !(ip.is_private() || ip.is_loopback() || ip.is_link_local()),
        IpAddr::V6(ip) => !(ip.is_unique_local() || ip.is_loopback() || ip.is_unicast_link_local()),
    }
}

impl Member {
    /// Announces host names of this member's mesh port, as `host:port`. Only the first two are used.
    pub fn announce_mesh_names(&self, mut names: Vec<String>) {
        names.truncate(NAMES_MAX);
        self.shared.gossip.links.own.lock().mesh_names = names;
    }

    /// Returns the names from each member's [`Member::announce_mesh_names`]. Members without any are left out.
    pub fn mesh_names(&self) -> BTreeMap<MemberId, Vec<String>> {
        self.watch_mesh_names().borrow().clone()
    }

    /// Watches [`Member::mesh_names`].
    pub fn watch_mesh_names(&self) -> watch::Receiver<BTreeMap<MemberId, Vec<String>>> {
        self.shared.gossip.links.names.subscribe()
    }

    pub(super) fn ticket_addresses(&self) -> Vec<String> {
        let (shared, membership) = (&self.shared, self.membership_view());
        let (mut names, mut observed) = (self.mesh_names(), shared.observed_addresses());
        let relays = shared.link_graph().relays();
        let peer_states = self.watch_peer_states().borrow().clone();
        for link in shared.own_links() {
            // This member's own link is proof enough of an address, and is newer than gossip.
            let announced = peer_states.get(&link.member).map(|state| &state.announcement.addresses);
            let unannounced = link
                .address
                .filter(|address| announced.is_some_and(|all| !all.contains(address)));
            observed.entry(link.member).or_default().extend(unannounced);
        }
        let live = peer_states
            .iter()
            .filter(|(id, state)| **id != shared.me && state.liveness.is_alive());
        let others = live.map(|(id, state)| (*id, state.announcement.addresses.clone()));
        let entrance = |(id, announced)| Entrance {
            is_issuer: id == shared.me,
            is_control: membership.chain().class(&id) == Some(Class::Control),
            is_relay: relays.contains(&id),
            names: names.remove(&id).unwrap_or_default(),
            observed: observed.remove(&id).unwrap_or_default(),
            announced,
        };
        choose(others.chain([(shared.me, shared.addresses())]).map(entrance).collect())
    }
}

impl Shared {
    /// Returns the observed addresses of relays. Those of other members are not for the address book: a dial to a NAT
    /// leaves a conntrack entry there, which defeats hole punching.
    pub(super) fn relay_addresses(&self) -> BTreeMap<MemberId, Vec<SocketAddr>> {
        // Every member calls this every few seconds, and the graph of a large cluster with slow links is costly.
        if !self.gossip.links.has_relayed() {
            return BTreeMap::new();
        }
        let (mut observed, relays) = (self.observed_addresses(), self.link_graph().relays());
        observed.retain(|id, _| relays.contains(id));
        observed
    }

    /// Returns the unannounced addresses at which live members reach others, those from trusted members first. A
    /// translated port counts only for a relay or this member: otherwise it is usually open to one peer alone.
    fn observed_addresses(&self) -> BTreeMap<MemberId, Vec<SocketAddr>> {
        let mut reports = Vec::from_iter(self.gossip.links.all());
        reports.retain(|(from, _)| !self.is_dead(from));
        reports.sort_by_key(|(from, _)| !self.is_trusted(from));
        let (relays, peer_states) = (self.link_graph().relays(), self.gossip.peer_states().borrow().clone());
        let mut observed: BTreeMap<MemberId, Vec<SocketAddr>> = BTreeMap::new();
        for (from, report) in &reports {
            // A node or a witness could otherwise fill the address book with wrong addresses.
            let believed = report
                .links
                .iter()
                .filter(|(id, _)| **id == self.me || self.is_trusted(from));
            for (id, address) in believed.filter_map(|(id, link)| Some((id, link.address?))) {
                let own = peer_states
                    .get(id)
                    .and_then(|state| state.announcement.addresses.first());
                let is_open =
                    *id == self.me || relays.contains(id) || own.is_some_and(|own| own.port() == address.port());
                let known = observed.entry(*id).or_default();
                if is_open && known.len() < OUTSIDE_MAX && !known.contains(&address) {
                    known.push(address);
                }
            }
        }
        observed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn control(ip: [u8; 4]) -> Entrance {
        Entrance {
            is_control: true,
            announced: vec![(ip, 7443).into()],
            ..Entrance::default()
        }
    }

    #[test]
    fn reachable_members_are_not_crowded_out_of_a_ticket() {
        let node = |ip| Entrance {
            is_control: false,
            ..control(ip)
        };
        let mut members = Vec::from_iter((1..40).map(|n| control([192, 168, 1, n])));
        members[20].is_issuer = true;
        members[30].names = vec!["home.example:7443".into()];
        members.extend([node([192, 168, 1, 99]), node([100, 64, 0, 1]), node([198, 51, 100, 2])]);
        members.push(Entrance {
            is_relay: true,
            observed: vec![([203, 0, 113, 7], 7443).into()],
            ..node([10, 0, 0, 5])
        });
        let chosen = choose(members);
        let hosts = [
            "192.168.1.21",
            "10.0.0.5",
            "203.0.113.7",
            "home.example",
            "198.51.100.2",
            "192.168.1.1",
        ];
        assert_eq!(chosen[..6], hosts.map(|host| format!("{host}:7443")));
        assert_eq!(chosen.len(), TICKET_ADDRESSES_MAX);
    }

    #[test]
    fn unusable_announced_address_does_not_spoil_a_ticket() {
        let mut broken = control([203, 0, 113, 7]);
        broken.announced[0].set_port(0);
        assert_eq!(choose(vec![broken, control([10, 0, 0, 1])]), ["10.0.0.1:7443"]);
    }
}
