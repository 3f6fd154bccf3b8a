//! Preallocated disk space in a file without a name. The kernel frees it when the kubelet exits.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, Mode, OFlags};

/// `f_type` of the file systems on which preallocation holds disk space: ext4, XFS, Btrfs and F2FS.
const SUPPORTED: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];

#[derive(Debug, Default)]
pub(super) struct Reservation {
    file: Option<File>,
    length_bytes: u64,
    /// True after a failure. Nothing more is preallocated until [`Self::retry`].
    has_failed: bool,
}

impl Reservation {
    pub(crate) fn bytes(&self) -> u64 {
        self.length_bytes
    }

    pub(crate) fn retry(&mut self) {
        self.has_failed = false;
    }

    /// Changes the size on the disk of `directory`. After a failure, nothing is held.
    pub(crate) fn resize(&mut self, directory: &Path, bytes: u64) {
        if bytes == 0 || self.has_failed {
            // An open file would keep the disk from being unmounted.
            self.file = None;
            self.length_bytes = 0;
        } else if let Err(error) = self.try_resize(directory, bytes) {
            tracing::debug!(directory = %directory.display(), %error, "failed to preallocate disk space");
            self.has_failed = true;
            self.resize(directory, 0);
        }
    }

    fn try_resize(&mut self, directory: &Path, bytes: u64) -> io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None if SUPPORTED.contains(&(rustix::fs::statfs(directory)?.f_type as u32)) => {
                let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
                File::from(rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR)?)
            }
            None => return Err(io::ErrorKind::Unsupported.into()),
        };
        if bytes > self.length_bytes {
            rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
        } else {
            file.set_len(bytes)?;
        }
        self.length_bytes = bytes.min(file.metadata()?.blocks() * 512);
        self.file = Some(file);
        Ok(())
    }
}
