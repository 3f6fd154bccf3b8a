//! Settings of the pod network.

use std::path::PathBuf;

/// How pods are linked.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// Folder with the configuration of CNI plugins that link pods; `None`: engenho's own network.
    pub cni: Option<PathBuf>,
    /// Plain routes to members on the same link.
    pub direct_routes: bool,
    /// WireGuard to members that have it too.
    pub is_encrypted: bool,
    /// Bytes in a packet of a pod; `None`: found out.
    pub mtu: Option<u32>,
    /// Leaves Services to another proxy.
    pub without_proxy: bool,
    /// Leaves NetworkPolicies to another plugin.
    pub without_policies: bool,
    /// Leaves DNS to another server.
    pub without_dns: bool,
}
