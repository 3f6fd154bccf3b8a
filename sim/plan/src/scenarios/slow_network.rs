//! Scenario: a network with a round-trip time of 400 ms.

use super::Scenario;
use super::script::Script;
use crate::plan::{DiskFate, EXPECT_WRITE_MS, Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "slow-network",
    problems: &[],
    issues: "",
    description: "a cluster forms with a round-trip time of 400 ms and its leader crashes; the others elect a leader \
                  and accept writes",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 3).workload(|workload| workload.leases = 0);
    s.after(1_000, 2_000).crash(Target::Leader, DiskFate::Kept).expect_write();
    s.after(EXPECT_WRITE_MS, EXPECT_WRITE_MS);
    let mut plan = s.done();
    (plan.network.latency_min_ms, plan.network.latency_max_ms) = (195, 205);
    plan
}
