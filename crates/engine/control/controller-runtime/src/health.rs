//! Health registry: reconcile results of each controller, for `engenho status` and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_core::env::Clock;

use crate::error::ControlError;
use crate::kinds::Key;
use crate::work_queue::{QueueStats, WorkQueue};

/// Health of one controller.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ControllerHealth {
    /// Controller name.
    pub name: &'static str,
    /// Latest error in this leader term. The controller may have recovered since.
    pub last_error: Option<LastError>,
    /// Time of the last successful reconcile in Unix milliseconds.
    pub last_success_unix_ms: Option<u64>,
    /// Number of failures since the last success.
    pub failures_in_row: u32,
    /// Number of successful reconciles.
    pub succeeded: u64,
    /// Keys with repeated consecutive failures; at most [`STUCK_MAX`].
    pub stuck: Vec<StuckKey>,
    /// Work queue statistics; `None` for a controller without a work queue.
    pub queue: Option<QueueStats>,
}

/// Maximum number of stuck keys reported for one controller.
pub const STUCK_MAX: usize = 20;

/// A key whose reconcile keeps failing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StuckKey {
    /// `namespace/name`
    pub key: String,
    /// Number of consecutive failures.
    pub failures: u32,
    /// The latest error.
    pub error: LastError,
    /// True if the key is skipped because it crashed the leader.
    pub is_quarantined: bool,
}

/// A reconcile error with its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastError {
    /// Time of the error in Unix milliseconds.
    pub at_unix_ms: u64,
    /// Human-readable error message.
    pub text: String,
}

/// Registry in which controllers record their reconcile results. Cheap to clone.
#[derive(Clone)]
pub struct HealthRegistry {
    clock: Arc<dyn Clock>,
    rows: Arc<Mutex<BTreeMap<&'static str, ControllerHealth>>>,
    queues: Arc<Mutex<BTreeMap<&'static str, Arc<WorkQueue>>>>,
}

impl HealthRegistry {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            rows: Arc::default(),
            queues: Arc::default(),
        }
    }

    pub fn register_queue(&self, name: &'static str, queue: Arc<WorkQueue>) {
        self.register(name);
        self.queues.lock().insert(name, queue);
    }

    /// Records a successful reconcile of `key`, which is then no longer stuck.
    pub fn succeeded_with(&self, name: &'static str, key: &Key) {
        self.succeeded(name);
        self.clear_stuck(name, key);
    }

    /// Lists a quarantined key first among the stuck ones.
    pub(crate) fn quarantined(&self, name: &'static str, key: &Key, text: String) {
        self.clear_stuck(name, key);
        let at_unix_ms = self.clock.unix_ms();
        let stuck = StuckKey {
            key: key.to_string(),
            failures: 1,
            error: LastError { at_unix_ms, text },
            is_quarantined: true,
        };
        self.row(name, |row| {
            row.stuck.insert(0, stuck);
            row.stuck.truncate(STUCK_MAX);
        });
    }

    /// Removes a key from the stuck ones.
    pub fn clear_stuck(&self, name: &'static str, key: &Key) {
        self.row(name, |row| {
            if !row.stuck.is_empty() {
                let key = key.to_string();
                row.stuck.retain(|stuck| stuck.key != key);
            }
        });
    }

    /// Records a failed reconcile of `key`. `stuck` is the number of consecutive failures if the key counts as stuck.
    pub fn failed_with(&self, name: &'static str, key: &Key, error: &ControlError, stuck: Option<u32>) {
        let key = key.to_string();
        self.failed(name, format!("{key}: {error}"));
        let Some(failures) = stuck else { return };
        let error = LastError {
            at_unix_ms: self.clock.unix_ms(),
            text: error.to_string(),
        };
        self.row(name, |row| {
            row.stuck.retain(|stuck| stuck.key != key);
            if row.stuck.len() < STUCK_MAX {
                row.stuck.push(StuckKey {
                    key,
                    failures,
                    error,
                    is_quarantined: false,
                });
            }
        });
    }

    pub fn register(&self, name: &'static str) {
        self.row(name, |_| {});
    }

    pub fn succeeded(&self, name: &'static str) {
        let now = self.clock.unix_ms();
        self.row(name, |row| {
            row.last_success_unix_ms = Some(now);
            row.succeeded += 1;
            row.failures_in_row = 0;
        });
    }

    pub fn failed(&self, name: &'static str, text: String) {
        let at_unix_ms = self.clock.unix_ms();
        self.row(name, |row| {
            row.last_error = Some(LastError { at_unix_ms, text });
            row.failures_in_row = row.failures_in_row.saturating_add(1);
        });
    }

    pub fn snapshot(&self) -> Vec<ControllerHealth> {
        let mut rows: Vec<ControllerHealth> = self.rows.lock().values().cloned().collect();
        let queues = self.queues.lock();
        for row in &mut rows {
            row.queue = queues.get(row.name).map(|queue| queue.stats());
        }
        rows
    }

    fn row(&self, name: &'static str, change: impl FnOnce(&mut ControllerHealth)) {
        let mut rows = self.rows.lock();
        change(rows.entry(name).or_insert_with(|| ControllerHealth {
            name,
            ..ControllerHealth::default()
        }));
    }
}
