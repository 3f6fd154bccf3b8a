//! Scenario: a flapping member does not cause a role change on every restart.

use super::Scenario;
use super::script::Script;
use crate::plan::{DiskFate, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "flapping-voter",
    problems: &[],
    issues: "",
    description: "one of four machines crashes and restarts repeatedly, alternately faster and slower than failure \
                  detection; its role does not move on every restart",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4);
    let machine = s.rng.between(1, 3) as u16;
    for round in 0..5 {
        s.after(500, 2_500).crash(Target::Machine(machine), DiskFate::Kept);
        match round % 2 {
            0 => s.after(300, 1_500),
            _ => s.after(5_000, 7_000),
        };
        s.start(machine);
    }
    s.after(1_000, 2_000);
    s.done()
}
