//! Local copies of changed files. They have no names, so they end with the process, even a killed one.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustic_core::Id;
use rustix::fs::{Mode, OFlags, SeekFrom, Timespec, Timestamps, UTIME_NOW, fstatvfs, futimens, ioctl_ficlone, seek};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit, setrlimit};

use super::Unsteady;
use super::volume::{Volume, failure};
use crate::error::Result;
use crate::metadata::pin;
use crate::sparse::SparseReader;
use crate::status::{Status, Time};
use crate::storage::hex;

/// Files up to this size share one file of the spool. It is also the size of one read.
const CHUNK_BYTES: usize = 256 << 10;
/// The unit in which a copy is updated.
const PIECE_BYTES: usize = 32 << 10;
static ZEROS: [u8; PIECE_BYTES] = [0; PIECE_BYTES];
const TICK_POLL: Duration = Duration::from_millis(1);

/// The copy of one file.
#[derive(Clone)]
pub(super) struct Spooled {
    file: Arc<File>,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Part { offset: u64, length: usize },
    Copy,
    Reflink,
}

impl Spooled {
    pub(crate) fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        let Kind::Part { offset, length } = self.kind else {
            return Ok(Box::new(SparseReader::new(
                self.file.try_clone()?,
                &self.file.metadata()?,
            )));
        };
        let mut content = vec![0; length];
        self.file.read_exact_at(&mut content, offset)?;
        Ok(Box::new(Cursor::new(content)))
    }
}

pub(super) struct Spool {
    /// A directory on the volume's file system, if that has unnamed files.
    near: Option<File>,
    scratch: PathBuf,
    /// The file that small files share, and its length.
    shared: Option<(Arc<File>, u64)>,
    /// The space that the copies have taken.
    bytes: u64,
    /// Outdated reflinks. Freeing them would lengthen a pause.
    outdated: Vec<Arc<File>>,
    buffers: [Vec<u8>; 2],
}

fn unnamed_in(directory: &File) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(directory, ".", flags, Mode::RUSR | Mode::WUSR)?.into())
}

