//! Low-priority tokio runtime for image work, so that decrypting and unpacking layers does not delay Raft heartbeats.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};

use foundation::task::ThreadPool;
use rustix::process::{getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle};

/// Increment of the nice value. It only marks the threads for [`super::sched_idle`]: outside `SCHED_IDLE`, they get four
/// fifths of another thread's CPU share, because pods wait for their pulls.
const NICE_INCREMENT: i32 = 1;
/// The increment where `SCHED_IDLE` cannot protect the heartbeats. It gives a tenth of another thread's share.
const NICE_INCREMENT_WITHOUT_IDLE: i32 = 10;
const NICE_MAX: i32 = 19;
/// Maximum number of worker threads. A connection uses one thread at a time, and a member has few busy connections.
const WORKERS_MAX: usize = 4;
/// Number of the workers' wakeups that count as work. A transfer has these at once, and idle timers in minutes.
const WAKEUPS_PER_REPORT: u32 = 128;

/// The image threads. Dropping this shuts them down without waiting for running tasks, because the image store is
/// crash-safe.
pub struct ImageThreads {
    /// Handle of the runtime. Threads that its tasks start inherit the nice value.
    pub handle: Handle,
    _pool: ThreadPool,
}

impl ImageThreads {
    /// Starts one worker thread for every two CPUs.
    pub fn start() -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let nicer_by = |increment: i32| (getpriority_process(None).unwrap_or(0) + increment).min(NICE_MAX);
        let watched = super::sched_idle::watch(nicer_by(NICE_INCREMENT))?;
        let nice = nicer_by(if watched.is_some() {
            NICE_INCREMENT
        } else {
            NICE_INCREMENT_WITHOUT_IDLE
        });
        // If the channel is full, the monitor has a report already.
        let report_work = move || _ = watched.as_ref().map(|monitor| monitor.try_send(()));
        let (report_start, wakeups) = (report_work.clone(), AtomicU32::new(0));
        let runtime = Builder::new_multi_thread()
            .worker_threads((cores / 2).clamp(1, WORKERS_MAX))
            .thread_name("content")
            .on_thread_start(move || {
                // On Linux the nice value is per thread. If setting it fails, the thread runs at normal priority.
                let _ = setpriority_process(None, nice);
                report_start();
            })
            .on_thread_unpark(move || {
                if wakeups
                    .fetch_add(1, Ordering::Relaxed)
                    .is_multiple_of(WAKEUPS_PER_REPORT)
                {
                    report_work();
                }
            })
            .enable_all()
            .build()?;
        Ok(Self {
            handle: runtime.handle().clone(),
            _pool: ThreadPool::new(runtime),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monitored_threads_have_nearly_the_normal_weight() {
        let own = getpriority_process(None).unwrap();
        if crate::sched_idle::watch(NICE_MAX).unwrap().is_none() {
            return println!("skipped: leaving SCHED_IDLE needs CAP_SYS_NICE");
        }
        let threads = ImageThreads::start().unwrap();
        let nice = threads.handle.spawn_blocking(|| getpriority_process(None).unwrap());
        assert_eq!(threads.handle.block_on(nice).unwrap(), (own + 1).min(NICE_MAX));
    }
}
