//! Early writeback of an image, which keeps a later flush short.
//!
//! Starting it blocks while the disk's queue is full, which for scattered writes is most of the time. So after small
//! writes it has a thread of its own. The writer waits only if the last one is still running, which limits the unwritten
//! data.

use std::thread::JoinHandle;

use foundation::task::Thread;

use crate::data_file::DataFile;

/// Writeback starts after this much data.
const BATCH_BYTES: u64 = 8 << 20;
/// The mean size of a batch's writes below which a thread pays off.
const SMALL_BYTES: u64 = 64 << 10;
const STACK_BYTES: usize = 64 << 10;

/// The data written to one file since its last writeback or sync.
#[derive(Debug, Default)]
pub(crate) struct Writeback {
    dirty_bytes: u64,
    writes: u64,
    running: Option<JoinHandle<()>>,
}

impl Writeback {
    pub(crate) fn note_write(&mut self, file: &DataFile, bytes: u64) {
        self.dirty_bytes += bytes;
        self.writes += 1;
        if self.dirty_bytes < BATCH_BYTES {
            return;
        }
        let is_small = self.dirty_bytes / self.writes < SMALL_BYTES;
        self.reset();
        self.wait();
        if is_small && let Ok(file) = file.try_clone() {
            let thread = Thread::isolated("writeback").stack_size(STACK_BYTES);
            self.running = thread.spawn(move || file.start_writeback()).ok();
        }
        if self.running.is_none() {
            file.start_writeback();
        }
    }

    /// Starts a new batch, as after a sync.
    pub(crate) fn reset(&mut self) {
        self.dirty_bytes = 0;
        self.writes = 0;
    }

    fn wait(&mut self) {
        if let Some(thread) = self.running.take() {
            // The thread has no result. A sync reports the disk's errors.
            let _ = thread.join();
        }
    }
}

/// The thread has the file open, which would keep the space of a deleted image.
impl Drop for Writeback {
    fn drop(&mut self) {
        self.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_file::Access;

    #[test]
    fn only_a_whole_batch_of_small_writes_gets_a_thread() {
        let directory = tempfile::tempdir().unwrap();
        let file = DataFile::open(directory.path().join("image"), Access::Create).unwrap();
        for (bytes, has_thread) in [(4096, true), (SMALL_BYTES, false)] {
            let mut writeback = Writeback::default();
            writeback.note_write(&file, bytes);
            writeback.reset();
            (1..BATCH_BYTES / bytes).for_each(|_| writeback.note_write(&file, bytes));
            assert!(writeback.running.is_none() && writeback.dirty_bytes > 0);
            writeback.note_write(&file, bytes);
            assert_eq!((writeback.running.is_some(), writeback.dirty_bytes), (has_thread, 0));
        }
    }
}
