//! The local-path volumes of a node, for commands. It works from the disk, whether or not the kubelet runs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use serde::Serialize;

use super::directory_of;
use super::lock::{VolumeLock, require_no_restore};
use super::records::{Record, Records, discover, is_absent};
use super::set_up::LocalPath;
use super::staging::work_dir;
use super::users::{container_of, find_process};
use crate::bindings::{History, Hold};
use crate::layout::{Layout, is_component};
use crate::tree::{remove_tree, usage_of};
use crate::{VolumeError, mountinfo};

/// The state of a volume, as last seen by the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum VolumeState {
    /// The PersistentVolume and the directory exist.
    Present,
    /// The directory exists, but the cluster has no PersistentVolume for it.
    Orphaned,
    /// The directory does not exist.
    Missing,
    /// The directory exists, but the node has no record of it. Either no kubelet has looked for its PersistentVolume
    /// yet, or it is on a network file system and may belong to another machine.
    Unknown,
}

/// A local-path volume on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LocalVolume {
    /// Name of the PersistentVolume.
    pub name: String,
    /// The volume's state.
    pub state: VolumeState,
    /// The last claim, as `NAMESPACE/NAME`, if it is known.
    pub claim: Option<String>,
    /// The volume's directory.
    pub path: PathBuf,
}

impl LocalVolume {
    fn new(name: String, record: Record, is_recorded: bool) -> Self {
        let state = match record.missed_unix_s {
            _ if is_absent(&record.path) => VolumeState::Missing,
            _ if !is_recorded => VolumeState::Unknown,
            Some(_) => VolumeState::Orphaned,
            None => VolumeState::Present,
        };
        Self {
            name,
            state,
            claim: record.claim,
            path: record.path,
        }
    }
}

/// The local-path volumes of a node.
#[derive(Debug, Clone)]
pub struct Inventory {
    layout: Layout,
    pub(crate) live: Records,
    saved: Records,
}

impl Inventory {
    /// `kubelet` is the kubelet root. `saved` is a directory that holds the records while that root does not exist.
    pub fn new(kubelet: &Path, saved: &Path) -> Self {
        Self {
            layout: Layout::new(kubelet.to_owned()),
            live: Records::new(&Layout::new(kubelet.to_owned())),
            saved: Records { dir: saved.to_owned() },
        }
    }

    /// Returns the recorded volumes, and the volume directories next to them or in `roots`.
    pub fn list(&self, roots: &[PathBuf]) -> Vec<LocalVolume> {
        let known = self.records();
        let found = discover(&known, roots, &[]).into_iter();
        let known = known.into_iter();
        let known = known.map(|(name, record)| LocalVolume::new(name, record, true));
        known
            .chain(found.map(|(name, record)| LocalVolume::new(name, record, false)))
            .collect()
    }

    /// Returns the reason that a PV of any built-in provisioner must not be used, if its claim has had newer data.
    ///
    /// # Errors
    /// The node's history of bindings cannot be read.
    pub fn hold_of(&self, volume: &PersistentVolume) -> Result<Option<Hold>, VolumeError> {
        Ok(History::read(&self.live)?.hold_of(volume))
    }

    /// Returns a volume that has a record.
    pub fn recorded(&self, volume: &str) -> Option<LocalVolume> {
        let record = self.live.get(volume).filter(|_| is_component(volume))?;
        Some(LocalVolume::new(volume.to_owned(), record, true))
    }

    /// Records the directories and images that the cluster keeps for deleted claims. They get no warning as orphans.
    ///
    /// # Errors
    /// A file cannot be written or removed.
    pub fn set_kept(&self, volumes: &BTreeSet<&str>) -> Result<(), VolumeError> {
        self.live.set_kept(volumes)
    }

    /// Returns whether a volume was in the last call of [`Self::set_kept`].
    pub fn is_kept(&self, volume: &str) -> bool {
        self.live.kept_file(volume).exists()
    }

    /// Returns the directories that a reset must keep. A network file system is not accessed, because its server may be
    /// unreachable: the parent directory stands for all volumes there.
    ///
    /// # Errors
    /// The mount table cannot be read.
    pub fn directories(&self) -> Result<Vec<PathBuf>, VolumeError> {
        let (known, mounts) = (self.records(), mountinfo::read()?);
        let found = discover(&known, &[], &mounts);
        let directory = |record: Record| match record.path.parent() {
            Some(parent) if mountinfo::on_network(&mounts, parent).is_some() => parent.to_owned(),
            _ => record.path,
        };
        Ok(known.into_values().chain(found.into_values()).map(directory).collect())
    }

    /// Describes a pod that has a volume set up, or a process that has it mounted.
    pub fn user_of(&self, volume: &str) -> Option<String> {
        let mut pods = crate::stats::pods_on_disk(self.layout.pods())
            .unwrap_or_default()
            .into_iter();
        match pods.find(|uid| self.layout.pod(uid).local_path_mark(volume).exists()) {
            Some(uid) => Some(format!("pod {uid}")),
            None => {
                let path = self.live.get(volume).map(|record| record.path);
                mounted_by(volume, path.as_deref()).map(|pid| format!("process {pid}"))
            }
        }
    }

