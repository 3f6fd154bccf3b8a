//! Incremental writeback and page cache eviction for large files, so that they do not push the files of pods out of
//! memory.
//!
//! Data is written to disk at an even pace, as with RocksDB's `bytes_per_sync`. By default the kernel writes hundreds
//! of megabytes at once. That delays the fsyncs of the Raft log, and stalls a virtual machine whose disk I/O is charged
//! to its own CPU share.

use std::fs::File;
use std::num::NonZeroU64;

use rustix::fs::{Advice, fadvise};

use super::os;

/// Bytes per writeback step.
const STEP_BYTES: u64 = 1 << 20;
/// Minimum number of trailing bytes that stay cached: peers read them next, and they may not be on disk yet.
const KEPT_BYTES: u64 = 16 << 20;

/// Tracks the position of a sequential read or write, to drive writeback and eviction.
pub(crate) struct Writeback {
    /// Number of leading bytes that stay cached.
    head_bytes: u64,
    pub(crate) bytes: u64,
}

impl Writeback {
    pub(crate) fn keeping(head_bytes: u64) -> Self {
        Self { head_bytes, bytes: 0 }
    }

    /// Advances by `bytes`. Starts writeback of each completed step, and evicts older data from the page cache.
    pub(crate) fn advance(&mut self, file: &File, bytes: usize) {
        let whole_steps = |bytes: u64| bytes - bytes % STEP_BYTES;
        let passed = whole_steps(self.bytes)..whole_steps(self.bytes + bytes as u64);
        self.bytes += bytes as u64;
        if passed.is_empty() {
            return;
        }
        // Both calls are advisory. The final sync reports disk errors.
        if let length @ Some(_) = NonZeroU64::new(passed.end.saturating_sub(self.head_bytes + KEPT_BYTES)) {
            let _ = fadvise(file, self.head_bytes, length, Advice::DontNeed);
        }
        let _ = os::start_writing(file, passed);
    }
}
