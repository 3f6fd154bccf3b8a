//! Interface addresses, routes, neighbour (ARP and NDP) entries and VXLAN FDB entries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope, CacheInfo};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rustix::io::Errno;

use super::links::{Link, family};
use super::{Context, Kernel, ignore_errno};
use crate::error::Error;
use crate::names::Mac;

/// `rtm_protocol` value that marks our routes, so that other routes are left alone. No routing daemon uses it.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(101);

/// An address to assign to an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InterfaceAddress {
    /// The address, with the prefix length of the connected subnet.
    pub address: IpNet,
    /// True if the host may select it as the source address of outgoing traffic.
    pub as_source: bool,
}

/// The next hop of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NextHop {
    /// Gateway address.
    pub via: IpAddr,
    /// Index of the outgoing interface.
    pub index: u32,
}

impl Kernel {
    /// Lists all addresses, each with the index of its interface.
    pub(crate) async fn addresses(&self) -> Result<Vec<(u32, IpNet)>, Error> {
        let messages: Result<Vec<_>, _> = self.handle.address().get().execute().try_collect().await;
        let messages = messages.context(|| "list addresses".to_owned())?;
        Ok(messages.iter().filter_map(address_of).collect())
    }

    /// Assigns the `wanted` addresses to an interface, and removes all others except those that `kept` accepts.
    pub(crate) async fn set_addresses(
        &self,
        link: &Link,
        wanted: &[InterfaceAddress],
        kept: impl Fn(IpNet) -> bool,
    ) -> Result<(), Error> {
        let (index, name) = (link.index, &link.name);
        let messages = self.handle.address().get().set_link_index_filter(index).execute();
        let messages: Result<Vec<_>, _> = messages.try_collect().await;
        let mut present = BTreeSet::new();
        for message in messages.context(|| format!("list the addresses of {name}"))? {
            let Some((_, address)) = address_of(&message) else {
                continue;
            };
            if wanted.iter().any(|wanted| wanted.address == address) {
                present.insert(address);
            } else if !is_link_local(address.addr()) && !kept(address) {
                let deleted = self.handle.address().del(message).execute().await;
                ignore_errno(
                    deleted.context(|| format!("remove address {address} from {name}")),
                    &[Errno::ADDRNOTAVAIL],
                )?;
            }
        }
        for placed in wanted.iter().filter(|placed| !present.contains(&placed.address)) {
            self.add_address(index, name, *placed).await?;
        }
        Ok(())
    }

    /// Adds an address that is usable at once. It cannot be in use elsewhere, so duplicate address detection (RFC 4862,
    /// 5.4) is skipped.
    pub(crate) async fn add_address(&self, index: u32, name: &str, placed: InterfaceAddress) -> Result<(), Error> {
        let address = placed.address;
        let mut request = self.handle.address().add(index, address.addr(), address.prefix_len());
        let message = request.message_mut();
        if address.addr().is_ipv6() {
            message.header.flags |= AddressHeaderFlags::Nodad;
        }
        if !placed.as_source {
            match address {
                IpNet::V4(_) => message.header.scope = AddressScope::Host,
                IpNet::V6(_) => {
                    let mut life = CacheInfo::default();
                    (life.ifa_preferred, life.ifa_valid) = (0, u32::MAX);
                    message.attributes.push(AddressAttribute::CacheInfo(life));
                }
            }
        }
        let added = request.execute().await;
        ignore_errno(
            added.context(|| format!("add address {address} to {name}")),
            &[Errno::EXIST],
        )
    }

    /// Adds an `onlink` default route via `gateway`, which is in no subnet of the interface.
    pub(crate) async fn add_default_route(&self, index: u32, gateway: IpAddr) -> Result<(), Error> {
        let everywhere = IpNet::new_assert(unspecified(gateway), 0);
        let message = route_message(everywhere, NextHop { via: gateway, index }, true, RouteProtocol::Static);
        let added = self.handle.route().add(message).execute().await;
        added.context(|| format!("add a default route via {gateway}"))
    }

