//! Field sets, stored as a tree of path elements.

use super::element::PathElement;
use std::collections::BTreeMap;
use std::fmt;

/// A set of field paths. Membership of a path implies nothing about its ancestors or descendants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet {
    /// Sorted by element, without duplicates and without empty branches.
    pub(super) branches: Vec<Branch>,
}

/// The paths of a set that start with one element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Branch {
    pub element: PathElement,
    /// True if the element alone is a path of the set.
    pub is_member: bool,
    pub below: FieldSet,
}

impl Branch {
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_member && self.below.is_empty()
    }
}

/// A path, as the sequence of its elements; displays as `.spec.containers[name="a"].image`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path(pub Vec<PathElement>);

impl fmt::Display for Path {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|element| element.fmt(formatter))
    }
}

impl FieldSet {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a set from paths of field names, such as reset fields: `&[&["status"]]`.
    #[must_use]
    pub fn of_fields(paths: &[&[&str]]) -> Self {
        let mut set = Self::new();
        for path in paths {
            let path: Vec<PathElement> = path.iter().map(|name| PathElement::field(*name)).collect();
            set.insert(&path);
        }
        set
    }

    /// Adds a path. The empty path, which denotes the whole object, is ignored.
    pub fn insert(&mut self, path: &[PathElement]) {
        let Some((element, rest)) = path.split_first() else {
            return;
        };
        let at = self.position(element).unwrap_or_else(|at| {
            let branch = Branch {
                element: element.clone(),
                is_member: false,
                below: Self::new(),
            };
            self.branches.insert(at, branch);
            at
        });
        self.branches[at].is_member |= rest.is_empty();
        self.branches[at].below.insert(rest);
    }

    /// Creates a set from non-empty branches in any order. `join` combines the subtrees of equal elements.
    #[inline]
    pub(super) fn of_branches(branches: Vec<Branch>, join: fn(&mut Self, Self)) -> Self {
        if branches.is_sorted_by(|left, right| left.element < right.element) {
            return Self { branches };
        }
        Self::of_unsorted(branches, join)
    }

    fn of_unsorted(branches: Vec<Branch>, join: fn(&mut Self, Self)) -> Self {
        let mut sorted = BTreeMap::<PathElement, (bool, Self)>::new();
        for branch in branches {
            let (is_member, below) = sorted.entry(branch.element).or_default();
            *is_member |= branch.is_member;
            if !branch.below.is_empty() {
                join(below, branch.below);
            }
        }
        let branch = |(element, (is_member, below))| Branch {
            element,
            is_member,
            below,
        };
        Self {
            branches: sorted.into_iter().map(branch).collect(),
        }
    }

    fn position(&self, element: &PathElement) -> Result<usize, usize> {
        self.branches.binary_search_by(|branch| branch.element.cmp(element))
    }

    fn branch(&self, element: &PathElement) -> Option<&Branch> {
        self.branches.get(self.position(element).ok()?)
    }

    /// Returns whether the path of one element is in the set.
    pub(super) fn has_member(&self, element: &PathElement) -> bool {
        self.branch(element).is_some_and(|branch| branch.is_member)
    }

    /// Iterates over the subtrees.
    pub(super) fn children(&self) -> impl Iterator<Item = (&PathElement, &Self)> {
        let parents = self.branches.iter().filter(|branch| !branch.below.is_empty());
        parents.map(|branch| (&branch.element, &branch.below))
    }

    /// Returns whether every path of this set is in `other`.
    pub(super) fn is_subset(&self, other: &Self) -> bool {
        self.branches.iter().all(|own| {
            let theirs = other.branch(&own.element);
            theirs.is_some_and(|theirs| (theirs.is_member || !own.is_member) && own.below.is_subset(&theirs.below))
        })
    }

    /// Returns whether exactly this path is in the set.
    #[must_use]
    pub fn has(&self, path: &[PathElement]) -> bool {
        let Some((last, parents)) = path.split_last() else {
            return false;
        };
        let mut set = self;
        for element in parents {
            match set.below(element) {
                Some(child) => set = child,
                None => return false,
            }
        }
        set.has_member(last)
    }

