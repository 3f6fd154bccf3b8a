//! Runs the image threads under `SCHED_IDLE` (see sched(7)), with protection against starvation.
//!
//! At any nice value, a waking thread may have to wait for the end of an image thread's time slice, at each of the many
//! steps of a heartbeat. A `SCHED_IDLE` thread is preempted at once. But it barely runs next to a busy thread, and
//! holds its locks meanwhile. So a monitor switches the threads back to `SCHED_OTHER` for a while after one of them has
//! starved. It also does so while they have no work, and can then sleep itself.

use std::collections::HashMap;
use std::io;
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use foundation::task::Thread;
use libc::{SCHED_IDLE, SCHED_OTHER};
use procfs::process::Process;
use rustix::process::{getpriority_process, setpriority_process};

use super::os::set_policy;

/// A thread is starved if it has been runnable for this long without running.
const STARVATION_THRESHOLD: Duration = Duration::from_millis(100);
/// A thread is also starved if it waits this many times longer than all image threads run.
const WAIT_PER_RUN_MAX: u32 = 9;
/// Check interval while no thread is runnable. Together with [`STARVATION_THRESHOLD`] it is below the shortest election
/// timeout.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// Time under `SCHED_OTHER` after a thread has starved.
const FALLBACK_PERIOD: Duration = Duration::from_secs(60);
/// Number of checks without a sign of work after which the monitor sleeps. They outlast an unused blocking thread, so
/// the next blocking task starts a new one.
const QUIET_CHECKS_MAX: u32 = 40;

/// Monitors the threads of this process that have the nice value `nice`, until the returned sender is dropped. A
/// message tells it that they have work. Returns `None` if they cannot use `SCHED_IDLE` safely.
pub(super) fn watch(nice: i32) -> io::Result<Option<mpsc::SyncSender<()>>> {
    let mut watch = match StarvationMonitor::new(nice) {
        Ok(watch) => watch,
        Err(error) => {
            tracing::debug!(%error, "failed to enable SCHED_IDLE for image threads");
            return Ok(None);
        }
    };
    let (watched, work) = mpsc::sync_channel(1);
    Thread::critical("content-watch").spawn(move || {
        loop {
            std::thread::sleep(watch.check(Instant::now()));
            let received = match watch.may_sleep() {
                true => work.recv().map_err(TryRecvError::from),
                false => work.try_recv(),
            };
            match received {
                Ok(()) => watch.quiet_checks = 0,
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => break,
            }
        }
        watch.set(SCHED_OTHER);
    })?;
    Ok(Some(watched))
}

/// A thread's total time on a CPU, and in the run queue. The kernel adds a wait only at its end.
#[derive(Clone, Copy)]
struct Times {
    ran: Duration,
    waited: Duration,
}

/// Threads by ID, with the times of those that are runnable.
type Sample = HashMap<i32, Option<Times>>;

/// Returns true if a thread got no CPU time between two samples, or only the scraps that busy threads left.
fn starves(before: &Sample, now: &Sample) -> bool {
    let mut spent = now.iter().filter_map(|(id, now)| {
        let (before, now) = ((*before.get(id)?)?, (*now)?);
        Some((
            now.ran.saturating_sub(before.ran),
            now.waited.saturating_sub(before.waited),
        ))
    });
    // Image threads that wait for each other make progress.
    let all_ran: Duration = spent.clone().map(|(ran, _)| ran).sum();
    let waited_max = (all_ran * WAIT_PER_RUN_MAX).max(STARVATION_THRESHOLD / 2);
    spent.any(|(ran, waited)| ran.is_zero() || waited > waited_max)
}

struct StarvationMonitor {
    process: Process,
    nice: i32,
    /// The threads at the last check.
    threads: Sample,
    starved: Option<Instant>,
    /// Number of checks since the last sign of work.
    quiet_checks: u32,
}

