//! Settings of the store.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::platform::Platform;
use crate::registry::endpoints::Registries;

/// What [`Images::open`](crate::Images::open) has to know.
#[derive(Debug, Clone)]
pub struct ImagesOptions {
    /// Folder of the store. Only this crate writes there. The shorter its path, the more layers fit into a mount.
    pub dir: PathBuf,
    /// How registries are reached, by host.
    pub registries: Registries,
    /// What images have to run on.
    pub platform: Platform,
    /// Names of images that [`collect`](crate::Images::collect) has to keep, in any form.
    pub pinned: BTreeSet<String>,
    /// Whether layers are unpacked when they come; else when a container needs them, if ever.
    pub unpack: bool,
    /// Most layers that are downloaded at once, over all pulls.
    pub downloads_max: usize,
    /// Most layers that are unpacked at once, over all pulls.
    pub unpacks_max: usize,
    /// Most bytes that one layer may unpack to.
    pub layer_bytes_max: u64,
    /// Most files, folders and links in one layer.
    pub layer_files_max: u64,
    /// Bytes that are left free on the disk, for others.
    pub reserve_bytes: u64,
    /// Where pulls are worked on; without, in the task that waits for them.
    pub threads: Option<tokio::runtime::Handle>,
}

impl ImagesOptions {
    /// The usual settings for a store in `dir`, which is made if need be.
    pub fn new(dir: impl Into<PathBuf>) -> ImagesOptions {
        ImagesOptions {
            dir: dir.into(),
            registries: Registries::new(),
            platform: Platform::here(),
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
