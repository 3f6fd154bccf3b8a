//! Settings of the image store and of peer-to-peer image sharing.

use std::net::SocketAddr;

/// The listen address for image sharing (`--content`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    /// The mesh's IP address with the default port, or any free port if that is in use.
    Usual,
    /// This UDP address.
    At(SocketAddr),
    /// Sharing is disabled.
    Off,
}

/// Settings of the image store.
#[derive(Debug, Clone)]
pub struct ContentConfig {
    /// Listen address for image sharing.
    pub sharing: Sharing,
    /// Registry mirrors, credentials and TLS settings.
    pub registries: engenho_content::Registries,
    /// Maximum total size of images.
    pub quota_bytes: Option<u64>,
    /// Names of images that are exempt from garbage collection.
    pub pinned: std::collections::BTreeSet<String>,
}
