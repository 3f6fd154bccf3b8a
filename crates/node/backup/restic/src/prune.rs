//! Removal of snapshots, and of the data that no snapshot needs.

use std::collections::{BTreeMap, BTreeSet};

use rustic_core::repofile::{BlobType, IndexFile, IndexPack, SnapshotId};
use rustic_core::{BlobId, FileType, Id, PruneOptions};

use crate::cipher;
use crate::error::{Error, Result};
use crate::lock::Access;
use crate::repository::{Opened, Repository};
use crate::storage::{file_name, hash};

impl Repository {
    /// Removes the snapshots with these full IDs, if they exist. Their data stays until a prune.
    pub fn forget(&self, ids: &[String]) -> Result<()> {
        let parsed = ids.iter().map(|id| {
            id.parse::<Id>()
                .map(SnapshotId::from)
                .map_err(|_| Error::NoSnapshot { id: id.clone() })
        });
        let ids = parsed.collect::<Result<Vec<_>>>()?;
        if ids.is_empty() {
            return Ok(());
        }
        let lock = self.lock_if_possible()?;
        self.operate(lock.as_ref(), |opened, _| Ok(opened.delete_snapshots(&ids)?))
    }

    /// Frees the space of forgotten and failed backups. Fails with [`Error::Locked`] if the repository is in use.
    pub fn prune(&self) -> Result<()> {
        let lock = self.lock(Access::Exclusive)?;
        self.storage.remove_leftovers()?;
        self.operate(Some(&lock), |opened, backend| {
            let options = PruneOptions::default().instant_delete(true);
            let plan = opened.prune_plan(&options)?;
            let packs = packs_of_ambiguous_blobs(&opened)?;
            if !packs.is_empty() {
                // The plan does not know this index file, so it does not remove it.
                backend.protected.lock().extend(packs.iter().map(|pack| *pack.id));
                let index = cipher::encrypt(&self.key, &BTreeMap::from([("packs", packs)]))?;
                lock.lease.check()?;
                self.storage.write(&file_name(FileType::Index, &hash(&index)), index)?;
            }
            Ok(opened.prune(&options, plan)?)
        })
    }
}

/// Returns packs with both forms of each blob that is a tree and also file content. rustic_core would remove one form as
/// a duplicate, so a single file with the text of an empty tree could damage every backup.
fn packs_of_ambiguous_blobs(opened: &Opened) -> Result<Vec<IndexPack>> {
    let (mut trees, mut ambiguous) = (BTreeSet::new(), BTreeSet::new());
    select_packs(opened, BlobType::Tree, |id| {
        trees.insert(id);
        false
    })?;
    let mut packs = select_packs(opened, BlobType::Data, |id| trees.contains(&id) && ambiguous.insert(id))?;
    if !packs.is_empty() {
        packs.extend(select_packs(opened, BlobType::Tree, |id| ambiguous.remove(&id))?);
    }
    Ok(packs)
}

/// Calls `select` for every blob of this kind, and returns the packs of those that it selects.
fn select_packs(opened: &Opened, kind: BlobType, mut select: impl FnMut(BlobId) -> bool) -> Result<Vec<IndexPack>> {
    let mut packs = Vec::new();
    for index in opened.stream_files::<IndexFile>()? {
        for pack in index?.1.packs {
            let mut is_selected = false;
            for blob in &pack.blobs {
                is_selected |= blob.tpe == kind && select(blob.id);
            }
            if is_selected {
                packs.push(pack);
            }
        }
    }
    Ok(packs)
}
