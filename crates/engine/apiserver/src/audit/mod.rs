//! Audit log backend: the audit policy, a bounded queue that never blocks a request, and hash-chained log files.

mod files;
mod request;

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use engenho_audit::Policy;
use foundation::task::Thread;
use parking_lot::Mutex;
use prometheus::proto::MetricFamily;
use prometheus::{IntCounter, IntCounterVec, Registry};
use tokio::time::Instant;

pub use files::{AuditLogError, Rotation};
pub(crate) use request::{AuditContext, CompletionGuard, refused};

use crate::metrics::RegistryBuilder;

/// Maximum number and total size of queued events.
const QUEUE_MAX: usize = 10_000;
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum size of an event. Larger events lose their request and response bodies.
const EVENT_BYTES_MAX: usize = 2 << 20;
/// Minimum time between two log lines about dropped events.
const OVERFLOW_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The audit log of this process.
pub struct AuditLog {
    policy: parking_lot::RwLock<Policy>,
    queue: Mutex<Option<SyncSender<Vec<u8>>>>,
    queued_bytes: Arc<AtomicUsize>,
    writer: Mutex<Option<std::thread::JoinHandle<()>>>,
    counters: Counters,
    overflow_reported: Mutex<Option<Instant>>,
    /// Takes the events in place of the queue.
    direct: Option<Mutex<Box<dyn Write + Send>>>,
}

/// Metrics of the audit log.
#[derive(Clone)]
struct Counters {
    registry: Registry,
    events: IntCounter,
    errors: IntCounterVec,
}

impl Counters {
    fn new() -> Self {
        let builder = RegistryBuilder(Registry::new());
        // Always zero: the log drops events instead of rejecting requests.
        builder.counter(
            "apiserver_audit_requests_rejected_total",
            "Number of requests rejected because they could not be audited",
        );
        Self {
            events: builder.counter("apiserver_audit_event_total", "Number of audit events generated"),
            errors: builder.counters(
                "apiserver_audit_error_total",
                "Number of audit events dropped, by backend plugin",
                &["plugin"],
            ),
            registry: builder.0,
        }
    }

    fn lost(&self, part: &str, count: usize) {
        self.errors.with_label_values(&[part]).inc_by(count as u64);
    }
}

impl AuditLog {
    /// Opens the log in `dir` and continues its hash chain.
    pub fn open(policy: Policy, dir: &Path, rotation: Rotation) -> Result<Arc<Self>, AuditLogError> {
        let files = files::Files::open(dir, rotation)?;
        let (sender, receiver) = sync_channel(QUEUE_MAX);
        let counters = Counters::new();
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let writer = {
            let (counters, queued_bytes) = (counters.clone(), Arc::clone(&queued_bytes));
            Thread::critical("audit")
                .spawn(move || write(files, &receiver, &counters, &queued_bytes))
                .map_err(|source| AuditLogError::Thread { source })?
        };
        Ok(Arc::new(Self {
            policy: policy.into(),
            queue: Mutex::new(Some(sender)),
            queued_bytes,
            writer: Mutex::new(Some(writer)),
            counters,
            overflow_reported: Mutex::default(),
            direct: None,
        }))
    }

    /// Creates a log in kube-apiserver's format, without a hash chain. Each request waits while its event is written to
    /// `out`, as one line in one call.
    pub fn blocking(policy: Policy, out: Box<dyn Write + Send>) -> Arc<Self> {
        Arc::new(Self {
            policy: policy.into(),
            queue: Mutex::default(),
            queued_bytes: Arc::default(),
            writer: Mutex::default(),
            counters: Counters::new(),
            overflow_reported: Mutex::default(),
            direct: Some(Mutex::new(out)),
        })
    }

    /// Replaces the audit policy for new requests.
    pub fn set_policy(&self, policy: Policy) {
        *self.policy.write() = policy;
    }

    /// Returns whether the current policy logs a request.
    pub fn logs(&self, request: &crate::authorizer::Attributes) -> bool {
        self.policy.read().decide(request).level != engenho_audit::Level::None
    }

    /// Queues an event, or drops it if the queue is full.
    fn record(&self, mut event: Vec<u8>) {
        self.counters.events.inc();
        if let Some(out) = &self.direct {
            event.push(b'\n');
            let mut out = out.lock();
            if let Err(error) = out.write_all(&event).and_then(|()| out.flush()) {
                self.counters.lost("log", 1);
                tracing::error!(%error, "failed to write audit log");
            }
            return;
        }
        let bytes = event.len();
        let queued = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let sent = match &*self.queue.lock() {
            Some(queue) if queued <= QUEUE_BYTES_MAX => queue.try_send(event),
            _ => Err(TrySendError::Full(event)),
        };
        if sent.is_err() {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.counters.lost("buffered", 1);
            let mut reported = self.overflow_reported.lock();
            if reported.is_none_or(|at| at.elapsed() >= OVERFLOW_REPORT_INTERVAL) {
                *reported = Some(Instant::now());
                let dropped = self.counters.errors.with_label_values(&["buffered"]).get();
                tracing::warn!(dropped, "failed to queue audit events; the audit log is incomplete");
            }
        }
    }

    /// Flushes the queue and stops the writer thread. Blocks on disk I/O.
    pub fn close(&self) {
        drop(self.queue.lock().take());
        if let Some(writer) = self.writer.lock().take()
            && writer.join().is_err()
        {
            tracing::error!("audit log writer thread panicked");
        }
    }

    pub(crate) fn gather(&self) -> Vec<MetricFamily> {
        self.counters.registry.gather()
    }
}

/// Writer thread: appends queued events in batches until the queue is closed.
fn write(mut files: files::Files, receiver: &Receiver<Vec<u8>>, counters: &Counters, queued_bytes: &AtomicUsize) {
    let mut failed = 0_u64;
    while let Ok(first) = receiver.recv() {
        let mut batch = vec![first];
        batch.extend(receiver.try_iter().take(400));
        for event in &batch {
            queued_bytes.fetch_sub(event.len(), Ordering::Relaxed);
        }
        match files.append(&batch) {
            Ok(()) => failed = 0,
            Err(error) => {
                counters.lost("log", batch.len());
                failed += 1;
                if failed.is_power_of_two() {
                    tracing::error!(%error, failed, "failed to write audit log");
                }
            }
        }
    }
}
