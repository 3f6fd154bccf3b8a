//! Atomic writer for projected volume files.
//!
//! As in upstream's AtomicWriter, the files are in a timestamped directory, the `..data` symlink points to it, and the
//! user-visible names are symlinks through `..data`. A reader that opens `..data` once, or watches that symlink, never
//! sees a mix of old and new files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use foundation::input;
use k8s_openapi::jiff::Timestamp;

use crate::VolumeError;
use crate::tree::remove_tree;

/// Names with this prefix are reserved for the writer.
const RESERVED: &str = "..";
const DATA: &str = "..data";
const NEW_DATA: &str = "..data_tmp";
const PATH_BYTES_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 255;
const DIR_MODE: u32 = 0o755;
/// Maximum number of attempts to find an unused timestamped directory name.
const TRIES_MAX: u32 = 100;

/// One file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct File {
    pub data: Vec<u8>,
    /// Permission bits.
    pub mode: u32,
    /// Owner UID; `None` for root.
    pub owner: Option<u32>,
}

/// Files by path. Paths are relative; their parts are separated by `/`.
pub(crate) type Payload = BTreeMap<String, File>;

/// Replaces the files in `target` with `payload`. `finish` is called on the directory before the new files become
/// visible. Returns whether anything was written.
///
/// # Errors
/// A path is invalid, or a write failed. The old files remain in place.
pub(crate) fn write(
    target: &Path,
    payload: &Payload,
    finish: &mut dyn FnMut(&Path) -> Result<(), VolumeError>,
) -> Result<bool, VolumeError> {
    let payload = checked(payload)?;
    let current = match fs::read_link(target.join(DATA)) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        link => Some(link.map_err(VolumeError::io("read", target.join(DATA)))?),
    };
    let is_same = current.as_ref().is_some_and(|dir| holds(&target.join(dir), &payload));
    if !is_same {
        let new = new_dir(target)?;
        let written = fill(&target.join(&new), &payload)
            .and_then(|()| finish(target))
            .and_then(|()| switch(target, &new));
        if let Err(error) = written {
            let left = remove_tree(&target.join(&new));
            tracing::debug!(?left, "discarded new volume files after a failed write");
            return Err(error);
        }
    }
    // Run even if nothing changed, because an earlier attempt may have been interrupted here.
    show(target, &payload)?;
    let current = fs::read_link(target.join(DATA)).map_err(VolumeError::io("read", target.join(DATA)))?;
    clean(target, &current, &payload)?;
    Ok(!is_same)
}

/// Validates and normalises the payload's paths.
fn checked(payload: &Payload) -> Result<BTreeMap<PathBuf, &File>, VolumeError> {
    let invalid = |why: String| Err(VolumeError::Invalid(format!("invalid path: {why}")));
    let mut clean = BTreeMap::new();
    for (path, file) in payload {
        let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
        if parts.is_empty() {
            return invalid(format!("must not be empty: {path:?}"));
        }
        if path.starts_with('/') {
            return invalid(format!("must be relative path: {path}"));
        }
        if path.len() > PATH_BYTES_MAX {
            return invalid(format!("must be less than or equal to {PATH_BYTES_MAX} characters"));
        }
        if parts.contains(&"..") || path.contains('\0') {
            return invalid(format!("must not contain '..': {path:?}"));
        }
        if parts.iter().any(|part| part.len() > NAME_BYTES_MAX) {
            return invalid(format!(
                "filenames must be less than or equal to {NAME_BYTES_MAX} characters"
            ));
        }
        if parts[0].starts_with(RESERVED) {
            return invalid(format!("must not start with '..': {path}"));
        }
        clean.insert(parts.iter().collect::<PathBuf>(), file);
    }
    Ok(clean)
}

/// Returns whether `dir` holds exactly these files. An unreadable file counts as different.
fn holds(dir: &Path, payload: &BTreeMap<PathBuf, &File>) -> bool {
    let mut left = vec![PathBuf::new()];
    let mut found = 0;
    while let Some(below) = left.pop() {
        let Ok(entries) = fs::read_dir(dir.join(&below)) else {
            return false;
        };
        for entry in entries {
            let Ok(entry) = entry else { return false };
            let path = below.join(entry.file_name());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                left.push(path);
                continue;
            }
            let is_same = payload.get(&path).is_some_and(|file| {
                input::read(entry.path(), file.data.len() as u64).is_ok_and(|data| data == file.data)
            });
            if !is_same {
                return false;
            }
            found += 1;
        }
    }
    found == payload.len()
}

