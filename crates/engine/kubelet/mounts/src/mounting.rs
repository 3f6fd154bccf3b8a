//! mount(2) and umount(2) helpers: tmpfs, bind mounts and mount options.

use std::ffi::CString;
use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, mount_remount, unmount};

use crate::{VolumeError, mountinfo};

/// Mode of directories that any container user may write to.
pub(crate) const OPEN_TO_ALL: u32 = 0o777;
/// Mode of the parent directories of volumes.
pub(crate) const GROUP_MAY_ENTER: u32 = 0o750;

/// Creates a directory and its parents, and sets its mode regardless of the umask.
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

/// Returns whether `path` is a mount point.
pub(crate) fn is_mounted(path: &Path) -> Result<bool, VolumeError> {
    Ok(mountinfo::at(&mountinfo::read()?, path).is_some())
}

fn data(options: &str, target: &Path) -> Result<CString, VolumeError> {
    CString::new(options)
        .map_err(|_| VolumeError::Invalid(format!("mount options for {} contain a NUL byte", target.display())))
}

/// Mounts a filesystem. `options` is the filesystem-specific data string.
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

/// Mounts a tmpfs of `size` bytes, with `noswap` if the kernel supports it.
pub(crate) fn mount_tmpfs(target: &Path, size: u64) -> Result<(), VolumeError> {
    let size = format!("size={size}");
    let without_swap = data(&format!("{size},noswap"), target)?;
    match mount("tmpfs", target, "tmpfs", MountFlags::empty(), &*without_swap) {
        // Kernels before 6.4 reject `noswap`.
        Err(Errno::INVAL) => mount_new("tmpfs", target, "tmpfs", MountFlags::empty(), &size),
        mounted => mounted.map_err(VolumeError::os("mount", target)),
    }
}

/// Bind-mounts `source` at `target`.
pub(crate) fn bind(source: &Path, target: &Path, is_read_only: bool) -> Result<(), VolumeError> {
    mount_bind(source, target).map_err(VolumeError::os("mount", source))?;
    if is_read_only {
        let remounted = mount_remount(target, MountFlags::BIND | MountFlags::RDONLY, c"");
        if let Err(error) = remounted.map_err(VolumeError::os("remount read-only", target)) {
            let undone = unmount(target, UnmountFlags::NOFOLLOW);
            tracing::debug!(?undone, "unmounted bind mount after failing to remount it read-only");
            return Err(error);
        }
    }
    Ok(())
}

/// Unmounts `target`. Succeeds if nothing is mounted there.
pub(crate) fn unmount_path(target: &Path) -> Result<(), VolumeError> {
    unmount_with(target, UnmountFlags::NOFOLLOW)
}

/// Force-unmounts a mount whose server is unresponsive. Unwritten data is lost.
pub(crate) fn force_unmount(target: &Path) -> Result<(), VolumeError> {
    unmount_with(
        target,
        UnmountFlags::NOFOLLOW | UnmountFlags::FORCE | UnmountFlags::DETACH,
    )
}

/// Unmounts lazily: the mount is detached now and released after its last use.
pub(crate) fn detach(target: &Path) -> Result<(), VolumeError> {
    unmount_with(target, UnmountFlags::NOFOLLOW | UnmountFlags::DETACH)
}

fn unmount_with(target: &Path, flags: UnmountFlags) -> Result<(), VolumeError> {
    match unmount(target, flags) {
        // Not a mount point, or no such path.
        Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        undone => undone.map_err(VolumeError::os("unmount", target)),
    }
}

/// Splits mount options into mount(2) flags and filesystem-specific options.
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
    fn options_are_split_into_flags_and_data() {
        let (flags, rest) = split_options(["ro,noatime", "vers=4.1", "", "nosuid", "suid", "hard,timeo=600"]);
        assert_eq!(flags, MountFlags::RDONLY | MountFlags::NOATIME);
        assert_eq!(rest, ["vers=4.1", "hard", "timeo=600"]);
    }
}
