//! Interfaces: the bridge, pods' veth pairs, the tunnel.

use futures_util::TryStreamExt;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoData, InfoKind, InfoVeth, InfoVxlan, LinkAttribute, LinkFlags,
    LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::{LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth, LinkVxlan, LinkWireguard};
use rustix::io::Errno;

use super::namespace::Namespace;
use super::{Doing, Kernel, allow};
use crate::error::Error;
use crate::names::{self, Mac};

/// Longest text that an interface can have beside its name, in bytes.
const ALIAS_BYTES_MAX: usize = 255;

/// An interface as the kernel describes it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Link {
    /// Its number in its network namespace.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// Its hardware address.
    pub mac: Vec<u8>,
    /// Bytes in a packet.
    pub mtu: u32,
    /// Whether it is switched on.
    pub up: bool,
    /// Whether it is that of `127.0.0.1`.
    pub loopback: bool,
    /// What made it: `bridge`, `veth`. Nothing for hardware.
    pub kind: Option<InfoKind>,
    /// The number of the bridge it is on.
    pub controller: Option<u32>,
    /// What a VXLAN interface does.
    pub tunnel: Option<TunnelLink>,
    /// A text beside the name.
    pub alias: String,
}

/// What cannot be changed of a VXLAN interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct TunnelLink {
    /// The number of the virtual network.
    pub vni: u32,
    /// The UDP port.
    pub port: u16,
    /// Whether its packets travel in IPv6.
    pub over_ipv6: bool,
    /// Their IPv6 source address. Left to itself, the kernel prefers a temporary one, which other nodes do not know.
    pub source: Option<std::net::Ipv6Addr>,
}

impl TunnelLink {
    /// The kernel does not tell of a tunnel whether it is over IPv6, so its alias does.
    const OVER_IPV6: &str = "pods of other nodes, over IPv6";
    const OVER_IPV4: &str = "pods of other nodes, over IPv4";
}

/// A pod's link to the bridge.
#[derive(Debug, Clone)]
pub(crate) struct Port<'a> {
    /// The name on the machine.
    pub name: &'a str,
    /// The hardware address on the machine.
    pub mac: Mac,
    /// The name in the pod.
    pub pod_name: &'a str,
    /// The hardware address in the pod.
    pub pod_mac: Mac,
    /// For who looks at the machine's interfaces.
    pub alias: String,
}

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Self {
        let flags = message.header.flags;
        let mut link = Self {
            index: message.header.index,
            up: flags.contains(LinkFlags::Up),
            loopback: flags.contains(LinkFlags::Loopback),
            ..Self::default()
        };
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::Address(mac) => link.mac = mac,
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::Controller(index) => link.controller = Some(index),
                LinkAttribute::IfAlias(alias) => link.alias = alias,
                LinkAttribute::LinkInfo(infos) => link.learn(infos),
                _ => {}
            }
        }
        if let Some(tunnel) = &mut link.tunnel {
            tunnel.over_ipv6 = link.alias == TunnelLink::OVER_IPV6;
        }
        link
    }
}

impl Link {
    fn learn(&mut self, infos: Vec<LinkInfo>) {
        for info in infos {
            match info {
                LinkInfo::Kind(kind) => self.kind = Some(kind),
                LinkInfo::Data(InfoData::Vxlan(data)) => {
                    let mut tunnel = TunnelLink::default();
                    for item in data {
                        match item {
                            InfoVxlan::Id(vni) => tunnel.vni = vni,
                            InfoVxlan::Port(port) => tunnel.port = port,
                            InfoVxlan::Local6(source) => tunnel.source = Some(source),
                            _ => {}
                        }
                    }
                    self.tunnel = Some(tunnel);
                }
                _ => {}
            }
        }
    }
}

