//! Network interfaces: the bridge, veth pairs of pods, and the VXLAN and WireGuard interfaces.

use std::net::{IpAddr, Ipv6Addr};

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
use super::{Context, Kernel, ignore_errno};
use crate::error::Error;
use crate::names::{self, Mac};

/// Maximum length of an interface alias, in bytes.
const ALIAS_BYTES_MAX: usize = 255;

/// A network interface as the kernel reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Link {
    /// Interface index in its network namespace.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// MAC address.
    pub mac: Vec<u8>,
    /// MTU, in bytes.
    pub mtu: u32,
    /// True if the interface is administratively up.
    pub up: bool,
    /// True for the loopback interface.
    pub loopback: bool,
    /// Link type, such as `bridge` or `veth`. `None` for hardware.
    pub kind: Option<InfoKind>,
    /// Index of the bridge to which the interface is attached.
    pub controller: Option<u32>,
    /// Parameters of a VXLAN interface.
    pub tunnel: Option<VxlanLink>,
    /// Interface alias (`IFLA_IFALIAS`).
    pub alias: String,
}

/// The immutable parameters of a VXLAN interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct VxlanLink {
    /// VXLAN network identifier.
    pub vni: u32,
    /// UDP port.
    pub port: u16,
    /// True if the underlay is IPv6.
    pub over_ipv6: bool,
    /// Source address of the underlay. `None` leaves the choice to the kernel.
    pub source: Option<IpAddr>,
}

impl VxlanLink {
    /// Interface aliases that record the underlay's IP family, which the kernel does not report.
    const OVER_IPV6: &str = "pods of other nodes, over IPv6";
    const OVER_IPV4: &str = "pods of other nodes, over IPv4";
}

