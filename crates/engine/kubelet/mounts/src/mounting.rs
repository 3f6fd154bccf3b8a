//! mount(2) and umount(2) helpers: tmpfs, bind mounts and mount options.

use std::ffi::CString;
use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, statvfs};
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

/// Returns true if `path` is a mount point, and otherwise creates the directory. A mount is not accessed, because that
/// fails if it is stale, and blocks while its server is down.
pub(crate) fn ensure_mount_point(path: &Path) -> Result<bool, VolumeError> {
    if is_mounted(path)? {
        return Ok(true);
    }
    make_dir(path, GROUP_MAY_ENTER).map(|()| false)
}

/// Returns whether this process is in a user namespace, as in an unprivileged LXC container.
pub fn is_in_user_namespace() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map");
    map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]))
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
    let mut flags = MountFlags::empty();
    flags.set(MountFlags::RDONLY, is_read_only);
    bind_with(source, target, flags)
}

/// Bind-mounts `source` at `target`, and adds `flags` to those of the source's mount.
pub(crate) fn bind_with(source: &Path, target: &Path, flags: MountFlags) -> Result<(), VolumeError> {
    mount_bind(source, target).map_err(VolumeError::os("mount", source))?;
    if flags.is_empty() {
        return Ok(());
    }
    // A remount clears the restrictions that it does not name. In a user namespace it fails instead.
    let remounted = restrictions(target).and_then(|kept| mount_remount(target, MountFlags::BIND | flags | kept, c""));
    remounted.map_err(|error| {
        let undone = unmount(target, UnmountFlags::NOFOLLOW);
        tracing::debug!(?undone, "unmounted bind mount after failing to set its flags");
        VolumeError::os("set the mount flags of", target)(error)
    })
}

/// Returns which of `ro`, `nosuid`, `nodev` and `noexec` a mount has.
fn restrictions(path: &Path) -> rustix::io::Result<MountFlags> {
    let (found, mut flags) = (statvfs(path)?.f_flag, MountFlags::empty());
    for (status, flag) in [
        (StatVfsMountFlags::RDONLY, MountFlags::RDONLY),
        (StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
        (StatVfsMountFlags::NODEV, MountFlags::NODEV),
        (StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
    ] {
        flags.set(flag, found.contains(status));
    }
    Ok(flags)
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
            "" | "defaults" | "auto" | "noauto" | "user" | "nouser" | "_netdev" | "nofail" => continue,
            // Options for systemd and other programs.
            _ if option.starts_with("x-") => continue,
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
        let (flags, rest) = split_options([
            "ro,noatime",
            "vers=4.1",
            "",
            "nosuid",
            "suid",
            "hard,timeo=600",
            "nofail,x-systemd.automount",
        ]);
        assert_eq!(flags, MountFlags::RDONLY | MountFlags::NOATIME);
        assert_eq!(rest, ["vers=4.1", "hard", "timeo=600"]);
    }
}
