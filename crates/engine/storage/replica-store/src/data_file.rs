//! Positional I/O on a sparse file. Tests inject faults and power cuts here.

use std::fs::{File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::buffer::spare_capacity;
use rustix::fs::{Advice, FallocateFlags, OFlags, SeekFrom};
use rustix::io::{Errno, pread, retry_on_intr};

use crate::btrfs;
use crate::error::{Context, Error, Result};
use crate::space::Headroom;

pub(crate) static ZEROS: [u8; 4096] = [0; 4096];

pub(crate) fn is_zero(data: &[u8]) -> bool {
    data.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// The mode in which a file is opened.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Access {
    Read,
    Write,
    /// Like `Write`, and a missing file is created.
    Create,
}

/// An open file, with its path for error messages.
#[derive(Debug)]
pub(crate) struct DataFile {
    file: File,
    path: PathBuf,
}

impl DataFile {
    pub(crate) fn open(path: PathBuf, access: Access) -> Result<Self> {
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(access != Access::Read)
            .create(access == Access::Create)
            .mode(0o600);
        let file = options.open(&path).context("open", &path)?;
        // With `relatime`, a read after a write would update the inode. Only the file's owner may set the flag.
        let _ = rustix::fs::fcntl_setfl(&file, OFlags::NOATIME);
        Ok(Self { file, path })
    }

    pub(crate) fn try_clone(&self) -> Result<Self> {
        Ok(Self {
            file: self.file.try_clone().context("open", &self.path)?,
            path: self.path.clone(),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Fails if the path now leads to another file, as after a disk was mounted over the store.
    pub(crate) fn check_in_place(&self) -> Result<()> {
        let open = self.file.metadata().context("stat", &self.path)?;
        let named = self.path.metadata().context("stat", &self.path)?;
        if (open.dev(), open.ino()) == (named.dev(), named.ino()) {
            Ok(())
        } else {
            Err(Error::Replaced(self.path.clone()))
        }
    }

    pub(crate) fn length(&self) -> Result<u64> {
        Ok(self.file.metadata().context("stat", &self.path)?.len())
    }

    pub(crate) fn used_bytes(&self) -> Result<u64> {
        Ok(self.file.metadata().context("stat", &self.path)?.blocks() * 512)
    }

    pub(crate) fn headroom(&self) -> Result<Headroom> {
        Headroom::at_least(&self.file).context("read the free space of", &self.path)
    }

    /// Returns a reading of the free space that `admits` accepts. Fails with [`Error::Full`] only on a current one.
    pub(crate) fn require_room(&self, admits: impl Fn(Headroom) -> Result<bool>) -> Result<Headroom> {
        let mut headroom = self.headroom()?;
        if admits(headroom)? {
            return Ok(headroom);
        }
        if headroom.lags {
            btrfs::commit(&self.file);
            headroom = self.headroom()?;
            if admits(headroom)? {
                return Ok(headroom);
            }
        }
        Err(Error::Full)
    }

    pub(crate) fn read(&self, range: Range<u64>) -> Result<Vec<u8>> {
        let length = (range.end - range.start) as usize;
        let mut data = Vec::with_capacity(length);
        while data.len() < length {
            let offset = range.start + data.len() as u64;
            let count = retry_on_intr(|| pread(&self.file, spare_capacity(&mut data), offset));
            if count.context("read", &self.path)? == 0 {
                let cause = io::Error::other(format!("it was truncated to less than {} bytes", range.end));
                return Err(cause).context("read", &self.path);
            }
        }
        data.truncate(length);
        Ok(data)
    }

    fn change(&self, call: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        #[cfg(test)]
        crate::tests::faults::before_change(&self.path)?;
        call(&self.file)
    }

    pub(crate) fn write(&self, offset: u64, data: &[u8]) -> Result<()> {
        self.change(|file| file.write_all_at(data, offset))
            .context("write", &self.path)
    }

    /// Extends the file with a hole. It never shrinks.
    pub(crate) fn extend(&self, length: u64) -> Result<()> {
        if self.length()? >= length {
            return Ok(());
        }
        self.change(|file| file.set_len(length)).context("extend", &self.path)
    }

    /// Writes zeros, which allocates the range.
    pub(crate) fn fill(&self, range: Range<u64>) -> Result<()> {
        for offset in range.clone().step_by(ZEROS.len()) {
            self.write(offset, &ZEROS[..(range.end - offset).min(ZEROS.len() as u64) as usize])?;
        }
        Ok(())
    }

    /// Sets a range to zeros, and frees its space if the file system can.
    pub(crate) fn punch(&self, range: Range<u64>) -> Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match self.change(|file| {
            Ok(rustix::fs::fallocate(
                file,
                flags,
                range.start,
                range.end - range.start,
            )?)
        }) {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => self.overwrite_with_zeros(range),
            punched => punched.context("punch a hole in", &self.path),
        }
    }

    /// Sets a range to zeros without filling its holes. Otherwise a discard could fill the host's disk.
    pub(crate) fn overwrite_with_zeros(&self, mut range: Range<u64>) -> Result<()> {
        while let Some(start) = self.next_data(range.start)?.filter(|start| *start < range.end) {
            let block = start..(start + 1).next_multiple_of(ZEROS.len() as u64).min(range.end);
            range.start = block.end;
            // Some file systems report their holes as data.
            if !self.read(block.clone()).is_ok_and(|data| is_zero(&data)) {
                self.fill(block)?;
            }
        }
        Ok(())
    }

    pub(crate) fn sync(&self) -> Result<()> {
        #[cfg(test)]
        let synced = self.change(crate::tests::faults::sync);
        #[cfg(not(test))]
        let synced = self.change(File::sync_data);
        synced.map_err(|cause| Error::Sync {
            path: self.path.clone(),
            cause,
        })
    }

    pub(crate) fn start_writeback(&self) {
        crate::os::start_writeback(&self.file);
    }

    /// Starts to read a range into the page cache.
    pub(crate) fn prefetch(&self, offset: u64, length: NonZeroU64) {
        let _ = rustix::fs::fadvise(&self.file, offset, Some(length), Advice::WillNeed);
    }

    /// Drops the clean pages of a range from the page cache. An empty range reaches to the end of the file.
    pub(crate) fn evict(&self, range: Range<u64>) {
        let _ = rustix::fs::fadvise(
            &self.file,
            range.start,
            NonZeroU64::new(range.end - range.start),
            Advice::DontNeed,
        );
    }

    /// Returns the first offset from `offset` on that is not in a hole.
    pub(crate) fn next_data(&self, offset: u64) -> Result<Option<u64>> {
        match rustix::fs::seek(&self.file, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => Ok(None),
            found => found.map(Some).context("find the holes of", &self.path),
        }
    }

    /// Shares the extents of `source`. Returns false if the file system has no reflinks.
    pub(crate) fn reflink(&self, source: &Self) -> Result<bool> {
        match rustix::fs::ioctl_ficlone(&self.file, &source.file) {
            Err(
                Errno::OPNOTSUPP
                | Errno::XDEV
                | Errno::INVAL
                | Errno::NOTTY
                | Errno::NOSYS
                | Errno::AGAIN
                | Errno::PERM,
            ) => Ok(false),
            linked => linked.map(|()| true).context("reflink", &source.path),
        }
    }
}
