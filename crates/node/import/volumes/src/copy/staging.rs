//! The directory of an unfinished copy. It outlives the process, so that the next pass resumes.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use engenho_mounts::Protected;
use engenho_mounts::local_path::{Inventory, VolumeLock, container_of};

use super::summary::Summary;
use crate::member::Imported;

/// Mode of the volumes' parent, which keeps the machine's users out of volumes that are open to all.
const ROOT_MODE: u32 = 0o750;

/// A locked volume.
pub(crate) struct Staging {
    /// The parent of `work` and `destination`.
    pub root: PathBuf,
    /// A private directory, with `data` and temporary files.
    pub work: PathBuf,
    pub data: PathBuf,
    destination: PathBuf,
    _lock: VolumeLock,
}

pub(crate) fn has_entries(path: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(path)?.next().is_some())
}

/// Removes a tree, but enters no mount.
pub(super) fn remove(path: &Path) -> Result<()> {
    Protected::new([])?.remove_rest(path)?;
    Ok(())
}

/// Resolves the symlinks of a path that need not exist.
fn resolve(path: &Path) -> Result<PathBuf> {
    let existing = path.ancestors().find(|above| above.exists()).unwrap_or(path);
    let mut resolved = existing.canonicalize()?;
    resolved.extend(path.strip_prefix(existing)?);
    Ok(resolved)
}

impl Staging {
    /// Locks a volume, unless its destination is in use, or overlaps the resolved directory `source`.
    pub(crate) fn lock(inventory: &Inventory, volume: &Imported, source: Option<&Path>) -> Result<Self> {
        let (name, destination) = (volume.name(), &volume.record.destination);
        ensure!(
            rustix::process::geteuid().is_root(),
            "keeping the owners of files requires root: run the command with sudo"
        );
        let lock = inventory
            .lock_for_writing(name)
            .context("failed to lock the volume, which another pass may be copying")?;
        let root = destination.parent().context("the destination has no parent")?;
        let (root, shown) = (resolve(root)?, destination.display());
        let work = root.join(format!(".{name}.import"));
        if let Some(source) = source {
            ensure!(
                [&root.join(name), &work]
                    .iter()
                    .all(|own| !own.starts_with(source) && !source.starts_with(own)),
                "{} overlaps the destination: import again with --volume-root DIR",
                source.display()
            );
        }
        let created = DirBuilder::new().recursive(true).mode(ROOT_MODE).create(&root);
        created.with_context(|| format!("failed to create {}", root.display()))?;
        let protected = Protected::new([])?;
        for path in [destination, &work] {
            ensure!(
                !path.is_symlink() && !protected.is_in(path),
                "{} is a symbolic link or has a mount: move it away",
                path.display()
            );
        }
        if let Some(pid) = container_of(destination) {
            bail!("{shown} is mounted by process {pid}: stop the pod that uses it");
        }
        Ok(Self {
            data: work.join("data"),
            destination: root.join(name),
            root,
            work,
            _lock: lock,
        })
    }

    /// Returns the directory of the previous pass, if there was one.
    pub(crate) fn previous(&self) -> Option<&Path> {
        [&*self.destination, &self.data].into_iter().find(|path| path.is_dir())
    }

    /// Refuses an existing destination, unless it has this fingerprint. The cluster's state cannot show that no pod has
    /// written there, because the restore of a snapshot takes it back.
    pub(crate) fn require_unchanged(&self, fingerprint: Option<&str>) -> Result<()> {
        let is_unchanged = match fingerprint {
            _ if !self.destination.try_exists()? => true,
            Some(fingerprint) => Summary::of(&self.destination)?.fingerprint() == fingerprint,
            None => false,
        };
        ensure!(
            is_unchanged,
            "{} already exists, and is kept because it may have newer data: move it away to copy the volume",
            self.destination.display()
        );
        Ok(())
    }

    /// Returns the fingerprint of the copy, which must be stored before that is published.
    pub(crate) fn fingerprint(&self) -> Result<String> {
        Ok(Summary::of(&self.data)?.fingerprint())
    }

    /// Creates `data`. A published copy is taken back, so that no pod can get it while it changes.
    pub(crate) fn open(&self) -> Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.data)?;
        if self.destination.exists() {
            let renamed = foundation::file::rename(&self.destination, &self.data);
            renamed.with_context(|| format!("failed to reuse {}", self.destination.display()))?;
            foundation::file::sync_directory(&self.root)?;
        }
        Ok(())
    }

    /// Makes the copy durable, and then the volume's directory.
    pub(crate) fn publish(&self) -> Result<()> {
        rustix::fs::syncfs(File::open(&self.data)?).context("failed to sync the copy")?;
        let renamed = foundation::file::rename(&self.data, &self.destination);
        renamed.with_context(|| format!("failed to create {}", self.destination.display()))?;
        remove(&self.work)
    }
}
