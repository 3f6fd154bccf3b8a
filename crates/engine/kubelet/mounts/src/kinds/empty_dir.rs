//! emptyDir volumes: on disk, on tmpfs or on hugetlbfs.

use std::path::Path;

use rustix::mount::MountFlags;

use crate::layout::{EMPTY_DIR, PodLayout};
use crate::mounting::{OPEN_TO_ALL, is_mounted, make_dir, mount_new, mount_tmpfs};
use crate::tree::Ownership;
use crate::{VolumeError, fs_group, mountinfo};

/// Marker file that is written when setup is complete.
const READY: &str = "ready";

/// Storage medium of an emptyDir.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Medium {
    Disk,
    /// tmpfs with this size in bytes.
    Memory(u64),
    /// hugetlbfs with this page size in bytes.
    HugePages(u64),
}

/// Sets up an emptyDir. Idempotent.
pub(crate) fn set_up(
    pod: &PodLayout,
    name: &str,
    medium: Medium,
    ownership: Option<Ownership>,
) -> Result<(), VolumeError> {
    let path = pod.volume(EMPTY_DIR, name);
    let ready_dir = pod.ready_dir(name);
    let ready = ready_dir.join(READY);
    if ready.exists() && is_there(&path, medium)? {
        return Ok(());
    }
    create_on_medium(&path, medium)?;
    if let Some(ownership) = ownership {
        fs_group::apply_to_own(&path, ownership)?;
    }
    make_dir(&ready_dir, crate::mounting::GROUP_MAY_ENTER)?;
    std::fs::write(&ready, "").map_err(VolumeError::io("write", &ready))
}

/// Creates a directory and mounts the medium on it. Also used for file volumes.
pub(crate) fn create_on_medium(path: &Path, medium: Medium) -> Result<(), VolumeError> {
    make_dir(path, OPEN_TO_ALL)?;
    match medium {
        Medium::Disk => Ok(()),
        _ if is_mounted(path)? => Ok(()),
        Medium::Memory(size) => mount_tmpfs(path, size),
        Medium::HugePages(size) => mount_new(
            "nodev",
            path,
            "hugetlbfs",
            MountFlags::empty(),
            &format!("pagesize={size}"),
        ),
    }
}

/// Returns whether the volume exists. After a reboot a tmpfs is gone and only its mount point remains.
fn is_there(path: &Path, medium: Medium) -> Result<bool, VolumeError> {
    match medium {
        Medium::Disk => Ok(path.is_dir()),
        Medium::Memory(_) | Medium::HugePages(_) => is_mounted(path),
    }
}

/// Returns whether `path` is a mount point, so that `statvfs` reports the volume's own usage.
pub(crate) fn is_own_filesystem(path: &Path) -> bool {
    mountinfo::read().is_ok_and(|mounts| mountinfo::at(&mounts, path).is_some())
}
