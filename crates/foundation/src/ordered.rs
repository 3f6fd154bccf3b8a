//! Sorting and B-tree building that generate little machine code, for code that is not hot.
//!
//! The standard library compiles its whole sort again for each element type and comparison. Collecting into a
//! B-tree sorts first, so it does the same. The methods here give the same results from one shared sort.

use std::cmp::Ordering;
use std::collections::BTreeSet;

/// Stable sorts that share one compiled sort. Each call allocates an index for each element.
pub trait Order<T> {
    /// Sorts like [`slice::sort_by`].
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Sorts like [`slice::sort_by_key`].
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }

    /// Sorts like [`slice::sort`].
    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }
}

impl<T> Order<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = sorted_indices(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        permute(sources, &mut |a, b| self.swap(a, b));
    }
}

/// Returns, for each position of the sorted slice, the index of the element that belongs there.
#[inline(never)]
fn sorted_indices(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indices: Vec<usize> = (0..len).collect();
    indices.sort_by(|&a, &b| compare(a, b));
    indices
}

/// Moves the element at `sources[i]` to `i` by following each cycle. A finished position points to itself.
#[inline(never)]
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut position = start;
        loop {
            let source = std::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swap(position, source);
            position = source;
        }
    }
}

/// Collects into a B-tree by insertion, which needs no sort.
pub trait Gather: Iterator + Sized {
    /// Collects items into a set. Of equal items, the first survives, whereas `collect` keeps the last.
    fn into_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        set.extend(self);
        set
    }
}

impl<I: Iterator> Gather for I {}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sorts_match_the_standard_stable_sorts(mut ours in vec((0..8_u8, any::<u8>()), 0..100)) {
            let mut expected = ours.clone();
            ours.order_by_key(|pair| pair.0);
            expected.sort_by_key(|pair| pair.0);
            prop_assert_eq!(&ours, &expected);
            ours.order_by(|a, b| b.1.cmp(&a.1));
            expected.sort_by_key(|pair| std::cmp::Reverse(pair.1));
            prop_assert_eq!(&ours, &expected);
            ours.order();
            expected.sort_unstable();
            prop_assert_eq!(ours, expected);
        }

        #[test]
        fn set_matches_collect(pairs in vec((0..8_u8, 0..8_u8), 0..100)) {
            let items = || pairs.iter().copied();
            prop_assert_eq!(items().into_set(), items().collect::<BTreeSet<_>>());
        }
    }
}
