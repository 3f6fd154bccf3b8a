//! Threads for images, which give way to all others: heartbeats go before layers that are decrypted or unpacked.

use std::io;

use rustix::process::{getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle, Runtime};

/// By how much they are nicer than the member; the scheduler then gives them a tenth of another thread's share. With
/// less, a pull all but stops while something else keeps the processors busy.
const NICER: i32 = 10;
const NICE_MAX: i32 = 19;
/// A connection is the work of one thread at a time, and a member has few that are busy.
const WORKERS_MAX: usize = 4;

/// They end when this is dropped.
pub struct ImageThreads {
    /// Starts tasks there. Threads that these start are as nice.
    pub handle: Handle,
    runtime: Option<Runtime>,
    _watched: std::sync::mpsc::Sender<()>,
}

impl ImageThreads {
    /// One for every other processor.
    pub fn start() -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let nice = (getpriority_process(None).unwrap_or(0) + NICER).min(NICE_MAX);
        let runtime = Builder::new_multi_thread()
            .worker_threads((cores / 2).clamp(1, WORKERS_MAX))
            .thread_name("content")
            // On Linux it is the calling thread's own. Where it is refused, they work as the others do.
            .on_thread_start(move || setpriority_process(None, nice).unwrap_or_default())
            .enable_all()
            .build()?;
        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
            _watched: super::sched_idle::watch(nice)?,
        })
    }
}

impl Drop for ImageThreads {
    /// Nothing is waited for: the store of images outlives a crash as well.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
