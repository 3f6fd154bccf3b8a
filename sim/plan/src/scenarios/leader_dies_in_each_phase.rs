//! Scenario: the leader crashes during role transitions, at a later offset each time.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "leader-dies-in-each-phase",
    problems: &[1],
    issues: "harvester#1763, harvester#2191, harvester#8968",
    description: "formation changes and a join start role transitions; each time the leader, the member in transition \
                  or both crash, at a different offset; the next leader resumes the transition",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 7).later(1).formation(3, 1);
    let triggers = [
        Action::Formation { voters: 5, standbys: 0 },
        Action::Join { machine: 6 },
        Action::Formation { voters: 3, standbys: 2 },
        Action::Drain { target: Target::Leader },
    ];
    // A promotion takes one or two seconds. Across seeds, the offsets cover all of its phases.
    for (round, trigger) in (0..).zip(triggers) {
        s.after(3_000, 4_000).then(trigger);
        s.after(20 + round * 150, 500 + round * 700);
        let fate = s.fate();
        match s.rng.below(4) {
            0 => s.crash(Target::InTransition, fate),
            1 => s.crash(Target::Leader, fate).crash(Target::InTransition, fate),
            _ => s.crash(Target::Leader, fate),
        };
        s.after(1_500, 4_000).start_all();
    }
    s.after(2_000, 3_000);
    s.done()
}
