//! Scenario: leaders crash during a Deployment rollout, a Job and a namespace deletion.

use super::Scenario;
use super::script::Script;
use crate::plan::{Plan, Target};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "leader-dies-mid-rollout",
    problems: &[],
    issues: "",
    description: "an operator rolls out two versions of a Deployment, runs a Job and deletes a populated namespace \
                  while successive leaders crash; all operations complete, and no pod is created twice",
    plan,
};

fn plan(seed: u64) -> Plan {
    let mut s = Script::of(SCENARIO.name, seed, 4).formation(3, 1).workload(|workload| {
        workload.clients = 1;
        workload.leases = 0;
        workload.rollout = 200;
    });
    for _ in 0..s.rng.between(2, 3) {
        let disk = s.fate();
        s.after(200, 700).crash(Target::Leader, disk);
        s.after(1_000, 3_000).start_all();
    }
    s.done()
}
