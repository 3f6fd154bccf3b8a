//! A private network between network namespaces of this host, with NAT to the outside. `engenho dev` puts its members
//! on it.

use std::net::{IpAddr, Ipv4Addr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};

use futures_util::future::BoxFuture;
use ipnet::{IpNet, Ipv4Net};

use crate::blocking::blocking;
use crate::error::Error;
use crate::kernel::sysctl::{SavedSysctls, Sysctl};
use crate::kernel::{InterfaceAddress, Kernel, Namespace, VethPair};
use crate::options::Options;
use crate::{firewall, managers, masquerade, names, reset};

/// Name prefix of the network's bridge, nftables table and claim socket. The network's number follows it.
const PREFIX: &str = "engenho-dev";
/// Maximum number of networks on one host.
const NETWORKS_MAX: u8 = 100;
const INTERFACE: &str = "eth0";

/// A private bridge network. [`Lan::close`] removes it. After a killed process, the next network with the same number
/// removes the leftovers.
#[derive(Debug)]
pub struct Lan {
    number: u8,
    range: Ipv4Net,
    options: Options,
    _claim: UnixDatagram,
}

impl Lan {
    /// Creates a network in a /24 of 198.18.0.0/15 (RFC 2544) that no interface of the host uses. The host's previous
    /// sysctl values are saved in `state_dir`.
    ///
    /// # Errors
    /// No subnet is free, or a kernel operation fails.
    pub fn open(state_dir: PathBuf) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let kernel = Kernel::open()?;
            for number in 0..NETWORKS_MAX {
                let bridge = format!("{PREFIX}{number}");
                let Ok(claim) = SocketAddr::from_abstract_name(&bridge).and_then(|name| UnixDatagram::bind_addr(&name))
                else {
                    continue;
                };
                kernel.delete_link(&bridge).await?;
                let range = Ipv4Net::new_assert(Ipv4Addr::new(198, 19, 100 + number, 0), 24);
                let overlaps = |used: &IpNet| used.contains(&IpNet::V4(range)) || IpNet::V4(range).contains(used);
                if kernel.addresses().await?.iter().any(|(_, used)| overlaps(used)) {
                    continue;
                }
                let options = Options {
                    bridge,
                    tunnel: None,
                    state_dir,
                    ..Options::default()
                };
                let lan = Self {
                    number,
                    range,
                    options,
                    _claim: claim,
                };
                return match lan.create(&kernel).await {
                    Ok(()) => Ok(lan),
                    Err(error) => lan.close().await.and(Err(error)),
                };
            }
            Err(Error::invalid(
                "address range",
                "198.19.0.0/16",
                "already in use on this host",
            ))
        })
    }

    async fn create(&self, kernel: &Kernel) -> Result<(), Error> {
        let (name, range) = (self.options.bridge.clone(), IpNet::V4(self.range));
        let patterns = [name.clone(), format!("edev{}-*", self.number)];
        managers::exclude(&name, &patterns).await;
        let mtu = kernel
            .machine(&[])
            .await?
            .interfaces
            .iter()
            .map(|interface| interface.mtu)
            .min();
        let bridge = kernel
            .ensure_bridge(&name, names::bridge_mac(&name), mtu.map(|mtu| mtu.clamp(1400, 1500)))
            .await?;
        let address = IpNet::new_assert(self.address(0), 24);
        kernel
            .add_address(
                bridge.index,
                &name,
                InterfaceAddress {
                    address,
                    as_source: true,
                },
            )
            .await?;
        let dir = self.options.state_dir.clone();
        let forward = Sysctl::new("ipv4/ip_forward", "1", "members cannot reach other networks");
        let refused = blocking(move || {
            masquerade::apply_to_range(&name, range)?;
            SavedSysctls::new(&dir).set(&[forward], &[])
        });
        if let Some(problem) = refused.await?.pop() {
            return Err(Error::kernel("enable IP forwarding", std::io::Error::other(problem)));
        }
        for problem in firewall::open(&self.options, &[range]).await {
            tracing::warn!(%problem, "failed to open the host firewall for traffic between members");
        }
        Ok(())
    }

    /// Returns the address of a member. Number 0 is the host.
    pub fn address(&self, member: u8) -> IpAddr {
        Ipv4Addr::from_bits(self.range.network().to_bits() + 1 + u32::from(member)).into()
    }

    /// Connects a network namespace as this member, with a default route through the host.
    ///
    /// # Errors
    /// A netlink request fails.
    pub fn attach<'a>(&'a self, member: u8, netns: &'a Path) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (kernel, namespace, address) = (Kernel::open()?, Namespace::open(netns)?, self.address(member));
            let missing = |name: &str| Error::Damaged(format!("interface {name} not found"));
            let bridge = kernel
                .link(&self.options.bridge)
                .await?
                .ok_or_else(|| missing(&self.options.bridge))?;
            let name = format!("edev{}-{member}", self.number);
            let (mac, pod_mac) = (names::port_mac(&name), names::pod_mac(address));
            kernel.delete_link(&name).await?;
            let port = VethPair {
                name: &name,
                mac,
                pod_name: INTERFACE,
                pod_mac,
                alias: String::new(),
            };
            kernel.add_port(&port, &bridge, &namespace).await?;
            // A member can hold a virtual IP only if it receives ARP requests, and has a subnet on the link.
            kernel.open_port(&name).await?;
            kernel.set_neighbour(bridge.index, address, pod_mac).await?;
            let inside = namespace.kernel().await?;
            let loopback = inside.link("lo").await?.ok_or_else(|| missing("lo"))?;
            inside.up(loopback.index, "lo").await?;
            let link = inside.link(INTERFACE).await?.ok_or_else(|| missing(INTERFACE))?;
            inside.up(link.index, INTERFACE).await?;
            inside
                .add_address(
                    link.index,
                    INTERFACE,
                    InterfaceAddress {
                        address: IpNet::new_assert(address, self.range.prefix_len()),
                        as_source: true,
                    },
                )
                .await?;
            inside.add_default_route(link.index, self.address(0)).await
        })
    }

    /// Removes the network. Returns whether another such network remains on this host.
    ///
    /// # Errors
    /// A kernel operation fails.
    pub fn close(self) -> BoxFuture<'static, Result<bool, Error>> {
        Box::pin(async move {
            // Hold the claim until teardown is complete.
            let _claim = self._claim;
            let kernel = Kernel::open()?;
            let ports = format!("edev{}-", self.number);
            for link in kernel
                .links()
                .await?
                .iter()
                .filter(|link| link.name.starts_with(&ports) || link.name == self.options.bridge)
            {
                kernel.delete(link).await?;
            }
            firewall::close(&self.options).await;
            let links = kernel.links().await?;
            let is_shared = links.iter().any(reset::is_foreign_router);
            let Options { bridge, state_dir, .. } = self.options;
            blocking(move || {
                SavedSysctls::new(&state_dir).restore(|_| is_shared)?;
                managers::remove(&bridge)?;
                Ok(engenho_nft::remove(&engenho_nft::Table::inet(&bridge))?)
            })
            .await?;
            Ok(links.iter().any(|link| link.name.starts_with(PREFIX)))
        })
    }
}
