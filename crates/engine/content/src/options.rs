//! Image store options.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::platform::Platform;
use crate::registry::endpoints::Registries;

/// Options of [`Images::open`](crate::Images::open).
#[derive(Debug, Clone)]
pub struct ImagesOptions {
    /// Root directory of the store. Only this crate writes to it. A shorter path lets more layers fit into the mount
    /// options.
    pub dir: PathBuf,
    /// Registry configuration, by host.
    pub registries: Registries,
    /// The platform that images must match.
    pub platform: Platform,
    /// Short or fully qualified references of images that [`collect`](crate::Images::collect) never removes.
    pub pinned: BTreeSet<String>,
    /// If true, layers are unpacked during a pull or import. Otherwise, only when a container needs them. A process
    /// that cannot set the owners of files verifies the layers instead.
    pub unpack: bool,
    /// Maximum number of concurrent layer downloads, across all pulls.
    pub downloads_max: usize,
    /// Maximum number of concurrent layer unpacks, across all pulls.
    pub unpacks_max: usize,
    /// Maximum uncompressed size of one layer.
    pub layer_bytes_max: u64,
    /// Maximum number of files, directories and links in one layer.
    pub layer_files_max: u64,
    /// Disk space that the store leaves free for other uses.
    pub reserve_bytes: u64,
    /// The runtime that pulls are spawned on. If `None`, a pull runs in the task that awaits it.
    pub threads: Option<tokio::runtime::Handle>,
}

impl ImagesOptions {
    /// Returns the default options for a store in `dir`, which is created on open if missing.
    pub fn new(dir: impl Into<PathBuf>) -> ImagesOptions {
        ImagesOptions {
            dir: dir.into(),
            registries: Registries::new(),
            platform: Platform::host(),
            pinned: BTreeSet::new(),
            unpack: true,
            downloads_max: 6,
            unpacks_max: 2,
            layer_bytes_max: 100 << 30,
            layer_files_max: 4_000_000,
            reserve_bytes: 256 << 20,
            threads: None,
        }
    }
}
