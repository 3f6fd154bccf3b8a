//! The memory allocator: mimalloc, adjusted so that an idle member holds no unused pages.

mod os;

use std::cell::Cell;
use std::time::{Duration, Instant};

pub use self::os::Allocator;

const COLLECT_INTERVAL: Duration = Duration::from_secs(5);

/// Returns this thread's free pages to the kernel, at most every few seconds. Workers call it when they run out of
/// tasks, because mimalloc does so only in threads that go on allocating.
pub(crate) fn collect_when_due() {
    thread_local! {
        static COLLECTED: Cell<Instant> = Cell::new(Instant::now());
    }
    if COLLECTED.get().elapsed() >= COLLECT_INTERVAL {
        os::collect();
        COLLECTED.set(Instant::now());
    }
}
