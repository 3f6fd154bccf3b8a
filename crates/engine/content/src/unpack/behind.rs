//! Large files pass through the page cache without filling it, which would push the files of pods out of memory.
//!
//! They go to the disk at an even pace, as with RocksDB's `bytes_per_sync`. Left to itself the kernel writes hundreds of megabytes at
//! once. The log's syncs wait behind those, and a virtual machine whose disk is served out of its own share of processors stands still.

use std::fs::File;
use std::num::NonZeroU64;

use rustix::fs::{Advice, fadvise};

use super::os;

/// So many bytes go to the disk at once.
const STEP_BYTES: u64 = 1 << 20;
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

    /// Goes on by so many bytes. The kernel is to write each step that is complete, and to forget what lies well behind.
    pub(crate) fn advance(&mut self, file: &File, bytes: usize) {
        let whole_steps = |bytes: u64| bytes - bytes % STEP_BYTES;
        let passed = whole_steps(self.bytes)..whole_steps(self.bytes + bytes as u64);
        self.bytes += bytes as u64;
        if passed.is_empty() {
            return;
        }
        // Both are advice: the sync at the end tells of a disk that fails.
        if let length @ Some(_) = NonZeroU64::new(passed.end.saturating_sub(self.head_bytes + KEPT_BYTES)) {
            let _ = fadvise(file, self.head_bytes, length, Advice::DontNeed);
        }
        let _ = os::start_writing(file, passed);
    }
}
