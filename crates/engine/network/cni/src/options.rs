//! What can be chosen about the network of a node.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::wireguard;

/// Longest name of a network interface, in bytes.
const INTERFACE_BYTES_MAX: usize = 15;
/// VXLAN has 24 bits for its network's number.
const VNI_MAX: u32 = (1 << 24) - 1;
/// The smallest MTU that IPv6 allows, in bytes.
const MTU_MIN: u32 = 1280;
/// The largest MTU of an Ethernet interface, in bytes.
const MTU_MAX: u32 = 65_535;

/// Options of a node's network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Options {
    /// The name of this machine's Node.
    pub node: String,
    /// Where leases and settings are kept. Best a folder that is empty after a start of the machine, as all that it
    /// speaks of is gone then. A runtime that calls the CNI plugin reads the same folder.
    pub state_dir: PathBuf,
    /// The bridge that pods are on.
    pub bridge: String,
    /// The interface that has the addresses of [`crate::Network::bind_service_addresses`].
    pub service_interface: String,
    /// The way to nodes that share no link with this one. Without it only `direct_routes` lead to other nodes.
    pub tunnel: Option<Tunnel>,
    /// Use plain routes to nodes whose address is on a network this machine is connected to. Not where the network
    /// between machines drops addresses that it does not know, as that of most clouds does.
    pub direct_routes: bool,
    /// Use WireGuard to nodes that have it too. The network then waits for [`crate::Network::set_keyring`].
    pub encryption: Option<Encryption>,
    /// The cluster's pod ranges. With encryption, no packet to them takes the host's default route.
    pub pod_ranges: Vec<ipnet::IpNet>,
    /// Bytes in a packet of a pod. By default what the machine's own network carries, less what the tunnel needs.
    pub mtu: Option<u32>,
    /// The cluster's Service ranges. They get a route on a host that has no default route.
    pub service_ranges: Vec<ipnet::IpNet>,
    /// Where this node's DNS server listens. Port 53 of that address is redirected there, which leaves the real port 53 to
    /// the host's own resolver.
    pub dns: Option<std::net::SocketAddr>,
    /// Where to offer the network to other runtimes as a CNI plugin.
    pub install: Option<Install>,
    /// Use somebody else's CNI plugins for pods, and nothing of the above but `service_interface` and `state_dir`.
    pub foreign: Option<Foreign>,
}

/// The tunnel between nodes: VXLAN (RFC 7348).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Tunnel {
    /// The name of its interface.
    pub interface: String,
    /// The number of the virtual network. The same on all nodes.
    pub vni: u32,
    /// The UDP port. The same on all nodes.
    pub port: u16,
}

/// Encryption between nodes: WireGuard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Encryption {
    /// The UDP port. The same on all nodes.
    pub port: u16,
    /// The program that calls [`crate::wireguard_main`], for kernels without WireGuard.
    pub helper: PathBuf,
}

/// Where other runtimes look for CNI plugins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Install {
    /// The program to call: engenho itself.
    pub program: PathBuf,
    /// The folder for the configuration, `/etc/cni/net.d` for most runtimes.
    pub conf_dir: PathBuf,
    /// Folders for the executable: `/opt/cni/bin`, and `/usr/lib/cni` for Debian's containerd. One that is not there is
    /// made, if it is the first.
    pub bin_dirs: Vec<PathBuf>,
}

/// CNI plugins of others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Foreign {
    /// The folder with configurations. The first by name counts.
    pub conf_dir: PathBuf,
    /// The folders with executables.
    pub bin_dirs: Vec<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            node: String::new(),
            state_dir: "/run/engenho/network".into(),
            bridge: "engenho0".to_owned(),
            service_interface: "engenho-dns".to_owned(),
            tunnel: Some(Tunnel::default()),
            direct_routes: false,
            encryption: None,
            pod_ranges: Vec::new(),
            mtu: None,
            service_ranges: Vec::new(),
            dns: None,
            install: None,
            foreign: None,
        }
    }
}