    /// Returns the UIDs of the pods that have a volume set up. A pod has that before its first container starts.
    ///
    /// # Errors
    /// The pods' directories cannot be listed.
    pub fn pods_using(&self, volume: &str) -> Result<Vec<String>, VolumeError> {
        let mut pods = crate::stats::pods_on_disk(self.layout.pods())?;
        pods.retain(|uid| self.layout.pod(uid).local_path_mark(volume).exists());
        Ok(pods)
    }

    /// Locks a volume against restores, but not against pods or other backups.
    ///
    /// # Errors
    /// The volume is being restored, or the lock file cannot be created.
    pub fn lock_for_backup(&self, volume: &str) -> Result<VolumeLock, VolumeError> {
        VolumeLock::take(&self.live, volume, fs::File::try_lock_shared)
    }

    /// Locks a volume against pod starts, backups and restores, so that its directory can be replaced.
    ///
    /// # Errors
    /// The volume is locked, or the lock file cannot be created.
    pub fn lock_for_writing(&self, volume: &str) -> Result<VolumeLock, VolumeError> {
        VolumeLock::take(&self.live, volume, fs::File::try_lock)
    }

    /// Records a local-path volume that no pod has used here, so that it is listed, backed up and kept by a reset.
    ///
    /// # Errors
    /// The PV is of another kind, its directory is missing, or the record cannot be written.
    pub fn register(&self, volume: &PersistentVolume) -> Result<(), VolumeError> {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let path = directory_of(volume).filter(|_| is_component(name));
        let path = path.ok_or_else(|| VolumeError::Invalid(format!("{name} is not a local-path volume")))?;
        let existing = LocalPath {
            is_new: false,
            ..LocalPath::new(path.to_owned(), volume, &Pod::default())
        };
        existing.set_up(name, &self.live)
    }

    /// Drops a volume's record, and keeps its data.
    ///
    /// # Errors
    /// The record cannot be removed.
    pub fn unregister(&self, volume: &str) -> Result<(), VolumeError> {
        self.live.remove(volume)
    }

    /// Returns a volume's journal for [`recreate_volume`](super::recreate_volume).
    pub fn journal_file(&self, volume: &str) -> PathBuf {
        self.live.journal_file(volume)
    }

    fn records(&self) -> BTreeMap<String, Record> {
        let mut known = self.saved.all();
        known.extend(self.live.all());
        known
    }

    /// Deletes a volume's data and its record.
    ///
    /// # Errors
    /// A process has the volume mounted, a file system is mounted inside it, or a system call failed.
    pub fn delete(&self, volume: &LocalVolume) -> Result<(), VolumeError> {
        if let Some(pid) = mounted_by(&volume.name, Some(&volume.path)) {
            return Err(VolumeError::Invalid(format!(
                "{} is mounted by process {pid}: stop the pod that uses it",
                volume.path.display()
            )));
        }
        require_no_restore(&self.live, &volume.name)?;
        remove_data(&volume.name, &volume.path)?;
        self.saved.remove(&volume.name)?;
        self.live.purge(&volume.name)
    }

    /// Moves the records out of the kubelet root, before that is removed.
    ///
    /// # Errors
    /// A record cannot be written or removed.
    pub fn save(&self) -> Result<(), VolumeError> {
        move_records(&self.live, &self.saved)
    }

    /// Moves saved records back into the kubelet root, before the kubelet starts.
    ///
    /// # Errors
    /// A record cannot be written or removed.
    pub fn restore(&self) -> Result<(), VolumeError> {
        move_records(&self.saved, &self.live)?;
        // The directory usually does not exist.
        let _ = fs::remove_dir(&self.saved.dir);
        Ok(())
    }
}

/// Returns the disk space that a directory takes.
///
/// # Errors
/// The directory cannot be read.
pub fn used_bytes(path: &Path) -> Result<u64, VolumeError> {
    Ok(usage_of(path)?.bytes)
}

fn move_records(from: &Records, to: &Records) -> Result<(), VolumeError> {
    History::relocate(from, to)?;
    from.all().iter().try_for_each(|(name, record)| {
        to.save(name, record)?;
        from.remove(name)
    })
}

/// Removes a volume's directory. It must have the volume's name, so that a wrong record cannot remove another.
pub(crate) fn remove_data(name: &str, path: &Path) -> Result<(), VolumeError> {
    if path.file_name() != Some(name.as_ref()) {
        return Err(VolumeError::Invalid(format!(
            "refusing to remove {}: it was not provisioned for volume {name}; remove it yourself if it is no longer needed",
            path.display()
        )));
    }
    remove_tree(path)?;
    remove_tree(&work_dir(name, path))
}

/// Returns a process that has a bind mount of a volume's directory, or of something below it.
fn mounted_by(name: &str, path: Option<&Path>) -> Option<u32> {
    // Only a generated name is unique. An imported volume can have any name, and any directory.
    if !name.starts_with("pvc-") || path.is_some_and(|path| !path.ends_with(name)) {
        return container_of(path?);
    }
    find_process(&|mounts| mounts.iter().any(|mount| mount.root.iter().any(|part| part == name)))
}
