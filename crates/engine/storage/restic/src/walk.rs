//! Walk of a directory that nobody writes to, but whose content is untrusted. Each name is resolved once, to a file descriptor.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use foundation::ordered::Order;
use parking_lot::Mutex;
use rustic_core::repofile::Node;
use rustix::fs::FileType;
use rustix::io::Errno;

use crate::error::{Error, Failure};
use crate::metadata::{self, DEPTH_MAX, Extras, path_of, pin};
use crate::sparse::SparseReader;
use crate::status::Status;

const WARNINGS_MAX: usize = 20;
pub(crate) const MOUNT_POINT: &str = "is a mount point, and was skipped";

/// An entry, with the content of a regular file.
pub(crate) struct Item {
    /// Its absolute path in the snapshot.
    pub path: PathBuf,
    pub node: Node,
    pub open: Option<Box<dyn Read + Send>>,
}

/// Each directory before its entries, in the order of their names.
pub(crate) type Entries = Box<dyn Iterator<Item = Item> + Send>;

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
    pub(crate) fn has_ended(&self) -> bool {
        if self.is_cancelled.load(Ordering::Relaxed) {
            self.failure.get_or_init(|| Error::Cancelled);
        }
        self.failure.get().is_some()
    }

    pub(crate) fn warn(&self, path: &Path, text: &str) {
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

    pub(crate) fn fail(&self, path: &Path, error: &io::Error) {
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

impl Source {
    pub(crate) fn entries(&self) -> Walk {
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

impl Walk {
    fn visit(&mut self, path: &Path, handle: io::Result<File>) -> io::Result<Option<Item>> {
        let report = self.source.report.clone();
        let handle = handle?;
        let status = Status::of(&handle)?;
        if status.mount != Status::of(&self.source.root)?.mount {
            report.warn(path, MOUNT_POINT);
            return Ok(None);
        }
        let extras = Extras::read(&handle, &status)?;
        let name = path.file_name().unwrap_or_default();
        let node = metadata::node(name, &status, extras.as_deref(), |text| report.warn(path, text))?;
        report.entries.fetch_add(1, Ordering::Relaxed);
        let open: Option<Box<dyn Read + Send>> = match status.kind() {
            FileType::Directory => {
                self.enter(path, handle)?;
                None
            }
            FileType::RegularFile => Some(Box::new(Content {
                handle,
                file: None,
                path: path.to_owned(),
                report,
            })),
            _ => None,
        };
        Ok(Some(Item {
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
        self.levels.push(Level {
            handle,
            path: path.to_owned(),
            names: names.into_iter(),
        });
        Ok(())
    }
}

impl Iterator for Walk {
    type Item = Item;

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
                Ok(Some(entry)) => return Some(entry),
                Ok(None) => {}
                Err(error) => self.source.report.fail(&path, &error),
            }
        }
        None
    }
}

/// A regular file. It is opened only if it is read.
struct Content {
    handle: File,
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
            None => SparseReader::new(File::open(path_of(&self.handle))?, &self.handle.metadata()?),
        };
        self.file.insert(file).read(buffer)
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
