//! Sets of completion indexes in the format of a Job's status: `0,2-5,7`.

use std::collections::BTreeSet;
use std::fmt;

use foundation::ordered::Order;

/// A set of completion indexes, stored as sorted, non-adjacent inclusive ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Indexes(Vec<(i32, i32)>);

impl Indexes {
    /// Parses a set, skipping malformed ranges and indexes at or above `completions`.
    pub(crate) fn parse(text: &str, completions: i32) -> Self {
        let ranges = text.split(',').filter_map(|part| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some((
                first.parse::<i32>().ok()?,
                last.parse::<i32>().ok()?.min(completions - 1),
            ))
        });
        Self::of(ranges.collect())
    }

    fn of(mut ranges: Vec<(i32, i32)>) -> Self {
        ranges.order();
        let mut set = Self::default();
        for (first, last) in ranges {
            set.push(first, last);
        }
        set
    }

    /// Appends a range that does not start before the last one.
    fn push(&mut self, first: i32, last: i32) {
        if first < 0 || last < first {
            return;
        }
        match self.0.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
            _ => self.0.push((first, last)),
        }
    }

    /// Returns the union of both sets.
    pub(crate) fn with(&self, other: &Self) -> Self {
        Self::of(self.0.iter().chain(&other.0).copied().collect())
    }

    /// Returns the number of indexes.
    pub(crate) fn count(&self) -> i32 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, index: i32) -> bool {
        let at = self.0.partition_point(|(_, last)| *last < index);
        self.0.get(at).is_some_and(|(first, _)| *first <= index)
    }

    /// Returns the size of the intersection.
    pub(crate) fn shared(&self, other: &Self) -> i32 {
        let (mut mine, mut theirs) = (self.0.iter().peekable(), other.0.iter().peekable());
        let mut shared = 0;
        while let (Some(a), Some(b)) = (mine.peek(), theirs.peek()) {
            shared += (a.1.min(b.1) - a.0.max(b.0) + 1).max(0);
            if a.1 <= b.1 {
                mine.next();
            } else {
                theirs.next();
            }
        }
        shared
    }

    /// Returns the first `most` indexes below `completions` that are not in the set.
    pub(crate) fn missing(&self, completions: i32, most: usize) -> Vec<i32> {
        let mut next = 0;
        let mut missing = Vec::new();
        for (first, last) in self.0.iter().copied().chain([(completions, completions)]) {
            let room = most - missing.len();
            missing.extend((next..first.min(completions)).take(room));
            next = last.saturating_add(1);
        }
        missing
    }
}

impl From<&BTreeSet<i32>> for Indexes {
    fn from(indexes: &BTreeSet<i32>) -> Self {
        let mut set = Self::default();
        for index in indexes {
            set.push(*index, *index);
        }
        set
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            if at > 0 {
                f.write_str(",")?;
            }
            match last - first {
                0 => write!(f, "{first}")?,
                1 => write!(f, "{first},{last}")?,
                _ => write!(f, "{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn format_matches_upstream() {
        let table = [
            ("", 10, "", 0),
            ("0", 10, "0", 1),
            ("0,1", 10, "0,1", 2),
            ("0,1,2,5", 10, "0-2,5", 4),
            ("1-3,4-6", 10, "1-6", 6),
            ("1-30", 10, "1-9", 9),
            ("4,12", 10, "4", 1),
            ("x,3-y,5", 10, "5", 1),
        ];
        for (text, completions, written, count) in table {
            let set = Indexes::parse(text, completions);
            assert_eq!((set.to_string().as_str(), set.count()), (written, count), "{text}");
        }
    }

    proptest! {
        #[test]
        fn operations_agree_with_btree_set(a in prop::collection::btree_set(0..40_i32, 0..30), b in prop::collection::btree_set(0..40_i32, 0..30)) {
            let (one, two) = (Indexes::from(&a), Indexes::from(&b));
            let union: BTreeSet<i32> = a.union(&b).copied().collect();
            prop_assert_eq!(&one.with(&two), &Indexes::from(&union));
            prop_assert_eq!(&Indexes::parse(&one.to_string(), 40), &one);
            prop_assert_eq!(one.shared(&two) as usize, a.intersection(&b).count());
            let missing: Vec<i32> = (0..40).filter(|i| !a.contains(i)).take(7).collect();
            prop_assert_eq!(one.missing(40, 7), missing);
            prop_assert!((0..40).all(|i| one.contains(i) == a.contains(&i)));
        }
    }
}
