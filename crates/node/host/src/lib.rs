//! Host-level building blocks of a member: data directory, identity, addresses, listeners and systemd notification.
//!
//! The other crates under `crates/node` share these.

pub mod address_book;
pub mod addresses;
pub mod announce;
pub mod announcer;
pub mod chain_text;
pub mod copied;
pub mod data_dir;
pub mod identity;
pub mod listen;
pub mod machine_info;
pub mod peer_names;
pub mod process_metrics;
pub mod reach;
pub mod runtime;
pub mod systemd;
pub mod udp_proxy;
pub mod uninstallers;

/// The engenho version, as announced to peers.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
