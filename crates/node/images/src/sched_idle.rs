//! Keeps the threads for images to time that nobody else wants (`SCHED_IDLE`, see sched(7)), as long as there is any.
//!
//! However nice a thread is, one that wakes may have to wait for the end of its slice, at each of the many steps of a heartbeat. An idle one
//! gives way at once. But it all but stops beside a busy thread, and holds its locks meanwhile. So they are watched, and are merely
//! nice for a while after one had to wait.

use std::collections::HashMap;
use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use libc::{SCHED_IDLE, SCHED_OTHER};
use procfs::process::Process;
use rustix::process::{getpriority_process, setpriority_process};

use super::os::set_policy;

/// A thread starves if it could run, and does not, for so long.
const STARVING: Duration = Duration::from_millis(100);
/// How often they are looked at while none has work. Both together are less than the shortest election timeout.
const CALM: Duration = Duration::from_millis(300);
/// How long they are not idle after one has starved.
const RESPITE: Duration = Duration::from_secs(60);

/// Watches the threads of this process that are so nice, until what it gives is dropped.
pub(super) fn watch(nice: i32) -> io::Result<mpsc::Sender<()>> {
    let (watched, dropped) = mpsc::channel();
    std::thread::Builder::new()
        .name("content-watch".to_owned())
        .spawn(move || {
            let mut watch = match StarvationMonitor::new(nice) {
                Ok(watch) => watch,
                Err(error) => return tracing::debug!(%error, "threads for images are nice, but never idle"),
            };
            while dropped.recv_timeout(watch.look(Instant::now())) == Err(RecvTimeoutError::Timeout) {}
            watch.set(SCHED_OTHER);
        })?;
    Ok(watched)
}

struct StarvationMonitor {
    process: Process,
    nice: i32,
    /// The threads at the last look. For those that could run, how many nanoseconds they had.
    threads: HashMap<i32, Option<u64>>,
    starved: Option<Instant>,
}

impl StarvationMonitor {
    /// Fails unless a thread that starves would be noticed, and could be helped: that takes `CAP_SYS_NICE`.
    fn new(nice: i32) -> anyhow::Result<Self> {
        let try_it = move || {
            setpriority_process(None, nice)?;
            set_policy(0, SCHED_IDLE).and_then(|()| set_policy(0, SCHED_OTHER))
        };
        let tried = std::thread::Builder::new().spawn(try_it)?.join();
        tried.map_err(|_| anyhow::anyhow!("a thread panicked"))??;
        let process = Process::myself()?;
        anyhow::ensure!(process.schedstat()?.pcount > 0, "the kernel does not count slices");
        Ok(Self {
            process,
            nice,
            threads: HashMap::new(),
            starved: None,
        })
    }

    /// Gives the threads the policy that is right now, and says when to look again.
    fn look(&mut self, now: Instant) -> Duration {
        let threads = self.find();
        let starves = |(id, ran): (&i32, &Option<u64>)| ran.is_some() && self.threads.get(id) == Some(ran);
        // What cannot be watched, as with too many open files, is not left to starve.
        if threads.as_ref().is_none_or(|threads| threads.iter().any(starves)) {
            tracing::debug!("no processor has time to spare; threads for images take their share");
            self.starved = Some(now);
        }
        if let Some(threads) = threads {
            self.threads = threads;
        }
        let has_starved = self.starved.is_some_and(|at| now < at + RESPITE);
        self.set(if has_starved { SCHED_OTHER } else { SCHED_IDLE });
        match self.threads.values().any(Option::is_some) {
            true => STARVING,
            false => CALM,
        }
    }

    /// They are known by how nice they are: libraries start some of them.
    fn find(&self) -> Option<HashMap<i32, Option<u64>>> {
        // Somebody may have made the whole member as nice.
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
                    'R' => Ok(Some(task.schedstat()?.sum_exec_runtime)),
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
            // It may have ended, and its number may be another's by now.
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

    /// No other test has threads that are as nice.
    const NICE: i32 = 18;

    /// Starts a thread that keeps a processor busy until what it gives is dropped, and gives its number as well.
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

    #[test]
    fn a_thread_is_idle_until_it_starves_and_again_after_a_while() {
        let (own, start) = (getpriority_process(None).unwrap(), Instant::now());
        let Some(mut watch) = StarvationMonitor::new(NICE).ok().filter(|_| own < NICE) else {
            return println!("skipped: leaving SCHED_IDLE needs CAP_SYS_NICE");
        };
        let policy = |id| {
            let stat = Process::myself().unwrap().task_from_tid(id).unwrap().stat();
            stat.unwrap().policy.unwrap().cast_signed()
        };
        let processor = sched_getcpu();
        let ((_puller, puller), (_rival, rival)) = (busy(processor, NICE), busy(processor, own));
        assert_eq!(watch.look(start), STARVING);
        assert_eq!((policy(puller), policy(rival)), (SCHED_IDLE, SCHED_OTHER));

        while policy(puller) == SCHED_IDLE {
            assert!(start.elapsed() < RESPITE, "it is left to starve");
            std::thread::sleep(STARVING);
            watch.look(start);
        }
        for (later, expected) in [(RESPITE / 2, SCHED_OTHER), (RESPITE, SCHED_IDLE)] {
            // As if it had run meanwhile.
            watch.threads.clear();
            watch.look(start + later);
            assert_eq!(policy(puller), expected);
        }
    }
}
