//! Volumes that this machine may have mounted. The control plane detaches none that the node's status names, so a volume
//! is named there before it is mounted, and until all is undone.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use tokio::sync::watch;

/// What is in use, and what the control plane was told.
pub(crate) struct InUse {
    uses: Mutex<BTreeMap<String, Uses>>,
    names: watch::Sender<Vec<String>>,
    reported: watch::Sender<BTreeSet<String>>,
}

/// Why a volume is in use.
#[derive(Debug, Clone, Copy, Default)]
struct Uses {
    is_staged: bool,
    /// Pods that are about to have it staged.
    wanted_by: usize,
}

/// Keeps a volume in use.
pub(crate) struct Wanted<'a> {
    of: &'a InUse,
    name: String,
}

impl Drop for Wanted<'_> {
    fn drop(&mut self) {
        self.of.change(&self.name, |uses| uses.wanted_by -= 1);
    }
}

impl InUse {
    /// Begins with the volumes that are staged.
    pub fn new(staged: impl Iterator<Item = String>) -> Self {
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

    /// The names in order.
    pub fn names(&self) -> watch::Receiver<Vec<String>> {
        self.names.subscribe()
    }

    fn change(&self, name: &str, change: impl FnOnce(&mut Uses)) {
        let mut uses = self.uses.lock();
        let entry = uses.entry(name.to_owned()).or_default();
        change(entry);
        if !entry.is_staged && entry.wanted_by == 0 {
            uses.remove(name);
        }
        // Under the lock, so that a later state is never overwritten by an earlier one.
        self.names.send_if_modified(|names| {
            let is_same = names.iter().eq(uses.keys());
            if !is_same {
                *names = uses.keys().cloned().collect();
            }
            !is_same
        });
    }

    /// Has a volume in use until the answer is dropped, and longer if it is staged then.
    pub fn want(&self, name: &str) -> Wanted<'_> {
        self.change(name, |uses| uses.wanted_by += 1);
        Wanted {
            of: self,
            name: name.to_owned(),
        }
    }

    pub fn set_staged(&self, name: &str, is_staged: bool) {
        self.change(name, |uses| uses.is_staged = is_staged);
    }

    /// The node's status names these.
    pub fn set_reported(&self, names: &[String]) {
        self.reported.send_replace(names.iter().cloned().collect());
    }

    /// Waits until the node's status names a volume.
    pub async fn is_reported(&self, name: &str) {
        let mut reported = self.reported.subscribe();
        // The sender lives as long as `self`.
        drop(reported.wait_for(|names| names.contains(name)).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn volumes_are_named_while_anybody_needs_them() {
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
