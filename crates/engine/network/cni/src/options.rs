//! Options of the pod network, and their validation.

use std::path::PathBuf;

use foundation::ordered::Order;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::wireguard;

/// The value of `--cni` that selects [`crate::Network::open_chained`]. Any other value is an absolute path.
pub const CNI_CHAINED: &str = "chained";
/// Name of the service interface under external plugins. Calico takes its node's address from the newest interface, except
/// for a few prefixes such as this one.
const EXTERNAL_SERVICE_INTERFACE: &str = "cni-engenho-dns";
/// Maximum length of a network interface name, in bytes.
const INTERFACE_BYTES_MAX: usize = 15;
/// Maximum VXLAN network identifier (VNI), a 24-bit number.
const VNI_MAX: u32 = (1 << 24) - 1;
/// Minimum MTU that IPv6 allows, in bytes.
const MTU_MIN: u32 = 1280;
/// Maximum MTU of an Ethernet interface, in bytes.
const MTU_MAX: u32 = 65_535;

/// Options of a node's pod network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Options {
    /// Name of this host's Node.
    pub node: String,
    /// Directory for IPAM leases and settings, shared with the CNI plugin. It should be empty after a reboot, because
    /// the state it describes does not survive one.
    pub state_dir: PathBuf,
    /// File that keeps the node's pod CIDRs and MTU over a reboot, so that static pods can start without the API.
    pub settings_copy: Option<PathBuf>,
    /// Name of the pod bridge.
    pub bridge: String,
    /// Name of the interface for the addresses of [`crate::Network::bind_service_addresses`]. See [`Self::service_interfaces`].
    pub service_interface: String,
    /// VXLAN overlay, for nodes that share no link with this one. Without it only `direct_routes` reach other nodes.
    pub tunnel: Option<VxlanOptions>,
    /// Use direct routes to nodes on a directly connected subnet. Unsuitable if the underlay drops unknown addresses,
    /// as most cloud networks do.
    pub direct_routes: bool,
    /// Use WireGuard as [`crate::Network::set_keyring`] says. The network waits for that call.
    pub encryption: Option<Encryption>,
    /// The cluster's pod CIDRs. With encryption, no packet to them takes the host's default route.
    pub pod_ranges: Vec<ipnet::IpNet>,
    /// MTU of pod interfaces. Defaults to the host's MTU minus the encapsulation overhead, and is at most that with
    /// encryption.
    pub mtu: Option<u32>,
    /// The cluster's Service CIDRs. They get a route on a host that has no default route.
    pub service_ranges: Vec<ipnet::IpNet>,
    /// Listen address of this node's DNS server. Port 53 of that IP is redirected to it, which leaves the real port 53
    /// to the host's resolver.
    pub dns: Option<std::net::SocketAddr>,
    /// Install locations of the CNI plugin for external runtimes.
    pub install: Option<CniInstall>,
    /// Use external CNI plugins for pods. Of the options above, only `service_interface`, `dns` and `state_dir` then
    /// apply.
    pub foreign: Option<ExternalCni>,
}

/// Options of the VXLAN overlay (RFC 7348).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct VxlanOptions {
    /// Name of the VXLAN interface.
    pub interface: String,
    /// VXLAN network identifier. Must be the same on all nodes.
    pub vni: u32,
    /// UDP port. Must be the same on all nodes.
    pub port: u16,
}

/// Options of WireGuard encryption between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Encryption {
    /// UDP port. Must be the same on all nodes.
    pub port: u16,
    /// Executable that calls [`crate::wireguard_main`], for kernels without WireGuard.
    pub helper: PathBuf,
}

/// Install locations of engenho's CNI plugin, for external runtimes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CniInstall {
    /// Executable that the plugin symlinks point to: engenho itself.
    pub program: PathBuf,
    /// CNI configuration directory, `/etc/cni/net.d` for most runtimes.
    pub conf_dir: PathBuf,
    /// CNI binary directories: `/opt/cni/bin`, and `/usr/lib/cni` for Debian's containerd. Only the first is created if
    /// it is missing.
    pub bin_dirs: Vec<PathBuf>,
}

/// Locations of external CNI plugins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ExternalCni {
    /// CNI configuration directory. The first file in lexical order is used.
    pub conf_dir: PathBuf,
    /// CNI binary directories.
    pub bin_dirs: Vec<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            node: String::new(),
            state_dir: "/run/engenho/network".into(),
            settings_copy: None,
            bridge: "engenho0".to_owned(),
            service_interface: "engenho-dns".to_owned(),
            tunnel: Some(VxlanOptions::default()),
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