    /// Lists the routes that [`Kernel::set_route`] created.
    pub(crate) async fn routes(&self) -> Result<BTreeMap<IpNet, NextHop>, Error> {
        let mut routes = BTreeMap::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut message = RouteMessage::default();
            message.header.address_family = family;
            let mut messages = Box::pin(self.handle.route().get(message).execute());
            while let Some(message) = messages.try_next().await.context(|| "list routes".to_owned())? {
                if is_ours(&message) {
                    routes.extend(hop_of(&message));
                }
            }
        }
        Ok(routes)
    }

    /// Routes `range` to an interface if the host has no default route. Without any route, the host's own connections
    /// to Services fail before DNAT. The route is removed with the interface.
    pub(crate) async fn ensure_routable(&self, range: IpNet, index: u32) -> Result<(), Error> {
        let mut message = RouteMessage::default();
        message.header.address_family = family(range.addr());
        let routes: Result<Vec<_>, _> = self.handle.route().get(message).execute().try_collect().await;
        if routes.context(|| "list routes".to_owned())?.iter().any(is_default) {
            return Ok(());
        }
        let mut route = route_message(
            range,
            NextHop {
                via: range.addr(),
                index,
            },
            false,
            PROTOCOL,
        );
        route
            .attributes
            .retain(|attribute| !matches!(attribute, RouteAttribute::Gateway(_)));
        route.header.scope = RouteScope::Link;
        let added = self.handle.route().add(route).execute().await;
        ignore_errno(added.context(|| format!("add a route to {range}")), &[Errno::EXIST])
    }

    /// Adds or replaces the route to `destination`.
    pub(crate) async fn set_route(&self, destination: IpNet, hop: NextHop, onlink: bool) -> Result<(), Error> {
        let message = route_message(destination, hop, onlink, PROTOCOL);
        let added = self.handle.route().add(message).replace().execute().await;
        added.context(|| format!("add a route to {destination} via {}", hop.via))
    }

    /// Deletes a route that [`Kernel::set_route`] created. Succeeds if it does not exist.
    pub(crate) async fn delete_route(&self, destination: IpNet, hop: NextHop) -> Result<(), Error> {
        let message = route_message(destination, hop, false, PROTOCOL);
        let deleted = self.handle.route().del(message).execute().await;
        ignore_errno(
            deleted.context(|| format!("delete the route to {destination}")),
            &[Errno::SRCH, Errno::NOENT],
        )
    }

    /// Lists the permanent neighbour entries of an interface.
    pub(crate) async fn neighbours(&self, index: u32) -> Result<BTreeMap<IpAddr, Mac>, Error> {
        let mut found = BTreeMap::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            for message in self.neighbour_messages(index, family).await? {
                if let (NeighbourState::Permanent, Some(mac), Some(address)) =
                    (message.header.state, mac_of(&message), destination_of(&message))
                {
                    found.insert(address, mac);
                }
            }
        }
        Ok(found)
    }

    /// Adds or replaces a permanent neighbour entry.
    pub(crate) async fn set_neighbour(&self, index: u32, address: IpAddr, mac: Mac) -> Result<(), Error> {
        let request = self.handle.neighbours().add(index, address).link_layer_address(&mac);
        let set = request.replace().execute().await;
        set.context(|| format!("add a neighbour entry for {address}"))
    }

    /// Deletes a neighbour entry. Succeeds if it does not exist.
    pub(crate) async fn delete_neighbour(&self, index: u32, address: IpAddr) -> Result<(), Error> {
        let mut message = NeighbourMessage::default();
        message.header.family = family(address);
        message.header.ifindex = index;
        message.attributes.push(NeighbourAttribute::Destination(match address {
            IpAddr::V4(address) => NeighbourAddress::Inet(address),
            IpAddr::V6(address) => NeighbourAddress::Inet6(address),
        }));
        let deleted = self.handle.neighbours().del(message).execute().await;
        let gone = [Errno::NOENT, Errno::NODEV, Errno::NXIO];
        ignore_errno(
            deleted.context(|| format!("delete the neighbour entry for {address}")),
            &gone,
        )
    }

    /// Lists the FDB of a VXLAN interface: the underlay IP for each remote MAC address.
    pub(crate) async fn fdb_entries(&self, index: u32) -> Result<BTreeMap<Mac, IpAddr>, Error> {
        let messages = self.neighbour_messages(index, AddressFamily::Bridge).await?;
        let forward = |message: &NeighbourMessage| Some((mac_of(message)?, destination_of(message)?));
        Ok(messages.iter().filter_map(forward).collect())
    }

    /// Adds or replaces the FDB entry that sends frames for `mac` to the underlay IP `machine`.
    pub(crate) async fn set_fdb_entry(&self, index: u32, mac: Mac, machine: IpAddr) -> Result<(), Error> {
        let request = self.handle.neighbours().add_bridge(index, &mac).destination(machine);
        let set = request.flags(NeighbourFlags::Own).replace().execute().await;
        set.context(|| format!("add a VXLAN FDB entry for {machine}"))
    }

    /// Deletes an FDB entry. Succeeds if it does not exist.
    pub(crate) async fn delete_fdb_entry(&self, index: u32, mac: Mac) -> Result<(), Error> {
        let mut message = NeighbourMessage::default();
        message.header.family = AddressFamily::Bridge;
        message.header.ifindex = index;
        message.header.flags = NeighbourFlags::Own;
        message.header.state = NeighbourState::Permanent;
        message
            .attributes
            .push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
        let deleted = self.handle.neighbours().del(message).execute().await;
        ignore_errno(
            deleted.context(|| "delete a VXLAN FDB entry".to_owned()),
            &[Errno::NOENT],
        )
    }

    async fn neighbour_messages(&self, index: u32, family: AddressFamily) -> Result<Vec<NeighbourMessage>, Error> {
        let mut request = self.handle.neighbours().get().set_address_family(family);
        request.message_mut().header.ifindex = index;
        let messages = request.execute().try_filter(|message| {
            let is = message.header.ifindex == index;
            async move { is }
        });
        let messages: Result<Vec<_>, _> = messages.try_collect().await;
        messages.context(|| "list neighbour entries".to_owned())
    }
}