impl StarvationMonitor {
    /// Fails unless starvation can be detected, and threads can leave `SCHED_IDLE`, which requires `CAP_SYS_NICE`.
    fn new(nice: i32) -> anyhow::Result<Self> {
        let try_it = move || {
            setpriority_process(None, nice)?;
            set_policy(0, SCHED_IDLE).and_then(|()| set_policy(0, SCHED_OTHER))
        };
        let tried = Thread::isolated("content-probe").spawn(try_it)?.join();
        tried.map_err(|_| anyhow::anyhow!("a thread panicked"))??;
        let process = Process::myself()?;
        anyhow::ensure!(process.schedstat()?.pcount > 0, "the kernel does not provide schedstat");
        Ok(Self {
            process,
            nice,
            threads: HashMap::new(),
            starved: None,
            quiet_checks: 0,
        })
    }

    /// Sets the policy that the threads should have now, and returns the delay until the next check.
    fn check(&mut self, now: Instant) -> Duration {
        let threads = self.find();
        // If the threads cannot be inspected, for example with too many open files, assume that they starve.
        if threads.as_ref().is_none_or(|threads| starves(&self.threads, threads)) {
            tracing::debug!("image threads are starved of CPU; switching them to SCHED_OTHER");
            self.starved = Some(now);
        }
        if let Some(threads) = threads {
            self.threads = threads;
        }
        let has_starved = self.starved.is_some_and(|at| now < at + FALLBACK_PERIOD);
        let is_runnable = self.threads.values().any(Option::is_some);
        self.quiet_checks = if is_runnable { 0 } else { self.quiet_checks + 1 };
        let is_quiet = self.quiet_checks >= QUIET_CHECKS_MAX;
        self.set(if has_starved || is_quiet {
            SCHED_OTHER
        } else {
            SCHED_IDLE
        });
        match is_runnable {
            true => STARVATION_THRESHOLD,
            false => IDLE_CHECK_INTERVAL,
        }
    }

    /// Returns true after two checks have set `SCHED_OTHER`. The first can miss a new thread that inherits `SCHED_IDLE`.
    fn may_sleep(&self) -> bool {
        self.quiet_checks > QUIET_CHECKS_MAX
    }

    /// Returns the image threads. They are identified by their nice value, because libraries start some of them.
    fn find(&self) -> Option<Sample> {
        // If the whole process was reniced to that value, the image threads cannot be told apart.
        if getpriority_process(None).ok()? >= self.nice {
            return None;
        }
        let mut threads = HashMap::new();
        for entry in std::fs::read_dir("/proc/self/task").ok()? {
            let id = entry.ok()?.file_name().to_str()?.parse().ok()?;
            if getpriority_process(rustix::process::Pid::from_raw(id)) != Ok(self.nice) {
                continue;
            }
            let ran = self
                .process
                .task_from_tid(id)
                .and_then(|task| match task.stat()?.state {
                    'R' => task.schedstat().map(|stat| {
                        Some(Times {
                            ran: Duration::from_nanos(stat.sum_exec_runtime),
                            waited: Duration::from_nanos(stat.run_delay),
                        })
                    }),
                    _ => Ok(None),
                });
            match ran {
                Ok(ran) => drop(threads.insert(id, ran)),
                Err(_) if !std::fs::exists(format!("/proc/self/task/{id}")).ok()? => {}
                Err(_) => return None,
            }
        }
        Some(threads)
    }

