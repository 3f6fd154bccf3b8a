//! The account of a store's disk: the space of each volume, and what is left.

use std::path::Path;

use crate::error::Result;
use crate::label::Label;
use crate::layout::{self, IMAGE, IMPORTS, LAYERS, REPLICA, RESTORE, SCRATCH, SNAPSHOTS};
use crate::space::Space;

/// The use of the disk that holds a store. Extents that reflinks share count for each file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    pub space: Space,
    /// The volumes by name.
    pub volumes: Vec<Usage>,
    /// The images that are being restored from backups.
    pub restore_bytes: u64,
}

/// The space of one volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    pub volume: String,
    pub label: Option<Label>,
    /// The size to which the replica may grow.
    pub size_bytes: u64,
    /// The replica.
    pub data_bytes: u64,
    /// The snapshots, and the fallback of a resync.
    pub snapshot_bytes: u64,
    /// The views and exports of backups, and unfinished copies.
    pub temporary_bytes: u64,
}

impl Usage {
    fn of(root: &Path, volume: String) -> Result<Self> {
        let directory = root.join(&volume);
        let layer_bytes = layout::used_bytes(&directory.join(REPLICA).join(LAYERS));
        let mut copies = layout::retired(&directory)?;
        copies.push(directory.join(SNAPSHOTS));
        Ok(Self {
            volume,
            label: Label::read(&directory).ok().flatten(),
            size_bytes: directory
                .join(REPLICA)
                .join(IMAGE)
                .metadata()
                .map_or(0, |image| image.len()),
            data_bytes: layout::used_bytes(&directory.join(REPLICA)).saturating_sub(layer_bytes),
            snapshot_bytes: layer_bytes + copies.iter().map(|copy| layout::used_bytes(copy)).sum::<u64>(),
            temporary_bytes: layout::used_bytes(&directory.join(SCRATCH)),
        })
    }
}

impl Account {
    pub(crate) fn of(root: &Path, space: Space) -> Result<Self> {
        let mut volumes = Vec::new();
        for volume in layout::children(root)? {
            let usage = Usage::of(root, volume)?;
            if usage.data_bytes + usage.snapshot_bytes + usage.temporary_bytes > 0 {
                volumes.push(usage);
            }
        }
        Ok(Self {
            space,
            volumes,
            restore_bytes: layout::used_bytes(&root.join(IMPORTS)) + layout::used_bytes(&root.join(RESTORE)),
        })
    }

    /// Returns the space of all replicas.
    pub fn data_bytes(&self) -> u64 {
        self.volumes.iter().map(|usage| usage.data_bytes).sum()
    }

    /// Returns the space of all snapshots. With reflinks, it is at most what the disk has in use beside the replicas.
    pub fn snapshot_bytes(&self) -> u64 {
        let bytes: u64 = self.volumes.iter().map(|usage| usage.snapshot_bytes).sum();
        let used_bytes = self.space.capacity_bytes.saturating_sub(self.space.free_bytes);
        bytes.min(used_bytes.saturating_sub(self.data_bytes()))
    }

    /// Returns the space of all temporary copies.
    pub fn temporary_bytes(&self) -> u64 {
        self.restore_bytes + self.volumes.iter().map(|usage| usage.temporary_bytes).sum::<u64>()
    }

    /// Returns the space of the whole store.
    pub fn used_bytes(&self) -> u64 {
        self.data_bytes() + self.snapshot_bytes() + self.temporary_bytes()
    }
}