/// Returns whether [`Kernel::set_route`] created the route.
pub(super) fn is_ours(route: &RouteMessage) -> bool {
    route.header.protocol == PROTOCOL && route.header.table == RouteHeader::RT_TABLE_MAIN
}

pub(super) fn is_default(route: &RouteMessage) -> bool {
    route.header.destination_prefix_length == 0 && route.header.kind == RouteType::Unicast
}

fn unspecified(like: IpAddr) -> IpAddr {
    match like {
        IpAddr::V4(_) => IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(std::net::Ipv6Addr::UNSPECIFIED),
    }
}

/// Returns whether this is an IPv6 link-local address, which the kernel assigns itself.
fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

fn address_of(message: &AddressMessage) -> Option<(u32, IpNet)> {
    // For IPv4, `Address` is the peer of a point-to-point link and `Local` is the interface's own address.
    let local = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(address) => Some(*address),
        _ => None,
    });
    let address = local.or_else(|| {
        message.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Address(address) => Some(*address),
            _ => None,
        })
    })?;
    let net = IpNet::new(address, message.header.prefix_len).ok()?;
    Some((message.header.index, net))
}

fn route_message(destination: IpNet, hop: NextHop, onlink: bool, protocol: RouteProtocol) -> RouteMessage {
    let mut message = RouteMessage::default();
    let header = &mut message.header;
    header.address_family = family(destination.addr());
    header.destination_prefix_length = destination.prefix_len();
    header.table = RouteHeader::RT_TABLE_MAIN;
    header.protocol = protocol;
    header.scope = RouteScope::Universe;
    header.kind = RouteType::Unicast;
    if onlink {
        header.flags = RouteFlags::Onlink;
    }
    if destination.prefix_len() > 0 {
        message
            .attributes
            .push(RouteAttribute::Destination(destination.network().into()));
    }
    message.attributes.push(RouteAttribute::Gateway(hop.via.into()));
    message.attributes.push(RouteAttribute::Oif(hop.index));
    message
}

fn hop_of(message: &RouteMessage) -> Option<(IpNet, NextHop)> {
    let plain = |address: &RouteAddress| match address {
        RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
        RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        _ => None,
    };
    let (mut destination, mut via, mut index) = (None, None, None);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = plain(address),
            RouteAttribute::Gateway(address) => via = plain(address),
            RouteAttribute::Oif(number) => index = Some(*number),
            _ => {}
        }
    }
    let destination = IpNet::new(destination?, message.header.destination_prefix_length).ok()?;
    Some((
        destination,
        NextHop {
            via: via?,
            index: index?,
        },
    ))
}

fn mac_of(message: &NeighbourMessage) -> Option<Mac> {
    message.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(mac) => Mac::try_from(mac.as_slice()).ok(),
        _ => None,
    })
}

fn destination_of(message: &NeighbourMessage) -> Option<IpAddr> {
    message.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some(IpAddr::V4(*address)),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => Some(IpAddr::V6(*address)),
        // FDB entries of a VXLAN interface carry no IP family.
        NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => match bytes.len() {
            4 => <[u8; 4]>::try_from(bytes.as_slice()).ok().map(IpAddr::from),
            16 => <[u8; 16]>::try_from(bytes.as_slice()).ok().map(IpAddr::from),
            _ => None,
        },
        _ => None,
    })
}
