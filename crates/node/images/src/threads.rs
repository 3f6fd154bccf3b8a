//! Low-priority tokio runtime for image work, so that decrypting and unpacking layers does not delay Raft heartbeats.

use std::io;

use foundation::task::ThreadPool;
use rustix::process::{getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle};

/// Increment of the nice value, which gives the threads a tenth of another thread's CPU share. With a smaller share,
/// pulls nearly stop while the CPUs are busy.
const NICE_INCREMENT: i32 = 10;
const NICE_MAX: i32 = 19;
/// Maximum number of worker threads. A connection uses one thread at a time, and a member has few busy connections.
const WORKERS_MAX: usize = 4;

/// The image threads. Dropping this shuts them down without waiting for running tasks, because the image store is
/// crash-safe.
pub struct ImageThreads {
    /// Handle of the runtime. Threads that its tasks start inherit the nice value.
    pub handle: Handle,
    _pool: ThreadPool,
    _watched: std::sync::mpsc::Sender<()>,
}

impl ImageThreads {
    /// Starts one worker thread for every two CPUs.
    pub fn start() -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let nice = (getpriority_process(None).unwrap_or(0) + NICE_INCREMENT).min(NICE_MAX);
        let runtime = Builder::new_multi_thread()
            .worker_threads((cores / 2).clamp(1, WORKERS_MAX))
            .thread_name("content")
            // On Linux the nice value is per thread. If setting it fails, the thread runs at normal priority.
            .on_thread_start(move || setpriority_process(None, nice).unwrap_or_default())
            .enable_all()
            .build()?;
        Ok(Self {
            handle: runtime.handle().clone(),
            _pool: ThreadPool::new(runtime),
            _watched: super::sched_idle::watch(nice)?,
        })
    }
}
