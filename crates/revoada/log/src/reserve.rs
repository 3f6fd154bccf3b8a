//! Reserved disk space, released to the WAL and the member's small files when the disk is full.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::is_out_of_space;

/// Full size of the reserve: three log segments, plus some space for small files.
const RESERVE_BYTES: u64 = 32 << 20;

/// The reserve takes at most the free space divided by this number.
const FREE_PART: u64 = 4;

/// Extra space released with each write, for metadata and for other processes that compete for the space.
const MARGIN_BYTES: u64 = 256 << 10;

/// Large allocations leave this much of the reserve, so that the member can still start.
const FLOOR_BYTES: u64 = 2 << 20;

/// Number of retries of a write. Another process can take the released space first.
const ATTEMPTS: u32 = 3;

/// A [`Disk`] that shrinks a reserve file and retries when a write fails with ENOSPC. Snapshots do not use the reserve.
#[derive(Clone)]
pub struct ReserveDisk {
    disk: Arc<dyn Disk>,
    /// Locked while the file is resized.
    path: Arc<Mutex<PathBuf>>,
}

impl ReserveDisk {
    /// Wraps `disk`. The reserve is the file at `path`; [`ReserveDisk::refill`] creates it.
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        let path = Arc::new(Mutex::new(path));
        Self { disk, path }
    }

    /// Grows the reserve toward its full size, as far as the free space allows.
    pub fn refill(&self) -> io::Result<()> {
        let path = self.path.lock();
        let mode = match self.disk.exists(&path)? {
            true => OpenMode::Existing,
            false => OpenMode::Create,
        };
        let file = self.disk.open(&path, mode)?;
        let (held, free) = (file.len()?, self.disk.free_bytes(&path)?);
        file.allocate(RESERVE_BYTES.min(held.saturating_add(free) / FREE_PART))
    }

    /// Frees up to `bytes` of the reserve, and returns whether there was anything to free.
    pub fn release(&self, bytes: u64) -> bool {
        let shrink = || {
            let path = self.path.lock();
            let file = self.disk.open(&path, OpenMode::Existing)?;
            let held = file.len()?;
            if held == 0 || (bytes > FLOOR_BYTES && held < bytes.saturating_add(FLOOR_BYTES)) {
                return Ok(false);
            }
            let left = held.saturating_sub(bytes);
            file.set_len(left)?;
            // Some file systems reuse blocks only after the truncation is in their journal.
            file.sync_data()?;
            tracing::warn!(left_bytes = left, "the disk is full; using reserved space");
            io::Result::Ok(true)
        };
        shrink().unwrap_or(false)
    }

    fn with_room<T>(&self, bytes: u64, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut result = write();
        for _ in 0..ATTEMPTS {
            if !result.as_ref().is_err_and(is_out_of_space) || !self.release(bytes + MARGIN_BYTES) {
                break;
            }
            result = write();
        }
        result
    }
}

impl Disk for ReserveDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode != OpenMode::Create || crate::snapshot::is_snapshot(path) {
            return self.disk.open(path, mode);
        }
        let file = self.with_room(0, || self.disk.open(path, mode))?;
        let reserve = self.clone();
        Ok(Arc::new(ReserveFile { file, reserve }))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.with_room(0, || self.disk.create_dir_all(dir))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.with_room(0, || self.disk.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_bytes(dir)
    }

    fn open_probe(&self, dir: &Path) -> io::Result<Option<Arc<dyn crate::DiskProbe>>> {
        self.disk.open_probe(dir)
    }
}

struct ReserveFile {
    file: Arc<dyn DiskFile>,
    reserve: ReserveDisk,
}

impl DiskFile for ReserveFile {
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.reserve
            .with_room(data.len() as u64, || self.file.write_at(offset, data))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.reserve.with_room(len, || self.file.allocate(len))
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buf)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    /// Never retried: after a failed fsync the kernel may have dropped the data.
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}
