//! The mounts that make a container behave like a machine.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use foundation::mountinfo::{self, Mount};
use foundation::paths::Paths;
use nix::mount::{MsFlags, mount};

use super::main_process::has_inherited_processes;

const NONE: Option<&str> = None;

/// Sets up the mounts of a container that has just started.
pub(super) fn prepare(data_dir: &Path, paths: &Paths) -> Result<()> {
    // New mounts would hide the files of running pods.
    if has_inherited_processes() {
        return Ok(());
    }
    // As after a boot, the sockets, namespaces and address leases of the last run must be gone.
    if containing(&paths.run).is_some_and(|mount| mount.fs_type != "tmpfs") {
        create(&paths.run)?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("tmpfs"), &paths.run, Some("tmpfs"), flags, Some("mode=711"))
            .with_context(|| format!("failed to mount a tmpfs at {}", paths.run.display()))?;
    }
    // The pods' emptyDirs, checkpoints and logs must outlive the container, as the rest of their state does.
    for (usual, own) in [(&paths.kubelet, "kubelet"), (&paths.logs, "log/pods")] {
        let is_empty = !fs::read_dir(usual).is_ok_and(|mut entries| entries.next().is_some());
        if is_empty && is_in_root_mount(usual) && !is_in_root_mount(data_dir) {
            let own = data_dir.join(own);
            create(&own).and_then(|()| create(usual))?;
            bind(&own, usual)?;
            // Otherwise the mounts of pods would also appear in the data directory.
            set_propagation(usual, MsFlags::MS_PRIVATE)?;
        }
    }
    // CSI drivers need Bidirectional propagation. systemd does the same on a machine.
    set_propagation(Path::new("/"), MsFlags::MS_SHARED | MsFlags::MS_REC)
}

/// Returns a path, or its nearest existing ancestor.
pub(super) fn existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."))
}

/// Returns the mount that holds a path, or would hold it.
pub(super) fn containing(path: &Path) -> Option<Mount> {
    let path = existing(path).canonicalize().ok()?;
    let mounts = mountinfo::read().ok()?.into_iter();
    let above = mounts.filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}

fn is_in_root_mount(path: &Path) -> bool {
    containing(path).is_some_and(|mount| mount.point == Path::new("/"))
}

fn create(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))
}

pub(super) fn bind(source: &Path, target: &Path) -> Result<()> {
    mount(Some(source), target, NONE, MsFlags::MS_BIND, NONE)
        .with_context(|| format!("failed to mount {} at {}", source.display(), target.display()))
}

pub(super) fn set_propagation(point: &Path, flags: MsFlags) -> Result<()> {
    mount(NONE, point, NONE, flags, NONE)
        .with_context(|| format!("failed to set the mount propagation of {}", point.display()))
}