    fn set(&self, policy: i32) {
        for id in self.threads.keys() {
            // The thread may have exited, and its ID may now belong to another process.
            if std::fs::exists(format!("/proc/self/task/{id}")).unwrap_or(false) {
                let _ = set_policy(*id, policy);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustix::thread::{CpuSet, gettid, sched_getcpu, sched_setaffinity};

    use super::*;

    /// A nice value that no other test uses.
    const NICE: i32 = 18;

    /// Starts a thread that keeps a CPU busy until the returned `Arc` is dropped. Also returns the thread's ID.
    fn busy(processor: usize, nice: i32) -> (Arc<()>, i32) {
        let (wanted, (started, id)) = (Arc::new(()), mpsc::channel());
        let still = Arc::downgrade(&wanted);
        std::thread::spawn(move || {
            let mut only = CpuSet::new();
            only.set(processor);
            sched_setaffinity(None, &only).unwrap();
            setpriority_process(None, nice).unwrap();
            started.send(gettid().as_raw_nonzero().get()).unwrap();
            while still.strong_count() > 0 {}
        });
        (wanted, id.recv().unwrap())
    }

    fn policy(id: i32) -> i32 {
        let stat = Process::myself().unwrap().task_from_tid(id).unwrap().stat();
        stat.unwrap().policy.unwrap().cast_signed()
    }

    #[test]
    fn monitor_sleeps_only_after_its_threads_have_left_sched_idle() {
        let (own, nice) = (getpriority_process(None).unwrap(), NICE - 1);
        let Some(mut watch) = StarvationMonitor::new(nice).ok().filter(|_| own < nice) else {
            return println!("skipped: leaving SCHED_IDLE needs CAP_SYS_NICE");
        };
        let ((started, id), (_wanted, ended)) = (mpsc::channel(), mpsc::channel::<()>());
        std::thread::spawn(move || {
            setpriority_process(None, nice).unwrap();
            started.send(gettid().as_raw_nonzero().get()).unwrap();
            ended.recv()
        });
        let id = id.recv().unwrap();
        watch.check(Instant::now());
        assert_eq!((policy(id), watch.may_sleep()), (SCHED_IDLE, false));
        let wait = foundation::Wait::new("the monitor to sleep", FALLBACK_PERIOD).every(Duration::from_millis(1));
        let asleep = wait.block_until(|| {
            watch.check(Instant::now());
            watch.may_sleep().then_some(()).ok_or("it is awake")
        });
        asleep.unwrap();
        assert_eq!(policy(id), SCHED_OTHER);
    }

    #[test]
    fn trickle_of_cpu_time_is_starvation() {
        let sample = |threads: &[[u64; 2]]| -> Sample {
            let times = threads.iter().map(|times_ms| times_ms.map(Duration::from_millis));
            (0..)
                .zip(times.map(|[ran, waited]| Some(Times { ran, waited })))
                .collect()
        };
        for (ran_and_waited_ms, expected) in [
            (&[[0, 0]][..], true),
            (&[[2, 98]], true),
            (&[[1, 20]], false),
            (&[[30, 70]], false),
            (&[[2, 98], [98, 2]], false),
        ] {
            let found = starves(&sample(&[[0, 0]; 2]), &sample(ran_and_waited_ms));
            assert_eq!(found, expected, "{ran_and_waited_ms:?}");
        }
    }

    #[test]
    fn starved_thread_leaves_sched_idle_temporarily() {
        let (own, start) = (getpriority_process(None).unwrap(), Instant::now());
        let Some(mut watch) = StarvationMonitor::new(NICE).ok().filter(|_| own < NICE) else {
            return println!("skipped: leaving SCHED_IDLE needs CAP_SYS_NICE");
        };
        let processor = sched_getcpu();
        let ((_puller, puller), (_rival, rival)) = (busy(processor, NICE), busy(processor, own));
        assert_eq!(watch.check(start), STARVATION_THRESHOLD);
        assert_eq!((policy(puller), policy(rival)), (SCHED_IDLE, SCHED_OTHER));

        let mut checks = 0_u32;
        while policy(puller) == SCHED_IDLE {
            assert!(
                STARVATION_THRESHOLD * checks < FALLBACK_PERIOD,
                "the thread is still under SCHED_IDLE after {checks} checks"
            );
            checks += 1;
            std::thread::sleep(STARVATION_THRESHOLD);
            watch.check(start);
        }
        for (later, expected) in [(FALLBACK_PERIOD / 2, SCHED_OTHER), (FALLBACK_PERIOD, SCHED_IDLE)] {
            // Simulate that the thread has run in the meantime.
            watch.threads.clear();
            watch.check(start + later);
            assert_eq!(policy(puller), expected);
        }
    }
}
