//! Names and directories of the store.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use foundation::task::Thread;

use crate::error::{Context, Error, Result, optional};

pub(crate) const REPLICA: &str = "replica";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const LAYERS: &str = "layers";
pub(crate) const EXTENTS: &str = "extents";
/// The start of the name of a deleted replica that snapshots still need.
pub(crate) const RETIRED: &str = "retired.";
pub(crate) const SCRATCH: &str = "scratch";
pub(crate) const LABEL: &str = "label.json";
pub(crate) const IMAGE: &str = "image";
pub(crate) const CHECKSUMS: &str = "checksums";
pub(crate) const IMPORTS: &str = ".imports";
pub(crate) const RESTORE: &str = ".restore";

fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=253).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(is_allowed)
}

/// Joins the name of a volume or snapshot, which cannot leave `directory`.
pub(crate) fn child(directory: &Path, name: &str) -> Result<PathBuf> {
    if is_name(name) {
        Ok(directory.join(name))
    } else {
        Err(Error::Name(name.into()))
    }
}

/// Returns the sorted names of the volumes or snapshots in `directory`, which need not exist.
pub(crate) fn children(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in optional(fs::read_dir(directory).context("list", directory))?
        .into_iter()
        .flatten()
    {
        let entry = entry.context("list", directory)?;
        if !entry.file_type().is_ok_and(|kind| kind.is_file()) {
            names.extend(entry.file_name().into_string().ok().filter(|name| is_name(name)));
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the directories of a volume's deleted replicas that snapshots still need.
pub(crate) fn retired(volume: &Path) -> Result<Vec<PathBuf>> {
    let is_retired = |name: &String| {
        name.strip_prefix(RETIRED)
            .is_some_and(|number| number.parse::<u64>().is_ok())
    };
    let names = children(volume)?.into_iter().filter(is_retired);
    Ok(names.map(|name| volume.join(name)).collect())
}

/// Returns true if a volume has a replica, or snapshots in any form.
pub(crate) fn has_data(volume: &Path) -> Result<bool> {
    Ok(
        exists(&volume.join(REPLICA))?
            || !children(&volume.join(SNAPSHOTS))?.is_empty()
            || !retired(volume)?.is_empty(),
    )
}

pub(crate) fn exists(path: &Path) -> Result<bool> {
    path.try_exists().context("stat", path)
}

pub(crate) fn sync(directory: &Path) -> Result<()> {
    foundation::file::sync_directory(directory).context("sync", directory)
}

/// Creates a private directory and its parents, durably.
pub(crate) fn create(directory: &Path) -> Result<()> {
    let parent = directory
        .parent()
        .filter(|parent| *parent != Path::new(""))
        .unwrap_or(Path::new("."));
    if !exists(parent)? {
        create(parent)?;
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .context("create", directory)?;
    sync(parent)
}

pub(crate) fn remove_all(directory: &Path) -> Result<()> {
    optional(fs::remove_dir_all(directory).context("remove", directory)).map(drop)
}

/// Removes a directory atomically, by way of the directory `scratch`.
pub(crate) fn retire(directory: &Path, scratch: &Path) -> Result<()> {
    if !exists(directory)? {
        return Ok(());
    }
    let trash = scratch.join(".deleted");
    remove_all(&trash)?;
    match create(scratch).and_then(|()| foundation::file::rename(directory, &trash).context("rename", directory)) {
        // Deletion is the way out of a full disk. If it is interrupted, the rest counts as damaged.
        Err(Error::Full) => remove_all(directory)?,
        renamed => renamed?,
    }
    directory.parent().map_or(Ok(()), sync)?;
    remove_image(&trash)
}

/// Removes the layers of the image in `directory`, durably.
pub(crate) fn remove_layers(directory: &Path) -> Result<()> {
    remove_all(&directory.join(LAYERS))?;
    sync(directory)
}

/// Removes a directory with an image.
pub(crate) fn remove_image(directory: &Path) -> Result<()> {
    // The last close frees the extents, which must not stall the volume's I/O.
    let image = File::open(directory.join(IMAGE));
    remove_all(directory)?;
    let _ = Thread::isolated("volume image deletion").spawn(move || drop(image));
    Ok(())
}

/// Returns the disk space of a tree. Shared extents count for each file.
pub(crate) fn used_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(status) if status.is_dir() => used_bytes(&entry.path()),
        status => status.map_or(0, |status| status.blocks() * 512),
    });
    sizes.sum()
}

/// An exclusive lock on a directory.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Lock {
    pub(crate) fn take(directory: &Path) -> Result<Self> {
        let file = File::open(directory).context("open", directory)?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => return Err(Error::InUse(directory.into())),
            locked => locked.context("lock", directory)?,
        }
        // The last holder may have removed the directory.
        let current = fs::metadata(directory).context("stat", directory)?;
        if file.metadata().context("stat", directory)?.ino() != current.ino() {
            return Err(Error::InUse(directory.into()));
        }
        Ok(Self(file))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough while a child process is between fork and exec.
        let _ = self.0.unlock();
    }
}

/// A directory under construction. It is removed unless it is published.
#[derive(Debug)]
pub(crate) struct Staging(PathBuf);

impl Staging {
    pub(crate) fn new(directory: PathBuf) -> Result<Self> {
        remove_all(&directory)?;
        create(&directory)?;
        Ok(Self(directory))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Renames the directory, whose files must be synced. It fails if `target` has any content.
    pub(crate) fn publish(self, target: &Path) -> Result<()> {
        sync(&self.0)?;
        target.parent().map_or(Ok(()), create)?;
        foundation::file::rename(&self.0, target).context("create", target)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let _ = remove_all(&self.0);
    }
}
