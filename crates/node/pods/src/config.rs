//! Settings of the pod network.

use std::path::PathBuf;

/// Settings of the pod network, the Service proxy and DNS.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// Configuration directory of external CNI plugins; `None` and `chained` select the built-in network.
    pub cni: Option<PathBuf>,
    /// Use direct routes instead of the VXLAN overlay for members on the same link.
    pub direct_routes: bool,
    /// Encrypt pod traffic with WireGuard, to members that also enable it.
    pub is_encrypted: bool,
    /// MTU of pod interfaces; `None` detects it.
    pub mtu: Option<u32>,
    /// Disables the built-in Service proxy.
    pub without_proxy: bool,
    /// Disables the built-in NetworkPolicy enforcement.
    pub without_policies: bool,
    /// Disables the built-in cluster DNS.
    pub without_dns: bool,
}
