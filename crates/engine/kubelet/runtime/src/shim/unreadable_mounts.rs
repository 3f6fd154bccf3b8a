//! Hides the mounts from libcontainer whose line in the mount table is not UTF-8.
//!
//! One such line makes libcontainer fail every start. Any pod can cause one, by renaming the directory of its
//! `subPath` mount.

use std::fs;
use std::path::{Path, PathBuf};

use foundation::mountinfo;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use oci_spec::runtime::Spec;

use crate::protocol::Failure;

/// Maximum number of mounts that are removed from one mount point.
const STACKED_MAX: usize = 16;

/// Moves this process to a mount namespace without such mounts, if there are any. The host keeps them.
///
/// Fails if the container of `bundle` uses one, because it would get the directory that the mount covers.
pub(super) fn hide(bundle: &Path) -> Result<(), Failure> {
    let points = unreadable()?;
    if points.is_empty() {
        return Ok(());
    }
    let sources = sources(bundle)?;
    let is_used = |point: &&PathBuf| sources.iter().any(|source| source.starts_with(point));
    if let Some(point) = points.iter().find(is_used) {
        return Err(Failure::other(format!(
            "the mount at {point:?} has a name that is not UTF-8: rename its directory, or mount it elsewhere"
        )));
    }
    // Unmounts in a slave do not reach the host, and the host's later mounts still reach the container.
    let slave = MsFlags::MS_SLAVE | MsFlags::MS_REC;
    unshare(CloneFlags::CLONE_NEWNS)
        .and_then(|()| mount(None::<&str>, "/", None::<&str>, slave, None::<&str>))
        .map_err(|error| Failure::other(format!("failed to hide a mount whose name is not UTF-8: {error}")))?;
    let mut left = points.clone();
    for _ in 0..STACKED_MAX {
        for point in &left {
            // A mount that stays is reported by libcontainer.
            let _ = umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
        }
        left = unreadable()?;
        left.retain(|point| points.contains(point));
        if left.is_empty() {
            break;
        }
    }
    Ok(())
}

/// Returns the mount points of the lines that are not UTF-8.
fn unreadable() -> Result<Vec<PathBuf>, Failure> {
    let table = fs::read(mountinfo::FILE);
    let table = table.map_err(|error| Failure::other(format!("failed to read the mount table: {error}")))?;
    let lines = table.split(|byte| *byte == b'\n');
    let unreadable = lines.filter(|line| str::from_utf8(line).is_err());
    Ok(unreadable.flat_map(mountinfo::parse).map(|mount| mount.point).collect())
}

/// Returns the host paths that libcontainer mounts for a container, with symbolic links resolved.
fn sources(bundle: &Path) -> Result<Vec<PathBuf>, Failure> {
    let spec = Spec::load(bundle.join("config.json"));
    let spec =
        spec.map_err(|error| Failure::other(format!("failed to read the container's configuration: {error}")))?;
    let mounted = spec.mounts().iter().flatten().flat_map(|mount| mount.source());
    let paths = mounted.chain(spec.root().iter().map(|root| root.path()));
    Ok(paths.filter_map(|path| bundle.join(path).canonicalize().ok()).collect())
}
