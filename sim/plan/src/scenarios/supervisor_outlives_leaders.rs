//! Scenario: leaders crash while a supervision tree uses up its restart budgets.

use super::Scenario;
use super::script::Script;
use crate::plan::{Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "supervisor-outlives-leaders",
    problems: &[],
    issues: "",
    description: "a pod keeps failing under two nested Supervisors while successive leaders crash; both give up after \
                  exactly as many starts as their budgets allow",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 3).workload(|workload| {
        (workload.clients, workload.leases) = (1, 0);
        workload.restarts = 5;
    });
    for _ in 0..s.rng.between(4, 6) {
        let disk = s.fate();
        s.after(1_000, 2_000).crash(Target::Leader, disk);
        s.after(1_000, 2_000).start_all();
    }
    s.done()
}
