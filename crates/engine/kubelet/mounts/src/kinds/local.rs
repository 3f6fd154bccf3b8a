//! `local` PersistentVolumes: a directory or block device on this node.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use rustix::mount::MountFlags;

use crate::VolumeError;
use crate::fstab::{self, Needs};
use crate::mounting::{bind_with, ensure_mount_point, is_in_user_namespace, mount_new, split_options};

/// Mounts the directory, or the device's filesystem, at `target`.
pub(crate) fn set_up(
    path: &Path,
    fs_type: &str,
    options: &[String],
    target: &Path,
    is_read_only: bool,
) -> Result<(), VolumeError> {
    if ensure_mount_point(target)? {
        return Ok(());
    }
    fstab::require_mounted(path, Needs::Own)?;
    let metadata = fs::metadata(path).map_err(|error| {
        if error.kind() == std::io::ErrorKind::NotFound {
            return VolumeError::Invalid(format!("path {:?} does not exist", path.display().to_string()));
        }
        VolumeError::io("access", path)(error)
    })?;
    let (mut flags, rest) = split_options(options.iter().map(String::as_str));
    flags.set(MountFlags::RDONLY, is_read_only || flags.contains(MountFlags::RDONLY));
    if metadata.is_dir() {
        return bind_with(path, target, flags);
    }
    if !metadata.file_type().is_block_device() {
        let path = path.display();
        return Err(VolumeError::Invalid(format!(
            "{path} is neither a directory nor a block device"
        )));
    }
    let fs_type = if fs_type.is_empty() { "ext4" } else { fs_type };
    mount_new(&path.to_string_lossy(), target, fs_type, flags, &rest.join(",")).map_err(|error| {
        let path = path.display();
        VolumeError::Invalid(match is_in_user_namespace() {
            true => {
                format!("{error}: {path} cannot be mounted in a user namespace; pass its directory in from the host")
            }
            false => {
                format!("{error}: {path} must already contain a {fs_type} filesystem; local volumes are not formatted")
            }
        })
    })
}

/// Resolves the path of a raw block volume to its device.
///
/// # Errors
/// The path is not a block device.
pub(crate) fn device(path: &Path) -> Result<PathBuf, VolumeError> {
    let found = path.canonicalize().map_err(VolumeError::io("access", path))?;
    let kind = fs::metadata(&found)
        .map_err(VolumeError::io("access", path))?
        .file_type();
    if kind.is_block_device() {
        return Ok(found);
    }
    Err(VolumeError::Invalid(format!(
        "{} is not a block device",
        path.display()
    )))
}
