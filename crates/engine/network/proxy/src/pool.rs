//! Interner for values that many objects share, such as the labels of a Deployment's pods.

use std::collections::BTreeSet;
use std::sync::Arc;

/// Minimum pool size at which unused values are collected.
const SWEEP_MIN: usize = 256;

/// A pool of interned values.
#[derive(Debug)]
pub(crate) struct Pool<T> {
    values: BTreeSet<Arc<T>>,
    sweep_at: usize,
}

impl<T: Ord> Default for Pool<T> {
    fn default() -> Self {
        Self {
            values: BTreeSet::new(),
            sweep_at: SWEEP_MIN,
        }
    }
}

impl<T: Ord> Pool<T> {
    /// Returns the shared copy of `value`.
    pub(crate) fn share(&mut self, value: T) -> Arc<T> {
        if let Some(known) = self.values.get(&value) {
            return known.clone();
        }
        if self.values.len() >= self.sweep_at {
            self.values.retain(|value| Arc::strong_count(value) > 1);
            self.sweep_at = (2 * self.values.len()).max(SWEEP_MIN);
        }
        let value = Arc::new(value);
        self.values.insert(value.clone());
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_values_are_shared_and_unused_ones_collected() {
        let mut pool = Pool::default();
        let kept: Vec<_> = (0..10).map(|number| pool.share(number)).collect();
        assert!(Arc::ptr_eq(&kept[3], &pool.share(3)));
        for number in 10..100_000 {
            pool.share(number);
            assert!(pool.values.len() <= SWEEP_MIN);
        }
        assert!(Arc::ptr_eq(&kept[3], &pool.share(3)));
    }
}
