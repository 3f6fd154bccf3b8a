//! The one thread that waits for the requests of all idle devices.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use foundation::task::Thread;
use parking_lot::Mutex;

use crate::connection::Connection;
use crate::os;
use crate::threads::Threads;

/// The pause after a device could get neither a new thread nor a spare.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The devices without a thread.
pub(crate) struct IdleDevices {
    /// Those that the thread has yet to see.
    added: Mutex<Vec<Arc<Connection>>>,
    /// An eventfd that interrupts the thread's wait.
    waker: File,
    /// The threads of the other devices.
    pub threads: Arc<Threads>,
}

impl IdleDevices {
    pub(crate) fn start() -> io::Result<Arc<Self>> {
        let idle = Arc::new(Self {
            added: Mutex::default(),
            waker: os::eventfd()?,
            threads: Threads::new("block device"),
        });
        let watcher = Arc::clone(&idle);
        Thread::critical("idle devices").spawn(move || watcher.watch())?;
        Ok(idle)
    }

    /// Takes a device whose thread ends. It gets a new one at the next event of its descriptors.
    pub(crate) fn add(&self, connection: Arc<Connection>) {
        self.added.lock().push(connection);
        let _ = (&self.waker).write(&1_u64.to_ne_bytes());
    }

    fn watch(&self) {
        let mut connections = Vec::new();
        loop {
            let _ = (&self.waker).read(&mut [0; 8]);
            connections.append(&mut self.added.lock());
            let descriptors = connections.iter().flat_map(|connection| connection.descriptors());
            let descriptors = descriptors.chain([self.waker.as_fd()]);
            let mut polled = Vec::from_iter(descriptors.map(|fd| os::poll_entry(fd, libc::POLLIN)));
            os::poll_entries(&mut polled, None);
            let pairs = polled.as_chunks::<2>().0.iter();
            let mut has_event = pairs.map(|[fuse, waker]| fuse.revents != 0 || waker.revents != 0);
            let mut has_failed = false;
            connections.retain(|connection| {
                let started = (has_event.next() == Some(true)).then(|| connection.resume().is_ok());
                has_failed |= started == Some(false);
                started != Some(true)
            });
            if has_failed {
                std::thread::sleep(RETRY_INTERVAL);
            }
        }
    }
}