/// The veth pair that connects a pod to the bridge.
#[derive(Debug, Clone)]
pub(crate) struct VethPair<'a> {
    /// Name of the host end.
    pub name: &'a str,
    /// MAC address of the host end.
    pub mac: Mac,
    /// Name of the pod end.
    pub pod_name: &'a str,
    /// MAC address of the pod end.
    pub pod_mac: Mac,
    /// Alias of the host end, for operators who read `ip link`.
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
            tunnel.over_ipv6 = link.alias == VxlanLink::OVER_IPV6;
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
                    let mut tunnel = VxlanLink::default();
                    for item in data {
                        match item {
                            InfoVxlan::Id(vni) => tunnel.vni = vni,
                            InfoVxlan::Port(port) => tunnel.port = port,
                            InfoVxlan::Local(source) => tunnel.source = Some(source.into()),
                            InfoVxlan::Local6(source) => tunnel.source = Some(source.into()),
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
    /// Looks up an interface by name.
    pub(crate) async fn link(&self, name: &str) -> Result<Option<Link>, Error> {
        let found = self.handle.link().get().match_name(name).execute().try_next().await;
        match found.context(|| format!("look up interface {name}")) {
            Ok(message) => Ok(message.map(Link::from)),
            Err(error) if error.errno() == Some(Errno::NODEV) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists all interfaces.
    pub(crate) async fn links(&self) -> Result<Vec<Link>, Error> {
        let links = self
            .handle
            .link()
            .get()
            .execute()
            .map_ok(Link::from)
            .try_collect()
            .await;
        links.context(|| "list interfaces".to_owned())
    }

    /// Deletes an interface by name. Succeeds if it does not exist.
    pub(crate) async fn delete_link(&self, name: &str) -> Result<(), Error> {
        let mut message = LinkMessage::default();
        message.attributes.push(LinkAttribute::IfName(name.to_owned()));
        let deleted = self.handle.link().del_with_message(message).execute().await;
        ignore_errno(deleted.context(|| format!("delete interface {name}")), &[Errno::NODEV])
    }

    /// Deletes an interface by index, so that a newer one of the same name is spared. Succeeds if it does not exist.
    pub(crate) async fn delete(&self, link: &Link) -> Result<(), Error> {
        let deleted = self.handle.link().del(link.index).execute().await;
        ignore_errno(
            deleted.context(|| format!("delete interface {}", link.name)),
            &[Errno::NODEV],
        )
    }

    /// Ensures that the bridge `name` exists and is up. Without ports it serves as a dummy interface.
    pub(crate) async fn ensure_bridge(&self, name: &str, mac: Mac, mtu: Option<u32>) -> Result<Link, Error> {
        let link = match self.link(name).await? {
            Some(link) => link,
            None => {
                let message = LinkMessageBuilder::<LinkBridge>::new(name)
                    .address(mac.to_vec())
                    .build();
                let made = self.handle.link().add(message).execute().await;
                ignore_errno(made.context(|| format!("create bridge {name}")), &[Errno::EXIST])?;
                self.link(name).await?.ok_or_else(|| vanished(name))?
            }
        };
        if link.kind != Some(InfoKind::Bridge) {
            let why = "an interface of this name exists and is not a bridge; delete it or choose another name";
            return Err(Error::invalid("bridge name", name, why));
        }
        self.ensure_settings(link, Some(mac), mtu).await
    }

    /// Ensures that the VXLAN interface `name` exists and is up. Recreates it if its parameters differ.
    pub(crate) async fn ensure_vxlan(&self, name: &str, tunnel: VxlanLink, mac: Mac, mtu: u32) -> Result<Link, Error> {
        let link = match self.link(name).await? {
            Some(link) if link.tunnel == Some(tunnel) => link,
            Some(link) if link.kind != Some(InfoKind::Vxlan) => {
                let why = "an interface of this name exists and is not VXLAN; delete it or choose another name";
                return Err(Error::invalid("VXLAN interface name", name, why));
            }
            other => {
                if other.is_some() {
                    self.delete_link(name).await?;
                }
                let message = LinkMessageBuilder::<LinkVxlan>::new(name)
                    .id(tunnel.vni)
                    .port(tunnel.port)
                    .learning(false)
                    .address(mac.to_vec());
                let message = match tunnel.source {
                    Some(IpAddr::V4(source)) => message.local(source),
                    Some(IpAddr::V6(source)) => message.local6(source),
                    // The kernel derives the underlay's IP family only from the local address.
                    None if tunnel.over_ipv6 => message.local6(Ipv6Addr::UNSPECIFIED),
                    None => message,
                };
                let made = self.handle.link().add(message.build()).execute().await;
                made.context(|| {
                    let VxlanLink { vni, port, .. } = tunnel;
                    format!("create VXLAN interface {name} (does another program use VNI {vni} on UDP port {port}?)")
                })?;
                let link = self.link(name).await?.ok_or_else(|| vanished(name))?;
                let alias = match tunnel.over_ipv6 {
                    true => VxlanLink::OVER_IPV6,
                    false => VxlanLink::OVER_IPV4,
                };
                let message = LinkUnspec::new_with_index(link.index).alias(alias).build();
                let set = self.handle.link().change(message).execute().await;
                set.context(|| format!("set the alias of {name}"))?;
                link
            }
        };
        self.ensure_settings(link, Some(mac), Some(mtu)).await
    }

    /// Creates a WireGuard interface. Fails with `EOPNOTSUPP` if the kernel lacks WireGuard.
    pub(crate) async fn add_wireguard(&self, name: &str) -> Result<(), Error> {
        let made = self.handle.link().add(LinkWireguard::new(name).build()).execute().await;
        made.context(|| format!("create WireGuard interface {name}"))
    }

    /// Sets an interface's MAC address and MTU, and brings it up.
    pub(crate) async fn ensure_settings(
        &self,
        mut link: Link,
        mac: Option<Mac>,
        mtu: Option<u32>,
    ) -> Result<Link, Error> {
        let name = link.name.clone();
        if !link.up {
            self.disable_link_local(link.index, &name).await?;
        }
        if let Some(mac) = mac.filter(|mac| link.mac != *mac) {
            let message = LinkUnspec::new_with_index(link.index).address(mac.to_vec()).build();
            let set = self.handle.link().change(message).execute().await;
            set.context(|| format!("set the MAC address of {name}"))?;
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
    pub(crate) async fn set_mtu(&self, link: &Link, mtu: u32) -> Result<(), Error> {
        let message = LinkUnspec::new_with_index(link.index).mtu(mtu).build();
        let set = self.handle.link().change(message).execute().await;
        set.context(|| format!("set MTU {mtu} on {}", link.name))
    }

    /// Sets the number of segments above which the kernel splits a packet before the interface gets it.
    pub(crate) async fn limit_segments(&self, link: &Link, segments: u16) -> Result<(), Error> {
        let mut message = LinkUnspec::new_with_index(link.index).build();
        message.attributes.push(LinkAttribute::GsoMaxSegs(segments.into()));
        let set = self.handle.link().change(message).execute().await;
        set.context(|| format!("set gso_max_segs on {}", link.name))
    }

    /// Brings an interface up.
    pub(crate) async fn up(&self, index: u32, name: &str) -> Result<(), Error> {
        let message = LinkUnspec::new_with_index(index).up().build();
        let set = self.handle.link().change(message).execute().await;
        set.context(|| format!("bring up {name}"))
    }

    /// Disables the automatic IPv6 link-local address (RFC 4862). Without one the host sends no redirects (RFC 4861,
    /// 8.2), which pods could not follow.
    async fn disable_link_local(&self, index: u32, name: &str) -> Result<(), Error> {
        let mode = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        let message = LinkUnspec::new_with_index(index)
            .append_extra_attribute(LinkAttribute::AfSpecUnspec(vec![mode]))
            .build();
        let set = self.handle.link().change(message).execute().await;
        // The setting does not exist on a kernel without IPv6.
        ignore_errno(
            set.context(|| format!("disable IPv6 address generation on {name}")),
            &[Errno::AFNOSUPPORT],
        )
    }

    /// Creates a pod's veth pair and attaches it to the bridge. The host end is up afterwards; the pod end is down.
    pub(crate) async fn add_port(&self, port: &VethPair<'_>, bridge: &Link, pod: &Namespace) -> Result<(), Error> {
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
        made.context(|| format!("create veth {}", port.name))?;
        self.connect_port(port, bridge).await
    }

    /// Probes kernel support by creating a veth pair like [`Kernel::add_port`], with both ends in this namespace.
    pub(crate) async fn try_port(&self, bridge: &Link) -> Result<(), Error> {
        let port = VethPair {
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
        made.context(|| "create a veth pair".to_owned())?;
        self.connect_port(&port, bridge).await
    }

    /// Adapts the bridge and its ports to whether the host filters bridged packets. See [`isolation`].
    pub(crate) async fn set_filtering(&self, bridge: &Link, is_filtered: bool) -> Result<(), Error> {
        // Pin both IP families, whatever the host changes later: NetworkPolicies depend on it while ports are not
        // isolated.
        let mut message = LinkMessageBuilder::<LinkBridge>::new(&bridge.name)
            .index(bridge.index)
            .nf_call_iptables(is_filtered)
            .nf_call_ip6tables(is_filtered)
            .build();
        // A name together with the index is a rename, which Linux 6.1 rejects for an interface that is up.
        message
            .attributes
            .retain(|attribute| !matches!(attribute, LinkAttribute::IfName(_)));
        let set = self.handle.link().change(message).execute().await;
        set.context(|| format!("set nf_call_iptables on {}", bridge.name))?;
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
            ignore_errno(
                set.context(|| format!("isolate bridge port {}", port.name)),
                &[Errno::NODEV],
            )?;
        }
        Ok(())
    }

    /// Attaches a pod's veth to the bridge. The pod's frames reach only the host, and the pod receives only frames for
    /// its MAC address.
    pub(crate) async fn connect_port(&self, port: &VethPair<'_>, bridge: &Link) -> Result<(), Error> {
        let name = port.name;
        let link = self.link(name).await?.ok_or_else(|| vanished(name))?;
        if link.controller != Some(bridge.index) {
            let message = LinkUnspec::new_with_index(link.index).controller(bridge.index).build();
            let set = self.handle.link().change(message).execute().await;
            set.context(|| format!("attach {name} to bridge {}", bridge.name))?;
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
        set.context(|| format!("isolate bridge port {name}"))?;
        let entry = self.handle.neighbours().add_bridge(link.index, &port.pod_mac);
        let entry = entry.state(NeighbourState::Noarp).flags(NeighbourFlags::Controller);
        let set = entry.replace().execute().await;
        set.context(|| format!("add a bridge FDB entry for {name}"))?;
        self.disable_link_local(link.index, name).await?;
        self.up(link.index, name).await
    }

    /// Lets a connected port reach the other ports and receive broadcasts, as on a switch.
    pub(crate) async fn open_port(&self, name: &str) -> Result<(), Error> {
        let link = self.link(name).await?.ok_or_else(|| vanished(name))?;
        let message = LinkBridgePort::new(link.index)
            .isolated(false)
            .hairpin(false)
            .bcast_flood(true);
        let set = self.handle.link().set_port(message.build()).execute().await;
        set.context(|| format!("open bridge port {name}"))
    }
}

/// Returns the settings of a bridge port. With `br_netfilter` the kernel bridges packets that Service DNAT sends to
/// another pod on the bridge, or back to the sender, so ports cannot be isolated. Every bridged IP packet then passes
/// our nftables rules instead.
fn isolation(index: u32, is_filtered: bool) -> LinkMessageBuilder<LinkBridgePort> {
    LinkBridgePort::new(index).isolated(!is_filtered).hairpin(is_filtered)
}

fn vanished(name: &str) -> Error {
    Error::kernel(format!("look up interface {name}"), Errno::NODEV)
}

/// Returns the netlink address family of an IP address.
pub(super) fn family(address: std::net::IpAddr) -> AddressFamily {
    match address {
        std::net::IpAddr::V4(_) => AddressFamily::Inet,
        std::net::IpAddr::V6(_) => AddressFamily::Inet6,
    }
}
