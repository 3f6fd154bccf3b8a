//! How the controllers fare, for status and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use revoada_core::env::Clock;

use crate::error::ControlError;
use crate::kinds::Key;
use crate::queue::{Queue, QueueFigures};

/// How one controller fares.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ControllerHealth {
    /// Its name.
    pub name: &'static str,
    /// Its newest failure in this term of leadership, which may be mended by now.
    pub last_error: Option<LastError>,
    /// When it last did all it had to, milliseconds since the Unix epoch.
    pub last_success_unix_ms: Option<u64>,
    /// How often it failed since it last succeeded.
    pub failures_in_row: u32,
    /// How often it did all it had to, key by key if it works so.
    pub succeeded: u64,
    /// Keys that failed several times in a row, at most [`STUCK_MAX`].
    pub stuck: Vec<StuckKey>,
    /// How full its queue is, if it works key by key.
    pub queue: Option<QueueFigures>,
}

/// Most keys that are told as stuck for one controller.
pub const STUCK_MAX: usize = 20;

/// A key that a controller cannot bring in line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StuckKey {
    /// `namespace/name`
    pub key: String,
    /// How often it failed in a row.
    pub failures: u32,
    /// Its newest failure.
    pub error: LastError,
}

/// A failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastError {
    /// When, milliseconds since the Unix epoch.
    pub at_unix_ms: u64,
    /// What happened, for people.
    pub text: String,
}

/// Where the controllers write down how they fare. Cheap to clone.
#[derive(Clone)]
pub struct Board {
    clock: Arc<dyn Clock>,
    rows: Arc<Mutex<BTreeMap<&'static str, ControllerHealth>>>,
    queues: Arc<Mutex<BTreeMap<&'static str, Arc<Queue>>>>,
}

impl Board {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            rows: Arc::default(),
            queues: Arc::default(),
        }
    }

    pub fn register_queue(&self, name: &'static str, queue: Arc<Queue>) {
        self.register(name);
        self.queues.lock().insert(name, queue);
    }

    /// One key was brought in line.
    pub fn succeeded_with(&self, name: &'static str, key: &Key) {
        self.succeeded(name);
        self.row(name, |row| {
            if !row.stuck.is_empty() {
                let key = key.to_string();
                row.stuck.retain(|stuck| stuck.key != key);
            }
        });
    }

    /// One key was not brought in line; `stuck` says how often in a row if that is worth telling.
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
                row.stuck.push(StuckKey { key, failures, error });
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

    pub fn rows(&self) -> Vec<ControllerHealth> {
        let mut rows: Vec<ControllerHealth> = self.rows.lock().values().cloned().collect();
        let queues = self.queues.lock();
        for row in &mut rows {
            row.queue = queues.get(row.name).map(|queue| queue.figures());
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
