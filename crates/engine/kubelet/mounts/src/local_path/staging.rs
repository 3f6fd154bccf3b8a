//! The staging directory of a restore, and its swap with the volume's directory, whose data is kept.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use data_encoding::HEXLOWER;
use rustix::fs::syncfs;
use sha2::{Digest, Sha256};

use super::records::is_absent;
use super::set_up::require_mounted;
use super::{Inventory, VolumeLock};
use crate::mounting::{OPEN_TO_ALL, make_dir};
use crate::tree::remove_tree;
use crate::{VolumeError, mountinfo};

/// Returns the directory next to a volume that holds the staged data.
pub(super) fn work_dir(name: &str, path: &Path) -> PathBuf {
    path.with_file_name(format!(".{name}.restore"))
}

/// Returns whether a directory exists and has entries.
pub(super) fn has_data(path: &Path) -> Result<bool, VolumeError> {
    match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        entries => Ok(entries.map_err(VolumeError::io("read", path))?.next().is_some()),
    }
}

/// Returns a new name of the provisioner's form, so that the directory is found as an orphan even without a record.
fn kept_name(volume: &str) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let id = HEXLOWER.encode(&Sha256::digest(format!("{volume} {}", now.as_nanos())));
    format!(
        "pvc-{}-{}-{}-{}-{}",
        &id[..8],
        &id[8..12],
        &id[12..16],
        &id[16..20],
        &id[20..32]
    )
}

/// A locked volume with a staging directory, which is removed on drop.
#[derive(Debug)]
pub(super) struct Staging {
    pub name: String,
    pub path: PathBuf,
    pub data: PathBuf,
    inventory: Inventory,
    replace: bool,
    _lock: VolumeLock,
}

impl Staging {
    pub(crate) fn create(
        inventory: Inventory,
        name: String,
        path: PathBuf,
        replace: bool,
        lock: VolumeLock,
    ) -> Result<Self, VolumeError> {
        let work = work_dir(&name, &path);
        let staging = Self {
            name,
            path,
            data: work.join("data"),
            inventory,
            replace,
            _lock: lock,
        };
        staging.check()?;
        remove_tree(&work)?;
        make_dir(&work, 0o700)?;
        make_dir(&staging.data, OPEN_TO_ALL)?;
        Ok(staging)
    }

    /// Checks that the volume's directory may be created or replaced.
    fn check(&self) -> Result<(), VolumeError> {
        let (path, mounts) = (&self.path, mountinfo::read()?);
        let refused = |why: &str| Err(VolumeError::Invalid(format!("{} {why}", path.display())));
        if path.is_symlink() {
            return refused("is a symbolic link: move it away");
        }
        if is_absent(path) {
            return require_mounted(path, &self.inventory.live, &mounts);
        }
        if !self.replace && has_data(path)? {
            return refused("already has data: pass --yes to replace it");
        }
        if let Some(user) = self.inventory.user_of(&self.name) {
            return refused(&format!("is in use by {user}: stop the pods that use the claim"));
        }
        let resolved = path.canonicalize().map_err(VolumeError::io("access", path))?;
        if mountinfo::below(&mounts, &resolved).next().is_some() {
            return refused("is or contains a mount point: remove the mount");
        }
        Ok(())
    }

    /// Syncs the staged data and makes it the volume's directory. Returns the new place of the data that it replaces.
    pub(crate) fn swap(&self) -> Result<Option<PathBuf>, VolumeError> {
        let data = File::open(&self.data).map_err(VolumeError::io("open", &self.data))?;
        syncfs(&data).map_err(VolumeError::os("sync", &self.data))?;
        self.check()?;
        // rename(2) replaces only an empty directory.
        let rename =
            |from: &Path, to: &Path| foundation::file::rename(from, to).map_err(VolumeError::io("replace", to));
        if !self.replace || !has_data(&self.path)? {
            return rename(&self.data, &self.path).map(|()| None);
        }
        // After a crash between these renames, pods wait and the former data is an orphan.
        let kept = self.path.with_file_name(kept_name(&self.name));
        rename(&self.path, &kept)?;
        if let Err(error) = rename(&self.data, &self.path) {
            rename(&kept, &self.path)?;
            return Err(error);
        }
        Ok(Some(kept))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&work_dir(&self.name, &self.path)) {
            tracing::warn!(volume = %self.name, %error, "failed to remove staging directory");
        }
    }
}
