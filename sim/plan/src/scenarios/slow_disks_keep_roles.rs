//! Scenario: a minority of the disks is very slow, in a cluster with spares.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, DiskFault, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "slow-disks-keep-roles",
    problems: &[],
    issues: "",
    description: "each fsync of a voter and a worker takes 2 to 4 s; neither is condemned, and the voter is not replaced",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 5).formation(3, 1).light_workload();
    let voter = [Target::Leader, Target::Follower(0)][seed as usize % 2];
    for target in [voter, Target::Worker(0)] {
        let fault = DiskFault::Slow(s.rng.between(2_000, 4_000) as u16);
        s.after(500, 1_000).then(Action::Disk { target, fault });
    }
    s.after(15_000, 15_000).then(Action::ExpectWrite { within_ms: 15_000 });
    s.after(15_000, 15_000);
    s.done()
}
