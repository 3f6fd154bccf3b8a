//! Early writeback of an image, which keeps a later flush short.
//!
//! Starting it blocks while the disk's queue is full, which for scattered writes is most of the time. So it has a thread
//! of its own. The writer waits only if the last one is still running, which limits the unwritten data.

use std::thread::JoinHandle;

use foundation::task::Thread;

use crate::data_file::DataFile;

/// Writeback starts after this much data.
const BATCH_BYTES: u64 = 8 << 20;
const STACK_BYTES: usize = 64 << 10;

/// The data written to one file since its last writeback or sync.
#[derive(Debug, Default)]
pub(crate) struct Writeback {
    dirty_bytes: u64,
    running: Option<JoinHandle<()>>,
}

impl Writeback {
    pub fn note_write(&mut self, file: &DataFile, bytes: u64) {
        self.dirty_bytes += bytes;
        if self.dirty_bytes < BATCH_BYTES {
            return;
        }
        self.dirty_bytes = 0;
        self.wait();
        self.running = file.try_clone().ok().and_then(|file| {
            let thread = Thread::isolated("writeback").stack_size(STACK_BYTES);
            thread.spawn(move || file.start_writeback()).ok()
        });
        if self.running.is_none() {
            file.start_writeback();
        }
    }

    pub fn note_sync(&mut self) {
        self.dirty_bytes = 0;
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
    fn writeback_starts_after_each_batch_that_no_sync_has_written() {
        let directory = tempfile::tempdir().unwrap();
        let file = DataFile::open(directory.path().join("image"), Access::Create).unwrap();
        let mut writeback = Writeback::default();
        writeback.note_write(&file, BATCH_BYTES - 1);
        writeback.note_sync();
        writeback.note_write(&file, BATCH_BYTES - 1);
        assert!(writeback.running.is_none());
        writeback.note_write(&file, 1);
        assert!(writeback.running.is_some());
        assert_eq!(writeback.dirty_bytes, 0);
    }
}
