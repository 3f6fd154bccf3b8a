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
pub struct MountPoint {
    lock: File,
    /// The directories that this cluster created, deepest first.
    created: Vec<PathBuf>,
}

impl MountPoint {
    /// Creates the directory if it is missing, and locks it.
    pub fn open(path: &Path) -> io::Result<Self> {
        for _ in 0..ATTEMPTS_MAX {
            let missing = path.ancestors().take_while(|dir| !dir.exists());
            let created = missing.map(Path::to_owned).collect();
            let lock = match std::fs::create_dir_all(path).and_then(|()| File::open(path)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            lock.lock_shared()?;
            if lock.metadata()?.nlink() > 0 {
                return Ok(Self { lock, created });
            }
        }
        Err(io::Error::other("another process keeps removing it"))
    }

    /// Removes the directories that this cluster created, unless another cluster uses them or they are not empty.
    pub fn remove(self) {
        if self.lock.try_lock().is_ok() {
            let _ = self.created.iter().try_for_each(std::fs::remove_dir);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_removed_only_if_no_other_cluster_uses_it() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b");
        MountPoint::open(&path).unwrap().remove();
        assert!(!root.path().join("a").exists());

        let first = MountPoint::open(&path).unwrap();
        let _second = MountPoint::open(&path).unwrap();
        first.remove();
        assert!(path.exists());
    }
}
