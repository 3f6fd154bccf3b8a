//! A directory of the host on which several development clusters mount, each in its own mount namespaces.
//!
//! Removing it detaches those mounts, and their pods would then write to the host. So each cluster holds a shared lock.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum number of times that another cluster may remove the directory before it is locked.
const ATTEMPTS_MAX: u32 = 10;

/// One cluster's use of the directory.
pub(crate) struct MountPoint {
    _lock: File,
}

/// Returns the file which records that a cluster created the directory `height` levels above `path`.
fn mark(path: &Path, height: usize) -> PathBuf {
    path.join(format!(".created-by-engenho-dev-{height}"))
}

impl MountPoint {
    /// Creates the directory if it is missing, and locks it.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        for _ in 0..ATTEMPTS_MAX {
            let missing = path.ancestors().take_while(|dir| !dir.exists()).count();
            let lock = match std::fs::create_dir_all(path).and_then(|()| File::open(path)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            lock.lock_shared()?;
            if lock.metadata()?.nlink() > 0 {
                (0..missing).try_for_each(|height| File::create(mark(path, height)).map(drop))?;
                return Ok(Self { _lock: lock });
            }
        }
        Err(io::Error::other("another process keeps removing it"))
    }

    /// Removes the directories that any cluster created, unless one uses them or they are not empty.
    pub(crate) fn remove(path: &Path) {
        if let Ok(lock) = File::open(path)
            && lock.try_lock().is_ok()
        {
            let is_created = |(height, _): &(usize, &Path)| std::fs::remove_file(mark(path, *height)).is_ok();
            let created = Vec::from_iter(path.ancestors().enumerate().take_while(is_created));
            let _ = created.iter().try_for_each(|(_, dir)| std::fs::remove_dir(dir));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_removed_by_the_last_cluster_that_uses_it() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b");
        let first = MountPoint::open(&path).unwrap();
        let second = MountPoint::open(&path).unwrap();
        first._lock.unlock().unwrap();
        MountPoint::remove(&path);
        assert!(path.exists());
        second._lock.unlock().unwrap();
        MountPoint::remove(&path);
        assert!(root.path().exists() && !root.path().join("a").exists());
    }
}
