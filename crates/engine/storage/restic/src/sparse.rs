//! Reader of a file that skips its holes, which would otherwise fill the page cache with zeros.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;

/// Reads a file up to the length that it had at first.
pub(crate) struct SparseReader {
    file: File,
    length: u64,
    offset: u64,
    /// The end of the current hole, or run of data.
    run_end: u64,
    is_hole: bool,
}

impl SparseReader {
    pub(crate) fn new(file: File, status: &Metadata) -> Self {
        let is_sparse = status.blocks().saturating_mul(SECTOR_BYTES) < status.len();
        Self {
            file,
            length: status.len(),
            offset: 0,
            run_end: if is_sparse { 0 } else { status.len() },
            is_hole: false,
        }
    }

    /// Returns whether a hole is at the offset, and the end of that hole or run of data.
    fn find_run(&self) -> io::Result<(bool, u64)> {
        Ok(match seek(&self.file, SeekFrom::Data(self.offset)) {
            Ok(data) if data > self.offset => (true, data),
            Ok(_) => {
                let hole = seek(&self.file, SeekFrom::Hole(self.offset)).ok();
                (false, hole.filter(|hole| *hole > self.offset).unwrap_or(self.length))
            }
            // No data follows. The file may have shrunk.
            Err(Errno::NXIO) => (true, self.file.metadata()?.len().max(self.offset)),
            // The file system does not know its holes.
            Err(_) => (false, self.length),
        })
    }
}

impl Read for SparseReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.offset == self.run_end && self.offset < self.length {
            (self.is_hole, self.run_end) = self.find_run()?;
        }
        let left = self.run_end.min(self.length) - self.offset;
        let mut bytes = left.min(buffer.len() as u64) as usize;
        if self.is_hole {
            buffer[..bytes].fill(0);
        } else {
            bytes = self.file.read_at(&mut buffer[..bytes], self.offset)?;
        }
        self.offset += bytes as u64;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn content_is_that_of_a_plain_read(islands in vec(0..60_000_u64, 0..4), length in 0..70_000_u64) {
            let file = tempfile::NamedTempFile::new().unwrap();
            for offset in islands {
                file.as_file().write_all_at(b"island", offset).unwrap();
            }
            file.as_file().set_len(length).unwrap();
            let mut read = Vec::new();
            let status = file.as_file().metadata().unwrap();
            SparseReader::new(file.reopen().unwrap(), &status).read_to_end(&mut read).unwrap();
            prop_assert!(read == std::fs::read(file.path()).unwrap());
        }
    }
}
