//! The tree of a live directory as the input of the archiver.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use jiff::Timestamp;
use parking_lot::Mutex;
use rustix::io::Errno;

use super::spool::Spooled;
use super::tree::{Body, Entry, Missed};
use super::volume::{Volume, if_there};
use crate::metadata::{self, pin};
use crate::sparse::SparseReader;
use crate::status::Status;
use crate::walk::{Entries, Item, MOUNT_POINT, Report};

/// The treatment of a file that has changed since the scan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    /// It is left out.
    Early,
    /// It fails the backup. This pass reads a live file only if the repository has lost its content meanwhile.
    Last,
}

struct Context {
    volume: Volume,
    pass: Pass,
    report: Arc<Report>,
    missed: Arc<Mutex<Missed>>,
}

struct Level {
    /// `None` if the directory is gone.
    handle: Option<Arc<File>>,
    path: PathBuf,
    /// The position of the entry after the current one.
    next: usize,
}

/// Yields each directory before its entries.
struct Walk {
    context: Arc<Context>,
    /// `None` at the end, which releases the tree.
    tree: Option<Arc<Entry>>,
    levels: Vec<Level>,
    started: Timestamp,
}

pub(super) fn entries(
    volume: &Volume,
    tree: &Arc<Entry>,
    pass: Pass,
    report: Arc<Report>,
    missed: &Arc<Mutex<Missed>>,
) -> Entries {
    Box::new(Walk {
        context: Arc::new(Context {
            volume: volume.clone(),
            pass,
            report,
            missed: Arc::clone(missed),
        }),
        tree: Some(Arc::clone(tree)),
        levels: Vec::new(),
        started: Timestamp::now(),
    })
}

impl Walk {
    fn visit(&mut self, directory: Option<Arc<File>>, entry: &Entry, path: PathBuf) -> io::Result<Option<Item>> {
        let report = &self.context.report;
        if matches!(entry.body, Body::MountPoint) {
            report.warn(&path, MOUNT_POINT);
            return Ok(None);
        }
        let name = path.file_name().unwrap_or_default();
        let mut node = metadata::node(name, &entry.status, entry.extras.as_deref(), |text| {
            report.warn(&path, text)
        })?;
        let origin = match &entry.body {
            Body::Directory(..) => {
                let handle = directory.map(|directory| if_there(pin(&*directory, &entry.name)));
                self.levels.push(Level {
                    handle: handle.transpose()?.flatten().map(Arc::new),
                    path: path.clone(),
                    next: 0,
                });
                None
            }
            Body::Spooled(copy) => {
                // A further write to the file may leave its status as it is. With another time of change, the file is
                // read now, and again by the next backup.
                node.meta.ctime = Some(self.started);
                Some(Origin::Spool(Spooled::clone(copy)))
            }
            Body::Pending(_) | Body::Stored => Some(Origin::Live(directory, entry.name.clone())),
            Body::MountPoint | Body::Other => None,
        };
        report.entries.fetch_add(1, Ordering::Relaxed);
        let open = origin.map(|origin| -> Box<dyn Read + Send> {
            Box::new(Content {
                context: Arc::clone(&self.context),
                path: path.clone(),
                status: entry.status,
                origin,
            })
        });
        Ok(Some(Item { path, node, open }))
    }
}

impl Iterator for Walk {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        let tree = self.tree.take()?;
        while !self.context.report.has_ended() {
            let (directory, entry, path) = match self.levels.split_last_mut() {
                None => {
                    let volume = &self.context.volume;
                    (Some(Arc::clone(&volume.root)), &*tree, volume.path.clone())
                }
                Some((level, above)) => {
                    let mut parent = &*tree;
                    for level in above.iter() {
                        parent = &parent.children()[level.next - 1];
                    }
                    let Some(entry) = parent.children().get(level.next) else {
                        self.levels.pop();
                        if self.levels.is_empty() {
                            return None;
                        }
                        continue;
                    };
                    level.next += 1;
                    (level.handle.clone(), entry, level.path.join(&entry.name))
                }
            };
            match self.visit(directory, entry, path.clone()) {
                Ok(Some(item)) => {
                    self.tree = Some(Arc::clone(&tree));
                    return Some(item);
                }
                Ok(None) => {}
                Err(error) => self.context.report.fail(&path, &error),
            }
        }
        None
    }
}

enum Origin {
    Spool(Spooled),
    /// The directory, unless it is gone, and the name.
    Live(Option<Arc<File>>, OsString),
    /// With the handle of a live file.
    Open(Box<dyn Read + Send>, Option<File>),
    Changed,
}

/// A regular file. It is opened only if it is read.
struct Content {
    context: Arc<Context>,
    path: PathBuf,
    status: Status,
    origin: Origin,
}

impl Content {
    /// Returns `None` if the file has changed.
    fn read_more(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        if self.context.report.has_ended() {
            return Err(Errno::CANCELED.into());
        }
        match &mut self.origin {
            Origin::Open(reader, live) => {
                let count = reader.read(buffer)?;
                let status = live.as_ref().map(|file| if_there(Status::of(file))).transpose()?;
                return Ok(status.is_none_or(|status| status == Some(self.status)).then_some(count));
            }
            Origin::Spool(copy) => self.origin = Origin::Open(copy.open()?, None),
            Origin::Live(Some(directory), name) => {
                let Some(file) = self.context.volume.open(directory, name, &self.status)? else {
                    return Ok(None);
                };
                let reader = SparseReader::new(file.try_clone()?, &file.metadata()?);
                self.origin = Origin::Open(Box::new(reader), Some(file));
            }
            Origin::Live(None, _) | Origin::Changed => return Ok(None),
        }
        self.read_more(buffer)
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.read_more(buffer);
        let context = &self.context;
        let error = match result {
            Ok(Some(count)) => return Ok(count),
            Ok(None) if context.pass == Pass::Early => {
                // The archiver leaves out a file that it fails to read.
                if !matches!(std::mem::replace(&mut self.origin, Origin::Changed), Origin::Changed) {
                    context.missed.lock().insert((self.status.device, self.status.inode));
                    context.report.entries.fetch_sub(1, Ordering::Relaxed);
                }
                return Err(Errno::STALE.into());
            }
            Ok(None) => io::Error::other("the repository lost its content during the backup: try again"),
            Err(error) => error,
        };
        if error.kind() != io::ErrorKind::Interrupted {
            context.report.fail(&self.path, &error);
        }
        Err(error)
    }
}
