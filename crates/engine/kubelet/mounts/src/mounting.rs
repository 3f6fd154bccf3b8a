//! Mounting and unmounting, by the kernel itself.

use std::ffi::CString;
use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, mount_remount, unmount};

use crate::{VolumeError, mountinfo};

/// Mode of directories that containers with any user write to.
pub(crate) const OPEN_TO_ALL: u32 = 0o777;
/// Mode of directories above volumes.
pub(crate) const GROUP_MAY_ENTER: u32 = 0o750;

/// Makes a directory and those above it, and gives it its mode whatever the process hides from what it makes.
pub(crate) fn make_dir(path: &Path, mode: u32) -> Result<(), VolumeError> {
    if let Some(parent) = path.parent() {
        let made = DirBuilder::new().recursive(true).mode(GROUP_MAY_ENTER).create(parent);
        made.map_err(VolumeError::io("create", parent))?;
    }
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists && path.is_dir() => return Ok(()),
        made => made.map_err(VolumeError::io("create", path))?,
    }
    std::fs::set_permissions(path, Permissions::from_mode(mode)).map_err(VolumeError::io("chmod", path))
}

/// Whether something is mounted at exactly this path.
pub(crate) fn is_mounted(path: &Path) -> Result<bool, VolumeError> {
    Ok(mountinfo::at(&mountinfo::read()?, path).is_some())
}

fn data(options: &str, target: &Path) -> Result<CString, VolumeError> {
    CString::new(options).map_err(|_| VolumeError::Invalid(format!("mount options of {} have a NUL", target.display())))
}

/// Mounts a filesystem. `options` are what its driver reads.
pub(crate) fn mount_new(
    source: &str,
    target: &Path,
    fs_type: &str,
    flags: MountFlags,
    options: &str,
) -> Result<(), VolumeError> {
    let data = data(options, target)?;
    mount(source, target, fs_type, flags, &*data).map_err(VolumeError::os("mount", target))
}

/// Mounts memory that holds up to `size` bytes and is not swapped out where the kernel can promise that.
pub(crate) fn mount_tmpfs(target: &Path, size: u64) -> Result<(), VolumeError> {
    let size = format!("size={size}");
    let without_swap = data(&format!("{size},noswap"), target)?;
    match mount("tmpfs", target, "tmpfs", MountFlags::empty(), &*without_swap) {
        // Kernels before 6.4 do not know the option.
        Err(Errno::INVAL) => mount_new("tmpfs", target, "tmpfs", MountFlags::empty(), &size),
        mounted => mounted.map_err(VolumeError::os("mount", target)),
    }
}

/// Shows `source` at `target` too.
pub(crate) fn bind(source: &Path, target: &Path, is_read_only: bool) -> Result<(), VolumeError> {
    mount_bind(source, target).map_err(VolumeError::os("mount", source))?;
    if is_read_only {
        let remounted = mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, c"");
        if let Err(error) = remounted.map_err(VolumeError::os("make read-only", target)) {
            let undone = unmount(target, UnmountFlags::NOFOLLOW);
            tracing::debug!(?undone, "a mount that can't be read-only");
            return Err(error);
        }
    }
    Ok(())
}

/// Undoes a mount. One that isn't there is no error.
pub(crate) fn undo(target: &Path) -> Result<(), VolumeError> {
    undo_with(target, UnmountFlags::NOFOLLOW)
}

/// Undoes a mount whose server does not answer: what was not written yet is lost.
pub(crate) fn undo_by_force(target: &Path) -> Result<(), VolumeError> {
    undo_with(
        target,
        UnmountFlags::NOFOLLOW | UnmountFlags::FORCE | UnmountFlags::DETACH,
    )
}

/// Takes a mount out of sight. It ends when nobody uses it.
pub(crate) fn detach(target: &Path) -> Result<(), VolumeError> {
    undo_with(target, UnmountFlags::NOFOLLOW | UnmountFlags::DETACH)
}

fn undo_with(target: &Path, flags: UnmountFlags) -> Result<(), VolumeError> {
    match unmount(target, flags) {
        // Not a mount point, or not there.
        Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        undone => undone.map_err(VolumeError::os("unmount", target)),
    }
}

/// Options of a mount as users write them: those that are flags, and those that the filesystem's driver reads.
pub(crate) fn split_options<'a>(options: impl IntoIterator<Item = &'a str>) -> (MountFlags, Vec<&'a str>) {
    let mut flags = MountFlags::empty();
    let mut rest = Vec::new();
    for option in options.into_iter().flat_map(|options| options.split(',')) {
        let (flag, is_set) = match option {
            "" | "defaults" | "auto" | "noauto" | "user" | "nouser" | "_netdev" => continue,
            "ro" => (MountFlags::RDONLY, true),
            "rw" => (MountFlags::RDONLY, false),
            "nosuid" => (MountFlags::NOSUID, true),
            "suid" => (MountFlags::NOSUID, false),
            "nodev" => (MountFlags::NODEV, true),
            "dev" => (MountFlags::NODEV, false),
            "noexec" => (MountFlags::NOEXEC, true),
            "exec" => (MountFlags::NOEXEC, false),
            "sync" => (MountFlags::SYNCHRONOUS, true),
            "async" => (MountFlags::SYNCHRONOUS, false),
            "dirsync" => (MountFlags::DIRSYNC, true),
            "noatime" => (MountFlags::NOATIME, true),
            "atime" => (MountFlags::NOATIME, false),
            "nodiratime" => (MountFlags::NODIRATIME, true),
            "diratime" => (MountFlags::NODIRATIME, false),
            "relatime" => (MountFlags::RELATIME, true),
            "norelatime" => (MountFlags::RELATIME, false),
            "strictatime" => (MountFlags::STRICTATIME, true),
            "lazytime" => (MountFlags::LAZYTIME, true),
            other => {
                rest.push(other);
                continue;
            }
        };
        flags.set(flag, is_set);
    }
    (flags, rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options() {
        let (flags, rest) = split_options(["ro,noatime", "vers=4.1", "", "nosuid", "suid", "hard,timeo=600"]);
        assert_eq!(flags, MountFlags::RDONLY | MountFlags::NOATIME);
        assert_eq!(rest, ["vers=4.1", "hard", "timeo=600"]);
    }
}
