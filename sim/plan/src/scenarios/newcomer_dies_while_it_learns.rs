//! Scenario: a machine crashes while catching up as a learner, and stays down.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, DiskFate, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "newcomer-dies-while-it-learns",
    problems: &[6],
    issues: "k3s#2306, talos#13710",
    description: "a worker that the leader cannot reach is promoted to standby and fails permanently before it \
                  catches up; the transition is aborted in time and does not affect later formation changes",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4).formation(3, 0);
    s.after(1_000, 2_000).then(Action::Hold {
        a: Target::Leader,
        b: Target::Worker(0),
    });
    s.after(50, 1_500).then(Action::Formation { voters: 3, standbys: 1 });
    s.after(600, 1_500).crash(Target::InTransition, DiskFate::Kept);
    // Longer than the deadline for a dead learner.
    s.after(40_000, 45_000).then(Action::Heal).start_all();
    s.after(1_000, 2_000);
    s.done()
}
