//! Event recorder that suppresses immediate repeats of an Event.

use std::collections::BTreeMap;

use engenho_controller_runtime::{EventKind, EventRecorder};
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;

/// Minimum interval between identical Events on an object. It equals upstream's resync period for pending claims.
const DEDUP_WINDOW_MS: u64 = 15_000;
/// Number of remembered Events at which expired entries are dropped.
const KEPT_MAX: usize = 2048;

/// An Event to record.
#[derive(Debug, Clone, PartialEq)]
pub struct PlannedEvent {
    /// The involved object.
    pub about: ObjectReference,
    /// Normal or Warning.
    pub kind: EventKind,
    /// CamelCase reason.
    pub reason: &'static str,
    /// Human-readable message.
    pub message: String,
}

/// Records Events, deduplicated within a time window.
pub struct DedupRecorder {
    recorder: EventRecorder,
    /// Time of the last recording, by object UID, reason and message.
    recorded: Mutex<BTreeMap<(String, &'static str, String), u64>>,
}

impl DedupRecorder {
    /// Wraps a recorder.
    pub fn new(recorder: EventRecorder) -> Self {
        Self {
            recorder,
            recorded: Mutex::default(),
        }
    }

    /// Records an Event unless the same one was recorded within the window.
    pub fn record(&self, event: PlannedEvent, now_unix_ms: u64) {
        let uid = event.about.uid.clone().unwrap_or_default();
        if is_new(
            &mut self.recorded.lock(),
            (uid, event.reason, event.message.clone()),
            now_unix_ms,
        ) {
            self.recorder
                .record(event.about, event.kind, event.reason, event.message);
        }
    }
}

fn is_new<K: Ord>(recorded: &mut BTreeMap<K, u64>, key: K, now: u64) -> bool {
    let is_recent = |at: u64| now.saturating_sub(at) < DEDUP_WINDOW_MS;
    if recorded.get(&key).is_some_and(|at| is_recent(*at)) {
        return false;
    }
    if recorded.len() >= KEPT_MAX {
        recorded.retain(|_, at| is_recent(*at));
    }
    if recorded.len() >= KEPT_MAX {
        recorded.clear();
    }
    recorded.insert(key, now);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_is_suppressed_within_the_window() {
        let mut recorded = BTreeMap::new();
        assert!(is_new(&mut recorded, 1, 100));
        assert!(!is_new(&mut recorded, 1, 100 + DEDUP_WINDOW_MS - 1));
        assert!(is_new(&mut recorded, 2, 101));
        assert!(is_new(&mut recorded, 1, 100 + DEDUP_WINDOW_MS));
    }

    #[test]
    fn memory_is_bounded() {
        let mut recorded = BTreeMap::new();
        for key in 0..3 * KEPT_MAX {
            assert!(is_new(&mut recorded, key, 5));
        }
        assert!(recorded.len() <= KEPT_MAX);
    }
}
