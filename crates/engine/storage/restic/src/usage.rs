//! The space that a repository takes, and the share of some of its snapshots.

use std::collections::BTreeSet;

use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::error::Result;
use crate::reader::Reader;
use crate::repository::{Repository, Snapshot};

/// Stored bytes, after compression. Data that several snapshots share counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The data that the selected snapshots need.
    pub selected_bytes: u64,
    /// The data that no snapshot needs.
    pub unused_bytes: u64,
}

impl Repository {
    /// Returns the free space of the repository's disk, or `None` if that is not known, as for a bucket.
    pub fn free_bytes(&self) -> Result<Option<u64>> {
        self.storage.free_bytes()
    }

    /// Returns the size of all packs.
    pub fn stored_bytes(&self) -> Result<u64> {
        Ok(self.pack_sizes()?.values().sum())
    }

    /// Measures the snapshots that `select` accepts. Reads the trees of all snapshots, and skips damaged ones.
    pub fn usage(&self, select: &dyn Fn(&Snapshot) -> bool) -> Result<Usage> {
        let _lock = self.lock_if_possible()?;
        let mut selected = Vec::new();
        let mut others = Vec::new();
        for file in self.read_snapshots()?.into_iter().filter_map(|(_, file)| file.ok()) {
            let tree = file.tree.into_inner();
            match select(&Snapshot::new(file)) {
                true => selected.push(tree),
                false => others.push(tree),
            }
        }
        self.with_reader(|reader| {
            let mut seen = BTreeSet::new();
            let selected_bytes = measure(reader, selected, &mut seen)?;
            let used_bytes = selected_bytes + measure(reader, others, &mut seen)?;
            Ok(Usage {
                selected_bytes,
                unused_bytes: self.stored_bytes()?.saturating_sub(used_bytes),
            })
        })
    }
}

/// Returns the size of the blobs below some trees that are not yet in `seen`.
fn measure(reader: &Reader, mut trees: Vec<Id>, seen: &mut BTreeSet<(BlobType, Id)>) -> Result<u64> {
    let length = |kind, id| reader.index.copies(kind, id).next().map_or(0, |(_, blob)| blob.length);
    let mut bytes = 0;
    while let Some(id) = trees.pop() {
        if !seen.insert((BlobType::Tree, id)) {
            continue;
        }
        bytes += u64::from(length(BlobType::Tree, id));
        for node in reader.tree_if_intact(id)?.into_iter().flat_map(|tree| tree.nodes) {
            trees.extend(node.subtree.map(|tree| tree.into_inner()));
            for id in node.content.iter().flatten().map(|id| id.into_inner()) {
                if seen.insert((BlobType::Data, id)) {
                    bytes += u64::from(length(BlobType::Data, id));
                }
            }
        }
    }
    Ok(bytes)
}
