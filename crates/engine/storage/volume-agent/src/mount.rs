//! Bind mounts, unmounting and flushing. Lookups use the mount table, and never access a volume.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use foundation::mountinfo;
use rustix::fs::{major, minor};

use crate::program::Program;

/// Returns whether `path` is a mount point.
pub(crate) fn is_mounted(path: &Path) -> Result<bool> {
    Ok(mountinfo::read()?.iter().any(|mount| mount.point == path))
}

/// Returns the mount points of a device's file system, the oldest first.
pub(crate) fn points_of(device: &Path) -> Result<Vec<PathBuf>> {
    let number = device
        .metadata()
        .with_context(|| format!("failed to access {}", device.display()))?
        .rdev();
    let mounts = mountinfo::read()?.into_iter();
    Ok(mounts
        .filter(|mount| mount.device == (major(number), minor(number)))
        .map(|mount| mount.point)
        .collect())
}

/// Bind-mounts `source`, with its flags, unless `target` is a mount point.
pub(crate) async fn bind(source: &Path, target: &Path) -> Result<()> {
    if is_mounted(target)? {
        return Ok(());
    }
    Program::new("mount", &["-o", "bind"])?
        .arg(source)
        .arg(target)
        .run()
        .await
}

/// Makes a bind mount read-only. mount(8) keeps its other flags.
pub(crate) async fn make_read_only(target: &Path) -> Result<()> {
    Program::new("mount", &["-o", "remount,bind,ro"])?
        .arg(target)
        .run()
        .await
}

/// Unmounts `path`, if it is mounted.
pub(crate) async fn unmount(path: &Path) -> Result<()> {
    match is_mounted(path)? {
        true => Program::new("umount", &[])?.arg(path).run().await,
        false => Ok(()),
    }
}

/// Unmounts `path` and removes the mount point, which also detaches the mount's copies in other namespaces.
pub(crate) async fn remove(path: &Path) -> Result<()> {
    unmount(path).await?;
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => Program::new("rmdir", &[])?.arg(path).run().await,
        Ok(_) => Ok(std::fs::remove_file(path)?),
        Err(_) => Ok(()),
    }
}

/// Writes the page cache of a device and of its file system.
pub(crate) async fn flush(device: &Path) -> Result<()> {
    match points_of(device)?.first() {
        Some(point) => Program::new("sync", &["-f"])?.arg(point).run().await,
        None => Program::new("sync", &[])?.arg(device).run().await,
    }
}
