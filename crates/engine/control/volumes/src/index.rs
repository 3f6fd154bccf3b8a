//! Secondary index from arbitrary values to object keys.

use std::collections::{BTreeMap, BTreeSet};

use engenho_controller_runtime::Key;
use parking_lot::RwLock;

/// Object keys by index value. A key may have several values.
pub(crate) struct Index<P> {
    entries: RwLock<BTreeMap<P, BTreeSet<Key>>>,
}

impl<P: Ord> Default for Index<P> {
    fn default() -> Self {
        Self {
            entries: RwLock::default(),
        }
    }
}

impl<P: Ord> Index<P> {
    /// Replaces a key's index values.
    pub(crate) fn change(&self, key: &Key, before: impl IntoIterator<Item = P>, after: impl IntoIterator<Item = P>) {
        let (before, after): (BTreeSet<P>, BTreeSet<P>) = (before.into_iter().collect(), after.into_iter().collect());
        if before == after {
            return;
        }
        let mut entries = self.entries.write();
        for value in before.difference(&after) {
            if let Some(keys) = entries.get_mut(value) {
                keys.remove(key);
                if keys.is_empty() {
                    entries.remove(value);
                }
            }
        }
        for value in after {
            if !before.contains(&value) {
                entries.entry(value).or_default().insert(key.clone());
            }
        }
    }

    /// Returns the keys with this index value.
    pub(crate) fn at(&self, value: &P) -> Vec<Key> {
        self.entries.read().get(value).into_iter().flatten().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_moves_a_key_between_values() {
        let index = Index::default();
        let key = Key::new("n", "a");
        index.change(&key, [], [1, 2]);
        assert_eq!(index.at(&1), std::slice::from_ref(&key));
        index.change(&key, [1, 2], [2, 3]);
        assert!(index.at(&1).is_empty());
        assert_eq!(index.at(&2), std::slice::from_ref(&key));
        index.change(&key, [2, 3], []);
        assert!(index.entries.read().is_empty());
    }
}
