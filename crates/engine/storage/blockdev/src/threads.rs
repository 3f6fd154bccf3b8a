//! Threads that start on demand, with a few spares for a host that has run out of PIDs.

use std::ffi::CString;
use std::io;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, OnceLock};

use foundation::task::Thread;
use parking_lot::Mutex;

/// The most threads of one kind that stay parked after their work.
const SPARES_MAX: usize = 4;

type Work = Box<dyn FnOnce() + Send>;

/// The critical threads of one kind. Kinds share no spares, because one kind could take them all and wait for another.
pub struct Threads {
    name: &'static str,
    spares: Mutex<Vec<SyncSender<Work>>>,
    first_failure: OnceLock<String>,
}

impl Threads {
    /// Starts no thread yet.
    pub fn new(name: &'static str) -> Arc<Self> {
        Arc::new(Self {
            name,
            spares: Mutex::default(),
            first_failure: OnceLock::new(),
        })
    }

    /// Runs `work` on a new thread, or on a spare if none can start. Fails if there is no spare either.
    pub fn run(self: &Arc<Self>, work: impl FnOnce() + Clone + Send + 'static) -> io::Result<()> {
        self.run_on(Thread::critical(self.name), work)
    }

    /// Returns the error of the first thread that failed to start.
    pub fn first_failure(&self) -> Option<String> {
        self.first_failure.get().cloned()
    }

    fn run_on(self: &Arc<Self>, thread: Thread, work: impl FnOnce() + Clone + Send + 'static) -> io::Result<()> {
        let threads = Arc::clone(self);
        let first = work.clone();
        let started = thread.spawn(move || {
            first();
            threads.serve_as_spare();
        });
        let Err(error) = started else { return Ok(()) };
        self.first_failure.get_or_init(|| format!("{}: {error}", self.name));
        let spare = self.spares.lock().pop();
        spare.and_then(|spare| spare.send(Box::new(work)).ok()).ok_or(error)
    }

    /// Returns once there are enough other spares.
    fn serve_as_spare(&self) {
        while let Some(next) = self.enlist() {
            rename("spare thread");
            let Ok(work) = next.recv() else { return };
            rename(self.name);
            work();
        }
    }

    fn enlist(&self) -> Option<Receiver<Work>> {
        let mut spares = self.spares.lock();
        (spares.len() < SPARES_MAX).then(|| {
            let (sender, receiver) = mpsc::sync_channel(1);
            spares.push(sender);
            receiver
        })
    }
}

fn rename(name: &str) {
    let _ = rustix::thread::set_name(&CString::new(name).unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::time::Duration;

    use foundation::Wait;

    use super::*;

    #[test]
    fn spares_do_the_work_while_no_thread_can_start() {
        let threads = Threads::new("test");
        let impossible = || Thread::isolated("test").stack_size(1 << 60);
        // Each living thread has a reference.
        let are_parked = || threads.spares.lock().len() == SPARES_MAX && Arc::strong_count(&threads) == SPARES_MAX + 1;
        let await_spares = || {
            let wait = Wait::new("the spares", Duration::from_secs(60));
            wait.block_until_true(are_parked).unwrap();
        };
        for _ in 0..SPARES_MAX + 2 {
            threads.run(|| ()).unwrap();
        }
        await_spares();
        assert_eq!(threads.first_failure(), None);
        for _ in 0..2 {
            let all_running = Arc::new(Barrier::new(SPARES_MAX + 1));
            for _ in 0..SPARES_MAX {
                let all_running = Arc::clone(&all_running);
                threads.run_on(impossible(), move || _ = all_running.wait()).unwrap();
            }
            threads.run_on(impossible(), || ()).expect_err("all spares are busy");
            all_running.wait();
            await_spares();
        }
        assert!(threads.first_failure().unwrap().starts_with("test: "));
    }
}
