//! The interface of a suite, and the breadth-first search of a model.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, Expectation, HasDiscoveries, Model, Property};

/// The size of the worlds to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bounds {
    /// A few seconds in a `dev` build.
    Small,
    /// A few minutes in a release build.
    Full,
}

/// A family of models.
pub struct Suite {
    /// Name on the command line.
    pub name: &'static str,
    /// Checks each model, with a planted bug if one is named. With a bug, it ends at the first violation.
    pub check: fn(Bounds, Option<&'static str>) -> Vec<Report>,
    /// The bugs that the suite must find.
    pub bugs: &'static [Bug],
}

impl Suite {
    /// With a planted bug, keeps only the property that must catch it, so that no other ends the search first.
    pub(crate) fn narrow<M: Model>(&self, properties: &mut Vec<Property<M>>, bug: Option<&str>) {
        if let Some(bug) = self.bugs.iter().find(|known| Some(known.name) == bug) {
            properties.retain(|property| property.name == bug.caught_by);
        }
    }
}

/// A planted bug.
pub struct Bug {
    /// Name on the command line.
    pub name: &'static str,
    /// The property that it must violate.
    pub caught_by: &'static str,
}

/// The result of checking one model.
#[derive(Debug)]
pub struct Report {
    /// The model's bounds, in words.
    pub case: String,
    /// Number of distinct states.
    pub states: usize,
    /// Number of states on the longest of the shortest paths.
    pub depth: usize,
    /// The properties that do not hold.
    pub violations: Vec<Violation>,
}

/// A property that does not hold.
#[derive(Debug)]
pub struct Violation {
    /// The property's name.
    pub property: &'static str,
    /// The actions that lead to the violation. Empty for a `sometimes` property, which no state has.
    pub trace: Vec<String>,
}

/// Visits the states of `model` on one new thread, until none is left or a property fails.
pub fn explore<M>(case: &str, model: M) -> Report
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Clone + PartialEq + Send + Sync + 'static,
    M::Action: Debug + Clone + PartialEq,
{
    let properties = model.properties();
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs();
    let checker = checker.join();
    let mut discoveries = checker.discoveries();
    let mut violations = Vec::new();
    let mut unreached = Vec::new();
    for property in properties {
        let is_example = property.expectation == Expectation::Sometimes;
        let property = property.name;
        match discoveries.remove(property) {
            Some(path) if !is_example => {
                let trace = Vec::from_iter(path.into_actions().iter().map(|action| format!("{action:?}")));
                violations.push(Violation { property, trace });
            }
            None if is_example => unreached.push(Violation {
                property,
                trace: Vec::new(),
            }),
            _ => {}
        }
    }
    Report {
        case: case.to_owned(),
        states: checker.unique_state_count(),
        depth: checker.max_depth(),
        // A search that ended early may have missed examples.
        violations: if violations.is_empty() { unreached } else { violations },
    }
}
