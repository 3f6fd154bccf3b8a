//! The network of pods: interfaces, addresses, ports, and the way between machines.
//!
//! Each node has one bridge. A pod is on it through a veth pair, with a single address (`/32`, `/128`) and the bridge's
//! own address as gateway. Pods cannot send each other frames directly, so that every packet of a pod passes the
//! IP stack of its node: translation of Services, policies and pods that call themselves need nothing special for
//! neighbours. Between nodes packets travel in VXLAN, or by plain routes where nodes share a link and the options say so,
//! or in WireGuard between nodes that both have encryption on.
//!
//! | what | where |
//! |---|---|
//! | the way in: [`Network`] attaches and detaches pods, and follows the Nodes | `network.rs` |
//! | what a pod gets on this node | `pods/` |
//! | which address | `ipam/` |
//! | the way to other nodes' pods | `overlay/` |
//! | its encryption | `wireguard/` |
//! | the same as a CNI plugin for other runtimes: [`cni_main`] | `plugin/` |
//! | plugins of others instead of all this | `foreign/` |
//! | netlink, network namespaces, sysctls | `kernel/` |
//!
//! Order of use by a node's daemon: [`Network::open`] at start, before pods are looked at; [`Network::run`] as soon as
//! there is a client of the API; [`Network::attach`] and [`Network::detach`] for each pod; [`reset`] when the node leaves
//! for good. Pods and what leads to them stay as they are while the daemon is away.

mod attachment;
mod bandwidth;
mod blocking;
mod doctor;
mod error;
mod files;
mod firewall;
mod foreign;
mod ipam;
mod kernel;
mod lan;
mod masquerade;
mod names;
mod needs;
mod network;
mod options;
mod overlay;
mod plugin;
mod pods;
mod reset;
mod settings;
mod table;
mod wire;
mod wireguard;

pub use attachment::{Attached, Attachment, PortMapping};
pub use doctor::{Missing, missing};
pub use engenho_nft::Protocol;
pub use error::Error;
pub use firewall::foreign_firewalls;
pub use kernel::scratch;
pub use lan::Lan;
pub use network::{Network, Status};
pub use options::{Encryption, Foreign, Install, Options, Tunnel};
pub use plugin::{called_as_plugin, cni_main};
pub use reset::reset;
pub use wireguard::{
    EncryptedPeer, INTERFACE as WIREGUARD_INTERFACE, Keyring, Peer, WIREGUARD_HELPER, serve_wireguard, wireguard_main,
};
