//! Incremental construction of field sets while traversing a value. Each path element is stored once, however many
//! descendants it has.

use super::element::PathElement;
use super::set::{Branch, FieldSet};

/// Builds `N` field sets of the same value, and tracks the current path.
#[derive(Debug)]
pub(super) struct FieldSetBuilder<const N: usize> {
    done: [Vec<Branch>; N],
    open: Vec<Step<N>>,
}

#[derive(Debug)]
struct Step<const N: usize> {
    element: PathElement,
    /// For each set, true if this path is a member.
    marked: [bool; N],
    below: [Vec<Branch>; N],
}

impl<const N: usize> FieldSetBuilder<N> {
    pub(crate) fn new() -> Self {
        Self {
            done: [const { Vec::new() }; N],
            open: Vec::with_capacity(8),
        }
    }

    /// Descends to the child `element`.
    pub(crate) fn enter(&mut self, element: PathElement) {
        self.open.push(Step {
            element,
            marked: [false; N],
            below: [const { Vec::new() }; N],
        });
    }

    /// Returns to the parent.
    pub(crate) fn leave(&mut self) {
        let Some(Step {
            element,
            marked,
            mut below,
        }) = self.open.pop()
        else {
            return;
        };
        let above = match self.open.last_mut() {
            Some(above) => &mut above.below,
            None => &mut self.done,
        };
        let is_used: [bool; N] = std::array::from_fn(|set| marked[set] || !below[set].is_empty());
        let mut push = |set: usize, element| {
            // An element repeats if its path was visited as two shapes.
            let below = FieldSet::of_branches(std::mem::take(&mut below[set]), FieldSet::absorb);
            above[set].push(Branch {
                element,
                is_member: marked[set],
                below,
            });
        };
        let mut sets = (0..N).filter(|set| is_used[*set]);
        if let Some(first) = sets.next() {
            sets.for_each(|set| push(set, element.clone()));
            push(first, element);
        }
    }

    /// Adds the child `element` to a set.
    pub(crate) fn mark_child(&mut self, set: usize, element: PathElement) {
        let sets = self.open.last_mut().map_or(&mut self.done, |step| &mut step.below);
        sets[set].push(Branch {
            element,
            is_member: true,
            below: FieldSet::new(),
        });
    }

    /// Adds the current path to a set. The root is never a member.
    pub(crate) fn mark(&mut self, set: usize) {
        if let Some(marked) = self.open.last_mut().and_then(|step| step.marked.get_mut(set)) {
            *marked = true;
        }
    }

    /// Returns the current path.
    pub(crate) fn path(&self) -> impl Iterator<Item = &PathElement> {
        self.open.iter().map(|step| &step.element)
    }

    /// Returns the finished sets.
    pub(crate) fn finish(mut self) -> [FieldSet; N] {
        while !self.open.is_empty() {
            self.leave();
        }
        self.done
            .map(|branches| FieldSet::of_branches(branches, FieldSet::absorb))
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
