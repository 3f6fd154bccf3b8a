//! Scenario: API servers go down one after another, so that no single address always works.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, DiskFate, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "servers-go-down-in-turn",
    problems: &[8],
    issues: "k3s#2964, k3s#11349, kubectl#908",
    description: "each of three voters is down for a few seconds in turn, and finally two within one second; clients \
                  of the two workers keep working through any available replica",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 5)
        .formation(3, 0)
        .workload(|workload| workload.clients = 6);
    let first = s.rng.below(3) as u16;
    for n in 0..3 {
        let machine = (first + n) % 3;
        let fate = s.fate();
        s.after(2_000, 3_000).crash(Target::Machine(machine), fate);
        // Usually short enough that the voter is not replaced.
        s.after(1_000, 4_500).start(machine);
    }
    s.after(3_000, 4_000).then(Action::Readdress {
        target: Some(Target::Leader),
    });
    s.after(3_000, 4_000).crash(Target::Leader, DiskFate::Kept);
    s.after(500, 1_000).crash(Target::Follower(0), DiskFate::Kept);
    s.after(2_000, 4_000).start_all();
    s.after(2_000, 3_000);
    s.done()
}
