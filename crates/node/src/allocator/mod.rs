//! The memory allocator: mimalloc, adjusted so that an idle member holds no unused pages.

mod code_pages;
mod os;
mod plan;

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use foundation::{task, tick};
use futures_util::future::join_all;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;

pub use self::os::Allocator;
use self::plan::{Activity, Release};

/// Interval between readings of the process's CPU time.
const INTERVAL: Duration = Duration::from_secs(4);
/// Time for which a task keeps its worker thread, so that the next task wakes another.
const WORKER_HOLD: Duration = Duration::from_micros(500);

/// The number of collections that were requested.
static REQUESTED: AtomicU32 = AtomicU32::new(0);

/// Returns this thread's free pages to the kernel, if that was requested. Workers call it when they run out of tasks,
/// because mimalloc does so only in threads that go on allocating.
pub(crate) fn collect_when_due() {
    thread_local! {
        static COLLECTED: Cell<u32> = const { Cell::new(0) };
    }
    let requested = REQUESTED.load(Ordering::Relaxed);
    if COLLECTED.replace(requested) != requested {
        os::collect();
    }
}

/// Returns memory to the kernel after the start and after each load. `release_caches` frees what only a busy member
/// needs. Never returns.
pub(crate) async fn release_after_load(release_caches: impl Fn()) {
    let mut activity = Activity::default();
    loop {
        tick::next(INTERVAL).await;
        let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        match activity.observe(cpu_time) {
            Release::Nothing => {}
            Release::FreePages => collect_on_workers().await,
            Release::Everything => {
                release_caches();
                collect_on_workers().await;
                if let Err(error) = code_pages::unmap() {
                    tracing::debug!(%error, "failed to unmap the executable's pages");
                }
            }
        }
    }
}

/// Requests a collection, and wakes this runtime's workers for it. Some of them sleep for as long as the member is idle.
async fn collect_on_workers() {
    REQUESTED.fetch_add(1, Ordering::Relaxed);
    let wake = |_| task::isolated("worker wake-up", async { std::thread::sleep(WORKER_HOLD) }).spawn();
    join_all((0..Handle::current().metrics().num_workers()).map(wake)).await;
}
