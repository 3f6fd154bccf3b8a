//! Events that would say the same thing again at once are left out.

use std::collections::BTreeMap;

use engenho_controller_runtime::{EventKind, Recorder};
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;

/// The same is said of an object once in this time. Upstream's controllers look at pending claims as often.
const AGAIN_MS: u64 = 15_000;
/// With more events in memory than this, those that may be said again are forgotten.
const KEPT_MAX: usize = 2048;

/// An event to tell.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Note {
    /// What it is about.
    pub about: ObjectReference,
    /// Whether it is good news.
    pub kind: EventKind,
    /// CamelCase.
    pub reason: &'static str,
    /// For people.
    pub message: String,
}

/// Tells events, each once in a while.
pub(crate) struct Teller {
    recorder: Recorder,
    /// When an object's event was told, by uid, reason and message.
    told: Mutex<BTreeMap<(String, &'static str, String), u64>>,
}

impl Teller {
    pub fn new(recorder: Recorder) -> Self {
        Self {
            recorder,
            told: Mutex::default(),
        }
    }

    /// Tells an event, unless it was told just now.
    pub fn tell(&self, note: Note, now_unix_ms: u64) {
        let uid = note.about.uid.clone().unwrap_or_default();
        if is_new(
            &mut self.told.lock(),
            (uid, note.reason, note.message.clone()),
            now_unix_ms,
        ) {
            self.recorder.about(note.about, note.kind, note.reason, note.message);
        }
    }
}

fn is_new<K: Ord>(told: &mut BTreeMap<K, u64>, key: K, now: u64) -> bool {
    let is_recent = |at: u64| now.saturating_sub(at) < AGAIN_MS;
    if told.get(&key).is_some_and(|at| is_recent(*at)) {
        return false;
    }
    if told.len() >= KEPT_MAX {
        told.retain(|_, at| is_recent(*at));
    }
    if told.len() >= KEPT_MAX {
        told.clear();
    }
    told.insert(key, now);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_told_after_a_while() {
        let mut told = BTreeMap::new();
        assert!(is_new(&mut told, 1, 100));
        assert!(!is_new(&mut told, 1, 100 + AGAIN_MS - 1));
        assert!(is_new(&mut told, 2, 101));
        assert!(is_new(&mut told, 1, 100 + AGAIN_MS));
    }

    #[test]
    fn memory_is_bounded() {
        let mut told = BTreeMap::new();
        for key in 0..3 * KEPT_MAX {
            assert!(is_new(&mut told, key, 5));
        }
        assert!(told.len() <= KEPT_MAX);
    }
}
