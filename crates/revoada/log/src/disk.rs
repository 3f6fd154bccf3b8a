//! File system abstraction for all WAL and snapshot I/O.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::probe::DiskProbe;

/// Mode of [`Disk::open`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Create a new file for reading and writing. Fails with `AlreadyExists` if the file exists.
    Create,
    /// Open an existing file for reading and writing.
    Existing,
    /// Open an existing file for reading only.
    Read,
}

/// A file system.
///
/// Contract: a directory change (create, rename, remove) survives a power loss only after [`sync_dir`](Self::sync_dir)
/// of that directory. A rename is atomic and replaces its target. An open file stays readable after it is unlinked.
pub trait Disk: Send + Sync + 'static {
    /// Creates a directory and its parents. Succeeds if the directory exists.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Returns the names (not paths) of the files in a directory, in no particular order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Opens or creates a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file within one file system.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Fsyncs a directory, which makes its entries durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns true if the path exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Returns the bytes available to an unprivileged process in the file system of `dir`.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
    /// Returns a probe of the file system of `dir`, or `None` if this kind of disk has none.
    fn open_probe(&self, _dir: &Path) -> io::Result<Option<Arc<dyn DiskProbe>>> {
        Ok(None)
    }
}

/// An open file. All methods take `&self`: offsets are explicit, and calls may come from several threads.
///
/// Contract: data from [`write_at`](Self::write_at) is readable immediately, and survives a power loss only after
/// [`sync_data`](Self::sync_data) has returned `Ok`. Until then any subset of its sectors may survive.
pub trait DiskFile: Send + Sync + 'static {
    /// Reads up to `buf.len()` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;
    /// Writes all of `data` at `offset`, growing the file if needed.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Preallocates the file to at least `len` bytes (fallocate). The space is reserved and reads as zeros.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Truncates or extends the file to `len` bytes.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Makes the contents and the length durable (fdatasync).
    fn sync_data(&self) -> io::Result<()>;
    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Returns true if the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Fills `buf` from `offset`. Fails with `UnexpectedEof` if the file ends first.
pub(crate) fn read_exact_at(file: &dyn DiskFile, offset: u64, buf: &mut [u8]) -> io::Result<()> {
    let got = file.read_at(offset, buf)?;
    if got < buf.len() {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            format!(
                "unexpected end of file at byte {} while reading {} bytes at offset {offset}",
                offset + got as u64,
                buf.len()
            ),
        ));
    }
    Ok(())
}