/// Creates a timestamped directory and returns its name.
fn new_dir(target: &Path) -> Result<PathBuf, VolumeError> {
    for _ in 0..TRIES_MAX {
        let now = Timestamp::now();
        let name = PathBuf::from(format!(
            "{}.{:09}",
            now.strftime("..%Y_%m_%d_%H_%M_%S"),
            now.subsec_nanosecond().unsigned_abs()
        ));
        let path = target.join(&name);
        match fs::DirBuilder::new().mode(DIR_MODE).create(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            made => made.map_err(VolumeError::io("create", &path))?,
        }
        // Set the mode regardless of the umask.
        fs::set_permissions(&path, Permissions::from_mode(DIR_MODE)).map_err(VolumeError::io("chmod", &path))?;
        return Ok(name);
    }
    let path = target.join(RESERVED);
    Err(VolumeError::io("create", path)(ErrorKind::AlreadyExists.into()))
}

fn fill(dir: &Path, payload: &BTreeMap<PathBuf, &File>) -> Result<(), VolumeError> {
    let mut made = BTreeSet::new();
    for (path, file) in payload {
        let parents: Vec<_> = path.ancestors().skip(1).filter(|path| *path != Path::new("")).collect();
        for parent in parents.into_iter().rev() {
            if made.insert(parent) {
                let parent = dir.join(parent);
                fs::create_dir(&parent).map_err(VolumeError::io("create", &parent))?;
                fs::set_permissions(&parent, Permissions::from_mode(DIR_MODE))
                    .map_err(VolumeError::io("chmod", &parent))?;
            }
        }
        let path = dir.join(path);
        let write = || {
            let mut opened = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)?;
            opened.write_all(&file.data)?;
            if file.owner.is_some() {
                chown(&path, file.owner, None)?;
            }
            opened.set_permissions(Permissions::from_mode(file.mode))
        };
        write().map_err(VolumeError::io("write", &path))?;
    }
    Ok(())
}

/// Atomically points `..data` at the new directory.
fn switch(target: &Path, new: &Path) -> Result<(), VolumeError> {
    let link = target.join(NEW_DATA);
    let refused = VolumeError::io("link", &link);
    let switched = (|| {
        match fs::remove_file(&link) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        symlink(new, &link)?;
        fs::rename(&link, target.join(DATA))
    })();
    switched.map_err(refused)
}

/// Returns the payload's top-level names.
fn tops(payload: &BTreeMap<PathBuf, &File>) -> BTreeSet<PathBuf> {
    payload
        .keys()
        .filter_map(|path| path.iter().next())
        .map(PathBuf::from)
        .collect()
}

/// Creates the user-visible symlinks.
fn show(target: &Path, payload: &BTreeMap<PathBuf, &File>) -> Result<(), VolumeError> {
    for name in tops(payload) {
        let link = target.join(&name);
        match symlink(Path::new(DATA).join(&name), &link) {
            // The symlink, or the mount point of a nested volume, may already exist.
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(VolumeError::io("link", link)(error)),
            _ => {}
        }
    }
    Ok(())
}

/// Removes stale symlinks and old timestamped directories.
fn clean(target: &Path, current: &Path, payload: &BTreeMap<PathBuf, &File>) -> Result<(), VolumeError> {
    let tops = tops(payload);
    let entries = fs::read_dir(target).map_err(VolumeError::io("read", target))?;
    for entry in entries {
        let entry = entry.map_err(VolumeError::io("read", target))?;
        let (name, path) = (PathBuf::from(entry.file_name()), entry.path());
        let Ok(kind) = entry.file_type() else { continue };
        let is_own = name.as_os_str().as_encoded_bytes().starts_with(RESERVED.as_bytes());
        if kind.is_dir() && is_own && name != current {
            remove_tree(&path)?;
        } else if kind.is_symlink() && !is_own && !tops.contains(&name) {
            let leads_here = fs::read_link(&path).is_ok_and(|link| link.starts_with(DATA));
            if leads_here {
                fs::remove_file(&path).map_err(VolumeError::io("remove", &path))?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
#[path = "atomic_tests.rs"]
mod tests;
