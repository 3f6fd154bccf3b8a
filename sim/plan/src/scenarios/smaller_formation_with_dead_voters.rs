//! Scenario: the formation shrinks while some voters are dead.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "smaller-formation-with-dead-voters",
    problems: &[1],
    issues: "k3s#5581, harvester#5421",
    description: "two of five voters fail permanently with no spare available, and an operator sets three voters; the \
                  dead voters are removed, never a live one",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 5).formation(5, 0);
    let first = s.rng.below(5) as u16;
    let fate = s.fate();
    let dead = if s.rng.chance(50) {
        [Target::Follower(first), Target::Follower(first + 1)]
    } else {
        [Target::Leader, Target::Follower(first)]
    };
    for target in dead {
        s.after(1_000, 3_000).crash(target, fate);
    }
    // Long enough for every member to detect the failures.
    s.after(18_000, 22_000).then(Action::Formation { voters: 3, standbys: 0 });
    s.after(8_000, 12_000);
    s.done()
}
