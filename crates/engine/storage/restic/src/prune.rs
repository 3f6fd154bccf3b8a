//! Removal of snapshots, and of the data that no snapshot needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rustic_core::repofile::{BlobType, IndexFile, IndexPack};
use rustic_core::{BlobId, FileType, Id, PruneOptions};

use crate::error::{Error, Result};
use crate::repository::{Opened, Repository};
use crate::storage::{file_name, hash};
use crate::{cipher, parallel};

impl Repository {
    /// Removes the snapshots with these full IDs, if they exist. Their data stays until a prune. If the bucket protects
    /// some, it removes the others and fails with [`Error::DeletionRefused`].
    pub fn forget(&self, ids: &[String]) -> Result<()> {
        let parsed = ids
            .iter()
            .map(|id| id.parse::<Id>().map_err(|_| Error::NoSnapshot { id: id.clone() }));
        let ids = parsed.collect::<Result<Vec<_>>>()?;
        if ids.is_empty() {
            return Ok(());
        }
        let lock = self.lock_if_possible()?;
        self.operate(lock.as_ref(), |opened, _| {
            if opened.config().append_only == Some(true) {
                return Err(Error::DeletionRefused(
                    "the backup repository is append-only".to_owned(),
                ));
            }
            let refusals = parallel::map(&ids, parallel::REQUESTS_MAX, |id| {
                self.remove_label(id)?;
                match self.storage.remove(&file_name(FileType::Snapshot, id)) {
                    Err(error @ Error::DeletionRefused(_)) => Ok(Some(error)),
                    removed => removed.map(|()| None),
                }
            })?;
            refusals.into_iter().flatten().next().map_or(Ok(()), Err)
        })
    }

    /// Frees the space of forgotten and failed backups. Fails with [`Error::Locked`] if the repository is in use,
    /// and with [`Error::DeletionRefused`] if the bucket protects its objects. See also [`Self::keeps_deleted_data`].
    pub fn prune(&self) -> Result<()> {
        let lock = self.lock_for_rewrite(Duration::ZERO)?;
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
        })?;
        self.remove_lone_labels()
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
