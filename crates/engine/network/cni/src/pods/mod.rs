//! Pod attachment on this node: veth pair, IPs, default routes, host ports and bandwidth limits.
//!
//! The daemon and the CNI plugin share this code. Any step may be interrupted: [`Pods::detach`] removes whatever
//! exists, because every name is derived from the sandbox ID.

mod gc;
mod ports;
pub(crate) mod source_guard;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use engenho_nft::hostports::HostPort;
use ipnet::IpNet;

use crate::attachment::{Attachment, PortMapping};
use crate::bandwidth::Bandwidth;
use crate::blocking::blocking;
use crate::error::Error;
use crate::ipam::{self, Lease, LeaseRequest};
use crate::kernel::{InterfaceAddress, Kernel, Link, Namespace, VethPair};
use crate::names::{self, Mac};
use crate::settings::Settings;

/// The pod attachments of this node.
#[derive(Debug, Clone)]
pub(crate) struct Pods {
    dir: PathBuf,
    leases: ipam::Store,
    ports: ports::HostPorts,
}

/// The interfaces and IPs of an attached pod.
#[derive(Debug, Clone)]
pub(crate) struct PodInterface {
    /// The pod bridge.
    pub bridge: Link,
    /// Name of the host end of the veth pair.
    pub port: String,
    /// MAC address of the host end.
    pub port_mac: Mac,
    /// MAC address of the pod end.
    pub pod_mac: Mac,
    /// The pod's IPs, each with its gateway.
    pub addresses: Vec<(IpAddr, IpAddr)>,
}

