//! Reachability of other members' addresses, as inferred from the mesh's links.

use std::net::IpAddr;

use revoada::Member;
use revoada_mesh::{LinkPath, LinkReport};

/// The way from this host to another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The member is at an address that it announces. A firewall may still block its other ports.
    Routable(IpAddr),
    /// The member is behind the NAT router with this address.
    Translated(IpAddr),
    /// The link needs a relay.
    Relayed,
}

impl Reach {
    /// Classifies a link. Returns `None` before the peer's announcement, and for a peer that has no tunnels.
    pub fn of(member: &Member, link: &LinkReport) -> Option<Self> {
        let states = member.watch_peer_states();
        let states = states.borrow();
        let announced = &states.get(&link.peer)?.announcement.addresses;
        if !link.carries_datagrams || announced.is_empty() {
            return None;
        }
        let LinkPath::Direct { address } = link.path else {
            return Some(Self::Relayed);
        };
        let address = address.ip().to_canonical();
        Some(
            match link.is_translated && announced.iter().all(|own| own.ip() != address) {
                true => Self::Translated(address),
                false => Self::Routable(address),
            },
        )
    }

    /// Returns the address at which the mesh reaches the member.
    pub fn address(self) -> Option<IpAddr> {
        match self {
            Self::Routable(address) | Self::Translated(address) => Some(address),
            Self::Relayed => None,
        }
    }

    /// Returns whether the addresses that the member announces lead to it.
    pub fn is_routable(self) -> bool {
        matches!(self, Self::Routable(_))
    }

    /// Returns whether the member is on one of this host's networks, and so needs no tunnel.
    pub fn is_neighbour(self) -> bool {
        let Self::Routable(address) = self else { return false };
        let own = || crate::addresses::of_host().unwrap_or_default();
        address.is_loopback() || own().iter().any(|own| own.net.contains(&address))
    }
}
