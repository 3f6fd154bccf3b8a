//! Walk of a directory that an untrusted process changes meanwhile. Each name is resolved once, to a file descriptor.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use foundation::ordered::Order;
use parking_lot::Mutex;
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};
use rustix::fs::{AtFlags, StatxFlags};
use rustix::io::Errno;

use crate::directory::if_found;
use crate::error::{Error, Failure};
use crate::metadata::{self, DEPTH_MAX, path_of, pin};
use crate::sparse::SparseReader;

const WARNINGS_MAX: usize = 20;

/// The findings of a walk.
#[derive(Default)]
pub(crate) struct Report {
    pub failure: Failure,
    pub is_cancelled: Arc<AtomicBool>,
    /// Number of entries, including the root.
    pub entries: AtomicU64,
    pub warnings: Mutex<Vec<String>>,
}

impl Report {
    /// Returns whether the backup has failed, and records a cancellation as its failure.
    pub fn has_ended(&self) -> bool {
        if self.is_cancelled.load(Ordering::Relaxed) {
            self.failure.get_or_init(|| Error::Cancelled);
        }
        self.failure.get().is_some()
    }

    fn warn(&self, path: &Path, text: &str) {
        let mut warnings = self.warnings.lock();
        match warnings.len() {
            0..WARNINGS_MAX => warnings.push(format!(
                "{:.300} {text}",
                path.to_string_lossy().escape_debug().collect::<String>()
            )),
            WARNINGS_MAX => warnings.push("further warnings are left out".to_owned()),
            _ => {}
        }
    }

    fn fail(&self, path: &Path, error: &io::Error) {
        self.failure.get_or_init(|| Error::file("back up", path, error));
    }
}

#[derive(Clone)]
pub(crate) struct Source {
    pub root: Arc<File>,
    /// The root's path in the snapshot.
    pub path: PathBuf,
    pub report: Arc<Report>,
}

impl ReadSource for Source {
    type Open = Content;
    type Iter = Walk;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Walk {
        Walk {
            source: self.clone(),
            is_started: false,
            levels: Vec::new(),
        }
    }
}

struct Level {
    handle: File,
    path: PathBuf,
    names: std::vec::IntoIter<OsString>,
}

/// Yields each directory before its entries, in the order of their names. Ends at the first failure.
pub(crate) struct Walk {
    source: Source,
    is_started: bool,
    levels: Vec<Level>,
}

/// Returns the ID of the handle's mount, or before Linux 5.8 that of its device.
fn mount_of(handle: &File) -> io::Result<u64> {
    match rustix::fs::statx(handle, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID) {
        Ok(status) if status.stx_mask & StatxFlags::MNT_ID.bits() != 0 => Ok(status.stx_mnt_id),
        Ok(_) | Err(Errno::NOSYS) => Ok(handle.metadata()?.dev()),
        Err(error) => Err(error.into()),
    }
}

impl Walk {
    fn visit(&mut self, path: &Path, handle: io::Result<File>) -> io::Result<Option<ReadSourceEntry<Content>>> {
        let report = self.source.report.clone();
        let Some(handle) = if_found(handle)? else {
            report.warn(path, "was removed or renamed during the backup");
            return Ok(None);
        };
        if mount_of(&handle)? != mount_of(&self.source.root)? {
            report.warn(path, "is a mount point, and was skipped");
            return Ok(None);
        }
        let status = handle.metadata()?;
        let node = metadata::read(path.file_name().unwrap_or_default(), &handle, &status, |text| {
            report.warn(path, text)
        })?;
        report.entries.fetch_add(1, Ordering::Relaxed);
        let open = if status.is_dir() {
            self.enter(path, handle)?;
            None
        } else {
            status.is_file().then(|| Content {
                handle,
                status,
                file: None,
                path: path.to_owned(),
                report,
            })
        };
        Ok(Some(ReadSourceEntry {
            path: path.to_owned(),
            node,
            open,
        }))
    }

    fn enter(&mut self, path: &Path, handle: File) -> io::Result<()> {
        if self.levels.len() >= DEPTH_MAX {
            return Err(io::Error::other(format!("more than {DEPTH_MAX} nested directories")));
        }
        let mut names = Vec::new();
        for entry in fs::read_dir(path_of(&handle))? {
            names.push(entry?.file_name());
        }
        names.order();
        // A name that is replaced meanwhile can be listed twice.
        names.dedup();
        self.levels.push(Level {
            handle,
            path: path.to_owned(),
            names: names.into_iter(),
        });
        Ok(())
    }
}

impl Iterator for Walk {
    type Item = RusticResult<ReadSourceEntry<Content>>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.source.report.has_ended() {
            let (path, handle) = if std::mem::replace(&mut self.is_started, true) {
                let level = self.levels.last_mut()?;
                let Some(name) = level.names.next() else {
                    self.levels.pop();
                    continue;
                };
                (level.path.join(&name), pin(&level.handle, &name))
            } else {
                (self.source.path.clone(), self.source.root.try_clone())
            };
            match self.visit(&path, handle) {
                Ok(Some(entry)) => return Some(Ok(entry)),
                Ok(None) => {}
                Err(error) => self.source.report.fail(&path, &error),
            }
        }
        None
    }
}

/// A regular file, up to the length that its node has. It is opened only if it is read.
pub(crate) struct Content {
    handle: File,
    status: fs::Metadata,
    file: Option<SparseReader>,
    path: PathBuf,
    report: Arc<Report>,
}

impl Content {
    fn read_more(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.report.has_ended() {
            return Err(Errno::CANCELED.into());
        }
        let file = match self.file.take() {
            Some(file) => file,
            None => SparseReader::new(File::open(path_of(&self.handle))?, &self.status),
        };
        let length = self.file.insert(file).read(buffer)?;
        let version = |status: &fs::Metadata| (status.len(), status.mtime(), status.mtime_nsec());
        if length == 0 && version(&self.handle.metadata()?) != version(&self.status) {
            self.report.warn(&self.path, "changed while it was read");
        }
        Ok(length)
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.read_more(buffer);
        if let Err(error) = &result
            && error.kind() != io::ErrorKind::Interrupted
        {
            self.report.fail(&self.path, error);
        }
        result
    }
}