impl Pods {
    /// Keeps the IPAM leases and host port files in `dir`.
    pub(crate) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            leases: ipam::Store::new(dir),
            ports: ports::HostPorts::new(dir),
        }
    }

    /// Removes the leases of earlier boots.
    pub(crate) fn remove_earlier_boots(&self) -> Result<(), Error> {
        self.leases.clear(false)
    }

    /// Attaches a pod. Rolls back on failure.
    pub(crate) async fn attach(
        &self,
        settings: &Settings,
        pod: &Attachment,
        bandwidth: Bandwidth,
    ) -> Result<PodInterface, Error> {
        pod.validate()?;
        let namespace = Namespace::open(&pod.netns)?;
        let inside = namespace.kernel().await?;
        if inside.link(&pod.interface).await?.is_some() {
            return Err(Error::InterfaceExists {
                netns: pod.netns.clone(),
                interface: pod.interface.clone(),
            });
        }
        let key = names::port(&pod.id, &pod.interface);
        let lease = self.lease(&key, settings, pod).await?;
        let connected = async {
            let given = connect(settings, pod, &key, &lease, &namespace, &inside).await?;
            match self.guard_sources().await {
                // The daemon reports this as a problem of the host.
                Err(error) if source_guard::is_unsupported(&error) => {}
                guarded => guarded?,
            }
            limit(&Kernel::open()?, &key, bandwidth).await?;
            let (ports, owner, wanted) = (
                self.ports.clone(),
                key.clone(),
                host_ports(&pod.ports, &lease.addresses),
            );
            if !pod.ports.is_empty() {
                blocking(move || ports.open(&owner, &wanted)).await?;
            }
            Ok(given)
        };
        let given = connected.await;
        if given.is_err()
            && let Err(error) = self.remove(&key, Some(&lease)).await
        {
            tracing::warn!(%error, sandbox = pod.id, "failed to clean up after a failed network attachment");
        }
        given
    }

    /// Restricts every attached pod to its own source addresses.
    pub(crate) async fn guard_sources(&self) -> Result<(), Error> {
        let dir = self.dir.clone();
        blocking(move || source_guard::sync(&dir)).await
    }

    /// Detaches a pod. Succeeds if it is not attached, or only partly.
    pub(crate) async fn detach(&self, id: &str, interface: &str) -> Result<(), Error> {
        let key = names::port(id, interface);
        let lease = self.held(&key).await?;
        self.remove(&key, lease.as_ref()).await
    }

    /// Detaches all interfaces of a sandbox.
    pub(crate) async fn detach_all(&self, id: &str, usual: &str) -> Result<(), Error> {
        let leases = self.leases.clone();
        let held = blocking(move || leases.read()).await?.held;
        for lease in held.values().filter(|lease| lease.id == id && lease.interface != usual) {
            self.detach(id, &lease.interface).await?;
        }
        self.detach(id, usual).await
    }

    /// Verifies that a pod's network is as [`Pods::attach`] left it (CNI `CHECK`).
    pub(crate) async fn check(
        &self,
        settings: &Settings,
        id: &str,
        interface: &str,
        netns: &Path,
    ) -> Result<(), Error> {
        let key = names::port(id, interface);
        let damaged = |what: String| Err(Error::Damaged(what));
        let Some(lease) = self.held(&key).await? else {
            return damaged(format!("no IP lease for interface {interface}"));
        };
        let kernel = Kernel::open()?;
        let (bridge, port) = (kernel.link(&settings.bridge).await?, kernel.link(&key).await?);
        match (bridge, port) {
            (None, _) => return damaged(format!("bridge {} not found", settings.bridge)),
            (_, None) => return damaged(format!("host veth {key} not found")),
            (Some(bridge), Some(port)) if port.controller != Some(bridge.index) => {
                return damaged(format!("host veth {key} is not attached to bridge {}", bridge.name));
            }
            (_, Some(port)) if !port.up => return damaged(format!("host veth {key} is down")),
            _ => {}
        }
        let inside = Namespace::open(netns)?.kernel().await?;
        let Some(link) = inside.link(interface).await? else {
            return damaged(format!("interface {interface} not found in the pod"));
        };
        let addresses = inside.addresses().await?;
        let has = |wanted: &&IpAddr| {
            addresses
                .iter()
                .any(|(index, net)| *index == link.index && net.addr() == **wanted)
        };
        match lease.addresses.iter().find(|wanted| !has(wanted)) {
            Some(lost) => damaged(format!("{interface} has lost its address {lost}")),
            None => Ok(()),
        }
    }

    /// Checks that IPAM has free addresses for one more pod.
    pub(crate) async fn check_capacity(&self, settings: &Settings) -> Result<(), Error> {
        let leases = self.leases.clone();
        let ranges = settings.ranges.clone();
        blocking(move || {
            let holder = LeaseRequest {
                id: "",
                interface: "",
                netns: Path::new(""),
                ports: false,
                uid: "",
            };
            // The next pod may be one that has a claim.
            let mut leases = leases.read()?;
            leases.claims.clear();
            let full = leases.take("", &ranges, holder).err();
            match full {
                Some(full) => Err(Error::Exhausted {
                    range: full.range,
                    count: full.count,
                }),
                None => Ok(()),
            }
        })
        .await
    }

    async fn lease(&self, key: &str, settings: &Settings, pod: &Attachment) -> Result<Lease, Error> {
        let (leases, key, ranges) = (self.leases.clone(), key.to_owned(), settings.ranges.clone());
        let (id, interface, netns) = (pod.id.clone(), pod.interface.clone(), pod.netns.clone());
        let (ports, uid) = (!pod.ports.is_empty(), pod.uid.clone());
        blocking(move || {
            let holder = LeaseRequest {
                id: &id,
                interface: &interface,
                netns: &netns,
                ports,
                uid: &uid,
            };
            leases.take(&key, &ranges, holder)
        })
        .await
    }

    async fn held(&self, key: &str) -> Result<Option<Lease>, Error> {
        let (leases, key) = (self.leases.clone(), key.to_owned());
        blocking(move || Ok(leases.read()?.held.remove(&key))).await
    }

    /// Removes the attachment `key`. Its IPs are released last, when nothing uses them any more.
    async fn remove(&self, key: &str, lease: Option<&Lease>) -> Result<(), Error> {
        if lease.is_some_and(|lease| lease.ports) {
            let (ports, owner) = (self.ports.clone(), key.to_owned());
            blocking(move || ports.close(&owner)).await?;
        }
        let kernel = Kernel::open()?;
        let bridge = kernel.link(key).await?.and_then(|link| link.controller);
        kernel.delete_link(key).await?;
        kernel.delete_link(&names::shaper(key)).await?;
        let Some(lease) = lease else {
            return Ok(());
        };
        if let Some(bridge) = bridge {
            for address in &lease.addresses {
                kernel.delete_neighbour(bridge, *address).await?;
            }
        }
        let (leases, key) = (self.leases.clone(), key.to_owned());
        blocking(move || leases.release(&key).map(drop)).await
    }
}

/// Ensures that the bridge exists with the gateway addresses. Other addresses are removed unless `kept` accepts them.
pub(crate) async fn ensure_bridge(
    kernel: &Kernel,
    settings: &Settings,
    kept: impl Fn(IpNet) -> bool,
) -> Result<Link, Error> {
    let bridge = kernel
        .ensure_bridge(&settings.bridge, settings.bridge_mac, Some(settings.mtu))
        .await?;
    let gateways: Vec<InterfaceAddress> = settings
        .ranges
        .iter()
        .filter_map(|range| gateway_address(*range))
        .collect();
    kernel.set_addresses(&bridge, &gateways, kept).await?;
    Ok(bridge)
}

/// Returns the bridge's gateway address, with the prefix length of the pod CIDR.
fn gateway_address(range: IpNet) -> Option<InterfaceAddress> {
    let address = IpNet::new(ipam::gateway(range)?, range.prefix_len()).ok()?;
    Some(InterfaceAddress {
        address,
        as_source: true,
    })
}

