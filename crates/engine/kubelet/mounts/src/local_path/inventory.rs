//! The local-path volumes of a node, for commands. It works from the disk, whether or not the kubelet runs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Serialize;

use super::lock::{VolumeLock, require_no_restore};
use super::records::{Record, Records, discover, is_absent};
use super::staging::work_dir;
use crate::layout::Layout;
use crate::tree::remove_tree;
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
    pub(super) live: Records,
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
            None => mounted_by(volume).map(|pid| format!("process {pid}")),
        }
    }

    /// Locks a volume against restores, but not against pods or other backups.
    ///
    /// # Errors
    /// The volume is being restored, or the lock file cannot be created.
    pub fn lock_for_backup(&self, volume: &str) -> Result<VolumeLock, VolumeError> {
        VolumeLock::take(&self.live, volume, fs::File::try_lock_shared)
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
        if let Some(pid) = mounted_by(&volume.name) {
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

fn move_records(from: &Records, to: &Records) -> Result<(), VolumeError> {
    from.all().iter().try_for_each(|(name, record)| {
        to.save(name, record)?;
        from.remove(name)
    })
}

/// Removes a volume's directory. It must have the volume's name, so that a wrong record cannot remove another.
pub(crate) fn remove_data(name: &str, path: &Path) -> Result<(), VolumeError> {
    if path.file_name() != Some(name.as_ref()) {
        return Err(VolumeError::Invalid(format!(
            "refusing to remove {}: it is not the directory of volume {name}",
            path.display()
        )));
    }
    remove_tree(path)?;
    remove_tree(&work_dir(name, path))
}

/// Returns a process that has a bind mount of a directory with this name, or of something below it.
fn mounted_by(name: &str) -> Option<u32> {
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.find(|pid| {
        let text = fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
        let mounts = foundation::mountinfo::parse(&text);
        mounts.iter().any(|mount| mount.root.iter().any(|part| part == name))
    })
}
