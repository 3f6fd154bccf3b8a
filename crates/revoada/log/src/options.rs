//! WAL options and size limits.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::log::FlushHandle;

/// Maximum total size of the entries in one append call.
pub const APPEND_BYTES_MAX: usize = 256 << 20;

/// Maximum size of a state slot or a purge marker.
pub const STATE_BYTES_MAX: usize = 64 << 10;

/// Selects the thread that performs the writes.
#[derive(Clone)]
pub enum WriterMode {
    /// A dedicated thread writes; callers only enqueue.
    Thread,
    /// The calling thread writes before the call returns. There is no thread and no timer, so a simulated run is
    /// reproducible.
    Inline,
    /// The function receives a [`FlushHandle`] on every mutation, and the write happens when that handle is run. This
    /// lets a simulated disk add latency, and lose the writes that were queued when the machine crashed.
    Driven(Arc<dyn Fn(FlushHandle) + Send + Sync>),
}

impl fmt::Debug for WriterMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            WriterMode::Thread => "Thread",
            WriterMode::Inline => "Inline",
            WriterMode::Driven(_) => "Driven",
        })
    }
}

/// Options of a [`Log`](crate::Log).
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Preallocated size of a segment. A segment is made larger if a batch needs it.
    pub segment_bytes: u64,
    /// Size of the cache of recent entries. Entries that are not yet durable may exceed it.
    pub cache_bytes: usize,
    /// Maximum bytes queued for the writer. A call that would exceed it blocks.
    pub queue_bytes: usize,
    /// Size at which a group commit batch stops accepting more operations.
    pub batch_bytes: usize,
    /// Maximum delay before a state put with `durable: false` is persisted, if no other write carries it.
    pub lazy_flush: Duration,
    /// Selects the thread that performs the writes.
    pub writer: WriterMode,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 8 << 20,
            cache_bytes: 16 << 20,
            queue_bytes: 32 << 20,
            batch_bytes: 4 << 20,
            lazy_flush: Duration::from_secs(1),
            writer: WriterMode::Thread,
        }
    }
}
