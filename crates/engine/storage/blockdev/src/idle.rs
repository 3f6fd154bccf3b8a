//! One thread that waits for the input of all idle devices, or of all idle links.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use foundation::task::Thread;
use parking_lot::Mutex;

use crate::os;
use crate::threads::Threads;

/// The pause after a source could get neither a new thread nor a spare.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A source of input that has a thread only while it is busy.
pub trait Source: Send + Sync + 'static {
    /// Returns the descriptors to wait for. They must be the same in every call.
    fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>>;

    /// Handles input without blocking, or starts a thread for it. Returns whether the source is still idle. After an
    /// error, it is called again.
    fn on_input(self: &Arc<Self>) -> io::Result<bool>;
}

/// The sources of one kind that have no thread.
pub struct Idle<T> {
    /// Those that the thread has yet to see.
    added: Mutex<Vec<Arc<T>>>,
    /// An eventfd that interrupts the thread's wait.
    waker: File,
    /// The threads of the busy sources.
    pub threads: Arc<Threads>,
}

impl<T: Source> Idle<T> {
    /// Starts the waiting thread.
    pub fn start(name: &'static str, threads: Arc<Threads>) -> io::Result<Arc<Self>> {
        let idle = Arc::new(Self {
            added: Mutex::default(),
            waker: os::eventfd()?,
            threads,
        });
        let watcher = Arc::clone(&idle);
        Thread::critical(name).spawn(move || watcher.watch())?;
        Ok(idle)
    }

    /// Takes a source whose thread ends.
    pub fn add(&self, source: Arc<T>) {
        self.added.lock().push(source);
        let _ = (&self.waker).write(&1_u64.to_ne_bytes());
    }

    fn watch(&self) {
        // Each with whether its last call failed. It may have read its descriptors, so they need not show the input.
        let mut sources = Vec::<(Arc<T>, bool)>::new();
        loop {
            let _ = (&self.waker).read(&mut [0; 8]);
            sources.extend(self.added.lock().drain(..).map(|source| (source, false)));
            let is_retry = sources.iter().any(|(_, has_failed)| *has_failed);
            if is_retry {
                std::thread::sleep(RETRY_INTERVAL);
            }
            let descriptors = sources.iter().flat_map(|(source, _)| source.descriptors());
            let descriptors = descriptors.chain([self.waker.as_fd()]);
            let mut polled = Vec::from_iter(descriptors.map(|fd| os::poll_entry(fd, libc::POLLIN)));
            os::poll_entries(&mut polled, is_retry.then_some(Duration::ZERO));
            let mut polled = polled.iter();
            sources.retain_mut(|(source, has_failed)| {
                let own = polled.by_ref().take(source.descriptors().count());
                if own.filter(|entry| entry.revents != 0).count() == 0 && !*has_failed {
                    return true;
                }
                let is_idle = source.on_input();
                *has_failed = is_idle.is_err();
                is_idle.unwrap_or(true)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    struct Scripted {
        input: File,
        results: Mutex<Vec<io::Result<bool>>>,
        calls: mpsc::Sender<()>,
    }

    impl Source for Scripted {
        fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
            std::iter::once(self.input.as_fd())
        }

        fn on_input(self: &Arc<Self>) -> io::Result<bool> {
            let _ = (&self.input).read(&mut [0; 8]);
            self.calls.send(()).unwrap();
            self.results.lock().remove(0)
        }
    }

    #[test]
    fn source_is_retried_without_new_input_and_released_once_busy() {
        let (calls, called) = mpsc::channel();
        let input = os::eventfd().unwrap();
        let mut writer = input.try_clone().unwrap();
        let results = Mutex::new(vec![Ok(true), Err(io::ErrorKind::WouldBlock.into()), Ok(false)]);
        let idle = Idle::start("test", Threads::new("test")).unwrap();
        idle.add(Arc::new(Scripted { input, results, calls }));
        let next_call = || called.recv_timeout(Duration::from_secs(60));
        for calls in [1, 2] {
            writer.write_all(&1_u64.to_ne_bytes()).unwrap();
            (0..calls).for_each(|_| next_call().unwrap());
        }
        assert_eq!(next_call(), Err(mpsc::RecvTimeoutError::Disconnected));
    }
}
