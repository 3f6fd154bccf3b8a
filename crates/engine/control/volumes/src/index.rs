//! Keys of objects by what else they can be found by.

use std::collections::{BTreeMap, BTreeSet};

use engenho_controller_runtime::Key;
use parking_lot::RwLock;

/// Keys by places; a key can be at several.
pub(crate) struct Index<P> {
    places: RwLock<BTreeMap<P, BTreeSet<Key>>>,
}

impl<P: Ord> Default for Index<P> {
    fn default() -> Self {
        Self {
            places: RwLock::default(),
        }
    }
}

impl<P: Ord> Index<P> {
    /// Moves a key from where it was to where it is.
    pub fn change(&self, key: &Key, before: impl IntoIterator<Item = P>, after: impl IntoIterator<Item = P>) {
        let (before, after): (BTreeSet<P>, BTreeSet<P>) = (before.into_iter().collect(), after.into_iter().collect());
        if before == after {
            return;
        }
        let mut places = self.places.write();
        for place in before.difference(&after) {
            if let Some(keys) = places.get_mut(place) {
                keys.remove(key);
                if keys.is_empty() {
                    places.remove(place);
                }
            }
        }
        for place in after {
            if !before.contains(&place) {
                places.entry(place).or_default().insert(key.clone());
            }
        }
    }

    /// The keys at a place.
    pub fn at(&self, place: &P) -> Vec<Key> {
        self.places.read().get(place).into_iter().flatten().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_move() {
        let index = Index::default();
        let key = Key::new("n", "a");
        index.change(&key, [], [1, 2]);
        assert_eq!(index.at(&1), std::slice::from_ref(&key));
        index.change(&key, [1, 2], [2, 3]);
        assert!(index.at(&1).is_empty());
        assert_eq!(index.at(&2), std::slice::from_ref(&key));
        index.change(&key, [2, 3], []);
        assert!(index.places.read().is_empty());
    }
}