impl Spool {
    pub(crate) fn new(root: &File, scratch: &Path) -> Self {
        // Each large file takes a descriptor. If there are too few, the backup fails with that cause.
        let mut descriptors = getrlimit(Resource::Nofile);
        descriptors.current = descriptors.maximum;
        let _ = setrlimit(Resource::Nofile, descriptors);
        let mount = |handle: &File| Status::of(handle).ok().map(|status| status.mount);
        // The parent comes first, because a quota on the directory is its pods'.
        let mut candidates = ["..", "."].into_iter().filter_map(|name| pin(root, name.as_ref()).ok());
        Self {
            near: candidates.find(|directory| mount(directory) == mount(root) && unnamed_in(directory).is_ok()),
            scratch: scratch.to_owned(),
            shared: None,
            bytes: 0,
            outdated: Vec::new(),
            buffers: [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]],
        }
    }

    fn create(&self) -> io::Result<Arc<File>> {
        if let Some(directory) = &self.near {
            return unnamed_in(directory).map(Arc::new);
        }
        let path = self.scratch.join(format!("spool-{}", hex(&Id::random())));
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        std::fs::remove_file(path)?;
        Ok(Arc::new(file))
    }

    fn shared(&mut self) -> io::Result<(Arc<File>, u64)> {
        let shared = match self.shared.take() {
            Some(shared) => shared,
            None => (self.create()?, 0),
        };
        Ok(self.shared.insert(shared).clone())
    }

    /// Frees the outdated copies.
    pub(crate) fn release(&mut self) {
        self.outdated.clear();
    }

    /// Returns a time that is later than that of every write so far, and not later than that of any further write.
    /// Returns `None` if the spool is on another file system than the volume.
    pub(crate) fn next_tick(&mut self, volume: &Volume) -> Result<Option<Time>> {
        if self.near.is_none() {
            return Ok(None);
        }
        let (file, _) = self.shared().map_err(failure(&volume.path))?;
        let now = Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_NOW,
        };
        let times = Timestamps {
            last_access: now,
            last_modification: now,
        };
        let touch = || -> io::Result<Time> {
            futimens(&*file, &times)?;
            Ok(Status::of(&file)?.ctime)
        };
        let first = touch().map_err(failure(&volume.path))?;
        loop {
            let time = touch().map_err(failure(&volume.path))?;
            if time != first {
                return Ok(Some(time));
            }
            volume.check()?;
            std::thread::sleep(TICK_POLL);
        }
    }

    /// Copies the first `length` bytes of a file. It shares their blocks if it can, and else updates an earlier copy.
    pub(crate) fn copy(
        &mut self,
        volume: &Volume,
        path: &Path,
        source: &File,
        length: u64,
        earlier: Option<Box<Spooled>>,
    ) -> Result<Box<Spooled>> {
        let failed = failure(path);
        if length <= CHUNK_BYTES as u64 {
            let (file, offset) = self.shared().map_err(&failed)?;
            charge(&mut self.bytes, &file, length, path)?;
            let content = &mut self.buffers[0][..length as usize];
            read_padded(source, content, 0).map_err(&failed)?;
            file.write_all_at(content, offset).map_err(&failed)?;
            self.shared = Some((Arc::clone(&file), offset + length));
            let length = content.len();
            let kind = Kind::Part { offset, length };
            return Ok(Box::new(Spooled { file, kind }));
        }
        let file = match earlier {
            Some(earlier) if earlier.kind == Kind::Copy => earlier.file,
            earlier => {
                self.outdated.extend(earlier.map(|earlier| earlier.file));
                let file = self.create().map_err(&failed)?;
                if ioctl_ficlone(&*file, source).is_ok() {
                    let kind = Kind::Reflink;
                    return Ok(Box::new(Spooled { file, kind }));
                }
                file
            }
        };
        self.update(volume, path, source, &file, length)?;
        Ok(Box::new(Spooled { file, kind: Kind::Copy }))
    }

    /// Writes the pieces in which `target` differs. It skips the holes that both files have.
    fn update(&mut self, volume: &Volume, path: &Path, source: &File, target: &File, length: u64) -> Result<()> {
        let failed = failure(path);
        target.set_len(length).map_err(&failed)?;
        let [wanted, present] = &mut self.buffers;
        let mut offset = 0;
        loop {
            volume.check()?;
            let in_target = next_data(target, offset);
            offset = in_target.min(next_data(source, offset));
            if offset >= length {
                return Ok(());
            }
            let count = (length - offset).min(CHUNK_BYTES as u64) as usize;
            read_padded(source, &mut wanted[..count], offset).map_err(&failed)?;
            if in_target < offset + count as u64 {
                read_padded(target, &mut present[..count], offset).map_err(&failed)?;
            } else {
                present
                    .chunks_mut(PIECE_BYTES)
                    .for_each(|piece| piece.copy_from_slice(&ZEROS));
            }
            for (new, old) in wanted[..count]
                .chunks(PIECE_BYTES)
                .zip(present[..count].chunks(PIECE_BYTES))
            {
                if new != old {
                    if old == &ZEROS[..old.len()] {
                        charge(&mut self.bytes, target, new.len() as u64, path)?;
                    }
                    target.write_all_at(new, offset).map_err(&failed)?;
                }
                offset += new.len() as u64;
            }
        }
    }
}

/// Adds `bytes` to the spool's space. It must leave at least as much as it takes.
fn charge(taken: &mut u64, file: &File, bytes: u64, path: &Path) -> Result<()> {
    let space = fstatvfs(file).map_err(|error| failure(path)(error.into()))?;
    *taken += bytes;
    // A file system without a size, such as ramfs, reports no blocks.
    if space.f_blocks > 0 && *taken + bytes > space.f_bavail.saturating_mul(space.f_frsize) {
        return Err(Unsteady::NoRoom.into());
    }
    Ok(())
}

/// Returns the first offset from `offset` on that may have data.
fn next_data(file: &File, offset: u64) -> u64 {
    match seek(file, SeekFrom::Data(offset)) {
        Ok(found) => found.max(offset),
        Err(Errno::NXIO) => u64::MAX,
        Err(_) => offset,
    }
}

/// Fills `buffer`, with zeros beyond the end of a file that has shrunk.
fn read_padded(file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, offset) {
            Ok(0) => break,
            Ok(count) => {
                buffer = &mut buffer[count..];
                offset += count as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer.fill(0);
    Ok(())
}
