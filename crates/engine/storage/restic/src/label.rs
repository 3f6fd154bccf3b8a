//! Labels: a second copy of each snapshot file, which tells whose backup a damaged or missing one was.
//!
//! They are in a folder of their own, which restic ignores.

use std::collections::BTreeSet;

use bytes::Bytes;
use foundation::ordered::Order;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{FileType, Id};

use crate::error::{Error, Result};
use crate::lock::Access;
use crate::repository::{Repository, Snapshot};
use crate::storage::{file_name, hex};
use crate::{cipher, parallel};

pub(crate) const FOLDER: &str = "engenho-labels";

/// A snapshot that [`Repository::list`] leaves out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// Its file is damaged, and this is its label.
    Damaged(Snapshot),
    /// Its file is damaged, and it has no label. This is its ID.
    Unlabelled(String),
    /// Only its label exists. The file was lost, or a program without labels has removed it.
    Missing(Snapshot),
}

pub(crate) fn label_name(id: &Id) -> String {
    format!("{FOLDER}/{}", hex(id))
}

impl Repository {
    /// Writes the label of the snapshot with this full ID.
    pub fn label(&self, id: &str) -> Result<()> {
        let missing = || Error::NoSnapshot { id: id.to_owned() };
        let id = id.parse::<Id>().map_err(|_| missing())?;
        let content = self.storage.read_verified(&file_name(FileType::Snapshot, &id), &id)?;
        self.storage.write(&label_name(&id), content.ok_or_else(missing)?)
    }

    /// Writes the file of the snapshot with this full ID again, from its label. Returns false if it has no intact label.
    pub fn repair_snapshot(&self, id: &str) -> Result<bool> {
        let id = id.parse::<Id>().map_err(|_| Error::NoSnapshot { id: id.to_owned() })?;
        let _lock = self.lock(Access::Shared)?;
        let Some(content) = self.intact_label(id)? else {
            return Ok(false);
        };
        self.storage.write(&file_name(FileType::Snapshot, &id), content)?;
        Ok(true)
    }

    /// Returns the readable snapshots, oldest first, and the others.
    pub fn list_with_unreadable(&self) -> Result<(Vec<Snapshot>, Vec<Unreadable>)> {
        // A label is written after its snapshot and removed before it, so this order sees none by itself.
        let mut lone = self.labelled()?;
        let files = self.read_snapshots()?;
        self.confirm_identity()?;
        let mut snapshots = Vec::new();
        let mut unreadable = Vec::new();
        for (id, file) in files {
            lone.remove(&id);
            match file {
                Ok(file) => snapshots.push(Snapshot::new(file)),
                Err(_) => unreadable.push(match self.read_label(id)? {
                    Some(label) => Unreadable::Damaged(label),
                    None => Unreadable::Unlabelled(hex(&id)),
                }),
            }
        }
        let lone = Vec::from_iter(lone);
        let labels = parallel::map(&lone, parallel::REQUESTS_MAX, |id| self.read_label(*id))?;
        unreadable.extend(labels.into_iter().flatten().map(Unreadable::Missing));
        snapshots.order_by(|a, b| (a.time, &a.id).cmp(&(b.time, &b.id)));
        Ok((snapshots, unreadable))
    }

    fn labelled(&self) -> Result<BTreeSet<Id>> {
        Ok(self.storage.list(FOLDER)?.into_iter().map(|(id, _)| id).collect())
    }

    fn intact_label(&self, id: Id) -> Result<Option<Bytes>> {
        let content = self.storage.read_verified(&label_name(&id), &id)?;
        Ok(content.filter(|content| self.storage.has_id(content, &id)))
    }

    fn read_label(&self, id: Id) -> Result<Option<Snapshot>> {
        let intact = self.intact_label(id)?;
        let file = intact.and_then(|content| cipher::decrypt::<SnapshotFile>(&self.key, &content));
        Ok(file.map(|mut file| {
            file.id = id.into();
            Snapshot::new(file)
        }))
    }

    /// Removes a label, unless the bucket protects it.
    pub(crate) fn remove_label(&self, id: &Id) -> Result<()> {
        match self.storage.remove(&label_name(id)) {
            Err(Error::DeletionRefused(_)) => Ok(()),
            removed => removed,
        }
    }

    /// Removes the labels without a snapshot, whose data a prune deletes.
    pub(crate) fn remove_lone_labels(&self) -> Result<()> {
        let mut lone = self.labelled()?;
        for (id, _) in self.storage.list(FileType::Snapshot.dirname())? {
            lone.remove(&id);
        }
        lone.iter().try_for_each(|id| self.remove_label(id))
    }
}
