//! The entries of a live directory in memory, the scan that updates them, and the copying of changed files.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use foundation::ordered::Order;
use rustix::fs::FileType;

use super::spool::{Spool, Spooled};
use super::volume::{Times, Volume, failure, if_there, may_be_dirty};
use crate::error::{Error, Result};
use crate::metadata::{DEPTH_MAX, Extras, path_of, pin};
use crate::status::{Status, Time};

/// The device and inode of each file that changed while it was being stored.
pub(super) type Missed = BTreeSet<(u64, u64)>;

pub(super) struct Entry {
    pub name: OsString,
    pub status: Status,
    pub extras: Option<Box<Extras>>,
    pub body: Body,
    /// True if only one scan has seen the status. The next reads the extras and names again, because they may have
    /// changed within the same tick.
    is_fresh: bool,
}

pub(super) enum Body {
    /// With its entries in the order of their names, and whether a file below it is pending.
    Directory(Vec<Entry>, bool),
    /// A file whose content has yet to be read, with an outdated copy.
    Pending(Option<Box<Spooled>>),
    /// A file whose content is in the repository.
    Stored,
    Spooled(Box<Spooled>),
    MountPoint,
    Other,
}

impl Entry {
    pub(crate) fn root() -> Self {
        Self::new(".".into())
    }

    fn new(name: OsString) -> Self {
        Self {
            name,
            status: Status::default(),
            extras: None,
            body: Body::Other,
            is_fresh: true,
        }
    }

    pub(crate) fn children(&self) -> &[Self] {
        match &self.body {
            Body::Directory(children, _) => children,
            _ => &[],
        }
    }

    /// Records that a pass has stored the pending files, except those that it missed.
    pub(crate) fn mark_stored(&mut self, missed: &Missed) {
        match &mut self.body {
            Body::Directory(children, _) => children.iter_mut().for_each(|child| child.mark_stored(missed)),
            Body::Pending(_) | Body::Stored => match missed.contains(&(self.status.device, self.status.inode)) {
                true => self.make_pending(),
                false => self.body = Body::Stored,
            },
            _ => {}
        }
    }

    /// Makes every spooled file pending again.
    pub(crate) fn distrust_copies(&mut self) {
        match &mut self.body {
            Body::Directory(children, _) => children.iter_mut().for_each(Self::distrust_copies),
            Body::Spooled(_) => self.make_pending(),
            _ => {}
        }
    }

    fn make_pending(&mut self) {
        self.body = Body::Pending(self.take_copy());
    }

    fn take_copy(&mut self) -> Option<Box<Spooled>> {
        match std::mem::replace(&mut self.body, Body::Pending(None)) {
            Body::Pending(copy) => copy,
            Body::Spooled(copy) => Some(copy),
            _ => None,
        }
    }

    fn has_pending(&self) -> bool {
        matches!(self.body, Body::Pending(_) | Body::Directory(_, true))
    }
}

/// The result of a scan, or of [`fill`].
#[derive(Default)]
pub(super) struct Found {
    /// The first entry that differs from the previous scan.
    pub changed: Option<PathBuf>,
    /// The first entry that is known to have changed after the work began.
    pub disturbed: Option<PathBuf>,
    pending_files: u64,
    pub pending_bytes: u64,
    /// Number of pending files that may have dirty pages.
    pub pending_dirty: u64,
    /// The time that the same work would take in a pause.
    pub duration: Duration,
}

impl Found {
    /// Returns whether the tree was already that of the directory.
    pub(crate) fn is_quiet(&self) -> bool {
        self.changed.is_none() && self.pending_files == 0
    }
}

struct Cursor<'a> {
    volume: &'a Volume,
    /// The path of the current entry in the snapshot.
    path: PathBuf,
    /// A time of the file system that is later than every write before the scan.
    since: Option<Time>,
    found: Found,
}

/// Updates the tree, and makes changed files pending. An entry that changed at or after `since` is a disturbance.
pub(super) fn scan(volume: &Volume, root: &mut Entry, since: Option<Time>) -> Result<Found> {
    let started = Instant::now();
    let mut cursor = Cursor::new(volume, since);
    if !cursor.scan(&volume.root, root, 0)? {
        return Err(Error::file(
            "back up",
            &volume.path,
            "the directory was removed meanwhile",
        ));
    }
    cursor.found.duration = started.elapsed();
    Ok(cursor.found)
}

/// Copies the pending files to the spool. One that changes meanwhile stays pending, and is a disturbance.
pub(super) fn fill(volume: &Volume, root: &mut Entry, spool: &mut Spool) -> Result<Found> {
    let mut cursor = Cursor::new(volume, None);
    cursor.fill(&volume.root, root, spool)?;
    Ok(cursor.found)
}

impl<'a> Cursor<'a> {
    fn new(volume: &'a Volume, since: Option<Time>) -> Self {
        Self {
            volume,
            path: volume.path.clone(),
            since,
            found: Found::default(),
        }
    }

    fn note_change(&mut self) {
        self.found.changed.get_or_insert_with(|| self.path.clone());
    }

    fn note_disturbance(&mut self) {
        self.note_change();
        self.found.disturbed.get_or_insert_with(|| self.path.clone());
    }

