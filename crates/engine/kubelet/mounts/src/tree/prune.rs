//! Removal of a member's own directories, which may have an operator's mounts or volumes inside.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::remove_tree;
use crate::{VolumeError, mountinfo};

/// Paths that a removal must leave alone: every mount point, including bind mounts, and those given by the caller.
#[derive(Debug, Clone)]
pub struct Protected(Vec<PathBuf>);

impl Protected {
    /// Reads the mount table, and adds `paths`. Symlinks that lead to them are protected as well. No network file system
    /// is accessed.
    ///
    /// # Errors
    /// The mount table cannot be read.
    pub fn new(paths: impl IntoIterator<Item = PathBuf>) -> Result<Self, VolumeError> {
        let mounts = mountinfo::read()?;
        let mut all: Vec<PathBuf> = mounts.iter().map(|mount| mount.point.clone()).collect();
        for path in paths {
            // Each spelling of the path, from fully resolved to as given.
            let spellings = path.ancestors().filter_map(|above| {
                let below = path.strip_prefix(above).ok()?;
                let resolved = mountinfo::on_network(&mounts, above).or_else(|| above.canonicalize().ok())?;
                Some(resolved.components().chain(below.components()).collect::<PathBuf>())
            });
            all.extend(spellings);
        }
        Ok(Self(all))
    }

    /// Returns whether `path` itself is protected.
    pub fn contains(&self, path: &Path) -> bool {
        self.0.contains(&resolve_parent(path))
    }

    /// Returns whether `path` is protected, or has a protected path below it.
    pub fn is_in(&self, path: &Path) -> bool {
        let path = resolve_parent(path);
        self.0.iter().any(|protected| protected.starts_with(&path))
    }

    /// Removes a file or directory tree, except for the protected paths and their parents. Follows no symlink at or
    /// below `path`. Returns the protected paths that it met. A missing path is not an error.
    ///
    /// # Errors
    /// A system call failed, or a file system was mounted in the meantime.
    pub fn remove_rest(&self, path: &Path) -> Result<Vec<PathBuf>, VolumeError> {
        let path = resolve_parent(path);
        // Test this first, because any access to the mount of an unreachable server blocks.
        if self.0.contains(&path) {
            return Ok(vec![path]);
        }
        let is_dir = match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            found => found.map_err(VolumeError::io("access", &path))?.is_dir(),
        };
        let mut kept = Vec::new();
        match (self.is_in(&path), is_dir) {
            (false, true) => remove_tree(&path)?,
            (false, false) => fs::remove_file(&path).map_err(VolumeError::io("remove", &path))?,
            (true, false) => kept.push(path),
            (true, true) => {
                for entry in fs::read_dir(&path).map_err(VolumeError::io("read", &path))? {
                    let entry = entry.map_err(VolumeError::io("read", &path))?;
                    kept.extend(self.remove_rest(&entry.path())?);
                }
            }
        }
        Ok(kept)
    }
}

/// Resolves the symlinks above a path, as the mount table does.
fn resolve_parent(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = || Some(absolute.parent()?.canonicalize().ok()?.join(absolute.file_name()?));
    resolved().unwrap_or(absolute)
}
