//! Mutation testing for the simulation: named, deliberately injected bugs.
//!
//! A product crate calls [`is`] at the injection point, behind its `mutations` feature, which only the simulation
//! enables. `sim --mutations` verifies that each mutation is caught by one of the invariants listed for it.

use std::sync::OnceLock;

mod table;

pub use table::MUTATIONS;

/// A deliberately injected bug.
#[derive(Debug, Clone, Copy)]
pub struct Mutation {
    /// Name used on the command line.
    pub name: &'static str,
    /// The faulty behaviour that the mutation enables.
    pub description: &'static str,
    /// Invariants of which at least one must be violated. Each is a prefix of the name of one in `sim_check`.
    pub caught_by: &'static [&'static str],
    /// Cases to run first, as (scenario, seed). An empty scenario name selects a random plan.
    pub cases: &'static [(&'static str, u64)],
}

/// The mutations that only `sim-model --mutations` must catch.
const MODEL_MUTATIONS: [&str; 3] = [
    // A phase is applied to the transition in flight, whichever one it was proposed for.
    "ignore-transition-id",
    // A promotion is recorded before Raft has made it.
    "record-early",
    // The model's Raft replaces voters without joint consensus.
    "skip-joint",
];

static ON: OnceLock<&'static str> = OnceLock::new();

/// Permanently enables a mutation for the whole process. Returns false if the name is unknown or a mutation is already
/// enabled.
pub fn set(name: &str) -> bool {
    let mut names = MUTATIONS.iter().map(|mutation| mutation.name).chain(MODEL_MUTATIONS);
    let known = names.find(|known| *known == name);
    known.is_some_and(|known| ON.set(known).is_ok())
}

/// Returns true if the named mutation is enabled.
pub fn is(name: &str) -> bool {
    ON.get().is_some_and(|on| *on == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_are_unique_sorted_and_described() {
        assert!(MUTATIONS.windows(2).all(|pair| pair[0].name < pair[1].name));
        for mutation in MUTATIONS {
            assert!(
                !mutation.description.is_empty() && !mutation.caught_by.is_empty(),
                "{}",
                mutation.name
            );
        }
    }

    #[test]
    fn only_one_mutation_can_be_enabled() {
        assert!(!is(MUTATIONS[0].name));
        assert!(!set("no-such"));
        assert!(set(MUTATIONS[0].name) && is(MUTATIONS[0].name));
        assert!(!set(MUTATIONS[1].name) && !is(MUTATIONS[1].name));
    }
}