    /// Returns false if the entry is gone.
    fn scan(&mut self, parent: &File, entry: &mut Entry, depth: usize) -> Result<bool> {
        self.volume.check()?;
        let updated = if_there(self.update(parent, entry)).map_err(failure(&self.path))?;
        let Some(handle) = updated else {
            self.note_disturbance();
            return Ok(false);
        };
        if let (Body::Directory(children, has_pending), Some(handle)) = (&mut entry.body, handle) {
            if depth >= DEPTH_MAX {
                let cause = format!("more than {DEPTH_MAX} nested directories");
                return Err(Error::file("back up", &self.path, cause));
            }
            let listed = children.len();
            let mut result = Ok(());
            *has_pending = false;
            children.retain_mut(|child| {
                if result.is_err() {
                    return true;
                }
                self.path.push(&child.name);
                let scanned = self.scan(&handle, child, depth + 1);
                self.path.pop();
                *has_pending |= child.has_pending();
                scanned.unwrap_or_else(|error| {
                    result = Err(error);
                    true
                })
            });
            result?;
            // The names must be read again, even if an entry returns with the directory's status unchanged.
            entry.is_fresh |= children.len() < listed;
        } else if matches!(entry.body, Body::Pending(_)) {
            self.found.pending_files += 1;
            self.found.pending_bytes += entry.status.size;
            self.found.pending_dirty += u64::from(may_be_dirty(&entry.status));
        }
        Ok(true)
    }

    /// Updates one entry, without those below it. Returns the handle of a directory.
    fn update(&mut self, parent: &File, entry: &mut Entry) -> io::Result<Option<File>> {
        let seen = Status::at(parent, &entry.name)?;
        if seen.mount != self.volume.mount {
            if !matches!(entry.body, Body::MountPoint) {
                self.note_change();
                entry.status = Status::default();
                entry.body = Body::MountPoint;
            }
            return Ok(None);
        }
        if seen.kind() == FileType::RegularFile && self.volume.times == Times::Unreliable {
            entry.make_pending();
        }
        let is_known = seen == entry.status && !entry.is_fresh;
        if is_known && seen.kind() != FileType::Directory {
            return Ok(None);
        }
        let handle = pin(parent, &entry.name)?;
        let status = Status::of(&handle)?;
        if status.mount != seen.mount {
            return Err(io::ErrorKind::NotFound.into());
        }
        if is_known && status == seen {
            return Ok(Some(handle));
        }
        entry.is_fresh = status != entry.status;
        if entry.is_fresh {
            self.note_change();
            if self.since.is_some_and(|since| status.ctime >= since) {
                self.note_disturbance();
            }
            entry.status = status;
            match (status.kind(), &entry.body) {
                (FileType::RegularFile, _) => entry.make_pending(),
                (FileType::Directory, Body::Directory(..)) => {}
                (FileType::Directory, _) => entry.body = Body::Directory(Vec::new(), false),
                _ => entry.body = Body::Other,
            }
        }
        let extras = Extras::read(&handle, &status)?;
        if extras != entry.extras {
            self.note_change();
            entry.extras = extras;
        }
        if let Body::Directory(children, _) = &mut entry.body
            && list(&handle, children)?
        {
            self.note_change();
        }
        if Status::of(&handle)? != status {
            self.note_disturbance();
        }
        Ok(Some(handle))
    }

    fn fill(&mut self, parent: &File, entry: &mut Entry, spool: &mut Spool) -> Result<()> {
        self.volume.check()?;
        if let Body::Directory(children, _) = &mut entry.body {
            let Some(handle) = if_there(pin(parent, &entry.name)).map_err(failure(&self.path))? else {
                self.note_disturbance();
                return Ok(());
            };
            for child in children.iter_mut().filter(|child| child.has_pending()) {
                self.path.push(&child.name);
                self.fill(&handle, child, spool)?;
                self.path.pop();
            }
            return Ok(());
        }
        let opened = self.volume.open(parent, &entry.name, &entry.status);
        let Some(file) = opened.map_err(failure(&self.path))? else {
            self.note_disturbance();
            return Ok(());
        };
        let started = Instant::now();
        let copy = spool.copy(self.volume, &self.path, &file, entry.status.size, entry.take_copy())?;
        self.found.duration += started.elapsed();
        entry.body = Body::Spooled(copy);
        if if_there(Status::of(&file)).map_err(failure(&self.path))? != Some(entry.status) {
            entry.make_pending();
            self.note_disturbance();
        }
        Ok(())
    }
}

/// Gives `children` the names that a directory has now. Returns whether they differ.
fn list(directory: &File, children: &mut Vec<Entry>) -> io::Result<bool> {
    let mut names = Vec::new();
    for entry in fs::read_dir(path_of(directory))? {
        names.push(entry?.file_name());
    }
    names.order();
    // A name that is replaced meanwhile can be listed twice.
    names.dedup();
    if names.iter().eq(children.iter().map(|child| &child.name)) {
        return Ok(false);
    }
    let mut known = std::mem::take(children).into_iter().peekable();
    children.reserve_exact(names.len());
    for name in names {
        while known.next_if(|child| child.name < name).is_some() {}
        let child = known.next_if(|child| child.name == name);
        children.push(child.unwrap_or_else(|| Entry::new(name)));
    }
    Ok(true)
}
