//! Concurrent uploads of packs, within a limit of memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use foundation::task::Thread;
use parking_lot::Mutex;

use crate::error::{Error, Failure, Result};
use crate::storage::Storage;

/// Limits of the packs that are being uploaded. A single pack may be larger.
const UPLOADS_MAX: usize = 6;
const UPLOAD_BYTES_MAX: usize = 96 << 20;

/// The threads, oldest first, with the sizes of their packs.
type Running = VecDeque<(JoinHandle<()>, usize)>;

pub(crate) struct Uploads {
    storage: Arc<dyn Storage>,
    failure: Failure,
    running: Mutex<Running>,
}

impl Uploads {
    /// `failure` gets the first error of an upload. None starts once it is set.
    pub(crate) fn new(storage: &Arc<dyn Storage>, failure: &Failure) -> Self {
        Self {
            storage: storage.clone(),
            failure: failure.clone(),
            running: Mutex::default(),
        }
    }

    /// Starts to write a pack. That is harmless even without the lock, until an index file names it.
    pub(crate) fn start(&self, name: String, content: Bytes) -> Result<()> {
        let bytes = content.len();
        let mut running = self.running.lock();
        while (running.len() >= UPLOADS_MAX
            || running.iter().map(|upload| upload.1).sum::<usize>() + bytes > UPLOAD_BYTES_MAX)
            && self.finish_oldest(&mut running)
        {}
        self.check()?;
        let storage = self.storage.clone();
        let failure = self.failure.clone();
        let upload = Thread::isolated("pack upload").spawn(move || {
            if let Err(error) = storage.write(&name, content) {
                failure.get_or_init(|| error);
            }
        });
        running.push_back((upload.map_err(|error| Error::system("start a thread", error))?, bytes));
        Ok(())
    }

    /// Waits for the uploads that have started. Returns the operation's first failure.
    pub(crate) fn finish(&self) -> Result<()> {
        let mut running = self.running.lock();
        while self.finish_oldest(&mut running) {}
        self.check()
    }

    fn check(&self) -> Result<()> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Returns false if there is no upload.
    fn finish_oldest(&self, running: &mut Running) -> bool {
        let Some((upload, _)) = running.pop_front() else {
            return false;
        };
        if upload.join().is_err() {
            self.failure
                .get_or_init(|| Error::system("upload a pack", "the thread panicked"));
        }
        true
    }
}
