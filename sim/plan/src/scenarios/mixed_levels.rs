//! Scenario: rolling upgrade to a binary with a newer format level.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "mixed-levels",
    problems: &[],
    issues: "",
    description: "machines are upgraded one at a time, and an operator tries to finalize after each; the format level \
                  rises only after the last",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4);
    for machine in 0..4 {
        let target = Target::Machine(machine);
        s.after(500, 1_000).then(Action::Upgrade { machine });
        s.after(2_000, 2_500).then(Action::Finalize { target });
    }
    s.after(5_000, 5_000).then(Action::Finalize { target: Target::Leader });
    s.done()
}
