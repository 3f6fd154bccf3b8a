//! A private network between network namespaces of this host, with NAT to the outside. `engenho dev` puts its members
//! on it.

use std::net::{IpAddr, Ipv4Addr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::time::Duration;

use foundation::Wait;
use futures_util::future::BoxFuture;
use ipnet::{IpNet, Ipv4Net};

use crate::blocking::blocking;
use crate::error::Error;
use crate::kernel::sysctl::{SavedSysctls, Sysctl};
use crate::kernel::{InterfaceAddress, Kernel, Namespace, VethPair};
use crate::options::Options;
use crate::{files, firewall, managers, masquerade, names, reset};

/// Name prefix of the network's bridge, nftables table and claim socket. The network's number follows it.
const PREFIX: &str = "engenho-dev";
/// Maximum number of networks on one host.
const NETWORKS_MAX: u8 = 100;
const INTERFACE: &str = "eth0";
/// File in the state directory with the number of its latest network.
const NUMBER_FILE: &str = "number";
/// Maximum wait for the claim of a process that is exiting.
const RELEASE_DEADLINE: Duration = Duration::from_secs(1);
/// Maximum wait for another network that is changing the sysctls.
const SYSCTL_DEADLINE: Duration = Duration::from_secs(10);

/// Binds an abstract socket, which one process of this network namespace can hold, and only while it lives.
fn claim(name: &str) -> std::io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

/// Keeps other networks from restoring the sysctls while this one reads them. After the deadline, nothing does.
async fn lock_sysctls() -> Option<UnixDatagram> {
    let attempt = || std::future::ready(claim("engenho-dev-sysctls").ok());
    Wait::new("the sysctls", SYSCTL_DEADLINE).until_some(attempt).await.ok()
}

/// Returns the directory of the original sysctl values. All networks of a namespace share it, and the last restores them.
fn sysctl_dir() -> Result<PathBuf, Error> {
    let path = Path::new("/proc/thread-self/ns/net");
    let namespace = std::fs::metadata(path).map_err(Error::file(path))?.ino();
    Ok(PathBuf::from(format!("/run/{PREFIX}-sysctls-{namespace}")))
}

fn saved_number(state_dir: &Path) -> Option<u8> {
    let text = String::from_utf8(files::read(&state_dir.join(NUMBER_FILE), 16).ok()??).ok()?;
    text.parse().ok().filter(|number| *number < NETWORKS_MAX)
}

/// A private bridge network. [`Lan::close`] removes it. After a killed process, [`Lan::remove_abandoned`] or
/// the next network with the same number removes the leftovers.
#[derive(Debug)]
pub struct Lan {
    number: u8,
    range: Ipv4Net,
    options: Options,
    _claim: UnixDatagram,
}

impl Lan {
    /// Creates a network in a /24 of 198.18.0.0/15 (RFC 2544) that no interface of the host uses. It prefers the
    /// subnet that it last had with this `state_dir`.
    ///
    /// # Errors
    /// No subnet is free, or a kernel operation fails.
    pub fn open(state_dir: PathBuf) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let kernel = Kernel::open()?;
            for number in saved_number(&state_dir).into_iter().chain(0..NETWORKS_MAX) {
                let Some(lan) = Self::claim(number, &state_dir) else {
                    continue;
                };
                kernel.delete_link(&lan.options.bridge).await?;
                let range = IpNet::V4(lan.range);
                let overlaps = |used: &IpNet| used.contains(&range) || range.contains(used);
                if kernel.addresses().await?.iter().any(|(_, used)| overlaps(used)) {
                    continue;
                }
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

    /// Gives a network namespace addresses on a bridge without ports, so that a member runs there and no packet
    /// leaves it. Returns the IPv4 address.
    ///
    /// # Errors
    /// A netlink request fails.
    pub fn attach_to_nothing(netns: &Path) -> BoxFuture<'_, Result<IpAddr, Error>> {
        Box::pin(async move {
            let inside = Namespace::open(netns)?.kernel().await?;
            // The loopback interface is always the first.
            inside.up(1, "lo").await?;
            let link = inside
                .ensure_bridge(INTERFACE, names::bridge_mac(INTERFACE), None)
                .await?;
            let placed = |address: IpAddr, prefix_len| InterfaceAddress {
                address: IpNet::new_assert(address, prefix_len),
                as_source: true,
            };
            let v4 = IpAddr::from([198, 19, 99, 2]);
            let v6 = IpAddr::from([0x2001, 2, 0, 0, 0, 0, 0, 2]);
            inside.add_address(link.index, INTERFACE, placed(v4, 24)).await?;
            if let Err(error) = inside.add_address(link.index, INTERFACE, placed(v6, 64)).await {
                tracing::debug!(%error, "failed to add an IPv6 address; the kernel may lack IPv6");
            }
            Ok(v4)
        })
    }

    fn claim(number: u8, state_dir: &Path) -> Option<Self> {
        let bridge = format!("{PREFIX}{number}");
        Some(Self {
            _claim: claim(&bridge).ok()?,
            number,
            range: Ipv4Net::new_assert(Ipv4Addr::new(198, 19, 100 + number, 0), 24),
            options: Options {
                bridge,
                tunnel: None,
                state_dir: state_dir.to_owned(),
                ..Options::default()
            },
        })
    }

    /// Removes the network that was last opened with `state_dir`, unless a process holds its number. Returns whether
    /// another such network remains on this host.
    ///
    /// # Errors
    /// A kernel operation fails.
    pub fn remove_abandoned(state_dir: PathBuf) -> BoxFuture<'static, Result<bool, Error>> {
        Box::pin(async move {
            let Some(number) = saved_number(&state_dir) else {
                return Ok(false);
            };
            let attempt = move || std::future::ready(Self::claim(number, &state_dir));
            match Wait::new("the network", RELEASE_DEADLINE).until_some(attempt).await {
                Ok(lan) => lan.close().await,
                Err(_) => Ok(true),
            }
        })
    }

    async fn create(&self, kernel: &Kernel) -> Result<(), Error> {
        files::private_dir(&self.options.state_dir)?;
        let number = self.number.to_string();
        files::replace(&self.options.state_dir.join(NUMBER_FILE), number.as_bytes())?;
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
        let (dir, lock) = (sysctl_dir()?, lock_sysctls().await);
        let forward = Sysctl::new("ipv4/ip_forward", "1", "members cannot reach other networks");
        let refused = blocking(move || {
            let _lock = lock;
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
            let (dir, _lock) = (sysctl_dir()?, lock_sysctls().await);
            let links = kernel.links().await?;
            let others_run = links.iter().any(|link| link.name.starts_with(PREFIX));
            let is_shared = links.iter().any(reset::is_foreign_router);
            let bridge = self.options.bridge;
            blocking(move || {
                if !others_run && dir.exists() {
                    SavedSysctls::new(&dir).restore(|_| is_shared)?;
                    std::fs::remove_dir_all(&dir).map_err(Error::file(&dir))?;
                }
                managers::remove(&bridge)?;
                Ok(engenho_nft::remove(&engenho_nft::Table::inet(&bridge))?)
            })
            .await?;
            Ok(others_run)
        })
    }
}
