//! Safe `subPath` mounts.
//!
//! Anything that can write to a volume can plant symlinks in it, even during setup. The path is therefore resolved by
//! the kernel with `RESOLVE_BENEATH`, and the result is bind-mounted by file descriptor, so that it cannot be swapped
//! afterwards.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Stat, chmod, mkdirat, openat2, statat};
use rustix::io::Errno;

use crate::layout::{PodLayout, is_component};
use crate::mounting::{GROUP_MAY_ENTER, bind, detach, is_mounted, make_dir};
use crate::tree::stat_of;
use crate::{HostVolume, VolumeError};

/// Maximum number of `openat2` attempts. A concurrent rename makes the call fail with EAGAIN.
const TRIES_MAX: usize = 32;
/// Mode bits that new directories inherit from the volume, including setgid and sticky.
const INHERITED: u32 = 0o7777;
/// Confines a lookup to the volume.
const BELOW: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_MAGICLINKS);

/// A container's subPath mount.
#[derive(Debug, Clone, Copy)]
pub struct SubPath<'a> {
    /// Name of the container.
    pub container: &'a str,
    /// Index in the container's `volumeMounts`.
    pub mount_index: usize,
    /// The path in the volume, with variables expanded.
    pub path: &'a str,
}

/// Bind-mounts a subPath at its own host path and returns that path. A missing subPath is created as a directory.
pub(crate) fn prepare(pod: &PodLayout, volume: &HostVolume, mount: SubPath<'_>) -> Result<PathBuf, VolumeError> {
    let SubPath {
        container,
        mount_index,
        path,
    } = mount;
    if path.starts_with('/') {
        return Err(VolumeError::Invalid(format!(
            "error SubPath `{path}` must not be an absolute path"
        )));
    }
    if path.split('/').any(|part| part == "..") {
        return Err(VolumeError::Invalid(format!(
            "unable to provision SubPath `{path}`: must not contain '..'"
        )));
    }
    if !is_component(container) {
        return Err(VolumeError::Invalid(format!("invalid container name {container:?}")));
    }
    // The error must not reveal host paths to users.
    let refused = |what: &str, error: Errno| {
        tracing::warn!(volume = %volume.path.display(), path, %error, "failed to prepare subPath");
        let cause = match error {
            Errno::XDEV => "a symlink leads out of the volume".to_owned(),
            Errno::ACCESS | Errno::PERM => {
                format!("{error}: root needs access; on NFS with root_squash, create the directory on the server")
            }
            _ => error.to_string(),
        };
        VolumeError::Invalid(format!(
            "failed to {what} subPath for volumeMount {:?} of container {container:?}: {cause}",
            volume.spec_name
        ))
    };
    let root = open(CWD, &volume.path, ResolveFlags::empty()).map_err(|error| refused("prepare", error))?;
    let part = match open(&root, Path::new(path), BELOW) {
        Err(Errno::NOENT) => make(&root, &volume.path, path).map_err(|error| refused("create", error))?,
        Err(Errno::XDEV) => make(&root, &volume.path, path).map_err(|error| refused("prepare", error))?,
        part => part.map_err(|error| refused("prepare", error))?,
    };
    let stat = stat_of(&part).map_err(|error| refused("prepare", error))?;
    let target = pod
        .sub_paths()
        .join(&volume.spec_name)
        .join(container)
        .join(mount_index.to_string());
    show(&part, &stat, &target)?;
    Ok(target)
}

/// Opens a path as a directory if it is one, because only that triggers an automount.
fn open(dir: impl AsFd, path: &Path, resolve: ResolveFlags) -> rustix::io::Result<OwnedFd> {
    let (mut flags, mut last) = (OFlags::PATH | OFlags::CLOEXEC | OFlags::DIRECTORY, Errno::AGAIN);
    for _ in 0..TRIES_MAX {
        match openat2(&dir, path, flags, Mode::empty(), resolve) {
            Err(Errno::NOTDIR) if flags.contains(OFlags::DIRECTORY) => flags.remove(OFlags::DIRECTORY),
            Err(error @ (Errno::AGAIN | Errno::INTR)) => last = error,
            opened => return opened,
        }
    }
    Err(last)
}

/// Opens a path in the volume `root`, which is at `volume` on the host, and creates its missing directories.
fn make(root: &OwnedFd, volume: &Path, path: &str) -> rustix::io::Result<OwnedFd> {
    let mode = Mode::from_raw_mode(stat_of(root)?.st_mode & INHERITED);
    let mut prefix = PathBuf::from(".");
    let mut here = open(root, &prefix, BELOW)?;
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        // Resolve from the volume root each time: a symlink may point upwards as long as it stays inside the volume.
        prefix.push(part);
        here = match open(root, &prefix, BELOW) {
            Err(Errno::NOENT) => {
                match mkdirat(&here, part, mode) {
                    Err(error) if error != Errno::EXIST => return Err(error),
                    _ => {}
                }
                let made = open(root, &prefix, BELOW)?;
                // Some shares choose the mode themselves. Upstream fails here, and uses the directory at its next attempt.
                if let Err(error) = chmod(format!("/proc/self/fd/{}", made.as_raw_fd()), mode) {
                    tracing::warn!(volume = %volume.display(), path, %error, "failed to set the mode of a subPath");
                }
                made
            }
            Err(Errno::XDEV) => {
                prefix = resolve_on_host(volume, &prefix).ok_or(Errno::XDEV)?;
                open(root, &prefix, BELOW)?
            }
            found => found?,
        };
    }
    Ok(here)
}

/// Returns the path in the volume to which an absolute symlink leads, or one that leaves the volume and comes back.
/// Upstream accepts those. The result is only a hint, which the caller opens with [`BELOW`].
fn resolve_on_host(volume: &Path, path: &Path) -> Option<PathBuf> {
    let (volume, resolved) = (volume.canonicalize().ok()?, volume.join(path).canonicalize().ok()?);
    Some(Path::new(".").join(resolved.strip_prefix(volume).ok()?))
}

/// Bind-mounts the opened file at `target`, unless the same inode is already mounted there.
fn show(part: &OwnedFd, stat: &Stat, target: &Path) -> Result<(), VolumeError> {
    let is_same = |other: Stat| (other.st_dev, other.st_ino) == (stat.st_dev, stat.st_ino);
    if is_mounted(target)? {
        if statat(CWD, target, AtFlags::SYMLINK_NOFOLLOW).is_ok_and(is_same) {
            return Ok(());
        }
        // The path now refers to another file, for example after a ConfigMap update.
        detach(target)?;
    }
    make_dir(target.parent().unwrap_or(target), GROUP_MAY_ENTER)?;
    let is_dir = FileType::from_raw_mode(stat.st_mode).is_dir();
    match std::fs::symlink_metadata(target) {
        Ok(found) if found.is_dir() && !is_dir => {
            std::fs::remove_dir(target).map_err(VolumeError::io("remove", target))?;
        }
        Ok(found) if !found.is_dir() && is_dir => {
            std::fs::remove_file(target).map_err(VolumeError::io("remove", target))?;
        }
        _ => {}
    }
    if is_dir {
        make_dir(target, GROUP_MAY_ENTER)?;
    } else if !target.exists() {
        std::fs::write(target, "").map_err(VolumeError::io("create", target))?;
    }
    bind(Path::new(&format!("/proc/self/fd/{}", part.as_raw_fd())), target, false)
}
