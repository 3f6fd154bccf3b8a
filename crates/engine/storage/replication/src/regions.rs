//! Sparse bitmap of regions.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A set of region numbers. Region `n` starts at `n` times [`crate::REGION_BYTES`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Regions(BTreeMap<u32, u64>);

/// Returns the regions that a range of bytes touches.
pub(crate) fn touched(offset: u64, length: u64, region_bytes: u64) -> Range<u64> {
    offset / region_bytes..offset.saturating_add(length).div_ceil(region_bytes)
}

fn position(region: u64) -> (u32, u64) {
    ((region / 64) as u32, 1 << (region % 64))
}

impl Regions {
    /// Adds a region.
    pub fn insert(&mut self, region: u64) {
        let (index, bit) = position(region);
        *self.0.entry(index).or_default() |= bit;
    }

    /// Removes a region.
    pub fn remove(&mut self, region: u64) {
        let (index, bit) = position(region);
        if let Some(word) = self.0.get_mut(&index) {
            *word &= !bit;
            if *word == 0 {
                self.0.remove(&index);
            }
        }
    }

    /// Returns true if the region is in the set.
    pub fn contains(&self, region: u64) -> bool {
        let (index, bit) = position(region);
        self.0.get(&index).is_some_and(|word| word & bit != 0)
    }

    /// Returns the number of regions.
    pub fn len(&self) -> u64 {
        self.0.values().map(|word| u64::from(word.count_ones())).sum()
    }

    /// Returns true if the set has no region.
    pub fn is_empty(&self) -> bool {
        self.0.values().all(|word| *word == 0)
    }

    /// Returns the regions in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(|(&index, &word)| {
            let bits = (word.trailing_zeros()..64 - word.leading_zeros()).filter(move |bit| word >> bit & 1 == 1);
            bits.map(move |bit| u64::from(index) * 64 + u64::from(bit))
        })
    }

    /// Adds all regions of `other`.
    pub fn merge(&mut self, other: &Regions) {
        for (index, word) in &other.0 {
            *self.0.entry(*index).or_default() |= word;
        }
    }

    /// Returns the regions that are not in `other`.
    pub fn without(&self, other: &Regions) -> Regions {
        let words = self
            .0
            .iter()
            .map(|(index, word)| (*index, word & !other.0.get(index).unwrap_or(&0)));
        Regions(words.filter(|(_, word)| *word != 0).collect())
    }
}

impl Extend<u64> for Regions {
    fn extend<I: IntoIterator<Item = u64>>(&mut self, regions: I) {
        regions.into_iter().for_each(|region| self.insert(region));
    }
}

impl FromIterator<u64> for Regions {
    fn from_iter<I: IntoIterator<Item = u64>>(regions: I) -> Self {
        let mut set = Self::default();
        set.extend(regions);
        set
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn regions_behave_like_a_set(left in btree_set(0..300u64, 0..60), right in btree_set(0..300u64, 0..60)) {
            let mut set: Regions = left.iter().copied().collect();
            let other: Regions = right.iter().copied().collect();
            let difference = set.without(&other);
            prop_assert!(difference.iter().eq(&left - &right));
            set.merge(&other);
            prop_assert!(set.iter().eq(&left | &right));
            prop_assert_eq!(set.len(), (&left | &right).len() as u64);
            right.iter().for_each(|region| set.remove(*region));
            prop_assert_eq!(set, difference);
        }
    }
}
