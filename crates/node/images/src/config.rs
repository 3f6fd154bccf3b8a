//! Settings of the image store and of peer-to-peer image sharing.

use std::net::SocketAddr;

/// Where images are shared with other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    /// Beside the mesh, at the usual port if it is free.
    Usual,
    /// At this UDP address.
    At(SocketAddr),
    /// Nowhere.
    Off,
}

/// Settings of images.
#[derive(Debug, Clone)]
pub struct ContentConfig {
    /// Where they are shared.
    pub sharing: Sharing,
    /// How registries are reached.
    pub registries: engenho_content::Registries,
    /// Most bytes that they may take.
    pub quota_bytes: Option<u64>,
    /// Names of those that always stay.
    pub pinned: std::collections::BTreeSet<String>,
}