impl Kernel {
    /// The interface of this name.
    pub async fn link(&self, name: &str) -> Result<Option<Link>, Error> {
        let found = self.handle.link().get().match_name(name).execute().try_next().await;
        match found.doing(|| format!("interface {name}")) {
            Ok(message) => Ok(message.map(Link::from)),
            Err(error) if error.errno() == Some(Errno::NODEV) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// All interfaces.
    pub async fn links(&self) -> Result<Vec<Link>, Error> {
        let links = self
            .handle
            .link()
            .get()
            .execute()
            .map_ok(Link::from)
            .try_collect()
            .await;
        links.doing(|| "interfaces".to_owned())
    }

    /// Removes an interface. Fine if there is none.
    pub async fn delete_link(&self, name: &str) -> Result<(), Error> {
        let mut message = LinkMessage::default();
        message.attributes.push(LinkAttribute::IfName(name.to_owned()));
        let deleted = self.handle.link().del_with_message(message).execute().await;
        allow(deleted.doing(|| format!("removing interface {name}")), &[Errno::NODEV])
    }

    /// Removes just this interface, and none that got its name since. Fine if it is gone.
    pub async fn delete(&self, link: &Link) -> Result<(), Error> {
        let deleted = self.handle.link().del(link.index).execute().await;
        allow(
            deleted.doing(|| format!("removing interface {}", link.name)),
            &[Errno::NODEV],
        )
    }

    /// Makes the bridge `name` be there and up. Without ports it serves as an interface that only has addresses.
    pub async fn ensure_bridge(&self, name: &str, mac: Mac, mtu: Option<u32>) -> Result<Link, Error> {
        let link = match self.link(name).await? {
            Some(link) => link,
            None => {
                let message = LinkMessageBuilder::<LinkBridge>::new(name)
                    .address(mac.to_vec())
                    .build();
                let made = self.handle.link().add(message).execute().await;
                allow(made.doing(|| format!("making bridge {name}")), &[Errno::EXIST])?;
                self.link(name).await?.ok_or_else(|| vanished(name))?
            }
        };
        if link.kind != Some(InfoKind::Bridge) {
            let why = "an interface of this name is there and no bridge; remove it or choose another name";
            return Err(Error::invalid("bridge", name, why));
        }
        self.ensure_settings(link, Some(mac), mtu).await
    }

    /// Makes the VXLAN interface `name` be there and up. One with other properties is replaced.
    pub async fn ensure_tunnel(&self, name: &str, tunnel: TunnelLink, mac: Mac, mtu: u32) -> Result<Link, Error> {
        let link = match self.link(name).await? {
            Some(link) if link.tunnel == Some(tunnel) => link,
            Some(link) if link.kind != Some(InfoKind::Vxlan) => {
                let why = "an interface of this name is there and no tunnel; remove it or choose another name";
                return Err(Error::invalid("tunnel", name, why));
            }
            other => {
                if other.is_some() {
                    self.delete_link(name).await?;
                }
                let mut message = LinkMessageBuilder::<LinkVxlan>::new(name)
                    .id(tunnel.vni)
                    .port(tunnel.port)
                    .learning(false)
                    .address(mac.to_vec());
                if tunnel.over_ipv6 {
                    // Only a local address tells the kernel the IP version.
                    message = message.local6(tunnel.source.unwrap_or(std::net::Ipv6Addr::UNSPECIFIED));
                }
                let made = self.handle.link().add(message.build()).execute().await;
                made.doing(|| {
                    let TunnelLink { vni, port, .. } = tunnel;
                    format!("making tunnel {name} (is VNI {vni} on UDP port {port} in use by another program?)")
                })?;
                let link = self.link(name).await?.ok_or_else(|| vanished(name))?;
                let alias = match tunnel.over_ipv6 {
                    true => TunnelLink::OVER_IPV6,
                    false => TunnelLink::OVER_IPV4,
                };
                let message = LinkUnspec::new_with_index(link.index).alias(alias).build();
                let set = self.handle.link().change(message).execute().await;
                set.doing(|| format!("alias of {name}"))?;
                link
            }
        };
        self.ensure_settings(link, Some(mac), Some(mtu)).await
    }

    /// Creates a WireGuard interface. A kernel that has none refuses with `EOPNOTSUPP`.
    pub async fn add_wireguard(&self, name: &str) -> Result<(), Error> {
        let made = self.handle.link().add(LinkWireguard::new(name).build()).execute().await;
        made.doing(|| format!("creating WireGuard interface {name}"))
    }

    /// Gives an interface this hardware address and MTU, and brings it up.
    pub async fn ensure_settings(&self, mut link: Link, mac: Option<Mac>, mtu: Option<u32>) -> Result<Link, Error> {
        let name = link.name.clone();
        if !link.up {
            self.without_own_address(link.index, &name).await?;
        }
        if let Some(mac) = mac.filter(|mac| link.mac != *mac) {
            let message = LinkUnspec::new_with_index(link.index).address(mac.to_vec()).build();
            let set = self.handle.link().change(message).execute().await;
            set.doing(|| format!("hardware address of {name}"))?;
            link.mac = mac.to_vec();
        }
        if let Some(mtu) = mtu.filter(|mtu| *mtu != link.mtu) {
            self.set_mtu(&link, mtu).await?;
            link.mtu = mtu;
        }
        if !link.up {
            self.up(link.index, &name).await?;
            link.up = true;
        }
        Ok(link)
    }

    /// Sets the MTU of an interface.
    pub async fn set_mtu(&self, link: &Link, mtu: u32) -> Result<(), Error> {
        let message = LinkUnspec::new_with_index(link.index).mtu(mtu).build();
        let set = self.handle.link().change(message).execute().await;
        set.doing(|| format!("MTU {mtu} of {}", link.name))
    }

    /// Switches an interface on.
    pub async fn up(&self, index: u32, name: &str) -> Result<(), Error> {
        let message = LinkUnspec::new_with_index(index).up().build();
        let set = self.handle.link().change(message).execute().await;
        set.doing(|| format!("switching {name} on"))
    }

    /// Keeps the kernel from giving an interface a link-local address (RFC 4862). Without one the machine sends no
    /// redirects (RFC 4861, 8.2) to pods, which could not follow them.
    async fn without_own_address(&self, index: u32, name: &str) -> Result<(), Error> {
        let mode = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        let message = LinkUnspec::new_with_index(index)
            .append_extra_attribute(LinkAttribute::AfSpecUnspec(vec![mode]))
            .build();
        let set = self.handle.link().change(message).execute().await;
        // There is no such setting where there is no IPv6.
        allow(set.doing(|| format!("addresses of {name}")), &[Errno::AFNOSUPPORT])
    }

    /// Makes a pod's link to the bridge. Its end on the machine is up afterwards, that in the pod is not.
    pub async fn add_port(&self, port: &Port<'_>, bridge: &Link, pod: &Namespace) -> Result<(), Error> {
        let inside = LinkMessageBuilder::<LinkUnspec>::new()
            .name(port.pod_name)
            .address(port.pod_mac.to_vec())
            .mtu(bridge.mtu)
            .setns_by_fd(pod.fd());
        let message = LinkMessageBuilder::<LinkVeth>::new(port.name, port.pod_name)
            .set_info_data(InfoData::Veth(InfoVeth::Peer(inside.build())))
            .address(port.mac.to_vec())
            .mtu(bridge.mtu);
        let made = self.handle.link().add(message.build()).execute().await;
        made.doing(|| format!("making interface {}", port.name))?;
        self.connect_port(port, bridge).await
    }

    /// Makes a link as [`Kernel::add_port`] does, but with both ends here, to see whether the kernel can.
    pub async fn try_port(&self, bridge: &Link) -> Result<(), Error> {
        let port = Port {
            name: "outside",
            mac: names::port_mac("outside"),
            pod_name: "inside",
            pod_mac: names::port_mac("inside"),
            alias: String::new(),
        };
        let made = self
            .handle
            .link()
            .add(LinkVeth::new(port.name, port.pod_name).build())
            .execute()
            .await;
        made.doing(|| "making a veth pair".to_owned())?;
        self.connect_port(&port, bridge).await
    }

    /// Adapts the bridge and its ports to whether the host filters bridged packets. See [`isolation`].
    pub async fn set_filtering(&self, bridge: &Link, is_filtered: bool) -> Result<(), Error> {
        // For both IP versions, whatever the host does later: network policies depend on it while ports are not isolated.
        let mut message = LinkMessageBuilder::<LinkBridge>::new(&bridge.name)
            .index(bridge.index)
            .nf_call_iptables(is_filtered)
            .nf_call_ip6tables(is_filtered)
            .build();
        // A name beside the index is a rename, which Linux 6.1 refuses for an interface that is up.
        message
            .attributes
            .retain(|attribute| !matches!(attribute, LinkAttribute::IfName(_)));
        let set = self.handle.link().change(message).execute().await;
        set.doing(|| format!("setting nf_call_iptables of {}", bridge.name))?;
        for port in self
            .links()
            .await?
            .iter()
            .filter(|link| link.controller == Some(bridge.index))
        {
            let set = self
                .handle
                .link()
                .set_port(isolation(port.index, is_filtered).build())
                .execute()
                .await;
            allow(set.doing(|| format!("isolating {}", port.name)), &[Errno::NODEV])?;
        }
        Ok(())
    }

    /// Puts a pod's link on the bridge: what it sends gets to the machine and nowhere else, and
    /// only packets to the pod's hardware address get to it.
    pub async fn connect_port(&self, port: &Port<'_>, bridge: &Link) -> Result<(), Error> {
        let name = port.name;
        let link = self.link(name).await?.ok_or_else(|| vanished(name))?;
        if link.controller != Some(bridge.index) {
            let message = LinkUnspec::new_with_index(link.index).controller(bridge.index).build();
            let set = self.handle.link().change(message).execute().await;
            set.doing(|| format!("putting {name} on {}", bridge.name))?;
        }
        let alias: String = port
            .alias
            .chars()
            .take(ALIAS_BYTES_MAX)
            .filter(char::is_ascii)
            .collect();
        let mut message = isolation(link.index, super::sysctl::are_bridges_filtered())
            .learning(false)
            .flood(false)
            .mcast_flood(false)
            .bcast_flood(false);
        if !alias.is_empty() {
            message = message.alias(alias);
        }
        let set = self.handle.link().set_port(message.build()).execute().await;
        set.doing(|| format!("isolating {name}"))?;
        let entry = self.handle.neighbours().add_bridge(link.index, &port.pod_mac);
        let entry = entry.state(NeighbourState::Noarp).flags(NeighbourFlags::Controller);
        let set = entry.replace().execute().await;
        set.doing(|| format!("way to the pod behind {name}"))?;
        self.without_own_address(link.index, name).await?;
        self.up(link.index, name).await
    }
}

/// Returns the settings of a bridge port. With `br_netfilter` the kernel bridges what a Service translates to another pod of
/// the bridge, or to the sender itself, so ports cannot be isolated. Every bridged IP packet then passes our rules instead.
fn isolation(index: u32, is_filtered: bool) -> LinkMessageBuilder<LinkBridgePort> {
    LinkBridgePort::new(index).isolated(!is_filtered).hairpin(is_filtered)
}

fn vanished(name: &str) -> Error {
    Error::kernel(format!("interface {name}"), Errno::NODEV)
}

/// The family of an address, for the kernel.
pub(super) fn family(address: std::net::IpAddr) -> AddressFamily {
    match address {
        std::net::IpAddr::V4(_) => AddressFamily::Inet,
        std::net::IpAddr::V6(_) => AddressFamily::Inet6,
    }
}
