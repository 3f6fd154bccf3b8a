//! Disk probe: shows that a disk still works, and writes next to nothing.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::{Mode, OFlags, StatVfsMountFlags};

/// Size and alignment of a block for `O_DIRECT`.
const BLOCK_BYTES: usize = 4096;
/// Maximum size of a device's statistics: 17 numbers of 64 bits.
const STAT_BYTES_MAX: usize = 512;

/// A probe of one file system. Its calls block for as long as the disk hangs. A simulated probe cannot block, and
/// returns [`io::ErrorKind::WouldBlock`] instead.
pub trait DiskProbe: Send + Sync + 'static {
    /// Exercises the file system and its device, without writing data.
    fn check(&self) -> io::Result<()>;
    /// Writes one block and makes it durable.
    fn write(&self) -> io::Result<()>;
    /// Returns a counter of the device's finished writes, if there is one. It does not touch the disk.
    fn device_writes(&self) -> Option<u64> {
        None
    }
}

/// Probes a file that has no name, so that nothing is left behind.
pub(crate) struct OsProbe {
    file: File,
    /// The device's statistics in sysfs.
    stat: Option<File>,
}

#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

impl OsProbe {
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let (flags, mode) = (OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
        let file = File::from(rustix::fs::open(dir, flags | OFlags::TMPFILE, mode).or_else(|_| {
            let path = dir.join(".disk-probe");
            let file = rustix::fs::open(&path, flags | OFlags::CREATE | OFlags::NOFOLLOW, mode)?;
            rustix::fs::unlink(&path).map(|()| file)
        })?);
        // Some file systems have no direct I/O. The fsync still reaches their disk.
        let _ = rustix::fs::fcntl_setfl(&file, OFlags::DIRECT | OFlags::NOATIME);
        let device = file.metadata()?.dev();
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let stat = File::open(format!("/sys/dev/block/{major}:{minor}/stat")).ok();
        Ok(Self { file, stat })
    }

    /// Runs `io` again through the page cache, if the file system has accepted `O_DIRECT` but refuses its I/O.
    fn direct_if_possible(&self, mut io: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
        match io() {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                rustix::fs::fcntl_setfl(&self.file, OFlags::NOATIME)?;
                io()
            }
            result => result,
        }
    }
}

impl DiskProbe for OsProbe {
    fn check(&self) -> io::Result<()> {
        let mut block = Block([0; BLOCK_BYTES]);
        // An empty write waits for a frozen file system and fails on an aborted one, but changes no timestamp.
        self.direct_if_possible(|| self.file.write_at(&block.0[..0], 0))?;
        if rustix::fs::fstatvfs(&self.file)?
            .f_flag
            .contains(StatVfsMountFlags::RDONLY)
        {
            return Err(rustix::io::Errno::ROFS.into());
        }
        // The read and the cache flush each need an answer from the device.
        self.direct_if_possible(|| self.file.read_at(&mut block.0, 0))?;
        self.file.sync_data()
    }

    fn write(&self) -> io::Result<()> {
        // Not zeros, which a file system or a thin volume may store without a write.
        let block = Block(std::array::from_fn(|at| at as u8));
        self.direct_if_possible(|| self.file.write_at(&block.0, 0))?;
        self.file.sync_data()
    }

    fn device_writes(&self) -> Option<u64> {
        const SECTORS_WRITTEN: usize = 6;
        let mut buffer = [0; STAT_BYTES_MAX];
        let length = self.stat.as_ref()?.read_at(&mut buffer, 0).ok()?;
        let stat = std::str::from_utf8(&buffer[..length]).ok()?;
        stat.split_whitespace().nth(SECTORS_WRITTEN)?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_leaves_no_file_and_only_a_write_changes_it() {
        let dir = tempfile::tempdir().unwrap();
        let probe = OsProbe::open(dir.path()).unwrap();
        probe.check().unwrap();
        assert_eq!(probe.file.metadata().unwrap().len(), 0);
        probe.write().unwrap();
        probe.file.set_modified(std::time::UNIX_EPOCH).unwrap();
        probe.check().unwrap();
        let metadata = probe.file.metadata().unwrap();
        assert_eq!((metadata.len(), metadata.mtime()), (BLOCK_BYTES as u64, 0));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(OsProbe::open(&dir.path().join("missing")).is_err());
    }
}
