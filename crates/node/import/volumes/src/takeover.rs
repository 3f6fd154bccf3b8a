//! Takeover of a directory that the source could delete.
//!
//! The directory moves to its destination, and a symbolic link takes its place. The source can still run on the data,
//! and its cleanup removes only the link. A directory on another file system is copied instead.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use anyhow::{Context, Result};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::copy::Staging;
use crate::member::{Imported, Member};
use crate::record::Record;

/// Returns whether the source's path leads to the destination.
pub(crate) fn is_taken(record: &Record) -> bool {
    let resolved = record.destination.canonicalize().ok();
    resolved.is_some() && resolved == record.origin.path.canonicalize().ok()
}

/// Returns whether a takeover seems to need no copy. Two mounts of one file system cannot be told apart here.
pub(crate) fn needs_no_copy(record: &Record) -> bool {
    let above = record.destination.ancestors().find_map(|path| path.metadata().ok());
    // A missing directory is reported as such.
    let is_near = |origin: fs::Metadata| origin.is_dir() && above.is_some_and(|above| above.dev() == origin.dev());
    is_taken(record) || (!record.destination.exists() && record.origin.path.symlink_metadata().map_or(true, is_near))
}

/// Exchanges the directory for a link in one step. Returns false if it must be copied.
pub(crate) fn take(member: &Member, volume: &Imported) -> Result<bool> {
    let (old, new) = (&volume.record.origin.path, &volume.record.destination);
    if is_taken(&volume.record) {
        return Ok(true);
    }
    // An interrupted takeover has left the link.
    if fs::read_link(new).is_ok_and(|target| target == *new) {
        fs::remove_file(new).with_context(|| format!("failed to remove {}", new.display()))?;
    }
    let staging = Staging::lock(&member.inventory, volume, old.canonicalize().ok().as_deref())?;
    symlink(new, new).with_context(|| format!("failed to create {}", new.display()))?;
    if let Err(error) = renameat_with(CWD, old, CWD, new, RenameFlags::EXCHANGE) {
        fs::remove_file(new).with_context(|| format!("failed to remove {}", new.display()))?;
        return match error {
            Errno::XDEV | Errno::BUSY | Errno::INVAL => Ok(false),
            _ => Err(error).with_context(|| format!("failed to move {}", old.display())),
        };
    }
    for parent in [&*staging.root].into_iter().chain(old.parent()) {
        foundation::file::sync_directory(parent)?;
    }
    Ok(true)
}
