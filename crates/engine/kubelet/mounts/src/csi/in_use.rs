//! Tracking of the Node's `status.volumesInUse`. The attach/detach controller never detaches a listed volume, so a
//! volume is listed before it is mounted and until it is unstaged.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::watch;

/// The volumes in use, and those already reported in the Node's status.
pub(crate) struct InUse {
    uses: Mutex<BTreeMap<String, VolumeRefs>>,
    names: watch::Sender<Vec<String>>,
    reported: watch::Sender<BTreeSet<String>>,
}

/// References that keep a volume in use.
#[derive(Debug, Clone, Copy, Default)]
struct VolumeRefs {
    is_staged: bool,
    /// Number of pods that are about to stage the volume.
    wanted_by: usize,
}

/// Guard that keeps a volume in use.
pub(crate) struct InUseGuard<'a> {
    of: &'a InUse,
    name: String,
}

impl Drop for InUseGuard<'_> {
    fn drop(&mut self) {
        self.of.change(&self.name, |uses| uses.wanted_by -= 1);
    }
}

impl InUse {
    /// Creates the tracker from the volumes that are staged on disk.
    pub(crate) fn new(staged: impl Iterator<Item = String>) -> Self {
        let in_use = Self {
            uses: Mutex::default(),
            names: watch::Sender::new(Vec::new()),
            reported: watch::Sender::new(BTreeSet::new()),
        };
        for name in staged {
            in_use.set_staged(&name, true);
        }
        in_use
    }

    /// Subscribes to the sorted volume names.
    pub(crate) fn names(&self) -> watch::Receiver<Vec<String>> {
        self.names.subscribe()
    }

    fn change(&self, name: &str, change: impl FnOnce(&mut VolumeRefs)) {
        let mut uses = self.uses.lock();
        let entry = uses.entry(name.to_owned()).or_default();
        change(entry);
        if !entry.is_staged && entry.wanted_by == 0 {
            uses.remove(name);
        }
        // Send under the lock, so that an earlier state never overwrites a later one.
        self.names.send_if_modified(|names| {
            let is_same = names.iter().eq(uses.keys());
            if !is_same {
                *names = uses.keys().cloned().collect();
            }
            !is_same
        });
    }

    /// Marks a volume as in use until the guard is dropped. It stays in use if it is staged by then.
    pub(crate) fn want(&self, name: &str) -> InUseGuard<'_> {
        self.change(name, |uses| uses.wanted_by += 1);
        InUseGuard {
            of: self,
            name: name.to_owned(),
        }
    }

    pub(crate) fn set_staged(&self, name: &str, is_staged: bool) {
        self.change(name, |uses| uses.is_staged = is_staged);
    }

    /// Records the volumes that the Node's status lists.
    pub(crate) fn set_reported(&self, names: &[String]) {
        self.reported.send_replace(names.iter().cloned().collect());
    }

    /// Waits until the Node's status lists a volume.
    pub(crate) async fn is_reported(&self, name: &str) {
        let mut reported = self.reported.subscribe();
        // The sender lives as long as `self`.
        drop(reported.wait_for(|names| names.contains(name)).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn volume_is_in_use_while_wanted_or_staged() {
        let in_use = InUse::new(["b".to_owned()].into_iter());
        let mut names = in_use.names();
        let first = in_use.want("a");
        assert_eq!(*names.borrow_and_update(), ["a", "b"]);
        let second = in_use.want("a");
        drop(first);
        assert!(!names.has_changed().unwrap());
        in_use.set_reported(&names.borrow().clone());
        in_use.is_reported("a").await;
        in_use.set_staged("a", true);
        drop(second);
        in_use.set_staged("b", false);
        assert_eq!(*names.borrow_and_update(), ["a"]);
        in_use.set_staged("a", false);
        assert!(names.borrow_and_update().is_empty());
    }
}
