//! The memory budget that all instances in a container share. It ends a guest with a reason before the kernel's OOM
//! killer would end the process without one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use wasmtime::{ResourceLimiter, Result, bail};

/// The budget of a container without a memory limit.
const DEFAULT_BYTES: u64 = 1 << 30;
/// The part of the limit that is left for the engine.
const ENGINE_BYTES: u64 = 8 << 20;

pub(crate) struct Budget {
    bytes: usize,
    used: AtomicUsize,
}

impl Budget {
    pub(crate) fn new(limit: Option<u64>) -> Arc<Self> {
        let bytes = limit.map_or(DEFAULT_BYTES, |limit| limit - ENGINE_BYTES.min(limit / 2));
        Arc::new(Self {
            bytes: bytes.try_into().unwrap_or(usize::MAX),
            used: AtomicUsize::new(0),
        })
    }

    pub(crate) fn share(self: &Arc<Self>) -> Share {
        Share {
            budget: Arc::clone(self),
            bytes: 0,
        }
    }
}

/// The memories and tables of one store.
pub(crate) struct Share {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Share {
    fn grow(&mut self, more: usize) -> Result<bool> {
        let Budget { bytes, used } = &*self.budget;
        if used
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
                used.checked_add(more).filter(|sum| sum <= bytes)
            })
            .is_err()
        {
            bail!(
                "the memory limit is exceeded: {} MiB are available; raise the container's limits.memory",
                bytes >> 20
            );
        }
        self.bytes += more;
        Ok(true)
    }
}

impl ResourceLimiter for Share {
    fn memory_growing(&mut self, current: usize, desired: usize, maximum: Option<usize>) -> Result<bool> {
        Ok(maximum.is_none_or(|maximum| desired <= maximum) && self.grow(desired.saturating_sub(current))?)
    }

    fn table_growing(&mut self, current: usize, desired: usize, maximum: Option<usize>) -> Result<bool> {
        Ok(maximum.is_none_or(|maximum| desired <= maximum)
            && self.grow(desired.saturating_sub(current).saturating_mul(size_of::<usize>()))?)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
