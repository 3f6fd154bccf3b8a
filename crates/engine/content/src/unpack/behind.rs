//! Large files pass through the page cache without filling it, which would push the files of pods out of memory.

use std::fs::File;
use std::num::NonZeroU64;

use rustix::fs::{Advice, fadvise};

/// At least so many of the last bytes stay in memory: for members that get them next, and until they are on the disk.
const KEPT_BYTES: u64 = 16 << 20;

/// How far a file has been read or written, from its beginning on.
pub(crate) struct Passage {
    /// So many of its first bytes stay in memory.
    head_bytes: u64,
    pub(crate) bytes: u64,
}

impl Passage {
    pub(crate) fn keeping(head_bytes: u64) -> Self {
        Self { head_bytes, bytes: 0 }
    }

    /// Goes on by so many bytes, and has the kernel write and forget what lies well behind.
    pub(crate) fn advance(&mut self, file: &File, bytes: usize) {
        let before = self.bytes / KEPT_BYTES;
        self.bytes += bytes as u64;
        if self.bytes / KEPT_BYTES > before
            && let length @ Some(_) = NonZeroU64::new((before * KEPT_BYTES).saturating_sub(self.head_bytes))
        {
            // It is advice.
            let _ = fadvise(file, self.head_bytes, length, Advice::DontNeed);
        }
    }
}
