//! Deadlines for the requests to a directory. A system call on a dead share or a frozen disk never returns.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use foundation::task::Thread;
use rustic_core::{FileType, Id};

use crate::error::{Error, Result};
use crate::repository::{Location, Repository};
use crate::storage::Storage;

/// Time for each request until the first write has ended, so that a repository that already hangs is given up early.
const FIRST: Duration = Duration::from_secs(2 * 60);
/// Time for each later request. It is the longest outage that is waited out on S3.
const LATER: Duration = Duration::from_secs(15 * 60);
/// A request notices the timeout of another one within this time.
const POLL: Duration = Duration::from_secs(1);

impl Repository {
    /// Runs `open`, and returns a repository whose operations fail with [`Error::Storage`] if it stops answering.
    ///
    /// A request that hangs leaves its thread behind, so use this only in a process that ends after a failure.
    pub fn open_with_deadlines<E: From<Error> + Send + 'static>(
        location: &Location,
        open: impl FnOnce() -> Result<Self, E> + Send + 'static,
    ) -> Result<Self, E> {
        let name = match location {
            Location::Directory(path) => path.display().to_string(),
            Location::S3(bucket) => bucket.url(""),
        };
        let watchdog = Watchdog::new(name);
        let mut repository = watchdog.run(FIRST, open)??;
        // The S3 client has deadlines of its own.
        if !repository.storage.is_remote() {
            repository.storage = Arc::new(Bounded {
                inner: repository.storage,
                watchdog,
                has_written: AtomicBool::new(false),
            });
        }
        Ok(repository)
    }
}

/// Runs requests in threads. After one has timed out, all fail.
struct Watchdog {
    location: String,
    timeout: OnceLock<Error>,
}

impl Watchdog {
    fn new(location: String) -> Self {
        Self {
            location,
            timeout: OnceLock::new(),
        }
    }

    fn check(&self) -> Result<()> {
        self.timeout.get().cloned().map_or(Ok(()), Err)
    }

    fn run<T: Send + 'static>(&self, limit: Duration, request: impl FnOnce() -> T + Send + 'static) -> Result<T> {
        self.check()?;
        let (sender, receiver) = mpsc::sync_channel(1);
        Thread::isolated("repository request")
            .spawn(move || drop(sender.send(request())))
            .map_err(|error| Error::system("start a thread", error))?;
        let started = Instant::now();
        loop {
            match receiver.recv_timeout(POLL.min(limit)) {
                Ok(response) => return Ok(response),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Error::system("use the backup repository", "the thread panicked"));
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            if started.elapsed() >= limit {
                let _ = self.timeout.set(Error::Storage(format!(
                    "the backup repository {} did not answer for {} minutes: check its disk or server",
                    self.location,
                    limit.as_secs() / 60
                )));
            }
            self.check()?;
        }
    }
}

struct Bounded {
    inner: Arc<dyn Storage>,
    watchdog: Watchdog,
    has_written: AtomicBool,
}

impl Bounded {
    fn limit(&self) -> Duration {
        if self.has_written.load(Ordering::Relaxed) {
            LATER
        } else {
            FIRST
        }
    }

    fn request<T: Send + 'static>(
        &self,
        limit: Duration,
        name: &str,
        request: impl FnOnce(&dyn Storage, &str) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let inner = Arc::clone(&self.inner);
        let name = name.to_owned();
        self.watchdog.run(limit, move || request(&*inner, &name))?
    }
}

/// A walk of all packs takes any time. If it hangs, so does the next refresh of the lock, which ends both.
const WALK: Duration = Duration::MAX;

impl Storage for Bounded {
    fn location(&self) -> String {
        self.inner.location()
    }

    fn is_empty(&self) -> Result<bool> {
        self.request(self.limit(), "", |storage, _| storage.is_empty())
    }

    fn list(&self, folder: &str) -> Result<Vec<(Id, u64)>> {
        let is_walk = folder == FileType::Pack.dirname();
        let limit = if is_walk { WALK } else { self.limit() };
        self.request(limit, folder, |storage, folder| storage.list(folder))
    }

    fn read(&self, name: &str, range: Option<Range<usize>>) -> Result<Option<Bytes>> {
        self.request(self.limit(), name, |storage, name| storage.read(name, range))
    }

    fn write(&self, name: &str, content: Bytes) -> Result<()> {
        let written = self.request(self.limit(), name, |storage, name| storage.write(name, content));
        self.has_written.store(true, Ordering::Relaxed);
        written
    }

    fn write_if_absent(&self, name: &str, content: Bytes) -> Result<()> {
        self.request(self.limit(), name, |storage, name| {
            storage.write_if_absent(name, content)
        })
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.request(self.limit(), name, |storage, name| storage.remove(name))
    }

    fn free_bytes(&self) -> Result<Option<u64>> {
        self.request(self.limit(), "", |storage, _| storage.free_bytes())
    }

    fn remove_leftovers(&self) -> Result<()> {
        self.request(WALK, "", |storage, _| storage.remove_leftovers())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_that_hangs_ends_those_that_wait_and_all_later_ones() {
        let watchdog = Watchdog::new("/share".to_owned());
        assert_eq!(watchdog.run(WALK, || 7).unwrap(), 7);
        let (_release_walk, walk) = mpsc::channel::<()>();
        let (_release_write, write) = mpsc::channel::<()>();
        let (started, has_started) = mpsc::channel();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| watchdog.run(WALK, move || (started.send(()), walk.recv())));
            has_started.recv().unwrap();
            let error = watchdog.run(Duration::ZERO, move || write.recv()).unwrap_err();
            assert!(error.to_string().contains("/share did not answer"), "{error}");
            assert!(matches!(waiting.join().unwrap(), Err(Error::Storage(_))));
        });
        assert!(matches!(watchdog.run(WALK, || 7), Err(Error::Storage(_))));
    }
}