/// Creates the veth pair between the bridge and the pod, with addresses and routes.
async fn connect(
    settings: &Settings,
    pod: &Attachment,
    key: &str,
    lease: &Lease,
    namespace: &Namespace,
    inside: &Kernel,
) -> Result<PodInterface, Error> {
    let kernel = Kernel::open()?;
    let bridge = ensure_bridge(&kernel, settings, |_| true).await?;
    // Left over from an interrupted attempt.
    kernel.delete_link(key).await?;
    let port = port(key, &pod.interface, lease, format!("{}/{}", pod.namespace, pod.name));
    kernel.add_port(&port, &bridge, namespace).await?;
    for address in &lease.addresses {
        kernel.set_neighbour(bridge.index, *address, port.pod_mac).await?;
    }
    if let Some(loopback) = inside.link("lo").await?.filter(|link| !link.up) {
        inside.up(loopback.index, "lo").await?;
    }
    let (name, missing) = (&pod.interface, || {
        Error::Damaged(format!("interface {} not found in the pod", pod.interface))
    });
    let link = inside.link(name).await?.ok_or_else(missing)?;
    inside.up(link.index, name).await?;
    let mut addresses = Vec::with_capacity(lease.addresses.len());
    for (address, range) in lease.addresses.iter().zip(&settings.ranges) {
        let placed = InterfaceAddress {
            address: IpNet::from(*address),
            as_source: true,
        };
        inside.add_address(link.index, name, placed).await?;
        if let Some(gateway) = ipam::gateway(*range) {
            inside.add_default_route(link.index, gateway).await?;
            addresses.push((*address, gateway));
        }
    }
    Ok(PodInterface {
        bridge,
        port: key.to_owned(),
        port_mac: port.mac,
        pod_mac: port.pod_mac,
        addresses,
    })
}

/// Returns the veth pair's parameters for a lease.
fn port<'a>(key: &'a str, interface: &'a str, lease: &Lease, alias: String) -> VethPair<'a> {
    VethPair {
        name: key,
        mac: names::port_mac(key),
        pod_name: interface,
        pod_mac: lease
            .addresses
            .first()
            .map_or_else(Mac::default, |address| names::pod_mac(*address)),
        alias,
    }
}

async fn limit(kernel: &Kernel, key: &str, bandwidth: Bandwidth) -> Result<(), Error> {
    if bandwidth == Bandwidth::default() {
        return Ok(());
    }
    let Some(link) = kernel.link(key).await? else {
        return Err(Error::Damaged(format!("host veth {key} not found")));
    };
    if let Some(limit) = bandwidth.ingress {
        kernel.limit_egress(link.index, key, limit).await?;
    }
    if let Some(limit) = bandwidth.egress {
        let shaper = names::shaper(key);
        kernel.delete_link(&shaper).await?;
        kernel.limit_ingress(link.index, key, &shaper, limit).await?;
    }
    Ok(())
}

/// Maps each host port to the pod IP of the same family, or to both if it has no host IP.
fn host_ports(ports: &[PortMapping], addresses: &[IpAddr]) -> Vec<HostPort> {
    let of_port = |port: &PortMapping| {
        let port = *port;
        let fits = move |pod: &IpAddr| port.host_ip.is_none_or(|host| host.is_ipv4() == pod.is_ipv4());
        addresses.iter().copied().filter(fits).map(move |pod_ip| HostPort {
            host_ip: port.host_ip.filter(|address| !address.is_unspecified()),
            host_port: port.host_port,
            protocol: port.protocol,
            pod_ip,
            pod_port: port.container_port,
        })
    };
    ports.iter().flat_map(of_port).collect()
}

#[cfg(test)]
mod tests {
    use engenho_nft::Protocol;

    use super::*;

    #[test]
    fn host_ports_map_to_the_pod_ip_of_their_family() {
        let port = |host: Option<&str>| PortMapping {
            host_ip: host.map(|text| text.parse().unwrap()),
            host_port: 80,
            protocol: Protocol::Tcp,
            container_port: 8080,
        };
        let both: [IpAddr; 2] = ["10.1.0.2".parse().unwrap(), "fd00::2".parse().unwrap()];
        let lead = |host: Option<&str>| -> Vec<(Option<IpAddr>, IpAddr)> {
            let ports = host_ports(&[port(host)], &both);
            ports.iter().map(|port| (port.host_ip, port.pod_ip)).collect()
        };
        assert_eq!(lead(None), [(None, both[0]), (None, both[1])]);
        assert_eq!(lead(Some("0.0.0.0")), [(None, both[0])]);
        assert_eq!(lead(Some("::1")), [(Some("::1".parse().unwrap()), both[1])]);
    }
}