impl Default for Tunnel {
    fn default() -> Self {
        Self {
            interface: "engenho-vx".to_owned(),
            vni: 1,
            port: 8472,
        }
    }
}

impl Default for Encryption {
    fn default() -> Self {
        Self {
            port: 8473,
            // The file of this program may have been replaced since it started.
            helper: "/proc/self/exe".into(),
        }
    }
}

impl Foreign {
    /// The plugins that a folder with configurations names, where executables usually are.
    pub fn new(conf_dir: PathBuf) -> Self {
        Self {
            conf_dir,
            bin_dirs: bin_dirs(),
        }
    }
}

/// Where executables of plugins are, as upstream and as Debian has it.
fn bin_dirs() -> Vec<PathBuf> {
    vec!["/opt/cni/bin".into(), "/usr/lib/cni".into()]
}

impl Install {
    /// The places where containerd looks, as upstream and as Debian builds it.
    pub fn containerd(program: PathBuf) -> Self {
        Self {
            program,
            conf_dir: "/etc/cni/net.d".into(),
            bin_dirs: bin_dirs(),
        }
    }
}

impl Options {
    /// The interfaces that this program makes, pods' apart.
    pub(crate) fn interfaces(&self) -> Vec<&str> {
        let mut all = self.forwarding_interfaces();
        // Also when encryption is off: the interface may be left from when it was on.
        all.extend([self.service_interface.as_str(), wireguard::INTERFACE]);
        all
    }

    /// The interfaces that the host forwards the traffic of pods between.
    pub(crate) fn forwarding_interfaces(&self) -> Vec<&str> {
        let tunnel = self.tunnel.as_ref().map(|tunnel| tunnel.interface.as_str());
        let encrypted = self.encryption.as_ref().map(|_| wireguard::INTERFACE);
        [self.bridge.as_str()]
            .into_iter()
            .chain(tunnel)
            .chain(encrypted)
            .collect()
    }

    /// Refuses what no kernel would take.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        if self.node.is_empty() {
            return Err(Error::invalid("name of the node", "", "it is empty"));
        }
        interface_name("name of the bridge", &self.bridge)?;
        interface_name("name of the interface for Services", &self.service_interface)?;
        let mut names = vec![&self.bridge, &self.service_interface];
        if let Some(tunnel) = &self.tunnel {
            interface_name("name of the tunnel", &tunnel.interface)?;
            names.push(&tunnel.interface);
            if tunnel.vni > VNI_MAX {
                return Err(Error::invalid("VNI", tunnel.vni, "it has to be below 2^24"));
            }
            if tunnel.port == 0 {
                return Err(Error::invalid("port of the tunnel", 0, "it has to be 1 to 65535"));
            }
        }
        match &self.encryption {
            Some(_) if self.foreign.is_some() => {
                return Err(Error::invalid(
                    "encryption",
                    "on",
                    "another CNI plugin connects the pods",
                ));
            }
            Some(Encryption { port: 0, .. }) => {
                return Err(Error::invalid("WireGuard port", 0, "it has to be 1 to 65535"));
            }
            _ => {}
        }
        names.sort();
        if let Some(same) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            let why = "bridge, tunnel and the interface for Services need names of their own";
            return Err(Error::invalid("name of an interface", same[0], why));
        }
        match self.mtu {
            Some(mtu) if !(MTU_MIN..=MTU_MAX).contains(&mtu) => {
                Err(Error::invalid("MTU", mtu, "it has to be 1280 to 65535"))
            }
            _ => Ok(()),
        }
    }
}

/// Whether the kernel and the CNI specification take `name` for an interface.
pub(crate) fn interface_name(what: &'static str, name: &str) -> Result<(), Error> {
    let bad = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '/' | ':' | '%');
    let why = match name {
        "" => "it is empty",
        "." | ".." => "it is the name of a folder",
        _ if name.len() > INTERFACE_BYTES_MAX => "names of interfaces have up to 15 bytes",
        _ if name.contains(bad) => "it has a character that names of interfaces cannot have",
        _ => return Ok(()),
    };
    Err(Error::invalid(what, name, why))
}
