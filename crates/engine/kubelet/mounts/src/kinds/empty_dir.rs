//! Directories that begin empty and end with their pod: on disk, in memory or in huge pages.

use std::path::Path;

use rustix::mount::MountFlags;

use crate::layout::{EMPTY_DIR, PodLayout};
use crate::mounting::{OPEN_TO_ALL, is_mounted, make_dir, mount_new, mount_tmpfs};
use crate::tree::{Ownership, apply_ownership};
use crate::{VolumeError, mountinfo};

/// File that says that all was done.
const READY: &str = "ready";

/// What an emptyDir is made of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Medium {
    Disk,
    /// Up to so many bytes.
    Memory(u64),
    /// Pages of so many bytes.
    HugePages(u64),
}

/// Makes the directory, unless that was done before.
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
    lay(&path, medium)?;
    if let Some(ownership) = ownership {
        apply_ownership(&path, ownership)?;
    }
    make_dir(&ready_dir, crate::mounting::GROUP_MAY_ENTER)?;
    std::fs::write(&ready, "").map_err(VolumeError::io("write", &ready))
}

/// Makes a directory of a medium, for any volume.
pub(crate) fn lay(path: &Path, medium: Medium) -> Result<(), VolumeError> {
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

/// After a restart of the machine what was in memory is gone, and only the directory is left.
fn is_there(path: &Path, medium: Medium) -> Result<bool, VolumeError> {
    match medium {
        Medium::Disk => Ok(path.is_dir()),
        Medium::Memory(_) | Medium::HugePages(_) => is_mounted(path),
    }
}

/// Whether a directory is memory of its own, so that its filesystem tells how full it is.
pub(crate) fn is_own_filesystem(path: &Path) -> bool {
    mountinfo::read().is_ok_and(|mounts| mountinfo::at(&mounts, path).is_some())
}
