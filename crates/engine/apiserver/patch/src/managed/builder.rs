//! Incremental construction of field sets while traversing a value. Each path element is stored once, however many
//! descendants it has.

use super::element::PathElement;
use super::set::FieldSet;
use std::collections::btree_map::Entry;

/// Builds `N` field sets of the same value, and tracks the current path.
#[derive(Debug)]
pub(super) struct FieldSetBuilder<const N: usize> {
    done: [FieldSet; N],
    open: Vec<Step<N>>,
}

#[derive(Debug)]
struct Step<const N: usize> {
    element: PathElement,
    /// For each set, true if this path is a member.
    marked: [bool; N],
    below: [FieldSet; N],
}

impl<const N: usize> FieldSetBuilder<N> {
    pub fn new() -> Self {
        Self {
            done: std::array::from_fn(|_| FieldSet::new()),
            open: Vec::new(),
        }
    }

    /// Descends to the child `element`.
    pub fn enter(&mut self, element: PathElement) {
        self.open.push(Step {
            element,
            marked: [false; N],
            below: std::array::from_fn(|_| FieldSet::new()),
        });
    }

    /// Returns to the parent.
    pub fn leave(&mut self) {
        let Some(step) = self.open.pop() else { return };
        let above = match self.open.last_mut() {
            Some(above) => &mut above.below,
            None => &mut self.done,
        };
        for ((above, below), marked) in above.iter_mut().zip(step.below).zip(step.marked) {
            if marked {
                above.members.insert(step.element.clone());
            }
            if below.is_empty() {
                continue;
            }
            match above.children.entry(step.element.clone()) {
                Entry::Vacant(place) => drop(place.insert(below)),
                // The path was already visited as a different shape.
                Entry::Occupied(mut before) => before.get_mut().extend(&below),
            }
        }
    }

    /// Adds the current path to a set. The root is never a member.
    pub fn mark(&mut self, set: usize) {
        if let Some(marked) = self.open.last_mut().and_then(|step| step.marked.get_mut(set)) {
            *marked = true;
        }
    }

    /// Returns the current path.
    pub fn path(&self) -> impl Iterator<Item = &PathElement> {
        self.open.iter().map(|step| &step.element)
    }

    /// Returns the finished sets.
    pub fn finish(mut self) -> [FieldSet; N] {
        while !self.open.is_empty() {
            self.leave();
        }
        self.done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_paths_are_set_members() {
        let mut builder = FieldSetBuilder::<2>::new();
        builder.mark(0);
        builder.enter(PathElement::field("a"));
        builder.enter(PathElement::field("b"));
        builder.mark(0);
        builder.leave();
        builder.mark(1);
        builder.leave();
        builder.enter(PathElement::field("a"));
        builder.enter(PathElement::Index(3));
        builder.mark(0);
        let [first, second] = builder.finish();
        assert_eq!(first.to_string(), ".a.b\n.a[3]\n");
        assert_eq!(second.to_string(), ".a\n");
    }
}
