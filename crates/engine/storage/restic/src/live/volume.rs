//! The live directory, and the conditions under which its files' times reveal every write.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::fs::{SeekFrom, fstatfs, seek, syncfs};
use rustix::io::Errno;

use super::Unsteady;
use super::tree::Found;
use crate::backup::BackupRequest;
use crate::directory::if_found;
use crate::error::{Error, Result};
use crate::metadata::{path_of, pin};
use crate::status::Status;

/// The magic numbers of ext4, XFS, Btrfs, F2FS and overlayfs.
const PROMPT: [u32; 5] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x794c_7630];
/// The magic numbers of tmpfs, ramfs and hugetlbfs.
const UNRELIABLE: [u32; 3] = [0x0102_1994, 0x8584_58f6, 0x9584_58f6];

/// Longer than a tick of the kernel's coarse clock.
const FINE_TICK: Duration = Duration::from_millis(25);
/// Longer than a tick of a file system that has whole seconds, or FAT's two.
const COARSE_TICK: Duration = Duration::from_millis(2100);
/// The kernel writes a dirty page back long before this age.
const DIRTY_SECONDS_MAX: u64 = 24 * 3600;
/// One sync of the file system replaces the syncs of more files.
const FILE_SYNCS_MAX: u64 = 256;

/// How a write through a shared mapping changes a file's times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Times {
    /// When it dirties a clean page.
    Prompt,
    /// Possibly not before the page is written back, as on NFS and ZFS.
    Deferred,
    /// Possibly never, because pages are never written back. Every round compares every file.
    Unreliable,
}

#[derive(Clone)]
pub(super) struct Volume {
    pub root: Arc<File>,
    /// The root's path in the snapshot.
    pub path: PathBuf,
    pub mount: u64,
    pub times: Times,
    /// During a pause, its end and the limit of all pauses.
    pub deadline: Option<(Instant, Duration)>,
    tick: Duration,
    /// True if no file needs a sync of its own before it is read.
    is_synced: bool,
    is_cancelled: Arc<AtomicBool>,
}

/// Returns whether a file may have dirty pages.
pub(super) fn may_be_dirty(status: &Status) -> bool {
    status.ctime.0.abs_diff(jiff::Timestamp::now().as_second()) < DIRTY_SECONDS_MAX
}

impl Volume {
    pub(crate) fn new(root: Arc<File>, request: &BackupRequest) -> io::Result<Self> {
        let status = Status::of(&root)?;
        let magic = fstatfs(&*root)?.f_type as u32;
        let times = if PROMPT.contains(&magic) {
            Times::Prompt
        } else if UNRELIABLE.contains(&magic) {
            Times::Unreliable
        } else {
            Times::Deferred
        };
        Ok(Self {
            root,
            path: request.path.as_str().into(),
            mount: status.mount,
            times,
            deadline: None,
            tick: if status.ctime.1 == 0 { COARSE_TICK } else { FINE_TICK },
            is_synced: false,
            is_cancelled: Arc::clone(&request.is_cancelled),
        })
    }

    /// Fails if the backup was cancelled, or the pause is over.
    pub(crate) fn check(&self) -> Result<()> {
        match self.deadline {
            _ if self.is_cancelled.load(Ordering::Relaxed) => Err(Error::Cancelled),
            Some((end, limit)) if Instant::now() >= end => Err(Unsteady::TooSlow(limit).into()),
            _ => Ok(()),
        }
    }

    /// Waits until a write gets another time than those that the latest scan saw.
    pub(crate) fn await_tick(&self) {
        std::thread::sleep(self.tick);
    }

    /// Makes every later write change the status that the latest scan saw. A write to a mapped page that is already
    /// dirty changes no time, so the files are synced, here or in [`Self::open`].
    pub(crate) fn settle(&mut self, found: &Found) -> Result<()> {
        self.await_tick();
        self.is_synced = found.pending_dirty > FILE_SYNCS_MAX;
        if self.is_synced { self.sync() } else { Ok(()) }
    }

    /// Makes the times show the writes so far.
    pub(crate) fn expose_mapped_writes(&self) -> Result<()> {
        match self.times {
            Times::Deferred => self.sync(),
            Times::Prompt | Times::Unreliable => Ok(()),
        }
    }

    fn sync(&self) -> Result<()> {
        let synced = File::open(path_of(&self.root)).and_then(|root| Ok(syncfs(root)?));
        synced.map_err(|error| Error::file("sync", &self.path, error))
    }

    /// Opens the file `name`, or returns `None` if that is no longer the inode with this status.
    pub(crate) fn open(&self, directory: &File, name: &OsStr, status: &Status) -> io::Result<Option<File>> {
        let Some(handle) = if_there(pin(directory, name))? else {
            return Ok(None);
        };
        let found = Status::of(&handle)?;
        if (found.mount, found.device, found.inode, found.kind())
            != (status.mount, status.device, status.inode, status.kind())
        {
            return Ok(None);
        }
        let file = File::open(path_of(&handle))?;
        if self.deadline.is_none() {
            // A write sets the times before it copies its data. This waits for the inode's lock, and so for that write.
            let _ = seek(&file, SeekFrom::Data(0));
            if !self.is_synced && found == *status && may_be_dirty(status) {
                match rustix::fs::fdatasync(&file) {
                    Ok(()) | Err(Errno::INVAL | Errno::ROFS) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(Some(file))
    }
}

/// Turns the errors of an entry that was removed or replaced into `None`.
pub(super) fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOTDIR | Errno::STALE)) => Ok(None),
        result => if_found(result),
    }
}

pub(super) fn failure(path: &Path) -> impl Fn(io::Error) -> Error + '_ {
    move |error| Error::file("back up", path, error)
}
