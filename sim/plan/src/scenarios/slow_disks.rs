//! Scenario: the leader crashes while every fsync takes 1.5 s.

use super::Scenario;
use super::script::Script;
use crate::plan::{Action, DiskFate, EXPECT_WRITE_MS, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "slow-disks",
    problems: &[],
    issues: "",
    description: "every fsync takes 1.5 s and the leader crashes; the others extend their election timeout, elect a \
                  leader and accept writes",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 3).workload(|workload| workload.leases = 0);
    s.after(1_000, 2_000).then(Action::SlowDisks { by_ms: 1_500 });
    s.after(0, 500).crash(Target::Leader, DiskFate::Kept).expect_write();
    s.after(EXPECT_WRITE_MS, EXPECT_WRITE_MS);
    s.done()
}
