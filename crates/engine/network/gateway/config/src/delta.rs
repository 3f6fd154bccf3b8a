//! Differences between two versions of the configuration.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::Entry;

/// The name of an entry. Entries refer to each other by it.
pub type Key = Arc<str>;

/// A whole configuration.
pub type Entries = BTreeMap<Key, Arc<Entry>>;

/// A set of changes, which takes effect at once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Delta {
    /// True if every entry that is not in `changes` is removed.
    pub is_complete: bool,
    /// The new value of each changed entry; `None` removes it.
    pub changes: BTreeMap<Key, Option<Arc<Entry>>>,
}

impl Delta {
    /// Returns the delta that replaces any configuration with this one.
    pub fn complete(entries: &Entries) -> Self {
        let change = |(key, entry): (&Key, &Arc<Entry>)| (Arc::clone(key), Some(Arc::clone(entry)));
        Self {
            is_complete: true,
            changes: entries.iter().map(change).collect(),
        }
    }

    /// Applies the changes, and returns those that made a difference.
    pub fn apply(mut self, entries: &mut Entries) -> Self {
        if self.is_complete {
            for key in entries.keys() {
                self.changes.entry(Arc::clone(key)).or_default();
            }
        }
        self.changes.retain(|key, entry| entries.get(key) != entry.as_ref());
        for (key, entry) in &self.changes {
            match entry {
                Some(entry) => entries.insert(Arc::clone(key), Arc::clone(entry)),
                None => entries.remove(key),
            };
        }
        Self {
            is_complete: false,
            changes: self.changes,
        }
    }
}