impl Default for VxlanOptions {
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
            // The executable's file may have been replaced since startup.
            helper: "/proc/self/exe".into(),
        }
    }
}

impl ExternalCni {
    /// Uses the configurations in `conf_dir` and the default binary directories.
    pub fn new(conf_dir: PathBuf) -> Self {
        Self {
            conf_dir,
            bin_dirs: bin_dirs(),
        }
    }
}

/// Returns the default CNI binary directories: upstream's and Debian's.
fn bin_dirs() -> Vec<PathBuf> {
    vec!["/opt/cni/bin".into(), "/usr/lib/cni".into()]
}

impl CniInstall {
    /// Returns the locations that upstream's and Debian's builds of containerd search.
    pub fn containerd(program: PathBuf) -> Self {
        Self {
            program,
            conf_dir: "/etc/cni/net.d".into(),
            bin_dirs: bin_dirs(),
        }
    }
}

impl Options {
    /// Returns the name of the interface for Service addresses, and the name that it has with the other kind of pod network.
    pub fn service_interfaces(&self) -> [&str; 2] {
        match self.foreign {
            None => [&self.service_interface, EXTERNAL_SERVICE_INTERFACE],
            Some(_) => [EXTERNAL_SERVICE_INTERFACE, &self.service_interface],
        }
    }

    pub(crate) fn without_encryption(&self) -> Self {
        Self {
            encryption: None,
            ..self.clone()
        }
    }

    /// Returns the names of the interfaces that engenho creates, except those of pods.
    pub(crate) fn interfaces(&self) -> Vec<&str> {
        let mut all = self.forwarding_interfaces();
        // Include WireGuard even if encryption is off: the interface may be left over from when it was on.
        all.extend([self.service_interfaces()[0], wireguard::INTERFACE]);
        all
    }

    /// Returns the interfaces between which the host forwards pod traffic.
    pub(crate) fn forwarding_interfaces(&self) -> Vec<&str> {
        let tunnel = self.tunnel.as_ref().map(|tunnel| tunnel.interface.as_str());
        let encrypted = self.encryption.as_ref().map(|_| wireguard::INTERFACE);
        [self.bridge.as_str()]
            .into_iter()
            .chain(tunnel)
            .chain(encrypted)
            .collect()
    }

    /// Rejects options that no kernel would accept.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        if self.node.is_empty() {
            return Err(Error::invalid("node name", "", "must not be empty"));
        }
        interface_name("bridge name", &self.bridge)?;
        interface_name("service interface name", &self.service_interface)?;
        let mut names = vec![&self.bridge, &self.service_interface];
        if let Some(tunnel) = &self.tunnel {
            interface_name("VXLAN interface name", &tunnel.interface)?;
            names.push(&tunnel.interface);
            if tunnel.vni > VNI_MAX {
                return Err(Error::invalid("VNI", tunnel.vni, "must be below 2^24"));
            }
            if tunnel.port == 0 {
                return Err(Error::invalid("VXLAN port", 0, "must be between 1 and 65535"));
            }
        }
        match &self.encryption {
            Some(_) if self.foreign.is_some() => {
                return Err(Error::invalid(
                    "pod encryption setting",
                    "on",
                    "not supported with an external CNI plugin",
                ));
            }
            Some(Encryption { port: 0, .. }) => {
                return Err(Error::invalid("WireGuard port", 0, "must be between 1 and 65535"));
            }
            _ => {}
        }
        names.order();
        if let Some(same) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            let why = "the bridge, the VXLAN interface and the service interface must have distinct names";
            return Err(Error::invalid("interface name", same[0], why));
        }
        match self.mtu {
            Some(mtu) if !(MTU_MIN..=MTU_MAX).contains(&mtu) => {
                Err(Error::invalid("MTU", mtu, "must be between 1280 and 65535"))
            }
            _ => Ok(()),
        }
    }
}

/// Checks that `name` is a valid interface name for the kernel and the CNI specification.
pub(crate) fn interface_name(what: &'static str, name: &str) -> Result<(), Error> {
    let bad = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '/' | ':' | '%');
    let why = match name {
        "" => "must not be empty",
        "." | ".." => "must not be `.` or `..`",
        _ if name.len() > INTERFACE_BYTES_MAX => "must be at most 15 bytes",
        _ if name.contains(bad) => "must not contain white space, control characters, `/`, `:` or `%`",
        _ => return Ok(()),
    };
    Err(Error::invalid(what, name, why))
}
