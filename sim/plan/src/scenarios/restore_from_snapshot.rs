//! Scenario: the cluster is restored from a snapshot.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "restore-from-snapshot",
    problems: &[],
    issues: "",
    description: "all machines crash and one is restored from an earlier snapshot; the others follow it, and no \
                  revision is reused",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 3);
    let target = Target::Machine(s.rng.below(3) as u16);
    // Advance the term, so that the snapshot's term is higher than the first term of a new log.
    s.after(500, 1_000).then(Action::Transfer);
    s.after(1_000, 2_000).then(Action::Restore { target });
    s.done()
}
