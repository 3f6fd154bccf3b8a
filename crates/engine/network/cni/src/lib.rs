//! Pod network (CNI): bridge, veth pairs, IPAM, host ports, VXLAN overlay and WireGuard.
//!
//! Each node has one bridge. A pod is connected to it by a veth pair, with a host address (`/32`, `/128`) and the
//! bridge's address as its gateway. Pods cannot exchange Ethernet frames directly, so every pod packet passes through
//! the node's IP stack: Service DNAT, NetworkPolicies and hairpin traffic need no special case for pods on the same
//! node. Traffic between nodes uses WireGuard. Without encryption, it uses the VXLAN overlay, or direct routes (if
//! enabled, between nodes on one link).
//!
//! | part | path |
//! |---|---|
//! | entry point: [`Network`] attaches and detaches pods, and watches Nodes | `network.rs` |
//! | a pod's veth pair, addresses, routes and host ports | `pods/` |
//! | source address validation | `pods/source_guard.rs` |
//! | IP address management (IPAM) | `ipam/` |
//! | VXLAN overlay and direct routes to other nodes | `overlay/` |
//! | WireGuard encryption | `wireguard/` |
//! | nftables rules for masquerading and the DNS redirect | `masquerade.rs` |
//! | NodePorts and host ports at 127.0.0.1 | `loopback.rs` |
//! | systemd-networkd, NetworkManager and dhcpcd | `managers.rs` |
//! | CNI plugin for external runtimes: [`cni_main`] | `plugin/` |
//! | execution of external CNI plugins instead of the built-in network | `external/` |
//! | netlink, network namespaces, sysctls | `kernel/` |
//!
//! The daemon calls [`Network::open`] at startup, before it syncs pods; [`Network::run_until`] as soon as it has an API
//! client; [`Network::attach`] and [`Network::detach`] for each pod; and [`reset`] when the node is removed
//! permanently. Pod interfaces and routes keep working while the daemon is down.

mod attachment;
mod bandwidth;
mod blocking;
mod capabilities;
mod doctor;
mod error;
mod external;
mod files;
mod firewall;
mod ipam;
mod kernel;
mod lan;
#[cfg(test)]
mod listing_tests;
mod loopback;
mod managers;
mod masquerade;
mod names;
mod network;
mod nftables;
mod options;
mod overlay;
mod plugin;
mod pods;
mod requirements;
mod reset;
mod settings;
mod wireguard;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use attachment::{AttachResult, Attachment, PortMapping};
pub use doctor::{MissingPrerequisite, missing};
pub use engenho_nft::Protocol;
pub use error::Error;
pub use firewall::{Firewalls, foreign_firewalls, inspect_firewalls, iptables_input};
pub use ipam::AddressClaims;
pub use kernel::scratch;
pub use lan::Lan;
pub use managers::interfering_managers;
pub use network::{Network, Status};
pub use options::{CNI_CHAINED, CniInstall, Encryption, ExternalCni, Options, VxlanOptions};
pub use overlay::{PodRoute, PodRoutes, Transport};
pub use plugin::{called_as_plugin, cni_main};
pub use reset::reset;
pub use wireguard::{
    EncryptedPeer, EncryptionMode, INTERFACE as WIREGUARD_INTERFACE, Keyring, MeshTunnel, Peer, WIREGUARD_HELPER,
    serve_wireguard, wireguard_main,
};