    /// Returns whether the set is empty.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.branches.is_empty()
    }

    /// Returns the number of paths.
    #[must_use]
    pub fn len(&self) -> usize {
        let count = |branch: &Branch| usize::from(branch.is_member) + branch.below.len();
        self.branches.iter().map(count).sum()
    }

    /// Returns the paths in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut union = self.clone();
        union.extend(other);
        union
    }

    /// Adds the paths of another set.
    pub fn extend(&mut self, other: &Self) {
        self.absorb(other.clone());
    }

    /// Moves the paths of another set into this one.
    pub(super) fn absorb(&mut self, other: Self) {
        if self.is_empty() {
            *self = other;
        } else if !other.is_empty() {
            let merged = Vec::with_capacity(self.branches.len() + other.branches.len());
            let mut theirs = other.branches.into_iter().peekable();
            for mut own in std::mem::replace(&mut self.branches, merged) {
                while let Some(earlier) = theirs.next_if(|next| next.element < own.element) {
                    self.branches.push(earlier);
                }
                if let Some(same) = theirs.next_if(|next| next.element == own.element) {
                    own.is_member |= same.is_member;
                    own.below.absorb(same.below);
                }
                self.branches.push(own);
            }
            self.branches.extend(theirs);
        }
    }

    /// Returns the paths in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let shared = self.branches.iter().filter_map(|own| {
            let theirs = other.branch(&own.element)?;
            Some(Branch {
                element: own.element.clone(),
                is_member: own.is_member && theirs.is_member,
                below: own.below.intersection(&theirs.below),
            })
        });
        Self {
            branches: shared.filter(|branch| !branch.is_empty()).collect(),
        }
    }

    /// Returns the paths of this set that are not in `other`. Ancestors and descendants of `other`'s paths are kept.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.subtract(other);
        rest
    }

    /// [`difference`](Self::difference) in place.
    pub(super) fn subtract(&mut self, other: &Self) {
        self.remove(other, false);
    }

    /// Removes the paths of another set and all their descendants.
    pub(super) fn subtract_recursively(&mut self, other: &Self) {
        self.remove(other, true);
    }

    fn remove(&mut self, other: &Self, with_descendants: bool) {
        if other.is_empty() {
            return;
        }
        self.branches.retain_mut(|own| {
            let Some(taken) = other.branch(&own.element) else {
                return true;
            };
            own.is_member &= !taken.is_member;
            own.below.remove(&taken.below, with_descendants);
            !(own.is_empty() || (with_descendants && taken.is_member))
        });
    }

    /// Returns the paths that have no descendants in the set.
    #[must_use]
    pub fn leaves(&self) -> Self {
        let leaves = |branch: &Branch| Branch {
            element: branch.element.clone(),
            is_member: branch.below.is_empty(),
            below: branch.below.leaves(),
        };
        Self {
            branches: self.branches.iter().map(leaves).collect(),
        }
    }

    /// Returns the subtree below `element`.
    #[must_use]
    pub fn below(&self, element: &PathElement) -> Option<&Self> {
        Some(&self.branch(element)?.below).filter(|below| !below.is_empty())
    }

    /// Returns all paths, each level's members before its subtrees.
    #[must_use]
    pub fn paths(&self) -> Vec<Path> {
        let mut all = usize::MAX;
        self.first_paths(&mut all)
    }

    /// Returns the first paths, until their approximate serialised size uses up `bytes_left`.
    pub(super) fn first_paths(&self, bytes_left: &mut usize) -> Vec<Path> {
        let mut paths = Vec::new();
        self.collect_paths(&mut Vec::new(), 0, bytes_left, &mut paths);
        paths
    }

    fn collect_paths(
        &self,
        prefix: &mut Vec<PathElement>,
        prefix_bytes: usize,
        bytes_left: &mut usize,
        paths: &mut Vec<Path>,
    ) {
        for Branch { element, .. } in self.branches.iter().filter(|branch| branch.is_member) {
            if *bytes_left == 0 {
                return;
            }
            *bytes_left = bytes_left.saturating_sub(prefix_bytes + element.size_bytes());
            let mut path = prefix.clone();
            path.push(element.clone());
            paths.push(Path(path));
        }
        for (element, child) in self.children() {
            if *bytes_left == 0 {
                return;
            }
            prefix.push(element.clone());
            child.collect_paths(prefix, prefix_bytes + element.size_bytes(), bytes_left, paths);
            prefix.pop();
        }
    }
}

impl fmt::Display for FieldSet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.paths().iter().try_for_each(|path| writeln!(formatter, "{path}"))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn element() -> impl Strategy<Value = PathElement> {
        prop_oneof![
            "[a-c]".prop_map(PathElement::field),
            "[a-b]".prop_map(|name| PathElement::key(vec![("name".to_owned(), json!(name))])),
            (0..3).prop_map(|port| PathElement::key(vec![
                ("port".to_owned(), json!(port)),
                ("p".to_owned(), json!("T"))
            ])),
            "[a-b]".prop_map(|value| PathElement::Value(json!(value))),
            (0..3i64).prop_map(PathElement::Index),
        ]
    }

    pub(crate) fn field_set() -> impl Strategy<Value = FieldSet> {
        prop::collection::vec(prop::collection::vec(element(), 1..4), 0..8).prop_map(|paths| {
            let mut set = FieldSet::new();
            paths.iter().for_each(|path| set.insert(path));
            set
        })
    }

    #[test]
    fn parent_and_child_membership_are_independent() {
        let set = FieldSet::of_fields(&[&["a"], &["a", "b"], &["c", "d"]]);
        assert!(set.has(&[PathElement::field("a")]));
        assert!(!set.has(&[PathElement::field("c")]));
        assert_eq!(
            set.difference(&FieldSet::of_fields(&[&["a"]])),
            FieldSet::of_fields(&[&["a", "b"], &["c", "d"]])
        );
        assert_eq!(
            without(&set, &FieldSet::of_fields(&[&["a"]])),
            FieldSet::of_fields(&[&["c", "d"]])
        );
        assert_eq!(set.leaves(), FieldSet::of_fields(&[&["a", "b"], &["c", "d"]]));
        assert_eq!(set.to_string(), ".a\n.a.b\n.c.d\n");
    }

    fn without(set: &FieldSet, other: &FieldSet) -> FieldSet {
        let mut rest = set.clone();
        rest.subtract_recursively(other);
        rest
    }

    proptest! {
        #[test]
        fn set_operations_obey_algebraic_laws(a in field_set(), b in field_set()) {
            prop_assert_eq!(a.union(&b), b.union(&a));
            prop_assert_eq!(a.intersection(&b), b.intersection(&a));
            prop_assert_eq!(a.difference(&b).union(&a.intersection(&b)), a.clone());
            prop_assert!(a.difference(&b).intersection(&b).is_empty());
            prop_assert!(without(&a, &a).is_empty());
            prop_assert_eq!(a.union(&b).len(), a.len() + b.difference(&a).len());
            prop_assert_eq!(a.paths().len(), a.len());
        }
    }
}
