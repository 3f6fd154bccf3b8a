//! The pods whose probe failures do not count, because a backup has paused them.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// An entry outlives its end by more than any sensible probe timeout.
const RETENTION: Duration = Duration::from_secs(3600);

/// The end of each pod's latest pause, by UID.
#[derive(Default)]
pub(crate) struct Excuses(Mutex<BTreeMap<String, Instant>>);

impl Excuses {
    /// Excuses the probes of a pod that start before `time` has passed, in place of an earlier excuse.
    pub(crate) fn set(&self, uid: &str, time: Duration) {
        let now = Instant::now();
        let mut ends = self.0.lock();
        ends.retain(|_, end| *end + RETENTION > now);
        ends.insert(uid.to_owned(), now + time);
    }

    /// Returns whether a probe that has just ended may have run during a pause.
    pub(crate) fn covers(&self, uid: &str, started: Instant) -> bool {
        self.0.lock().get(uid).is_some_and(|end| started <= *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_probe_that_started_before_the_end_of_its_pods_pause_is_excused() {
        let excuses = Excuses::default();
        let before = Instant::now();
        let later = before + RETENTION / 2;
        excuses.set("paused", RETENTION);
        assert!(excuses.covers("paused", later) && !excuses.covers("other", before));
        excuses.set("paused", Duration::ZERO);
        assert!(excuses.covers("paused", before) && !excuses.covers("paused", later));
    }
}
